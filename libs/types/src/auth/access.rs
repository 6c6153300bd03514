//! Access tokens, which users, monitoring and nodes present in place of the cluster token. Each has a role and an
//! expiry time.
//!
//! A token is text, `fusefs-access-1.ROLE.ID.EXPIRES.VOLUME.RIGHT.NODE.MAC`: ID in hex, EXPIRES in seconds since 1970,
//! VOLUME a number (0 = none), RIGHT `ro` or `rw`, the node's name in hex, and in hex `HMAC-SHA256(HMAC-SHA256(cluster
//! token, "fusefs access token key v1"), everything before the last dot)`. A master verifies it by itself; the leading
//! one also checks whether it was revoked. Metanodes accept none; they only forward calls with one to the masters.
//!
//! A browser that shows the masters' page has the same fields in a cookie. The cookie is signed with another key, so it
//! is not valid as a token.

use super::{ACCESS_PREFIX, ClusterToken, hmac_sha256, mount::unhex, same_bytes};
use crate::{FsError, VolumeId, problems::lasting};
use bytes::Bytes;

pub(super) const KEY_LABEL: &[u8] = b"fusefs access token key v1";
const COOKIE_LABEL: &[u8] = b"fusefs page cookie key v1";

/// What a holder of an access token is. `MasterCall::is_for` says which calls that allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AccessRole {
    /// May do everything that users can do.
    Admin,
    /// Sees everything, and keeps the servers running.
    Operator,
    /// Mounts one volume.
    Volume,
    /// Reads the metrics of masters and metanodes.
    Metrics,
    /// Node plugin of one node: gets mount tokens of the volumes that are published there.
    Node,
}

impl AccessRole {
    /// All of them.
    pub const ALL: [AccessRole; 5] =
        [AccessRole::Admin, AccessRole::Operator, AccessRole::Volume, AccessRole::Metrics, AccessRole::Node];

    /// The name as users write it.
    pub fn name(self) -> &'static str {
        match self {
            AccessRole::Admin => "admin",
            AccessRole::Operator => "operator",
            AccessRole::Volume => "volume",
            AccessRole::Metrics => "metrics",
            AccessRole::Node => "node",
        }
    }
    /// The role of that name.
    pub fn from_name(name: &str) -> Option<AccessRole> {
        AccessRole::ALL.into_iter().find(|role| role.name() == name)
    }
}

/// What an access token says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessClaim {
    /// Names the token. 0 = the masters keep no record of it: a node got it for a proof, and for a short time.
    pub id: u64,
    /// Role.
    pub role: AccessRole,
    /// The only volume that the holder may mount; 0 with other roles.
    pub volume: VolumeId,
    /// It may only be mounted for reading.
    pub read_only: bool,
    /// The node that the holder is; empty with other roles.
    pub node: String,
    /// End, in seconds since 1970.
    pub expires_s: u64,
}

impl AccessClaim {
    /// An expiry is announced so many seconds ahead.
    pub const NOTICE_S: u64 = 14 * 86_400;

    /// `expires in 5 days` or `expired 3 h ago`. None: it is too early for a notice.
    pub fn expiry_notice(&self, now_s: u64) -> Option<String> {
        let span = match self.expires_s.abs_diff(now_s) {
            seconds @ 172_800.. => format!("{} days", seconds / 86_400),
            seconds => lasting(seconds * 1000),
        };
        match self.expires_s.saturating_sub(now_s) {
            0 => Some(format!("expired {span} ago")),
            1..=Self::NOTICE_S => Some(format!("expires in {span}")),
            _ => None,
        }
    }
}

impl ClusterToken {
    /// The token for `claim`.
    pub fn access_token(&self, claim: &AccessClaim) -> Bytes {
        self.sign(claim, KEY_LABEL)
    }

    /// What `credential` claims, if it is an access token of this cluster that has not expired.
    pub fn access_claim(&self, credential: &[u8], now_s: u64) -> Result<AccessClaim, FsError> {
        self.verify(credential, KEY_LABEL, now_s)
    }

    /// What a browser keeps for `claim`, to see the masters' page.
    pub fn page_cookie(&self, claim: &AccessClaim) -> Bytes {
        self.sign(claim, COOKIE_LABEL)
    }

    /// The access token that a browser's cookie stands for, if this cluster made it and it has not expired.
    pub fn behind_cookie(&self, cookie: &[u8], now_s: u64) -> Result<Bytes, FsError> {
        self.verify(cookie, COOKIE_LABEL, now_s).map(|claim| self.access_token(&claim))
    }

    fn sign(&self, claim: &AccessClaim, label: &[u8]) -> Bytes {
        let AccessClaim { id, role, volume, read_only, node, expires_s } = claim;
        let right = if *read_only { "ro" } else { "rw" };
        let (role, node) = (role.name(), hex::encode(node));
        let said = format!("{ACCESS_PREFIX}{role}.{id:016x}.{expires_s}.{}.{right}.{node}", volume.0);
        let mac = hex::encode(self.access_mac(&said, label));
        format!("{said}.{mac}").into()
    }

    fn verify(&self, credential: &[u8], label: &[u8], now_s: u64) -> Result<AccessClaim, FsError> {
        let refused = FsError::Unauthenticated;
        let text = std::str::from_utf8(credential).ok().filter(|t| t.starts_with(ACCESS_PREFIX)).ok_or(refused)?;
        let (said, mac) = text.rsplit_once('.').ok_or(refused)?;
        if !same_bytes(hex::encode(self.access_mac(said, label)).as_bytes(), mac.as_bytes()) {
            return Err(refused);
        }
        read(said).filter(|claim| claim.expires_s > now_s).ok_or(refused)
    }

    pub(super) fn access_mac(&self, said: &str, label: &[u8]) -> [u8; 32] {
        hmac_sha256(&hmac_sha256(&self.0, label), said.as_bytes())
    }
}

/// What an access token says of itself, for its holder: nothing proves it.
pub fn access_words(credential: &[u8]) -> Option<AccessClaim> {
    read(std::str::from_utf8(credential).ok()?.rsplit_once('.')?.0)
}

/// None = it is of another version.
fn read(said: &str) -> Option<AccessClaim> {
    let mut words = said.strip_prefix(ACCESS_PREFIX)?.split('.');
    let role = AccessRole::from_name(words.next()?)?;
    let id = u64::from_str_radix(words.next()?, 16).ok()?;
    let expires_s = words.next()?.parse().ok()?;
    let volume = VolumeId(words.next()?.parse().ok()?);
    let read_only = match words.next()? {
        "ro" => true,
        "rw" => false,
        _ => return None,
    };
    let node = unhex(words.next()?)?;
    words.next().is_none().then_some(AccessClaim { id, role, volume, read_only, node, expires_s })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{authenticate, describe};

    fn cluster() -> ClusterToken {
        ClusterToken::new(b"0123456789abcdef").unwrap()
    }

    fn claim(role: AccessRole) -> AccessClaim {
        let (volume, node) = match role {
            AccessRole::Volume => (VolumeId(7), ""),
            AccessRole::Node => (VolumeId(0), "node.a:1"),
            _ => (VolumeId(0), ""),
        };
        AccessClaim { id: 0xfe, role, volume, read_only: volume.0 != 0, node: node.into(), expires_s: 1000 }
    }

    #[test]
    fn an_access_token_says_what_was_claimed_until_it_is_over() {
        for role in AccessRole::ALL {
            let token = cluster().access_token(&claim(role));
            assert!(ClusterToken::new(&token).is_ok(), "it fits where cluster tokens fit");
            assert_eq!(cluster().access_claim(&token, 999), Ok(claim(role)));
            assert_eq!(cluster().access_claim(&token, 1000), Err(FsError::Unauthenticated));
            assert_eq!(access_words(&token), Some(claim(role)));
            let other = ClusterToken::new(b"0123456789abcdeX").unwrap();
            assert_eq!(other.access_claim(&token, 0), Err(FsError::Unauthenticated));
            assert!(describe(&token).starts_with("access token "));
        }
    }

    #[test]
    fn an_access_token_is_no_credential_for_anything_else() {
        let credential = cluster().access_token(&claim(AccessRole::Admin));
        let (session, volume) = (crate::SessionId(5), VolumeId(7));
        let envelope = crate::ops::Envelope { credential: credential.clone(), session, volume, ..Default::default() };
        assert_eq!(authenticate(Some(&cluster()), &envelope), Err(FsError::Unauthenticated));
        assert!(cluster().mount_claim(&credential, 0).is_err());
        assert!(cluster().access_claim(&cluster().credential(), 0).is_err());
    }

    #[test]
    fn a_cookie_stands_for_a_token_and_is_none() {
        let (claim, other) = (claim(AccessRole::Operator), ClusterToken::new(b"0123456789abcdeX").unwrap());
        let (cookie, token) = (cluster().page_cookie(&claim), cluster().access_token(&claim));
        assert_eq!(cluster().behind_cookie(&cookie, 999), Ok(token.clone()));
        let refused = [
            cluster().behind_cookie(&cookie, 1000),
            cluster().behind_cookie(&token, 0),
            cluster().behind_cookie(&cluster().credential(), 0),
            other.behind_cookie(&cookie, 0),
            cluster().access_claim(&cookie, 0).map(|_| cookie),
        ];
        assert!(refused.iter().all(|r| *r == Err(FsError::Unauthenticated)), "{refused:?}");
    }

    #[test]
    fn no_byte_of_an_access_token_can_be_changed() {
        let token = cluster().access_token(&claim(AccessRole::Volume));
        for at in 0..token.len() {
            for byte in [b'0', b'9', b'.', b'a', 0, 0xff] {
                let mut forged = token.to_vec();
                forged[at] = byte;
                assert!(forged == token || cluster().access_claim(&forged, 0).is_err(), "{at}");
            }
            assert!(cluster().access_claim(&token[..at], 0).is_err());
        }
    }
}

//! Mount tokens: the right of one node to open sessions of one volume under one publication, and nothing else.
//!
//! A token is text, `fusefs-mount-1.VOLUME.GENERATION.EXPIRES.NODE.MAC`: decimal numbers (EXPIRES in seconds since
//! 1970), the node's name in hex, and in hex `HMAC-SHA256(HMAC-SHA256(cluster token, "fusefs mount token key v1"),
//! everything before the last dot)`. A master verifies it by itself, and looks up whether the publication still exists
//! when a client opens a session. Metanodes take no mount tokens, they only pass calls with one on to the masters: a
//! session's RPCs carry the session's own secret.

use super::{ClusterToken, MOUNT_PREFIX, hmac_sha256, same_bytes};
use crate::{FsError, VolumeId};
use bytes::Bytes;

const KEY_LABEL: &[u8] = b"fusefs mount token key v1";
/// Longest node name in bytes.
const NODE_BYTES_MAX: usize = 256;

/// What a mount token says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountClaim {
    /// Volume.
    pub volume: VolumeId,
    /// Attach generation.
    pub generation: u64,
    /// Node that the generation was given to.
    pub node: String,
    /// End, in seconds since 1970.
    pub expires_s: u64,
}

impl ClusterToken {
    /// The token for `claim`.
    pub fn mount_token(&self, claim: &MountClaim) -> Bytes {
        let MountClaim { volume, generation, node, expires_s } = claim;
        let said = format!("{MOUNT_PREFIX}{}.{generation}.{expires_s}.{}", volume.0, hex::encode(node));
        let mac = hex::encode(self.mount_mac(&said));
        format!("{said}.{mac}").into()
    }

    /// What `credential` claims, if it is a mount token of this cluster that has not expired.
    pub fn mount_claim(&self, credential: &[u8], now_s: u64) -> Result<MountClaim, FsError> {
        let refused = FsError::Unauthenticated;
        let text = std::str::from_utf8(credential).ok().filter(|t| t.starts_with(MOUNT_PREFIX)).ok_or(refused)?;
        let (said, mac) = text.rsplit_once('.').ok_or(refused)?;
        if !same_bytes(hex::encode(self.mount_mac(said)).as_bytes(), mac.as_bytes()) {
            return Err(refused);
        }
        // A holder of the cluster token wrote this: it can be read, unless it is of another version.
        let mut words = said.strip_prefix(MOUNT_PREFIX).ok_or(refused)?.split('.');
        let mut number = || words.next().and_then(|w| w.parse::<u64>().ok()).ok_or(refused);
        let (volume, generation, expires_s) = (VolumeId(number()?), number()?, number()?);
        let node = words.next().and_then(unhex).ok_or(refused)?;
        if words.next().is_some() || expires_s <= now_s {
            return Err(refused);
        }
        Ok(MountClaim { volume, generation, node, expires_s })
    }

    pub(super) fn mount_mac(&self, said: &str) -> [u8; 32] {
        hmac_sha256(&hmac_sha256(&self.0, KEY_LABEL), said.as_bytes())
    }
}

/// When a mount token ends by its own words, in seconds since 1970: for its holder, as nothing proves it.
pub fn mount_expiry(credential: &[u8]) -> Option<u64> {
    let words = std::str::from_utf8(credential).ok()?.strip_prefix(MOUNT_PREFIX)?;
    words.split('.').nth(2)?.parse().ok()
}

pub(super) fn unhex(text: &str) -> Option<String> {
    if text.len() > 2 * NODE_BYTES_MAX {
        return None;
    }
    String::from_utf8(hex::decode(text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> ClusterToken {
        ClusterToken::new(b"0123456789abcdef").unwrap()
    }

    fn claim(node: &str) -> MountClaim {
        MountClaim { volume: VolumeId(7), generation: 3, node: node.into(), expires_s: 1000 }
    }

    #[test]
    fn a_token_says_what_was_claimed_until_it_is_over() {
        for node in ["node-a", "a.b.c:1", "ü 1", &"x".repeat(NODE_BYTES_MAX)] {
            let token = cluster().mount_token(&claim(node));
            assert!(ClusterToken::new(&token).is_ok(), "it fits where cluster tokens fit");
            assert_eq!(cluster().mount_claim(&token, 999), Ok(claim(node)));
            assert_eq!(cluster().mount_claim(&token, 1000), Err(FsError::Unauthenticated));
            assert_eq!(mount_expiry(&token), Some(1000));
            let other = ClusterToken::new(b"0123456789abcdeX").unwrap();
            assert_eq!(other.mount_claim(&token, 0), Err(FsError::Unauthenticated));
        }
    }

    #[test]
    fn it_is_no_credential_for_anything_else() {
        let (session, volume) = (crate::SessionId(5), VolumeId(7));
        let credential = cluster().mount_token(&claim("node-a"));
        for session in [session, crate::SessionId(0)] {
            let envelope =
                crate::ops::Envelope { credential: credential.clone(), session, volume, ..Default::default() };
            let who = crate::auth::authenticate(Some(&cluster()), &envelope);
            assert_eq!(who, Err(FsError::Unauthenticated)); // metanodes check no more than this
        }
        assert!(cluster().mount_claim(&cluster().credential(), 0).is_err());
        assert!(cluster().mount_claim(&cluster().session_secret(session, volume), 0).is_err());
    }

    #[test]
    fn no_byte_of_it_can_be_changed() {
        let token = cluster().mount_token(&claim("node-a"));
        for at in 0..token.len() {
            for byte in [b'0', b'9', b'.', b'a', 0, 0xff] {
                let mut forged = token.to_vec();
                forged[at] = byte;
                assert!(forged == token || cluster().mount_claim(&forged, 0).is_err(), "{at}");
            }
            assert!(cluster().mount_claim(&token[..at], 0).is_err());
        }
        let longer = [&token[..], b"0"].concat();
        assert!(cluster().mount_claim(&longer, 0).is_err());
    }
}

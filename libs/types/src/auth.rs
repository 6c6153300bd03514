//! Authorization of requests (PROTOCOL 50): the cluster token, and the secrets that a session's own RPCs carry.
//!
//! A session's secret is `HMAC-SHA256(cluster token, "fusefs session v1" || session id || volume id)`. Every master and
//! metanode holds the cluster token (a file), so each of them verifies a session's secret by itself; a client holds
//! only its own secret, which says nothing about the token or about other sessions. After a change of the token,
//! secrets made with the one before are good until the next change ([`ClusterTokens`]); clients get new ones with their
//! lease.

mod access;
mod derived;
mod known;
mod limits;
mod mount;
mod proof;
mod source;

pub use access::{AccessClaim, AccessRole, access_words};
pub use derived::{claim_of, is_service_account_token};
pub use known::{ClusterTokens, instead_of, read_tokens};
pub use limits::SessionLimits;
pub use mount::{MountClaim, mount_expiry};
pub use proof::{PROOF_HEADER, proof, read_proof};
pub use source::CredentialSource;

use crate::{FsError, SessionId, VolumeId, ops::Envelope};
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// Shortest cluster token that is accepted, in bytes.
pub const TOKEN_BYTES_MIN: usize = 16;
/// Longest cluster token in bytes.
pub const TOKEN_BYTES_MAX: usize = 1024;
/// Bytes of a session secret without limits ([`SessionLimits`]).
pub const SECRET_BYTES: usize = 32;
/// How each mount token begins.
const MOUNT_PREFIX: &str = "fusefs-mount-1.";
/// How each access token begins.
const ACCESS_PREFIX: &str = "fusefs-access-1.";

/// The secret that all masters and metanodes (and the cluster's administrators) share.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterToken(Bytes);

impl std::fmt::Debug for ClusterToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClusterToken(hidden)")
    }
}

/// Who sent a request, as proved by its credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Principal {
    /// A holder of the cluster token, or any sender where no token is configured (loopback only).
    Cluster,
    /// The client of this session; it may act for nothing else.
    Session(SessionId, VolumeId),
}

impl ClusterToken {
    /// From the bytes of a token file: white space at the ends is dropped; what remains must be 16..=1024 printable
    /// ASCII bytes (it also travels in an HTTP header).
    pub fn new(bytes: &[u8]) -> Result<ClusterToken, FsError> {
        let bytes = bytes.trim_ascii();
        let length = (TOKEN_BYTES_MIN..=TOKEN_BYTES_MAX).contains(&bytes.len());
        if !length || !bytes.iter().all(u8::is_ascii_graphic) {
            return Err(FsError::Invalid);
        }
        Ok(ClusterToken(Bytes::copy_from_slice(bytes)))
    }
    /// What an RPC of a master, metanode or administrator carries as its credential.
    pub fn credential(&self) -> Bytes {
        self.0.clone()
    }
    /// Secret of one session of one volume.
    pub fn session_secret(&self, session: SessionId, volume: VolumeId) -> [u8; SECRET_BYTES] {
        let mut message = b"fusefs session v1".to_vec();
        message.extend_from_slice(&session.0.to_le_bytes());
        message.extend_from_slice(&volume.0.to_le_bytes());
        hmac_sha256(&self.0, &message)
    }
    /// Names the token in messages ([`describe`]).
    pub fn name(&self) -> String {
        describe(&self.0)
    }
    /// True when `credential` is this token.
    pub fn matches(&self, credential: &[u8]) -> bool {
        same_bytes(&self.0, credential)
    }
}

/// Decides who sent `envelope`. Without a configured token every sender is [`Principal::Cluster`]: a server without one
/// must refuse to listen beyond loopback.
///
/// A session's client sends its secret as the credential, with `session` and `volume` of the envelope naming it.
pub fn authenticate(token: Option<&ClusterToken>, envelope: &Envelope) -> Result<Principal, FsError> {
    let Some(token) = token else { return Ok(Principal::Cluster) };
    if token.matches(&envelope.credential) {
        return Ok(Principal::Cluster);
    }
    let Envelope { session, volume, credential, .. } = envelope;
    if session.0 != 0 && volume.0 != 0 && token.made(credential, *session, *volume) {
        return Ok(Principal::Session(*session, *volume));
    }
    Err(FsError::Unauthenticated)
}

/// Names a credential in logs and refusals: its kind, and a fingerprint that shows users whether two are the same.
/// The fingerprint has 16 bits: enough to tell two tokens apart, too few to test guesses by.
pub fn describe(credential: &[u8]) -> String {
    let kind = match credential {
        [] => return "no token".into(),
        c if c.starts_with(MOUNT_PREFIX.as_bytes()) => "mount token",
        c if c.starts_with(ACCESS_PREFIX.as_bytes()) => "access token",
        c if c.len() >= SECRET_BYTES && !c.iter().all(u8::is_ascii_graphic) => "session secret",
        _ => "cluster token",
    };
    let [a, b, ..] = hmac_sha256(credential, b"fusefs fingerprint v1");
    format!("{kind} {a:02x}{b:02x}")
}

/// A server's reply to a request without a valid credential. It names the server and the credential.
pub fn refusal(server: &str, credential: &[u8]) -> String {
    format!(
        "no valid cluster token, session or mount token came with the request to {server}: it had {}; use the token \
         file of this cluster (--token-file)",
        describe(credential)
    )
}

/// Compares without telling by its duration where the difference is (the length is no secret).
pub fn same_bytes(a: &[u8], b: &[u8]) -> bool {
    a.ct_eq(b).into()
}

/// HMAC-SHA256 (RFC 2104).
pub fn hmac_sha256(key: &[u8], message: &[u8]) -> [u8; 32] {
    // `new_from_slice` would pad the key too, but returns a `Result` for which there is no safe fallback.
    const BLOCK: usize = 64;
    let mut block = [0u8; BLOCK];
    if key.len() > BLOCK {
        block[..32].copy_from_slice(&Sha256::digest(key));
    } else {
        block[..key.len()].copy_from_slice(key);
    }
    Hmac::<Sha256>::new(&block.into()).chain_update(message).finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    // RFC 4231, test cases 1, 2 and 6.
    #[test]
    fn hmac_matches_the_rfc() {
        let cases: [(&[u8], &[u8], &str); 3] = [
            (&[0x0b; 20], b"Hi There", "b0344c61d8db38535ca8afceaf0bf12b881dc200c9833da726e9376c2e32cff7"),
            (
                b"Jefe",
                b"what do ya want for nothing?",
                "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843",
            ),
            (
                &[0xaa; 131],
                b"Test Using Larger Than Block-Size Key - Hash Key First",
                "60e431591ee0b67f0d8a26aacbf5b77f8e0bc6213728c5140546040f0ee37f54",
            ),
        ];
        for (key, message, want) in cases {
            assert_eq!(hex::encode(hmac_sha256(key, message)), want);
        }
    }

    #[test]
    fn keys_around_the_block_size_are_padded_as_the_library_does() {
        for length in [0, 1, 63, 64, 65, TOKEN_BYTES_MAX] {
            let key = vec![0xa5; length];
            let want = Hmac::<Sha256>::new_from_slice(&key).unwrap().chain_update(b"message").finalize().into_bytes();
            assert_eq!(hmac_sha256(&key, b"message")[..], want[..], "{length}");
        }
    }

    #[test]
    fn only_the_token_and_the_own_secret_are_admitted() {
        let token = ClusterToken::new(b"0123456789abcdef\n").unwrap();
        let (session, volume) = (SessionId(7), VolumeId(3));
        let with = |credential: Bytes, session, volume| {
            authenticate(Some(&token), &Envelope { credential, session, volume, ..Envelope::default() })
        };
        let secret = Bytes::copy_from_slice(&token.session_secret(session, volume));
        assert_eq!(with(token.credential(), SessionId(0), VolumeId(0)), Ok(Principal::Cluster));
        assert_eq!(with(secret.clone(), session, volume), Ok(Principal::Session(session, volume)));
        for (c, s, v) in [
            (secret.clone(), SessionId(8), volume),
            (secret.clone(), session, VolumeId(4)),
            (Bytes::new(), session, volume),
            (Bytes::from_static(b"0123456789abcdeX"), session, volume),
        ] {
            assert_eq!(with(c, s, v), Err(FsError::Unauthenticated));
        }
        assert_eq!(authenticate(None, &Envelope::default()), Ok(Principal::Cluster));
    }

    /// Checks: SEMANTICS authentication.
    #[test]
    fn a_refusal_names_server_and_token_without_telling_the_token() {
        let (token, other) = (ClusterToken::new(b"0123456789abcdef").unwrap(), ClusterToken::new(b"0123456789abcdeX"));
        assert_eq!(token.name(), describe(b"0123456789abcdef"));
        assert_ne!(token.name(), other.unwrap().name());
        let secret = token.session_secret(SessionId(7), VolumeId(3));
        let claim = MountClaim { volume: VolumeId(3), generation: 1, node: "a".into(), expires_s: 1 };
        let mount = token.mount_token(&claim);
        for (credential, kind) in [
            (&token.credential()[..], "cluster token "),
            (&secret[..], "session secret "),
            (&mount[..], "mount token "),
            (&b""[..], "no token"),
        ] {
            let text = refusal("master a:1", credential);
            assert!(text.contains("to master a:1: it had") && text.contains(kind), "{text}");
            let leaks = !credential.is_empty() && text.contains(&*String::from_utf8_lossy(credential));
            assert!(!leaks && describe(credential).len() <= kind.len() + 4, "{text}");
        }
    }

    #[test]
    fn unusable_tokens_are_refused() {
        for bad in [&b"short"[..], b"", b"0123456789 abcdef", b"0123456789abcdef\0"] {
            assert!(ClusterToken::new(bad).is_err(), "{bad:?}");
        }
        assert!(!format!("{:?}", ClusterToken::new(b"0123456789abcdef").unwrap()).contains("0123"));
    }
}

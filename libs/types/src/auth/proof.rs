//! The sender of a request, as text for its header. A server thus knows the sender before it reads the body, and spends
//! no memory on unauthenticated clients (PROTOCOL 50). The envelope in the body says the same, and is authoritative.
//!
//! In hex: session (16 bytes), volume (8 bytes), credential. Servers of earlier versions do not look at it.

use super::TOKEN_BYTES_MAX;
use crate::{SessionId, VolumeId, ops::Envelope};
use bytes::Bytes;

/// Name of the entry in a request's head.
pub const PROOF_HEADER: &str = "fusefs-proof";
/// Longest text: mount tokens are the longest credentials, and no longer than a cluster token may be.
const TEXT_MAX: usize = 2 * (16 + 8 + TOKEN_BYTES_MAX);

/// What the head of a request with this envelope says.
pub fn proof(envelope: &Envelope) -> String {
    let (session, volume) = (envelope.session.0.to_be_bytes(), envelope.volume.0.to_be_bytes());
    hex::encode([&session[..], &volume[..], &envelope.credential[..]].concat())
}

/// An envelope with session, volume and credential as a head names them. None: the text is not of [`proof`].
pub fn read_proof(text: &[u8]) -> Option<Envelope> {
    if text.len() > TEXT_MAX {
        return None;
    }
    let bytes = hex::decode(text).ok()?;
    let (session, rest) = bytes.split_first_chunk::<16>()?;
    let (volume, credential) = rest.split_first_chunk::<8>()?;
    Some(Envelope {
        session: SessionId(u128::from_be_bytes(*session)),
        volume: VolumeId(u64::from_be_bytes(*volume)),
        credential: Bytes::copy_from_slice(credential),
        ..Envelope::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{ClusterToken, ClusterTokens, Principal};

    #[test]
    fn a_head_proves_what_the_envelope_proves() {
        let token = ClusterToken::new(b"0123456789abcdef").unwrap();
        let (session, volume) = (SessionId(u128::MAX - 7), VolumeId(3));
        let tokens = ClusterTokens::from(Some(token.clone()));
        let secret = Bytes::copy_from_slice(&token.session_secret(session, volume));
        for (credential, principal) in [
            (token.credential(), Ok(Principal::Cluster)),
            (secret, Ok(Principal::Session(session, volume))),
            (Bytes::from_static(b"another"), Err(crate::FsError::Unauthenticated)),
        ] {
            let envelope = Envelope { credential, session, volume, ..Envelope::default() };
            let read = read_proof(proof(&envelope).as_bytes()).unwrap();
            assert_eq!(tokens.authenticate(&read), principal);
            assert_eq!(read, envelope);
        }
    }

    #[test]
    fn other_texts_prove_nothing() {
        let long = "0".repeat(TEXT_MAX + 2);
        for bad in ["", "0", "zz", "00ff", "ü", &"0".repeat(49), &"g".repeat(48), &long] {
            assert!(read_proof(bad.as_bytes()).is_none(), "{bad:?}");
        }
        assert!(read_proof("0".repeat(48).as_bytes()).is_some_and(|e| e.credential.is_empty()));
    }
}

//! What all tokens that are derived from a cluster token share: a claim, which is no secret, and a MAC of it.

use super::{ACCESS_PREFIX, ClusterToken, MOUNT_PREFIX, access};
use bytes::Bytes;

/// The claim of an access token or a mount token. None: the credential is neither.
pub fn claim_of(credential: &[u8]) -> Option<&str> {
    let (claim, _) = std::str::from_utf8(credential).ok()?.rsplit_once('.')?;
    [ACCESS_PREFIX, MOUNT_PREFIX].iter().any(|prefix| claim.starts_with(prefix)).then_some(claim)
}

/// Whether this has the form of a ServiceAccount's token, which only Kubernetes can verify: a JSON object and two more
/// parts.
pub fn is_service_account_token(credential: &[u8]) -> bool {
    credential.starts_with(b"eyJ") && credential.split(|byte| *byte == b'.').count() == 3
}

impl ClusterToken {
    /// The token that has this claim. It must never be sent: it is for checking that a peer has it already.
    pub fn token_with(&self, claim: &str) -> Bytes {
        let is_mount = claim.starts_with(MOUNT_PREFIX);
        let mac = if is_mount { self.mount_mac(claim) } else { self.access_mac(claim, access::KEY_LABEL) };
        format!("{claim}.{}", hex::encode(mac)).into()
    }
}

//! What an upload to S3 sends, and whether its signature covers it.

use super::{ObjectBody, StoreError};
use aws_smithy_types::{base64, body::SdkBody};
use std::{
    net::IpAddr,
    sync::atomic::{AtomicU8, Ordering},
};

/// Whether the signature of an upload covers its payload: that costs a SHA-256 of all bytes. Damage on the way is found
/// by TLS, and on plain HTTP by a CRC ([`crc_header`]), so the hash is only of use against an attacker on the wire. TLS
/// keeps such attackers out. On plain HTTP they can exchange what is read in any case. What is written is signed there,
/// unless the address is one of this machine or of a private network.
pub(super) struct Signing(AtomicU8);

/// Payloads are signed.
const SIGNED: u8 = 0;
/// They are not, and the store is known to take that.
const UNSIGNED: u8 = 1;
/// They are not. A store that refuses the first one may insist on signatures.
const UNTRIED: u8 = 2;

impl Signing {
    /// For the store at this endpoint; empty = AWS.
    pub fn new(endpoint: &str) -> Signing {
        Signing(AtomicU8::new(match endpoint.strip_prefix("http://") {
            None => UNSIGNED,
            Some(authority) if is_private(authority) => UNTRIED,
            Some(_) => SIGNED,
        }))
    }
    /// Whether payloads are signed now.
    pub fn signs(&self) -> bool {
        self.0.load(Ordering::Relaxed) == SIGNED
    }
    /// Whether the response to an upload without a signed payload may mean that the store wants one.
    pub fn may_insist(&self, done: &Result<(), StoreError>) -> bool {
        match done {
            Ok(()) => {
                let _ = self.0.compare_exchange(UNTRIED, UNSIGNED, Ordering::Relaxed, Ordering::Relaxed);
                false
            }
            // Broken: it may compute another checksum than we do.
            Err(StoreError::Refused(_) | StoreError::Denied(_) | StoreError::Broken(_)) => {
                self.0.load(Ordering::Relaxed) == UNTRIED
            }
            Err(_) => false,
        }
    }
    /// The same upload was sent again with a signed payload, and stored or not.
    pub fn insisted(&self, stored: bool) {
        if stored {
            tracing::info!("the object store takes only uploads with a signed payload, which cost more CPU");
            self.0.store(SIGNED, Ordering::Relaxed);
        }
    }
}

/// Whether an authority (host, perhaps with port and path) is on this machine or in a private network. Names other than
/// `localhost` may lead anywhere.
pub(super) fn is_private(authority: &str) -> bool {
    let host = authority.split('/').next().unwrap_or_default();
    let host = match host.strip_prefix('[') {
        Some(v6) => v6.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    match host.parse() {
        Ok(IpAddr::V4(ip)) => ip.is_loopback() || ip.is_private() || ip.is_link_local(),
        Ok(IpAddr::V6(ip)) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
        Err(_) => host == "localhost",
    }
}

/// What the store compares with the bytes that arrive: their CRC32C, as `x-amz-checksum-crc32c` has it. TCP lets some
/// damage through. The frames' checksums would show it only to readers, when the client has the bytes no more.
pub(super) fn crc_header(body: &ObjectBody) -> String {
    let sum = body.parts().iter().fold(0, |sum, part| crate::sums::crc_append(sum, part));
    base64::encode(sum.to_be_bytes())
}

/// The body as the SDK wants it for signing: in one piece where it has to hash it. [`super::s3_meter`] sends the bytes.
pub(super) fn sdk_body(body: &ObjectBody, signed: bool) -> SdkBody {
    if signed { SdkBody::from(body.join()) } else { SdkBody::empty() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn payloads_are_signed_on_plain_http_outside_of_private_networks() {
        let signed = |endpoint: &str| Signing::new(endpoint).signs();
        let near = ["http://127.0.0.1:7070", "http://10.1.2.3/", "http://localhost:80", "http://[::1]:9000"];
        assert!(near.into_iter().all(|endpoint| !signed(endpoint)));
        assert!(["http://[fd00::1]", "http://192.168.0.9:1/x"].into_iter().all(|endpoint| !signed(endpoint)));
        assert!(["", "https://s3.example.com"].into_iter().all(|endpoint| !signed(endpoint)), "TLS");
        let open = ["http://s3.example.com", "http://8.8.8.8:80", "http://10.example.com", "http://[2001:db8::1]:80"];
        assert!(open.into_iter().all(signed));
    }

    #[test]
    fn the_checksum_of_an_upload_is_that_of_all_parts() {
        let parts = ["1234", "56789"].map(|part| Bytes::from_static(part.as_bytes()));
        assert_eq!(crc_header(&ObjectBody::new(parts.to_vec())), "4waSgw==");
    }

    #[test]
    fn a_store_that_insists_on_signed_payloads_gets_them_from_then_on() {
        let refused = Err(StoreError::Refused("400 InvalidRequest".into()));
        let signing = Signing::new("http://127.0.0.1");
        assert!(!signing.may_insist(&Err(StoreError::Busy("503".into()))) && signing.may_insist(&refused));
        signing.insisted(false);
        assert!(!signing.signs() && signing.may_insist(&refused), "it was refused for another reason");
        signing.insisted(true);
        assert!(signing.signs());
        let signing = Signing::new("http://127.0.0.1");
        assert!(!signing.may_insist(&Ok(())) && !signing.may_insist(&refused), "it has taken one without");
    }
}

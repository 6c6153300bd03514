//! Conversions of the causes of failures.

use crate::common::v1::{self as pb, cause::Kind};
use fusefs_types::{Cause, FsError, StoreFault, StoreId};

/// The message of the gRPC status for a request that a metanode does not know. It is part of the protocol.
pub const UNKNOWN_REQUEST: &str = "this binary is too old for the data; upgrade it";

/// The message of the gRPC status for a request that cannot be decoded.
pub fn undecodable(error: FsError) -> &'static str {
    if error == FsError::UpgradeNeeded { UNKNOWN_REQUEST } else { error.text() }
}

/// Cause to the wire.
pub fn cause(cause: Option<Cause>) -> Option<pb::Cause> {
    let (kind, store, store_fault) = match cause? {
        Cause::Store(store, fault) => (Kind::Store, store.0, fault as u32),
        Cause::UnfinishedRekey => (Kind::UnfinishedRekey, 0, 0),
        Cause::DiskFull => (Kind::DiskFull, 0, 0),
        Cause::Certificate => (Kind::Certificate, 0, 0),
        Cause::ExpiredCertificate => (Kind::ExpiredCertificate, 0, 0),
        Cause::UnknownRequest => (Kind::UnknownRequest, 0, 0),
    };
    Some(pb::Cause { kind: kind.into(), store, store_fault })
}

/// Cause from the wire. One of a later release counts as unknown.
pub fn from_cause(cause: Option<pb::Cause>) -> Option<Cause> {
    let cause = cause?;
    Some(match cause.kind() {
        Kind::Unspecified => return None,
        Kind::Store => Cause::Store(StoreId(cause.store), StoreFault::from_code(cause.store_fault)),
        Kind::UnfinishedRekey => Cause::UnfinishedRekey,
        Kind::DiskFull => Cause::DiskFull,
        Kind::Certificate => Cause::Certificate,
        Kind::ExpiredCertificate => Cause::ExpiredCertificate,
        Kind::UnknownRequest => Cause::UnknownRequest,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cause_survives_the_wire_and_a_later_one_is_unknown() {
        let faults = (1..=13).map(StoreFault::from_code);
        assert!(faults.clone().map(|fault| fault as u32).eq(1..=13));
        let others = [
            Cause::UnfinishedRekey,
            Cause::DiskFull,
            Cause::Certificate,
            Cause::ExpiredCertificate,
            Cause::UnknownRequest,
        ];
        for one in faults.map(|fault| Cause::Store(StoreId(7), fault)).chain(others) {
            assert_eq!(from_cause(cause(Some(one))), Some(one));
        }
        assert_eq!(from_cause(Some(pb::Cause { kind: 99, store: 7, store_fault: 1 })), None);
    }
}

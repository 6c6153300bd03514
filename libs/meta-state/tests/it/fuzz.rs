//! Random bytes to decoders: an error, or a record that can be encoded and read again, never a panic.

use fusefs_meta_state::{
    Partition, Tables,
    record::{Record, wire::Wire},
    store::Table,
};
use fusefs_types::{
    Attr,
    ops::{Write, WriteReply},
    txn::{PartReply, TxnPart},
};
use proptest::prelude::*;

fn record<R: Record>(_: &Table<R>, bytes: &[u8]) {
    if let Ok(r) = R::decode(bytes) {
        let mut out = vec![];
        r.encode(&mut out);
        assert!(R::decode(&out).is_ok());
    }
    if let Ok(k) = R::decode_key(bytes) {
        let mut out = vec![];
        R::encode_key(&k, &mut out);
        assert_eq!(out, bytes);
    }
}

fn wire<W: Wire>(bytes: &[u8]) {
    if let Ok(w) = W::get(&mut fusefs_meta_state::codec::Get(bytes)) {
        w.put(&mut vec![]);
    }
}

fn tables(bytes: &[u8]) {
    // Every table by its name: with a new one this compiles only when its records are tried, too.
    let Tables {
        inodes,
        dentries,
        extents,
        xattrs,
        objects,
        dead,
        blobs,
        sessions,
        replies,
        locks,
        orphans,
        pins,
        outbox,
        txns,
        participants,
        flocks,
        covers,
        covered,
        leaving,
        resting,
        quotas,
        unsorted,
        removed,
        aged,
        trash,
        owners,
        owner_limits,
        counted,
        delegations,
        externals,
        copies,
        shared_memory,
    } = Tables::default();
    record(&inodes, bytes);
    record(&dentries, bytes);
    record(&extents, bytes);
    record(&xattrs, bytes);
    record(&objects, bytes);
    record(&dead, bytes);
    record(&blobs, bytes);
    record(&sessions, bytes);
    record(&replies, bytes);
    record(&locks, bytes);
    record(&orphans, bytes);
    record(&pins, bytes);
    record(&outbox, bytes);
    record(&txns, bytes);
    record(&participants, bytes);
    record(&flocks, bytes);
    record(&covers, bytes);
    record(&covered, bytes);
    record(&leaving, bytes);
    record(&resting, bytes);
    record(&quotas, bytes);
    record(&unsorted, bytes);
    record(&removed, bytes);
    record(&aged, bytes);
    record(&trash, bytes);
    record(&owners, bytes);
    record(&owner_limits, bytes);
    record(&counted, bytes);
    record(&delegations, bytes);
    record(&externals, bytes);
    record(&copies, bytes);
    record(&shared_memory, bytes);
}

fn all(bytes: &[u8]) {
    tables(bytes);
    wire::<Attr>(bytes);
    wire::<Write>(bytes);
    wire::<WriteReply>(bytes);
    wire::<TxnPart>(bytes);
    wire::<PartReply>(bytes);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn records(version in 0u8..3, kind in 0u8..16, mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        all(&bytes);
        bytes.splice(0..0, [version, kind]);
        all(&bytes);
    }
    #[test]
    fn streams(mut bytes in prop::collection::vec(any::<u8>(), 0..400), frame in 0u8..5) {
        assert!(Partition::read_from(&mut &bytes[..]).is_err());
        // With a right magic and a right checksum the payload itself is met.
        bytes.splice(0..0, [frame, 1, 0]);
        let mut stream = b"FUSEFSMP".to_vec();
        for _ in 0..2 {
            stream.extend((bytes.len() as u32).to_le_bytes());
            stream.extend(crc32c::crc32c(&bytes).to_le_bytes());
            stream.extend(&bytes);
        }
        assert!(Partition::read_from(&mut &stream[..]).is_err());
    }
}

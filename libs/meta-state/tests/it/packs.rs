//! Packs: the leader moves bytes of files into shared objects, while clients write and other leaders do the same.

use crate::util::*;
use fusefs_meta_state::{
    Faults, InternalReply,
    gc::packs::{ExtentPlace, Wanted},
};
use fusefs_types::{
    FsError, Hlc, Ino, ObjectId, PartitionId,
    backup::Rebirth,
    limits,
    ops::{CopyRange, Read, ReadReply, Write, WriteReply},
    txn::{Internal, PackedExtent},
};
use proptest::prelude::*;
use std::collections::BTreeSet;

const FILES: usize = 2;

/// A pack that a leader has uploaded and not finished.
struct Upload {
    id: ObjectId,
    extents: Vec<PackedExtent>,
}

#[derive(Clone, Debug)]
enum Step {
    /// Inline bytes; staged if they are more than 16 KiB.
    Small {
        file: usize,
        at: u32,
        len: u16,
    },
    /// An object of the client.
    Large {
        file: usize,
        at: u32,
        len: u32,
    },
    Truncate {
        file: usize,
        size: u32,
    },
    /// copy_file_range into the other file.
    Copy {
        to: usize,
        at: u32,
        skip: u32,
        len: u32,
    },
    /// A leader reads what it packs, and uploads it: inline bytes, or what is left of mostly dead objects.
    Upload {
        inline: bool,
    },
    /// The leader that has uploaded first finishes its pack; others may have begun one since.
    Finish,
    /// The bodies of dead objects are deleted.
    Delete,
}

fn step() -> impl Strategy<Value = Step> {
    let at = 0..70_000u32;
    prop_oneof![
        8 => (0..FILES, 0..40u32, 1..300u16).prop_map(|(file, at, len)| Step::Small { file, at: at * 100, len }),
        3 => (0..FILES, at.clone(), 16_385..60_000u16).prop_map(|(file, at, len)| Step::Small { file, at, len }),
        3 => (0..FILES, at.clone(), 1..90_000u32).prop_map(|(file, at, len)| Step::Large { file, at, len }),
        1 => (0..FILES, at.clone()).prop_map(|(file, size)| Step::Truncate { file, size }),
        3 => (0..FILES, at.clone(), at, 1..90_000u32).prop_map(|(to, at, skip, len)| Step::Copy { to, at, skip, len }),
        4 => any::<bool>().prop_map(|inline| Step::Upload { inline }),
        4 => Just(Step::Finish),
        2 => Just(Step::Delete),
    ]
}

/// All that is to be packed now, as far as it fits into one pack.
fn packable(r: &Rig, inline: bool) -> Vec<PackedExtent> {
    let sparse: BTreeSet<ObjectId> = r.p.sparse_objects(None, r.stamp(), 100).0.into_iter().collect();
    let none = BTreeSet::new();
    let objects = if inline { &none } else { &sparse };
    if !inline && sparse.is_empty() {
        return Vec::new();
    }
    let wanted =
        Wanted { until: r.stamp(), objects, extents: limits::PACK_EXTENTS_MAX, bytes: limits::OBJECT_BYTES_MAX as u64 };
    r.p.packable(ExtentPlace::default(), &wanted).extents
}

fn upload(r: &mut Rig, inline: bool) -> Upload {
    let extents = packable(r, inline);
    let mut body = Vec::new();
    for x in &extents {
        body.extend((0..x.extent.len).map(|i| r.byte(&x.extent, i)));
    }
    let Ok(InternalReply::Pack(id)) = r.internal(Internal::BeginPack) else { panic!("no name") };
    assert!(r.packs.insert(id, body).is_none(), "a name comes once");
    Upload { id, extents }
}

fn delete_bodies(r: &mut Rig) {
    let objects: Vec<ObjectId> = r.p.dead_objects(None).into_iter().map(|(id, _)| id).collect();
    for id in &objects {
        r.packs.remove(id);
        r.deleted.insert(*id);
    }
    r.internal(Internal::ObjectsDeleted { objects }).unwrap();
}

/// Follows the steps beside plain byte vectors. Err: what is wrong first.
fn follow(steps: &[Step], faults: Faults) -> Result<Rig, String> {
    let mut r = Rig::new();
    r.p.inject(faults);
    r.internal(Internal::SetLevel { level: fusefs_meta_state::LEVEL }).unwrap();
    let files: Vec<Ino> = (0..FILES).map(|i| r.file(ROOT, &format!("f{i}"))).collect();
    let (mut want, mut uploads) = (vec![Vec::new(); FILES], Vec::new());
    for (i, step) in steps.iter().enumerate() {
        match *step {
            Step::Small { file, at, len } => {
                let bytes = vec![i as u8 | 1; usize::from(len)];
                let trunc_seq = r.attr(files[file]).trunc_seq;
                r.commit(files[file], trunc_seq, vec![inline(u64::from(at), &bytes)]).unwrap();
                lay(&mut want[file], at, &bytes);
            }
            Step::Large { file, at, len } => {
                let counter = i as u64 + 1;
                let bytes: Vec<u8> = (0..u64::from(len)).map(|at| object_byte(&object(counter), at)).collect();
                let trunc_seq = r.attr(files[file]).trunc_seq;
                let pieces = vec![piece(u64::from(at), u64::from(len), counter, 0)];
                r.commit(files[file], trunc_seq, pieces).unwrap();
                lay(&mut want[file], at, &bytes);
            }
            Step::Truncate { file, size } => {
                r.truncate(files[file], u64::from(size)).unwrap();
                want[file].resize(size as usize, 0);
            }
            Step::Copy { to, at, skip, len } => {
                let from = FILES - 1 - to;
                let x = CopyRange {
                    ino: files[to],
                    offset: at.into(),
                    from: files[from],
                    skip: skip.into(),
                    len: len.into(),
                };
                let Ok(WriteReply::Copied { len, .. }) = r.write(Write::CopyRange(x)) else { panic!("no copy") };
                if len > 0 {
                    let bytes = want[from][skip as usize..skip as usize + len as usize].to_vec();
                    lay(&mut want[to], at, &bytes);
                }
            }
            Step::Upload { inline } => uploads.push(upload(&mut r, inline)),
            Step::Finish if uploads.is_empty() => {}
            Step::Finish => {
                let Upload { id, extents } = uploads.remove(0);
                let before = files.iter().map(|ino| r.attr(*ino)).collect::<Vec<_>>();
                let done = r.internal(Internal::Pack { object: id, extents });
                if !matches!(done, Ok(_) | Err(FsError::Conflict)) {
                    return Err(format!("step {i}: {done:?}"));
                }
                if before != files.iter().map(|ino| r.attr(*ino)).collect::<Vec<_>>() {
                    return Err(format!("step {i}: packing has changed attributes"));
                }
            }
            Step::Delete => delete_bodies(&mut r),
        }
        if matches!(step, Step::Finish | Step::Delete) || i + 1 == steps.len() {
            check(&r, &files, &want).map_err(|e| format!("step {i}: {e}"))?;
        }
    }
    Ok(r)
}

fn lay(file: &mut Vec<u8>, at: u32, bytes: &[u8]) {
    let (at, end) = (at as usize, at as usize + bytes.len());
    file.resize(file.len().max(end), 0);
    file[at..end].copy_from_slice(bytes);
}

fn check(r: &Rig, files: &[Ino], want: &[Vec<u8>]) -> Result<(), String> {
    for (ino, want) in files.iter().zip(want) {
        let got = r.content(*ino);
        if got != *want {
            let at = got.iter().zip(want).position(|(a, b)| a != b);
            return Err(format!("inode {ino}: {} bytes of {}, the first wrong one at {at:?}", got.len(), want.len()));
        }
    }
    match r.p.fsck().problems.first() {
        Some(problem) => Err(problem.clone()),
        None => Ok(()),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases.min(2_000) / 12, ..Default::default() })]
    /// Bytes, attributes, counters and the list of dead objects are right, whatever happens between reading and moving.
    /// Checks: PROTOCOL 32; SEMANTICS file-sizes, copies.
    #[test]
    fn packs_change_no_file_and_lose_no_byte(steps in prop::collection::vec(step(), 1..50)) {
        let mut r = follow(&steps, Faults::default()).map_err(TestCaseError::fail)?;
        // However often bytes were shared: without files nothing is left, in the store and in the partition.
        for i in 0..FILES {
            let ino = r.lookup(ROOT, &format!("f{i}")).unwrap();
            r.truncate(ino, 0).unwrap();
        }
        delete_bodies(&mut r);
        let usage = r.p.usage();
        prop_assert_eq!((usage.objects, usage.bytes, usage.inline_bytes, r.blobs.len()), (0, 0, 0, 0));
        r.clean();
    }
}

/// Checks: PROTOCOL 34; SEMANTICS file-sizes.
#[test]
fn bytes_that_were_overwritten_meanwhile_stay_and_the_injected_bug_is_caught() {
    let small = || Step::Small { file: 0, at: 0, len: 100 };
    let steps = [small(), Step::Upload { inline: true }, small(), Step::Finish];
    follow(&steps, Faults::default()).unwrap();
    assert!(follow(&steps, Faults { blind_packs: true, ..Faults::default() }).is_err());
}

/// Checks: PROTOCOL 34.
#[test]
fn a_pack_that_was_given_up_is_never_named_and_the_injected_bug_is_caught() {
    let small = Step::Small { file: 0, at: 0, len: 100 };
    // The next leader begins another pack, and deletes what there is of the first one.
    let upload = || Step::Upload { inline: true };
    let steps = [small, upload(), upload(), Step::Delete, Step::Finish, Step::Finish];
    let r = follow(&steps, Faults::default()).unwrap();
    assert_eq!((r.p.usage().objects, r.p.usage().inline_bytes, r.deleted.len()), (1, 0, 1));
    assert!(follow(&steps, Faults { late_packs: true, ..Faults::default() }).is_err());
}

/// Checks: PROTOCOL 93.
#[test]
fn a_recovery_deletes_nothing_that_a_point_needs() {
    let mut r = Rig::new();
    let file = r.file(ROOT, "f");
    r.commit(file, 0, vec![inline(0, &[7; 100])]).unwrap();
    // The lost replicas have finished this pack, and a restore point has their state.
    let finished = upload(&mut r, true).id;
    r.p.skip_lost();
    assert_eq!(r.p.life_of(finished), None);
    upload(&mut r, true);
    assert_eq!(r.p.dead_objects(None), []);
}

/// Checks: PROTOCOL 91.
#[test]
fn a_clone_never_gives_up_a_pack_of_its_source() {
    let mut r = Rig::new();
    let file = r.file(ROOT, "f");
    r.commit(file, 0, vec![inline(0, &[7; 100])]).unwrap();
    let unfinished = upload(&mut r, true).id;
    let rebirth = Rebirth { partitions: vec![(r.p.id(), PartitionId(9))], ..Rebirth::default() };
    assert_eq!(r.p.objects(None, 10), [unfinished]);
    assert_eq!(r.p.freeze().cloned(&rebirth, 1000).unwrap().objects(None, 10), []);
}

#[test]
fn a_thousand_small_files_become_one_object_and_it_dies_with_the_last() {
    let mut r = Rig::new();
    let files: Vec<Ino> = (0..1000).map(|i| r.file(ROOT, &format!("f{i}"))).collect();
    for ino in &files {
        r.commit(*ino, 0, vec![inline(0, &[7; 1000])]).unwrap();
    }
    let Upload { id, extents } = upload(&mut r, true);
    assert_eq!(r.p.objects(None, 10), [id], "it is listed before it has a record");
    r.internal(Internal::Pack { object: id, extents }).unwrap();
    r.clean();
    let usage = r.p.usage();
    assert_eq!((usage.inline_bytes, usage.objects, usage.live_bytes, r.blobs.len()), (0, 1, 1_000_000, 0));
    // Three of four files go: what is left of the object is worth a copy.
    for (i, ino) in files.iter().enumerate().filter(|(i, _)| i % 4 > 0) {
        assert_eq!(r.content(*ino), [7; 1000], "file {i}");
        r.truncate(*ino, 0).unwrap();
    }
    let Upload { id: second, extents } = upload(&mut r, false);
    assert_eq!(extents.len(), 250);
    r.internal(Internal::Pack { object: second, extents }).unwrap();
    assert_eq!(r.p.dead_objects(None).iter().map(|(id, _)| *id).collect::<Vec<_>>(), [id]);
    delete_bodies(&mut r);
    let usage = r.p.usage();
    assert_eq!((usage.objects, usage.stored_bytes, usage.live_bytes), (1, 250_000, 250_000));
    assert_eq!(r.content(files[0]), [7; 1000]);
    r.clean();
}

/// Checks: SEMANTICS file-sizes.
#[test]
fn a_slow_log_does_not_end_up_with_a_pack_for_each_record() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "log");
    let mut want = Vec::new();
    for i in 0..100 {
        let record = [i as u8 | 1; 100];
        r.commit(f, 0, vec![inline(i * 100, &record)]).unwrap();
        want.extend(record);
        let Upload { id, extents } = upload(&mut r, true);
        r.internal(Internal::Pack { object: id, extents }).unwrap();
    }
    assert_eq!(r.content(f), want);
    let read = r.read(Read::Extents { ino: f, offset: 0, len: u64::MAX >> 1, data: false });
    let Ok(ReadReply::Extents { extents, .. }) = read else { panic!("{read:?}") };
    assert!(extents.len() < 10, "{} extents", extents.len());
    r.clean();
}

#[test]
fn commands_that_no_leader_sends_are_refused() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    r.commit(f, 0, vec![inline(0, &[1; 10])]).unwrap();
    let Upload { id, extents } = upload(&mut r, true);
    let many = vec![extents[0]; limits::PACK_EXTENTS_MAX + 1];
    assert_eq!(r.internal(Internal::Pack { object: id, extents: many }), Err(FsError::Invalid));
    assert_eq!(r.internal(Internal::Pack { object: object(1), extents: extents.clone() }), Err(FsError::Conflict));
    // Without extents the pack is given up.
    r.internal(Internal::Pack { object: id, extents: Vec::new() }).unwrap();
    assert_eq!(r.p.dead_objects(None).len(), 1);
    assert_eq!(r.internal(Internal::Pack { object: id, extents }), Err(FsError::Conflict));
    assert_eq!(r.content(f), [1; 10]);
    r.clean();
}

#[test]
fn staging_needs_its_level_and_a_pack_merges_what_it_makes_adjacent() {
    const PIECE: u64 = 20_000;
    let mut r = Rig::new();
    let ino = r.file(ROOT, "f");
    let stage = |r: &mut Rig, n: u64| r.commit(ino, 0, vec![inline(n * PIECE, &[n as u8 + 1; PIECE as usize])]);
    assert_eq!(err(stage(&mut r, 0)), FsError::TooBig);
    r.internal(Internal::SetLevel { level: fusefs_meta_state::LEVEL }).unwrap();
    for n in [0, 1, 2, 4] {
        stage(&mut r, n).unwrap();
    }
    let before = r.content(ino);
    let Upload { id, extents } = upload(&mut r, true);
    r.internal(Internal::Pack { object: id, extents }).unwrap();
    let (left, _) = r.p.data_extents((ino, 0), ino);
    let left: Vec<_> = left.iter().map(|(x, _)| (x.extent.offset, x.extent.len)).collect();
    assert_eq!(left, [(0, 3 * PIECE), (4 * PIECE, PIECE)]);
    assert!(r.content(ino) == before && r.p.usage().inline_bytes == 0);

    let packed = r.p.data_extents((ino, 0), ino).0[0].0.extent;
    assert!(!r.p.is_shared(&packed, Hlc(0)) && r.p.is_shared(&packed, r.stamp()));
    let copy = CopyRange { ino: r.file(ROOT, "copy"), offset: 0, from: ino, skip: 0, len: PIECE };
    r.write(Write::CopyRange(copy)).unwrap();
    assert!(r.p.is_shared(&packed, Hlc(0)));
    r.clean();
}

//! Imported files beside plain byte vectors.

use crate::util::*;
use fusefs_meta_state::{Faults, InternalReply, ops::copy_queue::Uncopied};
use fusefs_types::{
    Extent, FsError, FsResult, Ino, Time,
    external::{ExternalFile, ExternalObject},
    ops::*,
    txn::{Internal, PackedExtent},
};
use proptest::prelude::*;

const SIZE: u64 = 200;

fn rig(faults: Faults) -> Rig {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: fusefs_meta_state::LEVEL }).unwrap();
    r.p.inject(faults);
    r
}

fn version(key: &str, number: u64) -> Box<ExternalFile> {
    let (source, key, etag) = ("lake".into(), key.into(), format!("{number:032}"));
    let object = ExternalObject { source, key, size: SIZE, etag, version: String::new() };
    Box::new(ExternalFile { object, mtime: Time(5) })
}

fn bytes(file: &ExternalFile) -> Vec<u8> {
    (0..SIZE).map(|at| object_byte(&object(file.object.id().0 as u64), at)).collect()
}

fn import(r: &mut Rig, key: &str) -> Ino {
    r.create(ROOT, key, NewNode::External(version(key, 1))).unwrap().ino
}

/// Replaces the first version of `a` by the second.
fn refresh(r: &mut Rig, ino: Ino, term: u64) -> FsResult<WriteReply> {
    let (entry, expected) = (Unlink { parent: ROOT, name: name("a"), directory: false }, version("a", 1).object.id());
    let (caller, write) =
        (r.caller(), Write::Supersede(Supersede { ino, entry, expected, by: Some(version("a", 2)), term }));
    match r.internal(Internal::TxnBegin { caller, write, spill_to: None })? {
        InternalReply::Reply { result, .. } => result,
        other => panic!("{other:?}"),
    }
}

/// Uploads the next window of a file, as its leader does. Returns the command that makes it count.
fn upload(r: &mut Rig, ino: Ino, from: u64, len: u64) -> Option<Internal> {
    let Uncopied::Data(rest, _) = r.p.uncopied(ino, from) else { return None };
    let extent = Extent { len: rest.len.min(len), ..rest };
    let Ok(InternalReply::Pack(object)) = r.internal(Internal::BeginPack) else { panic!("no name") };
    r.packs.insert(object, (0..extent.len).map(|i| r.byte(&extent, i)).collect());
    Some(Internal::Pack { object, extents: vec![PackedExtent { ino, extent }] })
}

fn lay(file: &mut Vec<u8>, at: u64, bytes: &[u8]) {
    file.resize(file.len().max(at as usize + bytes.len()), 0);
    file[at as usize..][..bytes.len()].copy_from_slice(bytes);
}

proptest! {
    #[test]
    fn edits_and_copies_change_no_other_byte(
        steps in prop::collection::vec((0..5, 0..2_usize, 0..SIZE, 1..60_u64), 1..25)
    ) {
        let (mut r, mut uploads) = (rig(Faults::default()), Vec::new());
        let files = ["a", "b"].map(|key| import(&mut r, key));
        let mut want = ["a", "b"].map(|key| bytes(&version(key, 1)));
        for (kind, n, at, len) in steps {
            let (ino, from, data) = (files[n], files[1 - n], vec![len as u8; len as usize]);
            match kind {
                0 => {
                    r.commit(ino, r.attr(ino).trunc_seq, vec![inline(at, &data)])?;
                    lay(&mut want[n], at, &data);
                }
                1 => r.truncate(ino, at + 60).map(|_| want[n].resize(at as usize + 60, 0))?,
                2 => {
                    let copied = r.write(Write::CopyRange(CopyRange { ino, offset: at, from, skip: 1, len }))?;
                    let WriteReply::Copied { len, .. } = copied else { panic!("{copied:?}") };
                    let shared = want[1 - n][1..][..len as usize].to_vec();
                    lay(&mut want[n], at, &shared);
                }
                3 => uploads.extend(upload(&mut r, ino, at, len)),
                _ => drop(uploads.pop().map(|pack| r.internal(pack))),
            }
            prop_assert_eq!(&files.map(|ino| r.content(ino)), &want);
            r.clean();
        }
        for ino in files {
            while let Some(pack) = upload(&mut r, ino, 0, 64) {
                r.internal(pack)?;
            }
        }
        prop_assert_eq!((files.map(|ino| r.content(ino)), r.p.externals().count()), (want, 0));
    }
}

/// Checks: PROTOCOL 105.
#[test]
fn no_external_object_is_ever_deleted_unless_a_bug_is_injected() {
    for owns_externals in [false, true] {
        let mut r = rig(Faults { owns_externals, ..Faults::default() });
        let ino = import(&mut r, "a");
        assert_eq!((r.p.usage().external_bytes, r.p.usage().bytes), (SIZE, SIZE));
        r.truncate(ino, 0).unwrap();
        assert_eq!((r.p.usage().external_bytes, r.p.dead_objects(None).len()), (0, owns_externals.into()));
    }
}

/// Checks: PROTOCOL 107.
#[test]
fn a_refresh_discards_no_write_unless_a_bug_is_injected() {
    let edits: [fn(&mut Rig, Ino) -> bool; 4] = [
        |r, ino| r.commit(ino, 0, vec![inline(9, b"mine")]).is_ok(),
        |r, ino| r.truncate(ino, 9).is_ok() && r.truncate(ino, SIZE).is_ok(),
        |r, ino| r.link(ino, ROOT, "b").is_ok(),
        |r, ino| {
            let from = r.create(ROOT, "saved", NewNode::External(version("a", 1))).unwrap().ino;
            r.write(Write::CopyRange(CopyRange { ino, offset: 0, from, skip: 0, len: SIZE })).is_ok()
        },
    ];
    for (edit, supersedes_written) in edits.into_iter().flat_map(|edit| [(edit, false), (edit, true)]) {
        let mut r = rig(Faults { supersedes_written, ..Faults::default() });
        let ino = import(&mut r, "a");
        assert!(edit(&mut r, ino));
        r.clean();
        assert_eq!(refresh(&mut r, ino, 1).is_ok(), supersedes_written);
    }
}

#[test]
fn a_refresh_makes_a_new_inode_and_counts_only_in_its_term() {
    let mut r = rig(Faults::default());
    let ino = import(&mut r, "a");
    r.setattr(SetAttr { ino, mode: Some(0o4750), ..SetAttr::default() }).unwrap();
    assert!(matches!(r.read(Read::Pristine { ino }), Ok(ReadReply::Externals { uses, .. }) if uses.len() == 1));
    assert_eq!(err(refresh(&mut r, ino, 2)), FsError::Conflict);
    refresh(&mut r, ino, 1).unwrap();
    let new = r.attr(r.lookup(ROOT, "a").unwrap());
    assert_eq!((new.mode, new.uid, r.content(new.ino)), (0o750, 10, bytes(&version("a", 2))));
    assert_eq!(err(r.read(Read::GetAttr { ino })), FsError::NotFound);
    r.clean();
}

#[test]
fn an_edited_file_is_due_after_a_grace_and_a_requested_one_at_once() {
    let mut r = rig(Faults::default());
    let [edited, asked, _] = ["a", "b", "c"].map(|key| import(&mut r, key));
    r.truncate(edited, 9).unwrap();
    let begun = r.stamp();
    r.write(Write::QueueCopy(QueueCopy { inos: vec![asked] })).unwrap();
    assert_eq!([None, Some(begun)].map(|old| r.p.due_copies(ROOT, old).0), [vec![asked], vec![edited, asked]]);
    r.internal(Internal::CopiesEnded { inos: vec![edited, asked], begun }).unwrap();
    let Ok(ReadReply::Externals { uses, .. }) = r.read(Read::Externals { ino: ROOT, offset: 0 }) else {
        panic!("no page")
    };
    assert_eq!(Vec::from_iter(uses.iter().map(|x| (x.bytes, x.is_queued))), [(9, false), (SIZE, true), (SIZE, false)]);
}

#[test]
fn a_large_edited_file_is_due_once_it_shrinks() {
    let (mut r, mut large) = (rig(Faults::default()), version("a", 1));
    large.object.size = 2 << 30;
    let ino = r.create(ROOT, "a", NewNode::External(large)).unwrap().ino;
    r.commit(ino, 0, vec![inline(0, b"header")]).unwrap();
    assert_eq!(r.p.due_copies(ROOT, Some(r.stamp())).0, []);
    r.truncate(ino, SIZE).unwrap();
    assert_eq!(r.p.due_copies(ROOT, Some(r.stamp())).0, [ino]);
}

#[test]
fn the_state_signs_nothing() {
    use fusefs_types::signing::{SignRequest, StoreMethod, StoreRequest};
    let request = StoreRequest { method: StoreMethod::Get, key: "key".into(), query: Vec::new(), headers: Vec::new() };
    let asked = Box::new(SignRequest {
        source: "lake".into(),
        place: String::new(),
        was_refused: false,
        request,
        upload: None,
    });
    assert_eq!(Rig::new().read(Read::Sign { asked }), Err(FsError::NotSupported));
}

//! How old logs replay: late operations of a revoked delegate, from a real shadow, against what another session has
//! done since.

use crate::util::*;
use bytes::Bytes;
use fusefs_meta_state::{CommandOutcome, Faults, Shadow};
use fusefs_types::{
    FileKind, FsError, Hlc, Ino, Time,
    command::Body,
    ops::*,
    txn::Internal,
    write_behind::{WriteBehindBatch, WriteBehindOp, WriteBehindReply},
};
use proptest::prelude::*;
use std::collections::BTreeMap;

/// A partition, and a delegate of `dir` that has sent nothing.
struct Paused {
    r: Rig,
    above: Ino,
    dir: Ino,
    given: Delegated,
    shadow: Shadow,
    pending: Vec<WriteBehindOp>,
}

fn listing(r: &Rig, ino: Ino) -> Vec<DirEntry> {
    match r.read(Read::ReadDir { ino, after: 0, limit: 1000, plus: true }) {
        Ok(ReadReply::Entries { entries, .. }) => entries,
        other => panic!("{other:?}"),
    }
}

fn names(r: &Rig, dir: Ino) -> BTreeMap<String, Ino> {
    listing(r, dir).iter().map(|e| (String::from_utf8_lossy(e.name.as_bytes()).into_owned(), e.ino)).collect()
}

fn conflict(text: &str, ino: Ino) -> String {
    format!("{text}.conflict-{}", ino.0)
}

fn create(parent: Ino, text: &str, node: NewNode) -> Write {
    Write::Create(Create { parent, name: name(text), node, mode: 0o644, masked: 0, uid: 1, gid: 2, exclusive: false })
}

fn unlink(parent: Ino, text: &str, directory: bool) -> Write {
    Write::Unlink(Unlink { parent, name: name(text), directory })
}

fn rename(parent: Ino, from: &str, to: &str, mode: RenameMode) -> Write {
    Write::Rename(Rename { parent, name: name(from), new_parent: parent, new_name: name(to), mode })
}

fn set_xattr(ino: Ino, key: &'static str, value: &'static str) -> Write {
    let (name, value, mode) = (key.into(), value.into(), XattrMode::Any);
    Write::SetXattr(SetXattr { ino, name, value, mode, kill_set_gid: false })
}

fn write_data(ino: Ino) -> Write {
    let pieces = vec![inline(0, b"late")];
    let file = CommitFile { ino, trunc_seq: 0, pieces, mtime: None, grow_to: 0, kill_priv: false, set: None };
    Write::Commit(Commit { files: vec![file] })
}

impl Paused {
    fn new(old_files: &[&str]) -> Paused {
        Paused::at(FEATURE_LEVEL, old_files)
    }

    fn at(level: u32, old_files: &[&str]) -> Paused {
        let mut r = Rig::new();
        r.internal(Internal::SetLevel { level }).unwrap();
        let root_dir = r.mkdir(ROOT, "top");
        let above = r.mkdir(root_dir, "above");
        let dir = r.mkdir(above, "dir");
        old_files.iter().for_each(|text| _ = r.file(dir, text));
        let Ok(WriteReply::Delegated(given)) = r.write(Write::Delegate(Delegate { dir, known: 0 })) else { panic!() };
        let mut shadow = Shadow::new(config(), SESSION, &given);
        shadow.list(dir, &listing(&r, dir));
        assert!(shadow.adopt(&given.attr, given.depth, &Bytes::new()));
        Paused { r, above, dir, given, shadow, pending: Vec::new() }
    }

    /// The delegate acknowledges a change. Returns the inode that it makes.
    fn reply(&mut self, write: Write) -> Option<Ino> {
        self.r.clock += 10;
        let reply = self.shadow.reply(Hlc(self.r.clock), &write)?;
        let found = self.shadow.found_by(&write);
        self.shadow = reply.after;
        let op = WriteBehindOp { found, ..reply.op? };
        self.pending.push(op.clone());
        Some(op.makes)
    }

    fn make(&mut self, parent: Ino, text: &str) -> Ino {
        self.reply(create(parent, text, NewNode::File)).unwrap()
    }

    fn revoke(&mut self) {
        self.r.clock += 1_000;
        self.r.internal(Internal::Revoke { delegation: self.given.delegation, term: 1 }).unwrap();
    }

    fn send(&mut self) -> WriteBehindReply {
        let (delegation, ops) = (self.given.delegation, self.pending.clone());
        let batch = WriteBehindBatch { session: SESSION, token: token(), delegation, first: 1, ops, ends: false };
        let CommandOutcome::WriteBehind(Ok(reply)) = self.r.apply(Body::WriteBehind(batch)) else {
            panic!("no answer")
        };
        self.r.clean();
        reply
    }

    /// Sends everything, which must be taken. Returns the number of conflicts.
    fn merge(&mut self) -> u32 {
        let reply = self.send();
        assert_eq!((reply.watermark, reply.refused), (self.pending.len() as u64, None));
        reply.conflicts
    }
}

#[test]
fn a_lock_that_both_have_made_is_removed_only_by_its_maker() {
    let mut p = Paused::new(&[]);
    p.reply(create(p.dir, "lock", NewNode::Directory)).unwrap();
    p.reply(unlink(p.dir, "lock", true)).unwrap();
    let second = p.reply(create(p.dir, "lock", NewNode::Directory)).unwrap();
    let inside = p.make(second, "pid");
    p.revoke();
    let theirs = p.r.mkdir(p.dir, "lock");
    assert_eq!(p.merge(), 2);
    assert_eq!(names(&p.r, p.dir), [("lock".into(), theirs), (conflict("lock", second), second)].into());
    assert_eq!(p.r.lookup(second, "pid"), Some(inside));
}

#[test]
fn a_file_that_others_have_written_stays_beside_the_last_version_of_the_delegate() {
    let mut p = Paused::new(&["state"]);
    let (old, mut last) = (p.r.lookup(p.dir, "state").unwrap(), Ino(0));
    for _ in 0..3 {
        last = p.make(p.dir, "new");
        p.reply(rename(p.dir, "new", "state", RenameMode::Replace)).unwrap();
    }
    p.revoke();
    p.r.commit(old, 0, vec![inline(0, b"theirs")]).unwrap();
    assert_eq!(p.merge(), 3);
    assert_eq!(names(&p.r, p.dir), [("state".into(), old), (conflict("state", last), last)].into());
}

#[test]
fn no_file_is_removed_once_its_replacement_is_gone() {
    let mut p = Paused::new(&["new", "old", "other"]);
    let (old, other) = (p.r.lookup(p.dir, "old").unwrap(), p.r.lookup(p.dir, "other").unwrap());
    p.reply(rename(p.dir, "new", "published", RenameMode::Replace)).unwrap();
    p.revoke();
    p.r.write(unlink(p.dir, "new", false)).unwrap();
    assert_eq!(p.merge(), 1);
    // In another batch.
    p.reply(unlink(p.dir, "old", false)).unwrap();
    let last = p.make(p.dir, "tmp");
    p.reply(rename(p.dir, "tmp", "other", RenameMode::Replace)).unwrap();
    assert_eq!(p.merge(), 3);
    let wanted = [("old".into(), old), ("other".into(), other), (conflict("other", last), last)];
    assert_eq!(names(&p.r, p.dir), wanted.into());
    assert_eq!(p.merge(), 3, "a batch whose reply was lost hears of the conflicts again");
}

#[test]
fn the_source_of_a_copy_stays_if_others_have_removed_the_copy() {
    for older_client in [false, true] {
        let mut p = Paused::new(&["source"]);
        let ino = p.make(p.dir, "copy");
        assert_eq!(p.merge(), 0);
        p.reply(write_data(ino)).unwrap();
        p.reply(unlink(p.dir, "source", false)).unwrap();
        if older_client {
            p.pending[2].found.clear();
        }
        p.revoke();
        p.r.write(unlink(p.dir, "copy", false)).unwrap();
        assert_eq!(p.send().refused.is_some(), older_client);
        assert!(p.r.lookup(p.dir, "source").is_some());
    }
}

#[test]
fn late_data_does_not_overwrite_what_others_have_written() {
    for (theirs, refused) in [(&b"theirs"[..], Some(FsError::DelegationLost)), (&b""[..], None)] {
        let mut p = Paused::new(&[]);
        let ino = p.make(p.dir, "f");
        assert_eq!(p.merge(), 0);
        p.reply(write_data(ino)).unwrap();
        p.revoke();
        p.r.setattr(SetAttr { ino, mode: Some(0o600), ..SetAttr::default() }).unwrap();
        if !theirs.is_empty() {
            p.r.commit(ino, 0, vec![inline(0, theirs)]).unwrap();
        }
        assert_eq!(p.send().refused, refused);
        assert_eq!(p.r.attr(ino).size, theirs.len().max(4) as u64);
    }
}

#[test]
fn late_attributes_give_way_only_to_newer_values() {
    let mut p = Paused::new(&[]);
    let ino = p.make(p.dir, "f");
    assert_eq!(p.merge(), 0);
    let (mode, uid, mtime) = (Some(0o666), Some(77), Some(SetTime::At(Time(5))));
    p.reply(Write::SetAttr(SetAttr { ino, mode, uid, mtime, ..SetAttr::default() })).unwrap();
    p.reply(set_xattr(ino, "user.both", "late")).unwrap();
    p.reply(set_xattr(ino, "user.one", "late")).unwrap();
    p.revoke();
    p.r.setattr(SetAttr { ino, mode: Some(0o600), ..SetAttr::default() }).unwrap();
    p.r.write(set_xattr(ino, "user.both", "newer")).unwrap();
    let written = p.r.write(Write::Append(Append::new(ino, vec![inline(0, b"x")], 1))).map(|_| p.r.attr(ino)).unwrap();
    assert_eq!(p.merge(), 2);
    let attr = p.r.attr(ino);
    assert_eq!((attr.mode, attr.uid, attr.mtime), (0o600, 77, written.mtime));
    let values = ["user.both", "user.one"].map(|key| p.r.read(Read::GetXattr { ino, name: key.into() }));
    assert_eq!(values, ["newer", "late"].map(|value| Ok(ReadReply::Xattr(value.into()))));
}

#[test]
fn a_removed_directory_returns_for_the_files_that_the_delegate_has_made_in_it() {
    for keep_ms in [0, 60_000] {
        let mut p = Paused::new(&[]);
        p.r.internal(Internal::SetTrash { keep_ms, generation: 1 }).unwrap();
        let (root_dir, file) = (p.r.lookup(ROOT, "top").unwrap(), p.make(p.dir, "f"));
        p.revoke();
        p.r.rmdir(p.above, "dir").unwrap();
        p.r.rmdir(root_dir, "above").unwrap();
        assert_eq!(p.r.p.list_orphans(Ino(0), 10).0, [], "they are not freed");
        assert_eq!(p.merge(), 1);
        assert_eq!(p.r.lookup(root_dir, &conflict("removed", p.above)), Some(p.above));
        assert_eq!(p.r.lookup(p.above, &conflict("removed", p.dir)), Some(p.dir));
        assert_eq!(p.r.lookup(p.dir, "f"), Some(file));
    }
}

#[test]
fn a_late_operation_waits_for_the_next_delegate_of_its_directory() {
    let mut p = Paused::new(&[]);
    p.make(p.dir, "f");
    p.revoke();
    p.r.write(Write::Delegate(Delegate { dir: p.dir, known: 0 })).unwrap();
    let reply = p.send();
    assert_eq!((reply.watermark, reply.waits), (0, true));
    let delegation = p.r.p.delegated_dir(p.dir).unwrap().delegation;
    p.r.internal(Internal::Revoke { delegation, term: 1 }).unwrap();
    assert_eq!(p.merge(), 0);
}

#[test]
fn a_late_create_waits_for_the_delegate_of_its_removed_directorys_parent() {
    let mut p = Paused::new(&[]);
    p.make(p.dir, "f");
    p.revoke();
    p.r.rmdir(p.above, "dir").unwrap();
    p.r.write(Write::Delegate(Delegate { dir: p.above, known: 0 })).unwrap();
    assert!(p.send().waits);
}

#[test]
fn a_removal_that_an_older_client_has_recorded_is_not_guessed_at() {
    let mut p = Paused::new(&["a"]);
    p.reply(unlink(p.dir, "a", false)).unwrap();
    p.pending[0].found.clear();
    p.revoke();
    p.r.file(p.dir, "b");
    assert_eq!(p.send().refused, Some(FsError::DelegationLost));
}

#[test]
fn a_late_rename_leaves_a_file_that_others_have_written_where_it_is() {
    for level in [13, FLOOR_LEVEL] {
        let mut p = Paused::at(level, &["ckpt", "ckpt.tmp", "conf", "conf.tmp"]);
        let mut wanted = names(&p.r, p.dir);
        for (from, to) in [("ckpt.tmp", "ckpt"), ("conf", "conf.old"), ("conf.tmp", "conf")] {
            p.reply(rename(p.dir, from, to, RenameMode::Replace)).unwrap();
        }
        p.revoke();
        for theirs in ["conf", "ckpt.tmp"] {
            p.r.commit(wanted[theirs], 0, vec![inline(0, b"theirs")]).unwrap();
        }
        let own = wanted.remove("conf.tmp").unwrap();
        wanted.insert(conflict("conf", own), own);
        // Logs of earlier levels replay as they were applied.
        assert_eq!((p.merge(), names(&p.r, p.dir)) == (3, wanted), level == FLOOR_LEVEL);
    }
}

/// Checks: PROTOCOL 98.
#[test]
fn the_final_fence_stops_a_session_and_releases_nothing() {
    let mut p = Paused::new(&[]);
    let unattached = fusefs_types::SessionId(99);
    for session in [SESSION, unattached] {
        p.r.internal(Internal::Fence { session, token: fusefs_types::Token::FINAL }).unwrap();
        assert_eq!(p.r.internal(Internal::Attach { session, token: token() }).err(), Some(FsError::Fenced));
    }
    assert_eq!(p.r.write(create(ROOT, "late", NewNode::File)), Err(FsError::Fenced));
    assert!(p.r.p.delegated_dir(p.dir).is_some());
}

/// A kind of change and two names.
type Step = (u8, usize, usize);

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn write_of(dir: Ino, (kind, x, y): Step) -> Write {
    match kind {
        0 | 1 => create(dir, NAMES[x], NewNode::File),
        2 => create(dir, NAMES[x], NewNode::Directory),
        3 | 4 => unlink(dir, NAMES[x], kind == 4),
        5 | 6 => rename(dir, NAMES[x], NAMES[y], RenameMode::Replace),
        7 => rename(dir, NAMES[x], NAMES[y], RenameMode::NoReplace),
        _ => rename(dir, NAMES[x], NAMES[y], RenameMode::Exchange),
    }
}

fn steps(names: std::ops::Range<usize>) -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec((0..9u8, names.clone(), names), 0..16)
}

/// Whether all that either side has made and not removed has a name afterwards, and the other side's is its own.
fn keeps_both(own: &[Step], theirs: &[Step], faults: Faults) -> bool {
    let mut p = Paused::new(&["a", "b", "d"]);
    p.r.p.inject(faults);
    let old: Vec<Ino> = names(&p.r, p.dir).into_values().collect();
    own.iter().for_each(|step| _ = p.reply(write_of(p.dir, *step)));
    let all = Read::ReadDir { ino: p.dir, after: 0, limit: 1000, plus: false };
    let Some(Ok(ReadReply::Entries { entries, .. })) = p.shadow.read(SESSION, &all) else {
        panic!("not in the shadow")
    };
    p.revoke();
    theirs.iter().for_each(|step| _ = p.r.write(write_of(p.dir, *step)));
    let before = names(&p.r, p.dir);
    let refused = p.send().refused;
    let after = names(&p.r, p.dir);
    let is_named = |ino: Ino| after.values().any(|named| *named == ino);
    // A file that both know and the delegate has kept is there, unless the others have removed it.
    let is_gone = |ino: Ino| old.contains(&ino) && !before.values().any(|named| *named == ino);
    refused.is_none()
        && entries.iter().all(|entry| is_named(entry.ino) || is_gone(entry.ino))
        && before.iter().all(|(text, ino)| old.contains(ino) || after.get(text) == Some(ino))
}

#[test]
fn a_partition_that_does_not_merge_is_noticed() {
    let (own, theirs) = ([(3, 0, 0)], [(3, 0, 0), (0, 0, 0)]);
    assert!(keeps_both(&own, &theirs, Faults::default()));
    assert!(!keeps_both(&own, &theirs, Faults { late_changes: true, ..Faults::default() }));
}

proptest! {
    /// Checks: PROTOCOL 65.
    #[test]
    fn a_merge_keeps_the_files_of_both_sides(own in steps(0..4), theirs in steps(0..4)) {
        prop_assert!(keeps_both(&own, &theirs, Faults::default()));
    }

    #[test]
    fn changes_of_other_names_merge_without_a_conflict(own in steps(0..3), theirs in steps(3..6)) {
        let (mut p, mut in_order) = (Paused::new(&["a", "b", "d"]), Paused::new(&["a", "b", "d"]));
        own.iter().for_each(|step| _ = p.reply(write_of(p.dir, *step)));
        p.revoke();
        theirs.iter().for_each(|step| _ = p.r.write(write_of(p.dir, *step)));
        prop_assert_eq!(p.merge(), 0);
        in_order.revoke();
        own.iter().chain(&theirs).for_each(|step| _ = in_order.r.write(write_of(p.dir, *step)));
        let kinds = |r: &Rig| listing(r, p.dir).into_iter().map(|e| (e.name, e.kind)).collect::<Vec<(_, FileKind)>>();
        prop_assert_eq!(kinds(&p.r), kinds(&in_order.r));
    }
}

#[test]
fn a_mode_that_was_set_as_a_list_is_merged_as_a_chmod() {
    for (theirs, right) in [(None, 0o750), (Some(0o700), 0o700)] {
        let mut paused = Paused::new(&[]);
        let ino = paused.dir;
        let list = |entries: &[(u16, u16, u32)]| {
            let (name, value) = ("system.posix_acl_access".into(), crate::acl::value(entries));
            Write::SetXattr(SetXattr { ino, name, value, mode: XattrMode::Any, kill_set_gid: false })
        };
        let [owner, group, mask, others] =
            [(0x01, 7), (0x04, 5), (0x10, 5), (0x20, 0)].map(|(tag, bits)| (tag, bits, u32::MAX));
        assert!(paused.reply(list(&[owner, (0x02, 7, 5), group, mask, others])).is_none());
        assert!(paused.reply(list(&[owner, group, others])).is_some());
        paused.revoke();
        if theirs.is_some() {
            paused.r.setattr(SetAttr { ino, mode: theirs, ..SetAttr::default() }).unwrap();
        }
        paused.send();
        assert!(matches!(paused.r.read(Read::GetAttr { ino }), Ok(ReadReply::Attr(attr)) if attr.mode == right));
    }
}

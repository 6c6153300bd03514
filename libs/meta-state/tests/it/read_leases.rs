//! What read leases rely on. The models of one and of several partitions check their commands with [`Witness`]
//! and [`check_footprint`].

use crate::util::*;
use fusefs_meta_state::{ChangeAuthor, LEVEL, OpenFileTable, Partition};
use fusefs_types::{
    Attr, Hlc, Incarnation, Ino, SessionId,
    command::Body,
    ops::*,
    read_lease::{InodeChange, KEPT_FILES_MAX, ORDER_BITS},
    txn::Internal,
};
use std::collections::BTreeSet;

/// Inodes that a witness follows.
const WATCHED_MAX: usize = 12;

/// What a client may cache of an inode.
pub fn cacheable(p: &Partition, ino: Ino) -> Option<(Attr, Option<Vec<DirEntry>>)> {
    let Ok(ReadReply::Attr(attr)) = p.read(SESSION, &Read::GetAttr { ino }) else { return None };
    let session = p.delegated_dir(ino).map_or(SESSION, |delegated| delegated.session);
    let page = p.read(session, &Read::ReadDir { ino, after: 0, limit: 16, plus: false });
    let names = if let Ok(ReadReply::Entries { entries, .. }) = page { Some(entries) } else { None };
    (attr.nlink > 0).then_some((attr, names))
}

/// A cache that follows the lists of changes, and must stay right.
#[derive(Default)]
pub struct Witness {
    cached: Vec<(Attr, Option<Vec<DirEntry>>)>,
    has_lease: bool,
}

impl Witness {
    pub fn after(&mut self, p: &Partition, body: &Body, changed: &[InodeChange]) {
        let has_waited = !self.has_lease || ChangeAuthor::of(body).is_some();
        for (mut attr, names) in self.cached.clone() {
            let (change, now) = (changed.iter().find(|change| change.ino == attr.ino), cacheable(p, attr.ino));
            attr.atime = change.and_then(|change| change.atime).unwrap_or(attr.atime);
            let is_locked = p.read(SESSION, &Read::GetAttr { ino: attr.ino }) == Err(fusefs_types::FsError::Conflict);
            if !(has_waited && (is_locked || change.is_some_and(|change| change.atime.is_none()))) {
                assert_eq!(now, Some((attr, names)), "{body:?} is not listed, or has not waited for leases");
            }
        }
        let mut seen = BTreeSet::new();
        let inos = changed.iter().map(|change| change.ino).chain(self.cached.iter().map(|(attr, _)| attr.ino));
        self.cached =
            inos.filter(|ino| seen.insert(*ino)).filter_map(|ino| cacheable(p, ino)).take(WATCHED_MAX).collect();
        self.has_lease = p.may_lease_reads(SESSION);
    }
}

/// A command that waits for narrow leases changes no inode outside its footprint, except new ones and those without a
/// name. `before` is the state in which it was applied.
pub fn check_footprint(before: &Partition, body: &Body, changed: &[InodeChange]) {
    let footprint = before.footprint(body);
    let Some(inos) = footprint.inodes().filter(|_| ChangeAuthor::of(body).is_some()) else { return };
    for InodeChange { ino, .. } in changed.iter().filter(|change| !inos.contains(&change.ino)) {
        let had_name = before.inode(*ino).is_ok_and(|inode| inode.nlink > 0);
        assert!(!had_name, "inode {ino} is outside the footprint of {body:?}");
    }
}

/// Checks: PROTOCOL 99.
#[test]
#[should_panic(expected = "outside the footprint")]
fn a_change_outside_the_footprint_is_caught() {
    let mut r = Rig::new();
    let body = Body::Client(r.caller(), Write::SetAttr(SetAttr { ino: r.file(ROOT, "f"), ..SetAttr::default() }));
    check_footprint(&r.p, &body, &[InodeChange { ino: ROOT, atime: None }]);
}

/// Checks: PROTOCOL 100.
#[test]
#[should_panic(expected = "is not listed")]
fn a_change_that_is_not_listed_is_caught() {
    let (mut r, mut witness, body) = (Rig::new(), Witness::default(), Body::Internal(Internal::TermStart));
    witness.after(&r.p, &body, &[InodeChange { ino: ROOT, atime: None }]);
    r.file(ROOT, "f");
    witness.after(&r.p, &body, &[]);
}

/// Checks: PROTOCOL 99.
#[test]
fn no_read_lease_is_granted_beside_the_delegation_of_another_session() {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: LEVEL }).unwrap();
    let (dir, other) = (r.mkdir(ROOT, "d"), SessionId(99));
    assert!(r.p.may_lease_reads(other));
    r.write(Write::Delegate(Delegate { dir, known: 0 })).unwrap();
    assert!(r.p.may_lease_reads(SESSION) && !r.p.may_lease_reads(other));
    let read = Read::GetAttr { ino: dir };
    assert_eq!(r.read(Read::Leased { ino: dir, read: Box::new(read.clone()), request: Box::default() }), r.read(read));
}

/// Checks: PROTOCOL 102.
#[test]
fn a_session_rests_with_all_its_kept_files_and_is_asked_for_those_of_a_killed_client() {
    let (mut r, mut open_files) = (Rig::new(), OpenFileTable::default());
    open_files.enter(1, Hlc(0));
    open_files.look(&r.p, Ino(0), 1);
    let kept: Vec<Ino> = (10..10 + KEPT_FILES_MAX as u64).map(Ino).collect();
    kept.iter().for_each(|ino| _ = open_files.open(SESSION, *ino, 1 << ORDER_BITS).unwrap());
    kept.iter().for_each(|ino| open_files.note_kept(SESSION, *ino));
    assert!(open_files.inherited(SESSION, Incarnation(1)).is_empty());
    open_files.open(SESSION, Ino(2), 2 << ORDER_BITS).unwrap();
    assert_eq!(open_files.inherited(SESSION, Incarnation(2)), kept);
    assert!(open_files.rest(&r.p).is_empty(), "it has just opened a file");
    for right in [KEPT_FILES_MAX + 1, 1] {
        r.internal(Internal::Rest { sessions: open_files.rest(&r.p) }).unwrap();
        let logged = crate::snapshot::round_trip(&r.p).earlier_sessions(r.stamp()).remove(0).held;
        assert_eq!(logged.map(|(inos, _)| inos.len()), Some(right));
        open_files.replied(SESSION, &kept, 3 << ORDER_BITS);
    }
}

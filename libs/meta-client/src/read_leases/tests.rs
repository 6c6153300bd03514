//! Interleavings of requests, replies and closes, and the bounds.

use super::*;
use fusefs_types::{
    Attr, FileKind, Hlc, Name, Time,
    ops::DirEntry,
    read_lease::{InodeChange, NarrowScope},
};

const PARTITION: PartitionId = PartitionId(1);
const LOCAL: IsLocal<'_> = &|_| Some(true);
const FILE_BYTES: u64 = 1000;

fn attr(ino: u64) -> Attr {
    let (kind, time) = (if ino == 1 { FileKind::Directory } else { FileKind::Regular }, Time(0));
    Attr {
        ino: Ino(ino),
        kind,
        mode: 0,
        uid: 0,
        gid: 0,
        nlink: 1,
        rdev: 0,
        size: FILE_BYTES,
        allocated: FILE_BYTES,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        change: Hlc(1),
        trunc_seq: 0,
        flags: 0,
        project: 7,
        parent: Ino(0),
        has_xattr: false,
    }
}

fn name(ino: u64) -> Name {
    Name::new(ino.to_string()).unwrap()
}

fn open(ino: u64) -> Read {
    Read::Open { ino: Ino(ino), write: false, name: Some((Ino::ROOT, name(ino))), beyond: Some(Hlc(0)) }
}

/// A busy reader that has listed a directory with the files 10 to 19.
struct Reader(ReadLeases);

type Sent = (Read, ReadLeaseRequest, LeaseTicket);

impl Reader {
    fn new() -> Reader {
        let mut reader = Reader(ReadLeases::new(1 << 20));
        reader.0.set_limits(BTreeMap::new());
        let list = Read::ReadDir { ino: Ino::ROOT, after: 0, limit: 99, plus: true };
        for _ in 0..BUSY_READS {
            assert!(reader.0.request(PARTITION, &list, LOCAL, 0).is_none(), "a few reads take no lease");
            assert_eq!(reader.cached(&list), None);
        }
        let entry =
            |n| DirEntry { name: name(n), ino: Ino(n), kind: FileKind::Regular, cookie: n, attr: Some(attr(n)) };
        let page = ReadReply::Entries { entries: (10..20).map(entry).collect(), end: true, dir: attr(1) };
        let sent = reader.send(list.clone());
        reader.receive(sent, page.clone(), &[]);
        assert_eq!(reader.cached(&list), Some(page));
        reader
    }
    fn cached(&mut self, read: &Read) -> Option<ReadReply> {
        self.0.reply(PARTITION, read, LOCAL, 0)
    }
    fn send(&mut self, read: Read) -> Sent {
        let (request, ticket) = self.0.request(PARTITION, &read, LOCAL, 0).unwrap();
        (read, request, ticket)
    }
    fn receive(&mut self, (read, request, ticket): Sent, reply: ReadReply, changes: &[InodeChange]) {
        let position = ChangePosition { epoch: 1, count: request.since.count + changes.len() as u64 };
        let opened = request.siblings.iter().map(|sibling| ReadReply::Attr(attr(sibling.ino.0))).collect();
        let grant = ReadLeaseGrant { lease_ms: 200, position, changes: Some(changes.to_vec()), opened, narrow: None };
        self.0.accept(&ticket, &read, ReadReply::Leased(Box::new(reply), grant), LOCAL, 0);
        self.0.end_request(&ticket);
    }
    /// Reads an inode's attributes under a lease of this length and scope.
    fn getattr(&mut self, ino: u64, lease_ms: u32, scope: Option<(u64, &[u64])>) {
        let (read, request, ticket) = self.send(Read::GetAttr { ino: Ino(ino) });
        let narrow = scope.map(|(table, inos)| NarrowScope { table, covered: inos.iter().copied().map(Ino).collect() });
        let (position, changes) = (request.since, Some(Vec::new()));
        let grant = ReadLeaseGrant { lease_ms, position, changes, opened: Vec::new(), narrow };
        self.0.accept(&ticket, &read, ReadReply::Leased(Box::new(ReadReply::Attr(attr(ino))), grant), LOCAL, 0);
    }
    /// The files whose attributes are served from the cache.
    fn cached_files(&mut self, now_ns: u64) -> Vec<u64> {
        let mut reply = |ino| self.0.reply(PARTITION, &Read::GetAttr { ino: Ino(ino) }, LOCAL, now_ns);
        (10..20).filter(|ino| reply(*ino).is_some()).collect()
    }
    fn open(&mut self, ino: u64, changes: &[InodeChange]) {
        let sent = self.send(open(ino));
        self.receive(sent, ReadReply::Attr(attr(ino)), changes);
    }
    /// The closes that are reported after an application has closed these files.
    fn closes(&mut self, closed: &[u64], now_ns: u64) -> Vec<u64> {
        let all = |released: &[Ino]| closed.iter().copied().map(Ino).chain(released.to_vec()).collect();
        self.0.closes(now_ns, all).iter().map(|ino| ino.0).collect()
    }
}

#[test]
fn a_kept_file_opens_only_by_its_name_and_is_closed_after_a_minute() {
    let mut reader = Reader::new();
    assert_eq!(reader.cached(&open(10)), None);
    reader.open(10, &[]);
    assert_eq!(reader.cached(&open(10)), Some(ReadReply::Attr(attr(10))));
    let stray = Read::Open { ino: Ino(10), write: false, name: Some((Ino::ROOT, name(11))), beyond: None };
    assert_eq!(reader.cached(&stray), None);
    assert_eq!(reader.closes(&[10, 11], 59 * SECOND_NS), [11]);
    assert_eq!(reader.closes(&[], 61 * SECOND_NS), [10]);
    assert_eq!(reader.cached(&open(10)), None);
}

/// Checks: PROTOCOL 102.
#[test]
fn neither_a_close_nor_a_holder_answer_overtakes_a_batched_open() {
    let mut reader = Reader::new();
    reader.open(10, &[]);
    let batch = reader.send(open(11));
    assert_eq!((batch.1.siblings.len(), reader.0.withheld().count()), (8, 10));
    assert!(reader.closes(&[12], 0).is_empty());
    reader.0.renounce(Ino(13));
    reader.receive(batch, ReadReply::Attr(attr(11)), &[]);
    assert_eq!([12, 13].map(|ino| reader.cached(&open(ino)).is_some()), [true, false]);
    assert_eq!(reader.closes(&[], 0), [13]);
}

/// Checks: PROTOCOL 102.
#[test]
fn the_files_of_a_batch_without_a_reply_are_closed() {
    let mut reader = Reader::new();
    reader.open(10, &[]);
    let (.., ticket) = reader.send(open(11));
    reader.0.end_request(&ticket);
    assert_eq!(reader.closes(&[], 0), (11..20).collect::<Vec<_>>());
}

/// Checks: PROTOCOL 100.
#[test]
fn an_overtaken_reply_is_not_cached_and_an_access_time_evicts_nothing() {
    let mut reader = Reader::new();
    let [first, second] = [15, 16].map(|ino| Read::GetAttr { ino: Ino(ino) });
    let slow = reader.send(first.clone());
    reader.open(10, &[InodeChange { ino: Ino(15), atime: None }, InodeChange { ino: Ino(16), atime: Some(Time(5)) }]);
    reader.receive(slow, ReadReply::Attr(attr(15)), &[]);
    assert_eq!(reader.cached(&first), None);
    assert_eq!(reader.cached(&second), Some(ReadReply::Attr(Attr { atime: Time(5), ..attr(16) })));
}

/// Checks: PROTOCOL 100.
#[test]
fn a_narrow_lease_answers_only_for_what_its_table_has_covered() {
    let mut reader = Reader::new();
    reader.getattr(10, 200, Some((1, &[10])));
    reader.getattr(11, 200, Some((1, &[])));
    reader.getattr(10, 200, Some((1, &[])));
    assert_eq!(reader.cached_files(0), [10]);
    reader.getattr(12, 200, Some((2, &[12])));
    assert_eq!(reader.cached_files(0), [12]);
    reader.getattr(13, 100, None);
    assert_eq!(reader.cached_files(0), [12, 13]);
    assert!(reader.cached_files(SECOND_NS / 10).is_empty(), "the narrow lease does not prolong the full one");
}

/// Checks: PROTOCOL 101.
#[test]
fn a_grant_that_overlaps_an_own_mutation_does_not_count() {
    let (mut reader, read) = (Reader::new(), Read::GetAttr { ino: Ino(10) });
    let slow = reader.send(read.clone());
    reader.0.begin_mutation();
    assert!(reader.0.request(PARTITION, &read, LOCAL, 0).is_none());
    reader.0.end_mutation(None);
    reader.receive(slow, ReadReply::Attr(attr(10)), &[]);
    assert_eq!(reader.cached(&read), None);
    reader.0.begin_mutation();
    reader.0.end_mutation(Some(0));
    assert!(reader.0.request(PARTITION, &read, LOCAL, SECOND_NS).is_none(), "its outcome is unknown");
}

/// Checks: SEMANTICS open-files.
#[test]
fn kept_files_take_a_hundredth_of_the_volume_and_of_each_quota() {
    let owner = Limited::Owner(fusefs_types::quota::FileOwner::Group(0));
    for account in [Limited::Volume, Limited::Tree(7), owner] {
        for limit in [Amount { bytes: 300 * FILE_BYTES, inodes: 0 }, Amount { bytes: 0, inodes: 300 }] {
            let mut reader = Reader::new();
            reader.0.set_limits(BTreeMap::from([(account, limit)]));
            (10..20).for_each(|ino| reader.open(ino, &[]));
            assert_eq!((reader.0.withheld().count(), reader.closes(&[], 0).len()), (3, 7), "{account:?}: {limit:?}");
        }
    }
}

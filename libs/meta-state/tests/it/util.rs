//! One partition with an attached session, its blob file as a map, and short calls.

use crate::read_leases::{Witness, check_footprint};
use bytes::Bytes;
use fusefs_meta_state::{
    Applied, BlobPart, CommandOutcome, InternalReply, LogPos, Partition, PartitionConfig, Work, record::BlobKey,
};
use fusefs_types::{
    Attr, Extent, FsError, FsResult, Hlc, Ino, KeyRange, Name, ObjectId, PartitionId, SessionId, Source, Token,
    VolumeId,
    command::{Body, Command},
    ids::{Incarnation, MountId, OpId, Origin},
    ops::*,
    txn::Internal,
};
use std::collections::{BTreeMap, BTreeSet};

pub const SESSION: SessionId = SessionId(7);
pub const ROOT: Ino = Ino::ROOT;
/// Commands of a partition that its [`Witness`] checks. Tests with many more are about size.
const WITNESSED_MAX: u64 = 60;

pub fn config() -> PartitionConfig {
    PartitionConfig {
        volume: VolumeId(1),
        partition: PartitionId(1),
        ranges: vec![KeyRange::inos(1, 1 << 20)],
        hash_key: *b"0123456789abcdef",
    }
}

pub fn token() -> Token {
    Token { attach: 0, incarnation: Incarnation(1) }
}

pub fn name(s: &str) -> Name {
    Name::new(s.as_bytes().to_vec()).unwrap()
}

/// A partition and what surrounds it.
pub struct Rig {
    pub p: Partition,
    pub index: u64,
    /// Next stamp that the leader gives.
    pub clock: u64,
    pub number: u64,
    /// The blob file.
    pub blobs: BTreeMap<BlobKey, Bytes>,
    /// Bodies of packs. Those of other objects follow from their names.
    pub packs: BTreeMap<ObjectId, Vec<u8>>,
    /// Objects whose bodies were deleted.
    pub deleted: BTreeSet<ObjectId>,
    pub last: Option<Applied>,
    /// Gaps between small writes were filled with zeroes.
    pub filled: bool,
    /// With the digest of the state that it has seen last: some tests put another in its place.
    pub witness: (Witness, u128),
}

impl Rig {
    pub fn new() -> Rig {
        Rig::with(config())
    }
    pub fn with(config: PartitionConfig) -> Rig {
        let p = Partition::new(config).unwrap();
        let (blobs, packs, deleted, witness) = Default::default();
        let mut rig =
            Rig { p, index: 0, clock: 1_000, number: 0, blobs, packs, deleted, last: None, filled: false, witness };
        rig.internal(Internal::Attach { session: SESSION, token: token() }).unwrap();
        rig
    }
    /// Applies a command and keeps the blob file as a metanode would.
    pub fn apply(&mut self, body: Body) -> CommandOutcome {
        self.index += 1;
        self.clock += 10;
        let command = Command { stamp: Hlc(self.clock), level: 1, body };
        if self.witness.1 != self.p.digest() {
            self.witness = Default::default();
        }
        let before = (self.index <= WITNESSED_MAX).then(|| self.p.clone());
        let applied = self.p.apply(LogPos { term: 1, index: self.index, n: 3 }, &command);
        if let Some(before) = before {
            check_footprint(&before, &command.body, &applied.changed);
            self.witness.0.after(&self.p, &command.body, &applied.changed);
            self.witness.1 = self.p.digest();
        }
        for put in &applied.blobs {
            let old = |key, skip: u32, len: u32| {
                Ok::<_, std::convert::Infallible>(self.blobs[&key].slice(skip as usize..(skip + len) as usize))
            };
            let Ok(bytes) = put.content(old);
            self.filled |= put.parts.iter().any(|part| matches!(part, BlobPart::Zeroes(_)));
            assert!(self.blobs.insert(put.key, bytes).is_none(), "a name is used once");
        }
        for gone in &applied.freed {
            let bytes = self.blobs.remove(&gone.key).expect("freed what was put");
            assert_eq!(bytes.len(), gone.len as usize);
        }
        self.last = Some(applied.clone());
        applied.outcome
    }
    pub fn stamp(&self) -> Hlc {
        self.p.last()
    }
    pub fn internal(&mut self, internal: Internal) -> FsResult<InternalReply> {
        match self.apply(Body::Internal(internal)) {
            CommandOutcome::Internal(r) => r,
            other => panic!("{other:?}"),
        }
    }
    pub fn caller(&mut self) -> Caller {
        self.number += 1;
        let op = OpId { mount: MountId(1), origin: Origin::Fuse, number: self.number, step: 0 };
        Caller { session: SESSION, token: token(), op, acks: vec![] }
    }
    pub fn write(&mut self, write: Write) -> FsResult<WriteReply> {
        let caller = self.caller();
        match self.apply(Body::Client(caller, write)) {
            CommandOutcome::Client(r) => r,
            other => panic!("{other:?}"),
        }
    }
    pub fn create(&mut self, parent: Ino, s: &str, node: NewNode) -> FsResult<Attr> {
        let c = Create { parent, name: name(s), node, mode: 0o644, masked: 0, uid: 10, gid: 20, exclusive: true };
        self.write(Write::Create(c)).map(|r| match r {
            WriteReply::Created { attr, .. } => attr,
            other => panic!("{other:?}"),
        })
    }
    pub fn file(&mut self, parent: Ino, s: &str) -> Ino {
        self.create(parent, s, NewNode::File).unwrap().ino
    }
    pub fn mkdir(&mut self, parent: Ino, s: &str) -> Ino {
        self.create(parent, s, NewNode::Directory).unwrap().ino
    }
    pub fn unlink(&mut self, parent: Ino, s: &str) -> FsResult<WriteReply> {
        self.write(Write::Unlink(Unlink { parent, name: name(s), directory: false }))
    }
    pub fn rmdir(&mut self, parent: Ino, s: &str) -> FsResult<WriteReply> {
        self.write(Write::Unlink(Unlink { parent, name: name(s), directory: true }))
    }
    pub fn rename(&mut self, from: (Ino, &str), to: (Ino, &str), mode: RenameMode) -> FsResult<WriteReply> {
        let r = Rename { parent: from.0, name: name(from.1), new_parent: to.0, new_name: name(to.1), mode };
        self.write(Write::Rename(r))
    }
    pub fn link(&mut self, ino: Ino, parent: Ino, s: &str) -> FsResult<WriteReply> {
        self.write(Write::Link(Link { ino, parent, name: name(s) }))
    }
    pub fn setattr(&mut self, set: SetAttr) -> FsResult<Attr> {
        self.write(Write::SetAttr(set)).map(|r| match r {
            WriteReply::Attr(a) => a,
            other => panic!("{other:?}"),
        })
    }
    pub fn truncate(&mut self, ino: Ino, size: u64) -> FsResult<Attr> {
        self.setattr(SetAttr { ino, size: Some(size), ..SetAttr::default() })
    }
    pub fn commit(&mut self, ino: Ino, trunc_seq: u64, pieces: Vec<Piece>) -> FsResult<Attr> {
        let file = CommitFile { ino, trunc_seq, pieces, mtime: None, grow_to: 0, kill_priv: false, set: None };
        self.write(Write::Commit(Commit { files: vec![file] })).map(|r| match r {
            WriteReply::Committed(a) => a[0],
            other => panic!("{other:?}"),
        })
    }
    pub fn read(&self, read: Read) -> FsResult<ReadReply> {
        self.p.read(SESSION, &read)
    }
    pub fn attr(&self, ino: Ino) -> Attr {
        match self.read(Read::GetAttr { ino }) {
            Ok(ReadReply::Attr(a)) => a,
            other => panic!("{other:?}"),
        }
    }
    pub fn lookup(&self, parent: Ino, s: &str) -> Option<Ino> {
        match self.read(Read::Lookup { parent, name: name(s), lease: false }) {
            Ok(ReadReply::Entry { entry, .. }) => entry.map(|e| e.0),
            other => panic!("{other:?}"),
        }
    }
    /// The bytes of a file as a client would assemble them.
    pub fn content(&self, ino: Ino) -> Vec<u8> {
        self.content_at(ino, 0, u64::MAX)
    }
    /// The bytes from `from` up to `to` or the end.
    pub fn content_at(&self, ino: Ino, from: u64, to: u64) -> Vec<u8> {
        let (mut extents, mut at, mut attr) = (Vec::new(), from, None);
        // A reply ends where a message is full.
        while attr.is_none() || at < to {
            let Ok(ReadReply::Extents { attr: now, extents: more, end, .. }) =
                self.read(Read::Extents { ino, offset: at, len: to - at, data: true })
            else {
                panic!("extents")
            };
            assert!(end > at || at == to);
            extents.extend(more);
            (at, attr) = (end, Some(now));
        }
        let Some(attr) = attr else { unreachable!() };
        let mut data = vec![0; attr.size.min(to).saturating_sub(from) as usize];
        for e in extents {
            for i in 0..e.len {
                let at = (e.offset + i - from) as usize;
                if at < data.len() {
                    data[at] = self.byte(&e, i);
                }
            }
        }
        data
    }
    /// Byte `i` of an extent; 0 where there is none.
    pub fn byte(&self, e: &Extent, i: u64) -> u8 {
        match e.source {
            Source::Object { id, .. } if self.deleted.contains(&id) => 0,
            Source::Object { id, skip, .. } if id.session.0 >> 127 == 1 => {
                self.packs.get(&id).and_then(|body| body.get((skip + i) as usize)).copied().unwrap_or(0)
            }
            Source::Object { id, skip, .. } => object_byte(&id, skip + i),
            Source::Inline { index, n, skip } => self.blobs[&BlobKey { index, n }][skip as usize + i as usize],
            Source::External { id, skip } => object_byte(&object(id.0 as u64), skip + i),
            Source::Zero => 0,
        }
    }
    /// Files with stored extents that no reader sees.
    pub fn covered_files(&self) -> Vec<Ino> {
        let work = self.p.gc_work().into_iter();
        work.filter_map(|w| if let Work::ClearCovers(inos) = w { Some(inos) } else { None }).flatten().collect()
    }
    pub fn covered(&self, ino: Ino) -> bool {
        self.covered_files().contains(&ino)
    }
    /// One batch of the leader's work on covers; false when there are none.
    pub fn clear_covers(&mut self) -> bool {
        let inos = self.covered_files();
        !inos.is_empty() && self.internal(Internal::ClearCovers { inos }).is_ok()
    }
    pub fn clean(&self) {
        assert_eq!(self.p.fsck().problems, Vec::<String>::new());
    }
}

/// What byte `at` of an object is, by convention of the tests.
pub fn object_byte(id: &ObjectId, at: u64) -> u8 {
    (id.counter.wrapping_mul(31).wrapping_add(at) % 251 + 1) as u8
}

pub fn object(counter: u64) -> ObjectId {
    ObjectId { session: SESSION, incarnation: Incarnation(1), counter }
}

pub fn piece(offset: u64, len: u64, counter: u64, skip: u64) -> Piece {
    Piece::Extent(Extent { offset, len, codec: 0, source: Source::Object { id: object(counter), home: ROOT, skip } })
}

pub fn inline(offset: u64, bytes: &[u8]) -> Piece {
    Piece::Inline { offset, bytes: Bytes::copy_from_slice(bytes) }
}

pub fn err<T: std::fmt::Debug>(r: FsResult<T>) -> FsError {
    r.unwrap_err()
}

//! A partition as a value. Everything in it is derived from the commands applied so far.

use crate::{
    codec::{Get, Put},
    faults::Faults,
    record::{
        Aged, Blob, Counted, Cover, Covered, Dead, Delegation, Dentry, External, FileLock, Inode, KeptInodes, Leaving,
        Lock, Object, Orphan, OutboxItem, OwnerLimit, OwnerUse, Participant, Pin, QueuedCopy, Quota, Record,
        RecordHome, Removed, Resting, Session, SharedMemory, Stored, StoredExtent, StoredReply, Trash, TxnRecord,
        Unsorted, Xattr,
        object::{get_id, put_id},
        wire::Wire,
    },
    store::{ChangedBlock, Key, PackedTree, Table},
};
use fusefs_types::{
    FileKind, FsError, FsResult, Hlc, Ino, KeyRange, ObjectId, PartitionId, RangeKey, RangeSet, VolumeId,
    hooks::ForTests, ops::PartitionUsage,
};
use std::sync::Arc;

/// No partition ever loses so many commands. A range has numbers for 256 such leaps.
const LOST_MAX: u64 = 1 << 32;
/// The same for directories that get a quota.
const LOST_TREES_MAX: u32 = 1 << 16;

/// Memory of a record besides its key and value: its place in a block, and its part of the room that blocks have free.
const RECORD_BYTES: u64 = 12;
/// Memory of an inline put outside the tables, in the index of the blob file.
const BLOB_INDEX_BYTES: u64 = 70;

/// What a partition is born with. Identical on all replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionConfig {
    pub volume: VolumeId,
    /// Raft group.
    pub partition: PartitionId,
    /// Ranges it owns; the last one is where it allocates inode numbers. The owner of [`Ino::ROOT`] makes the root.
    pub ranges: Vec<KeyRange>,
    /// Key of the readdir name hash, the volume's.
    pub hash_key: [u8; 16],
}

/// Scalars of a partition: replicated cursors and counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    /// Feature level of the group.
    pub level: u32,
    /// Highest stamp issued.
    pub last: Hlc,
    /// Free inode numbers, `[next, end)` in order of use.
    pub free: Vec<(u64, u64)>,
    /// Generation of the newest map whose range grant was applied.
    pub generation: u64,
    /// Next transaction number.
    pub next_txn: u64,
    /// Next outbox number.
    pub next_outbox: u64,
    /// Bytes and inodes that the partition may have; `u64::MAX` = unlimited, as masters lend no credit yet
    /// (PROTOCOL 35).
    pub credit: (u64, u64),
    /// Bytes under extents, and the [`Inode::xattr_bytes`] of all inodes.
    pub bytes: u64,
    /// Bytes of blob puts that are not freed.
    pub inline_bytes: u64,
    /// Transactions coordinated.
    pub transactions: u64,
    /// Client operations applied.
    pub operations: u64,
    /// Corrections of fsck that are counted ([`fusefs_types::check::Mend::is_counted`]).
    pub mended: u64,
    /// Pack that a leader may be uploading. It has no record yet.
    pub packing: Option<ObjectId>,
}

impl Meta {
    /// Version 2 has [`Meta::mended`], version 3 [`Meta::packing`], too. What has nothing new is written in an older
    /// version, which earlier binaries read.
    const VERSION: u8 = 3;
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let version = match (self.packing, self.mended) {
            (Some(_), _) => Self::VERSION,
            (None, 0) => 1,
            (None, _) => 2,
        };
        out.u8(version).u32(self.level).u64(self.last.0);
        self.free.put(out);
        out.u64(self.generation).u64(self.next_txn).u64(self.next_outbox).u64(self.credit.0).u64(self.credit.1);
        out.u64(self.bytes).u64(self.inline_bytes).u64(self.transactions).u64(self.operations);
        if version > 1 {
            out.u64(self.mended);
        }
        if let Some(id) = &self.packing {
            put_id(out, id);
        }
    }
    pub(crate) fn decode(g: &mut Get<'_>) -> FsResult<Meta> {
        let version = g.version(Self::VERSION)?;
        Ok(Meta {
            level: g.u32()?,
            last: Hlc(g.u64()?),
            free: Wire::get(g)?,
            generation: g.u64()?,
            next_txn: g.u64()?,
            next_outbox: g.u64()?,
            credit: (g.u64()?, g.u64()?),
            bytes: g.u64()?,
            inline_bytes: g.u64()?,
            transactions: g.u64()?,
            operations: g.u64()?,
            mended: if version > 1 { g.u64()? } else { 0 },
            packing: if version > 2 { Some(get_id(g)?) } else { None },
        })
    }
}

/// Declares the tables once; snapshot, digest and change stamps walk the same list.
macro_rules! tables {
    ($($(#[$doc:meta])* $name:ident: $record:ty,)*) => {
        /// One copy-on-write tree per kind of record.
        #[derive(Clone, Default)]
        pub struct Tables { $($(#[$doc])* pub $name: Table<$record>,)* }

        impl Tables {
            /// Log index noted with the following changes.
            pub(crate) fn at(&mut self, index: u64) { $(self.$name.at(index);)* }
            /// Makes the following changes reversible.
            pub(crate) fn start_undo(&mut self) { $(self.$name.start_undo();)* }
            /// Keeps them.
            pub(crate) fn discard_undo(&mut self) { $(self.$name.discard_undo();)* }
            /// Reverses them.
            pub(crate) fn undo(&mut self) { $(self.$name.undo();)* }
            /// Sum of all record hashes.
            pub(crate) fn digest(&self) -> u128 {
                0u128 $(.wrapping_add(self.$name.digest()))*
            }
            /// About how many bytes of memory all records take.
            fn memory(&self) -> u64 {
                0 $(+ self.$name.bytes() + RECORD_BYTES * self.$name.len())*
            }
            /// The trees with their numbers, except empty ones that do not exist yet at this feature level.
            pub(crate) fn trees(&self, level: u32) -> Vec<(u8, &PackedTree)> {
                let all = [$((level >= <$record as Record>::LEVEL || !self.$name.is_empty())
                    .then(|| (<$record as Record>::TREE, self.$name.tree())),)*];
                all.into_iter().flatten().collect()
            }
            /// Takes a block of a checkpoint's changes; an unknown tree needs an upgrade.
            pub(crate) fn load_changed(&mut self, tree: u8, block: &ChangedBlock<'_>) -> FsResult<()> {
                $(if tree == <$record as Record>::TREE { return self.$name.load_changed(block); })*
                Err(FsError::UpgradeNeeded)
            }
            /// Takes a block of a snapshot; an unknown tree needs an upgrade.
            pub(crate) fn load(&mut self, tree: u8, at: u64, records: Vec<(Key, &[u8])>) -> FsResult<()> {
                $(if tree == <$record as Record>::TREE { return self.$name.load(at, records); })*
                Err(FsError::UpgradeNeeded)
            }
            /// Calls `f(name of the table, home)` for every record.
            pub(crate) fn homes(&self, f: &mut dyn FnMut(&'static str, RecordHome)) {
                $(self.$name.iter().for_each(|(key, record)| f(stringify!($name), record.home(&key)));)*
            }
            /// (tree, number of records), for the end of a snapshot.
            pub(crate) fn counts(&self) -> Vec<(u8, u64)> {
                vec![$((<$record as Record>::TREE, self.$name.len()),)*]
            }
        }
    };
}

tables! {
    /// Inodes.
    inodes: Inode,
    /// Directory entries.
    dentries: Dentry,
    /// Extents.
    extents: StoredExtent,
    /// Extended attributes.
    xattrs: Xattr,
    /// Objects at home here.
    objects: Object,
    /// Objects without references, by time of death.
    dead: Dead,
    /// Inline puts.
    blobs: Blob,
    /// Sessions.
    sessions: Session,
    /// Stored replies.
    replies: StoredReply,
    /// Locks of transactions.
    locks: Lock,
    /// Inodes without a name.
    orphans: Orphan,
    /// Logged replies of sessions about orphans.
    pins: Pin,
    /// Effects on other partitions; empty, because [`Tables::txns`] has them (PROTOCOL 7).
    outbox: OutboxItem,
    /// Transactions coordinated here.
    txns: TxnRecord,
    /// Parts of transactions.
    participants: Participant,
    /// Locks of applications.
    flocks: FileLock,
    /// Ranges whose stored extents no reader sees.
    covers: Cover,
    /// Files that have such ranges.
    covered: Covered,
    /// Ended sessions that have left something behind.
    leaving: Leaving,
    /// What resting sessions hold open.
    resting: Resting,
    /// Directory trees with a quota.
    quotas: Quota,
    /// Directories with entries that may belong to another tree.
    unsorted: Unsorted,
    /// Names that the trash keeps, and those whose inodes it has given up.
    removed: Removed,
    /// The names that it keeps, by age.
    aged: Aged,
    /// How long it keeps them.
    trash: Trash,
    /// What users and groups have here.
    owners: OwnerUse,
    /// What they may have in the volume.
    owner_limits: OwnerLimit,
    /// How far the inodes are counted for them.
    counted: Counted,
    /// What sessions have for themselves.
    delegations: Delegation,
    /// Objects of sources.
    externals: External,
    /// Files whose external data the leader copies.
    copies: QueuedCopy,
    /// Files that serve as shared memory.
    shared_memory: SharedMemory,
}

/// A partition. `Clone` is O(1) and shares everything until one side changes.
#[derive(Clone)]
pub struct Partition {
    pub(crate) volume: VolumeId,
    pub(crate) id: PartitionId,
    pub(crate) hash_key: [u8; 16],
    pub(crate) ranges: Arc<RangeSet>,
    pub(crate) meta: Meta,
    pub(crate) t: Tables,
    /// Bugs injected by tests.
    pub(crate) faults: ForTests<Faults>,
    /// Commands that got a stored reply since this replica was opened; not replicated.
    pub(crate) repeated: u64,
    /// Records that the largest command since this replica was opened has touched; not replicated.
    pub(crate) largest: u64,
    /// Bytes of [`Tables::objects`]; follows from them.
    pub(crate) stored: Stored,
    /// Live bytes of [`Tables::externals`]; follows from them.
    pub(crate) external_bytes: u64,
    /// Inodes without a name in [`Tables::removed`]; follows from them.
    pub(crate) kept: KeptInodes,
    /// This is what a client knows of a partition. It gives no reply about inodes that it has no record of.
    pub(crate) partial: bool,
    /// Delegation whose operations are being applied, 0 = none. Not replicated: commands begin and end without one.
    /// What a client knows always has the client's own.
    pub(crate) acting: u64,
    /// That delegation is revoked, and the operation at hand is being merged (`crate::history`). Not replicated.
    pub(crate) merging: bool,
    /// Transactions whose records the command at hand has written. Not replicated: it hands them to its caller.
    pub(crate) advanced: Vec<u64>,
}

impl Partition {
    /// An empty partition; the owner of the root gets its root directory (0755, root:root).
    /// Errors: Invalid when ranges overlap, are empty or there is none.
    pub fn new(config: PartitionConfig) -> FsResult<Partition> {
        let Some(last) = config.ranges.last().copied() else { return Err(FsError::Invalid) };
        let ranges = RangeSet::new(config.ranges).ok_or(FsError::Invalid)?;
        let mut p = Partition::empty(config.volume, config.partition, config.hash_key, ranges);
        p.meta.free = vec![Self::usable(last)];
        if p.owns(Ino::ROOT) {
            let mut root = Inode::new(FileKind::Directory, 0o755, 0, 0, Hlc(0));
            root.parent = Ino::ROOT;
            p.t.inodes.put(&Ino::ROOT, &root);
        }
        Ok(p)
    }
    /// Without any record, and without numbers for new inodes.
    pub(crate) fn empty(volume: VolumeId, id: PartitionId, hash_key: [u8; 16], ranges: RangeSet) -> Partition {
        Partition {
            volume,
            id,
            hash_key,
            ranges: Arc::new(ranges),
            meta: Meta {
                level: 1,
                last: Hlc(0),
                free: Vec::new(),
                generation: 0,
                next_txn: 1,
                next_outbox: 1,
                credit: (u64::MAX, u64::MAX),
                bytes: 0,
                inline_bytes: 0,
                transactions: 0,
                operations: 0,
                mended: 0,
                packing: None,
            },
            t: Tables::default(),
            faults: ForTests::default(),
            repeated: 0,
            largest: 0,
            stored: Stored::default(),
            external_bytes: 0,
            kept: KeptInodes::default(),
            partial: false,
            acting: 0,
            merging: false,
            advanced: Vec::new(),
        }
    }
    /// Numbers of a range that may be given to new inodes: 0 and the root are not.
    fn usable(range: KeyRange) -> (u64, u64) {
        (range.start.ino.0.max(Ino::ROOT.0 + 1), range.end.ino.0)
    }
    /// Volume that the partition belongs to.
    pub fn volume(&self) -> VolumeId {
        self.volume
    }
    /// Raft group.
    pub fn id(&self) -> PartitionId {
        self.id
    }
    /// Feature level of the group.
    pub fn level(&self) -> u32 {
        self.meta.level
    }
    /// Whether `apply` behaves so at the present level.
    pub fn has(&self, behaviour: crate::Behaviour) -> bool {
        self.level() >= behaviour.level()
    }
    /// Highest stamp issued; the leader gives the next command a higher one.
    pub fn last(&self) -> Hlc {
        self.meta.last
    }
    /// Whether this partition owns the key. For a client, which knows only a part of it, everything else is elsewhere.
    pub fn owns(&self, key: impl Into<RangeKey>) -> bool {
        let key = key.into();
        if self.partial { self.t.inodes.contains(&key.ino) } else { self.ranges.contains(key) }
    }
    /// Ranges owned.
    pub fn ranges(&self) -> &RangeSet {
        &self.ranges
    }
    /// Inode numbers left.
    pub fn inos_left(&self) -> u64 {
        self.meta.free.iter().map(|(a, b)| b.saturating_sub(*a)).sum()
    }
    /// Counters.
    pub fn usage(&self) -> PartitionUsage {
        PartitionUsage {
            inodes: self.t.inodes.len(),
            bytes: self.meta.bytes,
            inline_bytes: self.meta.inline_bytes,
            transactions: self.meta.transactions,
            operations: self.meta.operations,
            orphans: self.t.orphans.len(),
            objects: self.t.objects.len(),
            stored_bytes: self.stored.size,
            live_bytes: self.stored.live,
            trash_inodes: self.kept.inodes,
            trash_bytes: self.kept.bytes,
            external_bytes: self.external_bytes,
        }
    }
    /// Records that the largest command since this replica was opened has touched. Whatever the state holds, it is
    /// bounded by what a command names and `limits::CUT_BATCH`.
    pub fn largest_command(&self) -> u64 {
        self.largest
    }
    /// About how many bytes of memory the state takes, the index of its inline bytes included (`examples/memory.rs`).
    pub fn memory(&self) -> u64 {
        self.t.memory() + BLOB_INDEX_BYTES * self.t.blobs.len()
    }
    /// Order-free digest of all logical records and cursors (PROTOCOL 8). Equal states have equal digests.
    pub fn digest(&self) -> u128 {
        let mut meta = Vec::new();
        self.meta.encode(&mut meta);
        for r in self.ranges.iter() {
            meta.key64(r.start.ino.0).key64(r.start.sub).key64(r.end.ino.0).key64(r.end.sub);
        }
        self.t.digest().wrapping_add(crate::store::record_hash(0, &[], &meta))
    }
    /// Takes another range that the masters granted; its numbers are used after the present ones. The masters grant one
    /// range after the other, each with a higher generation. So a grant that is not newer is a repetition, also when
    /// the range has been split or given away since.
    pub(crate) fn grant_range(&mut self, range: KeyRange, generation: u64) -> FsResult<()> {
        if generation <= self.meta.generation || self.ranges.iter().any(|r| *r == range) {
            self.meta.generation = self.meta.generation.max(generation);
            return Ok(());
        }
        if range.start >= range.end || !Arc::make_mut(&mut self.ranges).insert(range) {
            return Err(FsError::Invalid);
        }
        self.meta.generation = generation;
        self.meta.free.push(Self::usable(range));
        Ok(())
    }
    /// Next inode number (PROTOCOL 6: from the replicated cursor). NoSpace when the range is used up or the credit is.
    pub(crate) fn alloc_ino(&mut self) -> FsResult<Ino> {
        self.can_alloc()?;
        self.meta.free.retain(|(a, b)| a < b);
        let first = self.meta.free.first_mut().ok_or(FsError::NoSpace)?;
        first.0 += 1;
        Ok(Ino(first.0 - 1))
    }
    /// Passes over the numbers that lost commands may have given out: the partition goes on from an older state than
    /// clients and other partitions have seen. So no old handle leads to a new file (PROTOCOL 2), and no new
    /// transaction gets the replies of a lost one (PROTOCOL 18). Inodes elsewhere may be in a tree that was lost, so no
    /// new one gets its number. Delegates have seen newer states of their directories, so their delegations are
    /// outdated ([`Partition::is_outdated`]). Others still wait for them to end.
    pub fn skip_lost(&mut self) {
        let living: Vec<(u64, Delegation)> = self.t.delegations.iter().filter(|(_, d)| d.over.is_none()).collect();
        for (number, mut d) in living {
            d.late.revoked = self.meta.last;
            self.t.delegations.put(&number, &d);
        }
        self.meta.packing = None; // a lost command may have finished the pack, and a restore point may need it
        let mut lost = LOST_MAX;
        for (next, end) in &mut self.meta.free {
            let here = end.saturating_sub(*next).min(lost);
            *next += here;
            lost -= here;
        }
        self.meta.next_txn = self.meta.next_txn.saturating_add(LOST_MAX);
        if self.has(crate::Behaviour::TreeQuotas) && self.owns(Ino::ROOT) {
            let last = self.t.quotas.iter().last().map_or(0, |(project, _)| project);
            self.t.quotas.put(&last.saturating_add(LOST_TREES_MAX), &Quota::default());
        }
    }
    /// Takes free numbers for a delegation, at most half of them: others need some until the masters grant more.
    pub(crate) fn set_aside(&mut self, wanted: u64) -> Vec<(u64, u64)> {
        let (mut wanted, mut taken) = (wanted.min(self.inos_left() / 2), Vec::new());
        for (next, end) in &mut self.meta.free {
            let here = end.saturating_sub(*next).min(wanted);
            if here > 0 {
                taken.push((*next, *next + here));
                *next += here;
                wanted -= here;
            }
        }
        taken
    }
    /// Whether [`Partition::alloc_ino`] would succeed: NoSpace when the credit is used up, or when no numbers are left
    /// until the masters grant more. A write-behind operation is not refused for lack of credit.
    pub(crate) fn can_alloc(&self) -> FsResult<()> {
        if self.acting == 0 && self.t.inodes.len() >= self.meta.credit.1 {
            return Err(FsError::NoSpace);
        }
        if self.inos_left() == 0 { Err(FsError::NoSpace) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_partition_says_nothing_about_inodes_that_it_does_not_know() {
        let ranges = vec![KeyRange::inos(1, 100)];
        let config = PartitionConfig { volume: VolumeId(1), partition: PartitionId(1), ranges, hash_key: [0; 16] };
        let mut part = Partition::new(config).unwrap();
        let asked = |p: &Partition| [Ino::ROOT, Ino(50)].map(|ino| p.inode(ino).err());
        assert_eq!(asked(&part), [None, Some(FsError::NotFound)]);
        part.partial = true;
        assert_eq!(asked(&part), [None, Some(FsError::WrongRange)]);
    }

    #[test]
    fn numbers_that_lost_commands_may_have_given_out_are_not_given_out_again() {
        let ranges = vec![KeyRange::inos(1, 1 << 40), KeyRange::inos(1 << 40, (1 << 40) + 10)];
        let config = PartitionConfig { volume: VolumeId(1), partition: PartitionId(1), ranges, hash_key: [0; 16] };
        let mut old = Partition::new(config).unwrap();
        old.meta.free = vec![(2, 1 << 40)];
        let mut lost = old.clone();
        let seen: Vec<Ino> = (0..1000).map(|_| lost.alloc_ino().unwrap()).collect();
        old.skip_lost();
        let next = old.alloc_ino().unwrap();
        assert!(seen.iter().all(|ino| *ino < next) && old.meta.next_txn > 1000);
        old.meta.free = vec![(5, 5), (7, 9)];
        old.skip_lost();
        assert_eq!(old.alloc_ino(), Err(FsError::NoSpace), "a short range is given up; the masters grant the next one");
        old.meta.free = vec![(7, 9), (1 << 40, 1 << 41)];
        old.skip_lost();
        assert!(old.alloc_ino().unwrap().0 > (1 << 40) + 1000, "lost commands may have begun the next range");
    }
}

//! Values of every type on the wire: random ones by a seed, and full ones.

mod backup;
mod imports;
mod masters;

use bytes::Bytes;
use fusefs_types::{
    Attr, Extent, FileKind, FsError, Hlc, Incarnation, Ino, KeyRange, MountId, Name, NodeId, ObjectId, PartitionId,
    RangeKey, ReplicaId, RootDir, SessionId, Source, StoreId, Time, Token, VolumeId,
    check::{
        CheckMarks, CheckPage, CheckQuery, CheckReply, CheckedInode, CheckedName, CountedEntries, InodePlace, Mend,
        NamePlace,
    },
    cluster::{
        GroupMembers, Learner, LogEnd, Member, MemberChange, MembersAt, NodeCall, NodeReply, ProbeCheck, ReplicaSpec,
        SessionLoad, StoreCredentials, StoreKind, StoreRecord,
    },
    ids::{AckRange, OpId, Origin},
    lock::LockTurn,
    ops::*,
    quota::{Amount, FileOwner, OwnerQuota, QuotaStep, TreeQuota},
    signing::{SignRequest, StoreMethod, StoreRequest},
    stream::{ClientBody, ClientEvent, Recall, ServerBody, ServerEvent},
    trash::{RemovedId, RemovedName},
    tree::{LinkedFile, TreePage, TreeQuery, TreeSum},
    txn::{Internal, PackedExtent, PartReply, Rest, TxnId, TxnMessage, TxnPart, TxnStep},
    write_behind::{
        DelegationEnd, JournaledOperation, WriteBehindBatch, WriteBehindBody, WriteBehindOp, WriteBehindReply,
    },
};

/// SplitMix64 with a taste for extremes; or counts, see [`Make::full`].
pub struct Make {
    state: u64,
    /// Which alternative is taken each time; None = a random one.
    choice: Option<usize>,
}

impl Make {
    pub const WRITES: usize = 20;
    pub const WRITE_REPLIES: usize = 14;
    /// Kinds of both inside of other messages. These stay as they are, or the golden examples of those would change.
    const INNER_WRITES: usize = 16;
    const INNER_WRITE_REPLIES: usize = 13;
    pub const READS: usize = 21;
    pub const READ_REPLIES: usize = 21;
    pub const INTERNALS: usize = 31;
    pub const PARTS: usize = 14;
    pub const NODE_CALLS: usize = 21;
    pub const NODE_REPLIES: usize = 13;
    pub const SERVER_EVENTS: usize = 6;
    pub const CLIENT_EVENTS: usize = 3;

    pub fn new(seed: u64) -> Make {
        Make { state: seed, choice: None }
    }
    /// Values in which nothing is missing, and each number is another one. Each time there are alternatives, it takes
    /// that with this number (modulo how many there are). A new field is made last, so that the others keep theirs.
    pub fn full(choice: usize) -> Make {
        Make { state: 0, choice: Some(choice) }
    }
    fn raw(&mut self) -> u64 {
        if self.choice.is_some() {
            self.state += 1000; // not 0 after a shift either
            return self.state;
        }
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
    pub fn below(&mut self, n: usize) -> usize {
        self.choice.map_or_else(|| (self.raw() % n as u64) as usize, |choice| choice % n)
    }
    fn u64(&mut self) -> u64 {
        if self.choice.is_some() {
            return self.raw();
        }
        match self.below(4) {
            0 => 0,
            1 => u64::MAX,
            2 => self.raw() % 1000,
            _ => self.raw(),
        }
    }
    pub fn u32(&mut self) -> u32 {
        self.u64() as u32
    }
    fn u128(&mut self) -> u128 {
        (u128::from(self.u64()) << 64) | u128::from(self.u64())
    }
    fn bool(&mut self) -> bool {
        self.below(2) == 0
    }
    fn maybe<T>(&mut self, f: impl FnOnce(&mut Make) -> T) -> Option<T> {
        if self.choice.is_some() || self.bool() { Some(f(self)) } else { None }
    }
    fn some<T>(&mut self, max: usize, f: impl Fn(&mut Make) -> T) -> Vec<T> {
        let n = if self.choice.is_some() { 1 } else { self.below(max + 1) };
        (0..n).map(|_| f(self)).collect()
    }
    fn text(&mut self) -> String {
        if self.choice.is_some() {
            return format!("text {}", self.raw());
        }
        ["", "x", "host.example:7000", "ünï"][self.below(4)].to_owned()
    }
    fn bytes(&mut self, min: usize, max: usize) -> Bytes {
        let n = if self.choice.is_some() { 3.clamp(min, max) } else { min + self.below(max - min + 1) };
        (0..n).map(|_| (self.raw() % 255) as u8 + 1).collect::<Vec<_>>().into()
    }
    fn name(&mut self) -> Name {
        loop {
            if let Ok(name) = Name::new(self.bytes(1, 20)) {
                return name;
            }
        }
    }
    pub fn hlc(&mut self) -> Hlc {
        Hlc(self.u64())
    }
    fn time(&mut self) -> Time {
        Time(self.u64() as i64)
    }
    fn ino(&mut self) -> Ino {
        Ino(self.u64())
    }
    pub fn inos(&mut self) -> Vec<Ino> {
        self.some(4, Make::ino)
    }
    pub fn partition(&mut self) -> PartitionId {
        PartitionId(self.u64())
    }
    fn session(&mut self) -> SessionId {
        SessionId(self.u128())
    }
    fn token(&mut self) -> Token {
        Token { attach: self.u64(), incarnation: Incarnation(self.u32()) }
    }
    fn origin(&mut self) -> Origin {
        [Origin::Fuse, Origin::Journal, Origin::Internal][self.below(3)]
    }
    fn op(&mut self) -> OpId {
        OpId { mount: MountId(self.u128()), origin: self.origin(), number: self.u64(), step: self.u32() }
    }
    fn ack(&mut self) -> AckRange {
        let (a, b) = (self.u64(), self.u64());
        AckRange { mount: MountId(self.u128()), origin: self.origin(), first: a.min(b), last: a.max(b) }
    }
    pub fn envelope(&mut self) -> Envelope {
        Envelope {
            cluster: fusefs_types::ClusterId(self.u128()),
            volume: VolumeId(self.u64()),
            session: self.session(),
            token: self.token(),
            op: self.maybe(Make::op),
            hlc: self.hlc(),
            map_generation: self.u64(),
            feature_level: self.u32(),
            credential: self.bytes(0, 40),
            deadline_ms: self.u32(),
            trace: self.u64(),
            acks: self.some(3, Make::ack),
            order: self.u64(),
            relay: self.text(),
            prove: self.below(2) == 0,
            build: Default::default(), // the golden file has the bytes of earlier versions
        }
    }
    pub fn caller(&mut self) -> Caller {
        Caller { session: self.session(), token: self.token(), op: self.op(), acks: self.some(3, Make::ack) }
    }
    pub fn caller_plain(&mut self) -> Caller {
        let op = OpId { mount: MountId(u128::MAX), origin: Origin::Fuse, number: 1 << 30, step: 0 };
        let token = Token { attach: 0, incarnation: Incarnation(1) };
        Caller { session: SessionId(u128::MAX), token, op, acks: Vec::new() }
    }
    fn kind(&mut self) -> FileKind {
        FileKind::from_dtype([1, 2, 4, 6, 8, 10, 12][self.below(7)]).unwrap()
    }
    fn mode(&mut self) -> u16 {
        (self.raw() & 0o7777) as u16
    }
    fn attr(&mut self) -> Attr {
        Attr {
            ino: self.ino(),
            kind: self.kind(),
            mode: self.mode(),
            uid: self.u32(),
            gid: self.u32(),
            nlink: self.u32(),
            rdev: self.u32(),
            size: self.u64(),
            allocated: self.u64(),
            atime: self.time(),
            mtime: self.time(),
            ctime: self.time(),
            btime: self.time(),
            change: self.hlc(),
            trunc_seq: self.u64(),
            flags: self.u32(),
            project: self.u32(),
            parent: self.ino(),
            has_xattr: self.bool(),
        }
    }
    fn object(&mut self) -> ObjectId {
        ObjectId { session: self.session(), incarnation: Incarnation(self.u32()), counter: self.u64() }
    }
    fn extent(&mut self) -> Extent {
        let source = match self.below(3) {
            0 => Source::Object { id: self.object(), home: self.ino(), skip: self.raw() >> 8 },
            1 => Source::Inline { index: self.u64(), n: self.u32(), skip: self.u32() >> 8 },
            _ => Source::Zero,
        };
        Extent { offset: self.raw() >> 2, len: 1 + self.raw() % 100_000, codec: self.u64() as u16, source }
    }
    fn piece(&mut self) -> Piece {
        match self.below(3) {
            0 => Piece::Extent(self.extent()),
            1 => Piece::Inline { offset: self.raw() >> 2, bytes: self.bytes(0, 100) },
            _ => Piece::Hole { offset: self.raw() >> 2, len: self.raw() >> 2 },
        }
    }
    fn set_time(&mut self) -> SetTime {
        if self.bool() { SetTime::Now } else { SetTime::At(self.time()) }
    }
    fn create(&mut self) -> Create {
        let node = match self.below(4) {
            0 => NewNode::File,
            1 => NewNode::Directory,
            2 => NewNode::Symlink(self.bytes(1, 50)),
            _ => {
                let kinds = [FileKind::Fifo, FileKind::Socket, FileKind::BlockDevice, FileKind::CharDevice];
                NewNode::Special(kinds[self.below(4)], self.u32())
            }
        };
        Create {
            parent: self.ino(),
            name: self.name(),
            node,
            mode: self.mode(),
            masked: self.mode(),
            uid: self.u32(),
            gid: self.u32(),
            exclusive: self.bool(),
        }
    }
    fn rename_mode(&mut self) -> RenameMode {
        match self.below(4) {
            0 => RenameMode::Replace,
            1 => RenameMode::NoReplace,
            2 => RenameMode::Exchange,
            _ => RenameMode::Whiteout { uid: self.u32(), gid: self.u32(), no_replace: self.bool() },
        }
    }
    fn set_attr(&mut self) -> SetAttr {
        SetAttr {
            ino: self.ino(),
            mode: self.maybe(Make::mode),
            uid: self.maybe(Make::u32),
            gid: self.maybe(Make::u32),
            size: self.maybe(|m| m.raw() >> 1),
            atime: self.maybe(Make::set_time),
            mtime: self.maybe(Make::set_time),
            ctime: self.maybe(Make::time),
            kill_priv: self.bool(),
            flags: self.maybe(Make::u32),
        }
    }
    fn commit_file(&mut self) -> CommitFile {
        CommitFile {
            ino: self.ino(),
            trunc_seq: self.u64(),
            pieces: self.some(3, Make::piece),
            mtime: self.maybe(Make::time),
            grow_to: self.raw() >> 1,
            kill_priv: self.bool(),
            set: None,
        }
    }
    fn set_on_commit(&mut self) -> SetOnCommit {
        SetOnCommit {
            told: self.time(),
            mode: self.maybe(|m| Replaced { from: m.mode(), to: m.mode() }),
            uid: self.maybe(|m| Replaced { from: m.u32(), to: m.u32() }),
            gid: self.maybe(|m| Replaced { from: m.u32(), to: m.u32() }),
            atime: self.maybe(Make::time),
            mtime: self.maybe(Make::time),
        }
    }
    fn lock_owner(&mut self) -> LockOwner {
        LockOwner { space: [LockSpace::Posix, LockSpace::Flock][self.below(2)], id: self.u64() }
    }
    fn span(&mut self) -> (u64, u64) {
        let (a, b) = (self.raw() >> 1, self.raw() >> 1);
        (a.min(b), a.max(b))
    }
    fn set_lock(&mut self) -> SetLock {
        let (start, end) = self.span();
        SetLock {
            ino: self.ino(),
            owner: self.lock_owner(),
            start,
            end,
            op: [LockOp::Read, LockOp::Write, LockOp::Unlock][self.below(3)],
            pid: self.u32(),
            wait: self.bool(),
            memory: [MemoryUse::Joins, MemoryUse::Stores, MemoryUse::Unknown][(start % 3) as usize],
        }
    }
    fn held_lock(&mut self) -> HeldLock {
        let (start, end) = self.span();
        let (session, owner) = (self.session(), self.lock_owner());
        HeldLock { session, owner, start, end, write: self.bool(), pid: self.u32() }
    }
    fn removed_id(&mut self) -> RemovedId {
        RemovedId { ino: self.ino(), removed: self.hlc() }
    }
    fn removed_name(&mut self) -> RemovedName {
        RemovedName {
            id: self.removed_id(),
            parent: self.ino(),
            name: self.name(),
            kind: self.kind(),
            uid: self.u32(),
            size: self.u64(),
            left_ms: self.u64(),
        }
    }
    fn read_time(&mut self) -> ReadTime {
        ReadTime { ino: self.ino(), change: self.hlc(), atime: self.time() }
    }
    pub fn write(&mut self, variant: usize) -> Write {
        match variant {
            0 => Write::Create(self.create()),
            1 => Write::Link(Link { ino: self.ino(), parent: self.ino(), name: self.name() }),
            2 => Write::Unlink(Unlink { parent: self.ino(), name: self.name(), directory: self.bool() }),
            3 => Write::Rename(Rename {
                parent: self.ino(),
                name: self.name(),
                new_parent: self.ino(),
                new_name: self.name(),
                mode: self.rename_mode(),
            }),
            4 => Write::SetAttr(self.set_attr()),
            5 => {
                let mut files = vec![self.commit_file()];
                files.extend(self.some(2, Make::commit_file));
                files[0].set = self.maybe(Make::set_on_commit);
                Write::Commit(Commit { files })
            }
            6 => Write::Append(Append {
                ino: self.ino(),
                pieces: self.some(3, Make::piece),
                len: self.raw() >> 1,
                acknowledged: self.bool(),
                mtime: self.maybe(Make::time),
                trunc_seq: self.u64(),
                kill_priv: self.bool(),
            }),
            7 => Write::SetXattr(SetXattr {
                ino: self.ino(),
                name: self.bytes(1, 30),
                value: self.bytes(0, 100),
                mode: [XattrMode::Any, XattrMode::Create, XattrMode::Replace][self.below(3)],
                kill_set_gid: self.bool(),
            }),
            8 => Write::RemoveXattr(RemoveXattr { ino: self.ino(), name: self.bytes(1, 255) }),
            9 => Write::SetLock(self.set_lock()),
            10 => Write::Tmpfile(Tmpfile {
                parent: self.ino(),
                mode: self.u32() as u16,
                masked: self.mode(),
                uid: self.u32(),
                gid: self.u32(),
            }),
            11 => {
                let mut times = vec![self.read_time()];
                times.extend(self.some(2, Make::read_time));
                Write::SetAtimes(SetAtimes { times })
            }
            12 => Write::Untrash(Untrash {
                id: self.removed_id(),
                uid: self.u32(),
                to: self.maybe(|m| (m.ino(), m.name())),
            }),
            13 => Write::CopyRange(CopyRange {
                ino: self.ino(),
                offset: self.raw() >> 2,
                from: self.ino(),
                skip: self.raw() >> 2,
                len: self.raw() >> 2,
            }),
            14 => Write::Delegate(Delegate { dir: self.ino(), known: self.u64() }),
            15 => Write::Reserve(Reserve {
                ino: self.ino(),
                offset: self.raw() >> 2,
                len: self.raw() >> 2,
                keep_size: self.bool(),
            }),
            17.. => self.import_write(variant - 17),
            _ => Write::DelegateEmpty(DelegateEmpty { dirs: self.some(3, Make::ino), known: self.u64() }),
        }
    }
    fn numbers(&mut self) -> Vec<(u64, u64)> {
        self.some(3, |m| (m.u64(), m.u64()))
    }
    fn write_behind_op(&mut self) -> WriteBehindOp {
        let (told, makes, print) = (self.hlc(), self.ino(), self.u64());
        let body = match self.below(2) {
            0 => {
                let v = self.below(Make::INNER_WRITES);
                WriteBehindBody::Write(self.write(v))
            }
            _ => WriteBehindBody::Return(self.ino()),
        };
        WriteBehindOp { told, makes, print, found: self.some(5, Make::u64), body }
    }
    pub fn journaled_operation(&mut self) -> JournaledOperation {
        let reply = self.below(Make::INNER_WRITE_REPLIES);
        JournaledOperation {
            partition: self.partition(),
            delegation: self.u64(),
            sequence: self.u64(),
            op_id: self.op(),
            op: self.write_behind_op(),
            reply: self.maybe(|m| m.write_reply(reply)),
        }
    }
    pub fn batch(&mut self) -> WriteBehindBatch {
        WriteBehindBatch {
            session: self.session(),
            token: self.token(),
            delegation: self.u64(),
            first: self.u64(),
            ops: self.some(4, Make::write_behind_op),
            ends: self.bool(),
        }
    }
    pub fn write_behind_reply(&mut self) -> WriteBehindReply {
        let ends = [DelegationEnd::GivenBack, DelegationEnd::Revoked, DelegationEnd::Refused];
        WriteBehindReply {
            watermark: self.u64(),
            over: self.maybe(|m| ends[m.below(3)]),
            refused: self.maybe(Make::error),
            waits: self.bool(),
            differs: self.u64(),
            stamp: self.hlc(),
            numbers: self.numbers(),
            tight: self.bool(),
            closed: self.bool(),
            conflicts: self.u32(),
        }
    }
    pub fn write_reply(&mut self, variant: usize) -> WriteReply {
        match variant {
            0 => WriteReply::Created { attr: self.attr(), existed: self.bool(), parent: self.attr() },
            1 => WriteReply::Linked { attr: self.attr(), parent: self.attr() },
            2 => WriteReply::Unlinked { ino: self.ino(), nlink: self.u32(), parent: self.attr() },
            3 => WriteReply::Renamed { ino: self.ino(), replaced: self.maybe(Make::ino) },
            4 => WriteReply::Attr(self.attr()),
            5 => WriteReply::Committed(self.some(3, Make::attr)),
            6 => WriteReply::Appended { offset: self.u64(), attr: self.attr() },
            7 => WriteReply::Locked { attr: self.attr(), quiet_ms: 0 },
            8 => WriteReply::LockBlocked(self.held_lock()),
            9 => WriteReply::WhitedOut { ino: self.ino(), replaced: self.maybe(Make::ino), whiteout: self.ino() },
            10 => WriteReply::Copied { len: self.u64(), attr: self.attr() },
            11 => WriteReply::Delegated(self.delegated()),
            12 => WriteReply::Reserved { len: self.u64(), attr: self.attr() },
            _ => WriteReply::DelegatedEmpty(self.some(3, Make::delegated)),
        }
    }
    fn delegated(&mut self) -> Delegated {
        Delegated {
            attr: self.attr(),
            depth: self.u64() as u8,
            delegation: self.u64(),
            watermark: self.u64(),
            level: self.u32(),
            numbers: self.numbers(),
        }
    }
    pub fn read(&mut self, variant: usize) -> Read {
        let ino = self.ino();
        match variant {
            0 => Read::Lookup { parent: ino, name: self.name(), lease: false },
            1 => Read::GetAttr { ino },
            2 => {
                let (write, name) = (self.bool(), self.bool().then(|| (self.ino(), self.name())));
                Read::Open { ino, write, name, beyond: self.maybe(Make::hlc) }
            }
            3 => Read::Close { inos: self.inos(), order: self.u64() },
            4 => Read::ReadLink { ino },
            5 => Read::ReadDir { ino, after: self.u64(), limit: self.u32() % 1025, plus: self.bool() },
            6 => Read::GetXattr { ino, name: self.bytes(1, 255) },
            7 => Read::ListXattr { ino },
            8 => Read::Extents { ino, offset: self.u64(), len: self.u64(), data: self.bool() },
            9 => {
                let (owner, (start, end)) = (self.lock_owner(), self.span());
                let write = self.bool();
                let ask = [LockAsk::Waits { ticket: self.maybe(Make::u64) }, LockAsk::Once, LockAsk::Leaves];
                Read::GetLock { ino, owner, start, end, write, ask: ask[self.below(3)] }
            }
            10 => Read::ListLocks { ino },
            11 => Read::StatFs,
            12 => Read::GetAttrs { ino, also: vec![self.ino(), self.ino()] },
            13 => Read::Quotas { project: self.u32() },
            14 => Read::ListTrash { ino, removed: self.hlc(), uid: self.u32(), limit: self.u32() % 129 },
            15 => Read::LockWaits { owners: self.some(4, Make::lock_holder) },
            17 => Read::Pristine { ino },
            18 => Read::Externals { ino, offset: self.u64() },
            20.. => Read::Sign { asked: Box::new(self.sign_request()) },
            19 => Read::LeaseEntries { ino, entries: self.some(4, |m| (m.ino(), m.name(), m.ino())) },
            _ => Read::Owners { owners: self.some(4, Make::file_owner) },
        }
    }
    fn sign_request(&mut self) -> SignRequest {
        let pair = |m: &mut Make| (m.text(), m.text());
        let (method, key) = (StoreMethod::ALL[self.below(4)], self.text());
        let request = StoreRequest { method, key, query: self.some(4, pair), headers: self.some(4, pair) };
        let (source, place, was_refused) = (self.text(), self.text(), self.bool());
        let upload = |m: &mut Make| fusefs_types::signing::RelayedUpload { body: m.text().into(), if_absent: m.bool() };
        SignRequest { source, place, was_refused, request, upload: self.bool().then(|| upload(self)) }
    }
    fn lock_holder(&mut self) -> LockHolder {
        (self.session(), self.lock_owner())
    }
    fn waiting_call(&mut self) -> WaitingCall {
        WaitingCall {
            partition: self.partition(),
            ino: self.ino(),
            waiter: self.lock_holder(),
            first: self.u64(),
            shown: self.u64(),
            given: self.u64(),
            behind: self.some(4, Make::lock_holder),
        }
    }
    fn dir_entry(&mut self) -> DirEntry {
        DirEntry {
            name: self.name(),
            ino: self.ino(),
            kind: self.kind(),
            cookie: self.u64(),
            attr: self.maybe(Make::attr),
        }
    }
    fn usage(&mut self) -> PartitionUsage {
        PartitionUsage {
            inodes: self.u64(),
            bytes: self.u64(),
            inline_bytes: self.u64(),
            transactions: self.u64(),
            operations: self.u64(),
            orphans: self.u64(),
            objects: self.u64(),
            stored_bytes: self.u64(),
            live_bytes: self.u64(),
            trash_inodes: self.u64(),
            trash_bytes: self.u64(),
            external_bytes: self.state, // draws nothing, so later fields keep their numbers
        }
    }
    fn amount(&mut self) -> Amount {
        Amount { bytes: self.u64(), inodes: self.u64() }
    }
    fn tree(&mut self) -> TreeQuota {
        let (project, root_dir, unsorted) = (self.u32(), self.ino(), self.u64());
        TreeQuota { project, root_dir, limit: self.amount(), used: self.amount(), unsorted }
    }
    fn file_owner(&mut self) -> FileOwner {
        if self.below(2) == 0 { FileOwner::User(self.u32()) } else { FileOwner::Group(self.u32()) }
    }
    fn owner_quota(&mut self) -> OwnerQuota {
        let (owner, limit) = (self.file_owner(), self.maybe(Make::amount));
        OwnerQuota { owner, limit, used: self.amount(), counting: self.bool() }
    }
    fn quota_step(&mut self) -> QuotaStep {
        match self.below(5) {
            0 => QuotaStep::Limit { root_dir: self.ino(), limit: self.maybe(Make::amount) },
            1 => QuotaStep::RootDir { root_dir: self.ino(), project: self.u32() },
            2 => QuotaStep::Unsort { dir: self.ino() },
            3 => QuotaStep::Sort { sorted: self.maybe(|m| (m.place(), m.hlc())) },
            _ => QuotaStep::Owner { owner: self.file_owner(), limit: self.maybe(Make::amount) },
        }
    }
    pub fn read_reply(&mut self, variant: usize) -> ReadReply {
        match variant {
            0 => ReadReply::Entry {
                entry: self.maybe(|m| (m.ino(), m.kind())),
                attr: self.maybe(Make::attr),
                parent: self.attr(),
                lease_ms: 0,
            },
            1 => ReadReply::Attr(self.attr()),
            2 => ReadReply::Closed,
            3 => ReadReply::Target(self.bytes(1, 100)),
            4 => ReadReply::Entries { entries: self.some(4, Make::dir_entry), end: self.bool(), dir: self.attr() },
            5 => ReadReply::Xattr(self.bytes(0, 100)),
            6 => ReadReply::XattrNames(self.some(4, |m| m.bytes(1, 30))),
            7 => {
                let extents = self.some(4, Make::extent);
                let inline = (0..extents.len() as u32).map(|i| (i, self.bytes(0, 20))).collect();
                ReadReply::Extents { attr: self.attr(), extents, inline, end: self.u64() }
            }
            8 => ReadReply::Lock { held: self.maybe(Make::held_lock), ticket: self.u64() },
            9 => ReadReply::Locks(self.some(4, Make::held_lock)),
            10 => ReadReply::StatFs(self.usage()),
            11 => ReadReply::Attrs { attr: self.attr(), others: self.some(4, Make::attr) },
            12 => ReadReply::Quotas(self.some(4, Make::tree)),
            13 => ReadReply::Trash { names: self.some(4, Make::removed_name), next: self.maybe(Make::removed_id) },
            14 => ReadReply::LockWaits(self.some(4, Make::waiting_call)),
            16 | 17 => self.import_reply(variant - 16),
            19 => ReadReply::SignedUrl(self.text()),
            20.. => ReadReply::Relayed(fusefs_types::signing::RelayOutcome {
                failure: self.bool().then(|| (fusefs_types::StoreFault::Full, self.text())),
                was_repeated: self.bool(),
            }),
            18 => ReadReply::EntryLeases { granted: self.some(4, Make::bool), lease_ms: self.u32() },
            _ => ReadReply::Owners(self.some(4, Make::owner_quota)),
        }
    }
    fn error(&mut self) -> FsError {
        FsError::ALL[self.below(FsError::ALL.len())]
    }
    pub fn reply<T>(&mut self, f: impl FnOnce(&mut Make) -> T) -> Reply<T> {
        let hlc = self.hlc();
        let head = ReplyHead { hlc, map_generation: self.u64(), lease_ms: self.u32(), level: 0, time_ns: !hlc.0 };
        let refusal = self.below(4) == 0;
        let result = if refusal {
            Err(Refusal {
                error: self.error(),
                leader: self.maybe(Make::text),
                map_generation: self.u64(),
                backoff_ms: self.u32(),
            })
        } else {
            Ok(f(self))
        };
        Reply { head: ReplyHead { level: self.u32(), ..head }, result }
    }
    fn key(&mut self) -> RangeKey {
        RangeKey { ino: self.ino(), sub: self.u64() }
    }
    fn range(&mut self) -> KeyRange {
        KeyRange { start: self.key(), end: self.key() }
    }
    fn txn(&mut self) -> TxnId {
        TxnId { coordinator: self.partition(), seq: self.u64() }
    }
    pub fn part(&mut self, variant: usize) -> TxnPart {
        let (ino, parent) = (self.ino(), self.ino());
        match variant {
            0 => TxnPart::Topology,
            1 => TxnPart::Remove { parent, name: self.name(), child: ino, kind: self.kind() },
            2 => TxnPart::Insert { parent, name: self.name(), child: ino, kind: self.kind(), replace: self.bool() },
            3 => TxnPart::MakeDirectory {
                near: self.key(),
                parent,
                mode: self.mode(),
                uid: self.u32(),
                gid: self.u32(),
                depth: self.u64() as u8,
                project: self.u32(),
                default_acl: self.bytes(0, 40),
            },
            4 => TxnPart::AddLink { ino },
            5 => TxnPart::DropLink { ino },
            6 => TxnPart::RemoveDirectory { ino },
            7 => TxnPart::Moved { ino, parent },
            8 => TxnPart::Exchange { parent, name: self.name(), had: ino, child: self.ino(), kind: self.kind() },
            9 => {
                let (name, kind) = (self.name(), self.kind());
                TxnPart::Whiteout { parent, name, child: ino, kind, uid: self.u32(), gid: self.u32() }
            }
            10 => TxnPart::Discard { ino, parent, name: self.name(), directory: self.bool() },
            11 => TxnPart::Untrash { id: self.removed_id(), uid: self.u32(), parent },
            13.. => TxnPart::Supersede { ino: self.ino(), by: self.maybe(Make::external_file) },
            _ => TxnPart::MakeFile {
                near: self.key(),
                node: if self.bool() { NewNode::File } else { NewNode::Symlink(self.name().bytes().clone()) },
                mode: self.mode(),
                uid: self.u32(),
                gid: self.u32(),
                project: self.u32(),
                default_acl: self.bytes(0, 40),
            },
        }
    }
    pub fn txn_message(&mut self, part: usize) -> TxnMessage {
        let p = self.part(part);
        let step = match self.below(5) {
            0 => TxnStep::Prepare(p),
            1 => TxnStep::Execute(p),
            2 => TxnStep::Commit(p),
            3 => TxnStep::Abort(self.key()),
            _ => TxnStep::Enlist(self.ino(), self.hlc()),
        };
        let (txn, part, floor, session) = (self.txn(), self.u32(), self.u64(), self.session());
        TxnMessage { txn, part, floor, session, step, project: self.u32() }
    }
    pub fn part_reply(&mut self) -> PartReply {
        PartReply { done: self.bool(), existing: self.maybe(|m| (m.ino(), m.kind())), attr: self.maybe(Make::attr) }
    }
    pub fn internal(&mut self, variant: usize) -> Internal {
        let (session, token, part) = (self.session(), self.token(), self.u32());
        match variant {
            0 => Internal::TermStart,
            1 => Internal::Attach { session, token },
            2 => Internal::Fence { session, token },
            3 => Internal::EndSession { session, revoked: self.bool() },
            4 => {
                let v = self.below(Make::INNER_WRITES);
                Internal::TxnBegin { caller: self.caller(), write: self.write(v), spill_to: self.maybe(Make::key) }
            }
            5 => {
                let result = if self.bool() { Ok(self.part_reply()) } else { Err(self.error()) };
                Internal::TxnPrepared { txn: self.txn(), part, result }
            }
            6 => Internal::TxnAncestry { txn: self.txn(), cycle: self.bool() },
            7 => Internal::TxnFinished { txn: self.txn(), part, reply: self.part_reply() },
            8 => {
                let v = self.below(Make::PARTS);
                Internal::Txn(self.txn_message(v))
            }
            9 => Internal::Pin { session, held: self.inos(), released: self.inos() },
            10 => Internal::FreeOrphans { inos: self.inos() },
            11 => Internal::ObjectsDeleted { objects: self.some(4, Make::object) },
            12 => Internal::OutboxDone { seqs: self.some(4, Make::u64) },
            13 => Internal::GrantRange { range: self.range(), generation: self.u64() },
            14 => Internal::Credit { bytes: self.u64(), inodes: self.u64() },
            15 => Internal::SetLevel { level: self.u32() },
            16 => Internal::ClearCovers { inos: self.inos() },
            17 => Internal::FreeUnheld { inos: self.inos(), term: self.u64() },
            18 => Internal::Rest {
                sessions: self.some(3, |m| {
                    let (session, number, held) = (m.session(), m.u64(), m.maybe(Make::inos));
                    Rest { session, number, held, order: m.u64() }
                }),
            },
            19 => Internal::Acknowledge { session, token, acks: self.some(3, Make::ack) },
            20 => Internal::GiveRoot(RootDir { uid: self.u32(), gid: self.u32(), mode: self.u32() as u16 }),
            21 => Internal::Mend(self.mend()),
            22 => Internal::Digest { at: self.hlc() },
            23 => Internal::BeginPack,
            24 => Internal::Pack {
                object: self.object(),
                extents: self.some(3, |m| PackedExtent { ino: m.ino(), extent: m.extent() }),
            },
            25 => Internal::Quota(self.quota_step()),
            26 => Internal::SetTrash { keep_ms: self.u64(), generation: self.u64() },
            27 => Internal::AgeTrash { term: self.u64(), ms: self.u64() },
            28 => Internal::ShrinkTrash { names: self.u64(), bytes: self.u64() },
            30.. => Internal::CopiesEnded { inos: self.inos(), begun: self.hlc() },
            _ => Internal::Revoke { delegation: self.u64(), term: self.u64() },
        }
    }
    fn store(&mut self) -> StoreRecord {
        StoreRecord {
            id: StoreId(self.u32()),
            name: self.text(),
            kind: [StoreKind::S3, StoreKind::Dir, StoreKind::Memory][self.below(3)],
            endpoint: self.text(),
            region: self.text(),
            bucket: self.text(),
            prefix: self.text(),
            path_style: self.bool(),
            credential: self.text(),
            probe: self.some(2, |m| ProbeCheck {
                name: m.text(),
                ok: m.bool(),
                required: m.bool(),
                detail: m.text(),
                fault: None,
            }),
        }
    }
    fn member(&mut self) -> Member {
        Member { replica: ReplicaId(self.u64()), node: NodeId(self.u128()), addr: self.text() }
    }
    fn replica_spec(&mut self) -> ReplicaSpec {
        let mut hash_key = [0; 16];
        hash_key.copy_from_slice(&self.u128().to_le_bytes());
        ReplicaSpec {
            partition: self.partition(),
            replica: ReplicaId(self.u64()),
            volume: VolumeId(self.u64()),
            members: self.some(3, Make::member),
            ranges: self.some(3, Make::range),
            hash_key,
            store: self.store(),
            credentials: StoreCredentials {
                access_key: self.text(),
                secret_key: self.text(),
                session_token: self.text(),
                expires_ns: self.u64(),
                authorities: self.text(),
                coding: None,
            },
        }
    }
    fn replica(&mut self) -> ReplicaId {
        ReplicaId(self.u64())
    }
    fn log_end(&mut self) -> LogEnd {
        LogEnd { term: self.u64(), index: self.u64() }
    }
    fn members_at(&mut self) -> MembersAt {
        MembersAt { term: self.u64(), index: self.u64() }
    }
    fn member_change(&mut self) -> MemberChange {
        match self.below(3) {
            0 => MemberChange::AddLearner(self.member()),
            1 => MemberChange::Voters(self.some(3, Make::replica)),
            _ => MemberChange::Settle,
        }
    }
    fn group_members(&mut self) -> GroupMembers {
        GroupMembers {
            at: self.members_at(),
            settled: self.bool(),
            voters: self.some(2, |m| m.some(3, Make::replica)),
            learners: self.some(2, |m| Learner { replica: m.replica(), behind: m.u64() }),
            leader: self.replica(),
            heard: self.some(3, Make::replica),
        }
    }
    fn place(&mut self) -> NamePlace {
        NamePlace { directory: self.ino(), cookie: self.u64() }
    }
    fn mend(&mut self) -> Mend {
        match self.below(4) {
            0 => Mend::DropName { place: self.place(), child: self.ino() },
            1 => Mend::SetLinks {
                ino: self.ino(),
                change: self.hlc(),
                links: self.u32(),
                parent: self.ino(),
                private: self.bool(),
            },
            2 => Mend::AddName {
                directory: self.ino(),
                name: self.name(),
                child: self.ino(),
                kind: self.kind(),
                mended: self.u64(),
            },
            _ => Mend::FenceNames { mended: self.u64() },
        }
    }
    fn inode_place(&mut self) -> InodePlace {
        let (entries, subdirs, next, version) = (self.u64(), self.u32(), self.u64(), self.u64());
        InodePlace { ino: self.ino(), counted: CountedEntries { entries, subdirs, next, version } }
    }
    fn check_query(&mut self) -> CheckQuery {
        match self.below(4) {
            0 => CheckQuery::Marks,
            1 => CheckQuery::Inodes(self.inode_place(), self.inos()),
            2 => CheckQuery::Names(self.place(), self.inos()),
            _ => CheckQuery::Sessions(self.session()),
        }
    }
    fn checked_inode(&mut self) -> CheckedInode {
        CheckedInode {
            ino: self.ino(),
            kind: self.kind(),
            links: self.u32(),
            parent: self.ino(),
            size: self.u64(),
            subdirs: self.u32(),
            change: self.hlc(),
            orphan: self.bool(),
            locked: self.bool(),
        }
    }
    fn checked_name(&mut self) -> CheckedName {
        CheckedName { place: self.place(), name: self.maybe(Make::name), child: self.ino(), kind: self.kind() }
    }
    fn page<T, P>(&mut self, row: fn(&mut Make) -> T, place: fn(&mut Make) -> P) -> CheckPage<T, P> {
        CheckPage { rows: self.some(4, row), looked: self.u64(), next: self.maybe(place) }
    }
    fn check_reply(&mut self) -> CheckReply {
        match self.below(4) {
            0 => CheckReply::Marks(CheckMarks {
                ended: self.u64(),
                next: self.u64(),
                free: self.some(3, |m| (m.u64(), m.u64())),
                mended: self.u64(),
            }),
            1 => CheckReply::Inodes(self.page(Make::checked_inode, Make::inode_place)),
            2 => CheckReply::Names(self.page(Make::checked_name, Make::place)),
            _ => CheckReply::Sessions(self.page(Make::session, Make::session)),
        }
    }
    fn tree_page(&mut self) -> TreePage {
        TreePage {
            sum: TreeSum { files: self.u64(), dirs: self.u64(), bytes: self.u64(), stored: self.u64() },
            dirs: self.inos(),
            from: self.u64(),
            dirs_elsewhere: self.inos(),
            files_elsewhere: self.inos(),
            linked: self.some(4, |m| LinkedFile { ino: m.ino(), bytes: m.u64(), stored: m.u64() }),
        }
    }
    fn session_load(&mut self) -> SessionLoad {
        SessionLoad {
            session: self.session(),
            reads: self.u64(),
            writes: self.u64(),
            bytes: self.u64(),
            busy_ns: self.u64(),
        }
    }
    pub fn node_call(&mut self, variant: usize) -> NodeCall {
        let partition = self.partition();
        match variant {
            0 => NodeCall::CreateReplica(self.replica_spec()),
            1 => NodeCall::DestroyReplica(partition, ReplicaId(self.u64()), NodeId(self.u128())),
            2 => {
                let v = self.below(Make::INTERNALS);
                NodeCall::Command(partition, self.internal(v))
            }
            3 => NodeCall::ListObjects(partition, self.maybe(Make::object), self.u32()),
            4 => NodeCall::Fsck(partition),
            5 => NodeCall::LivingObjects(partition, self.maybe(Make::object), self.u32()),
            6 => NodeCall::JoinReplica(self.replica_spec()),
            7 => NodeCall::Members(partition),
            8 => NodeCall::ChangeMembers(partition, self.members_at(), self.member_change()),
            9 => NodeCall::TransferLeader(partition, self.replica()),
            10 => NodeCall::Check(partition, self.check_query()),
            11 => NodeCall::RecoverReplica(partition, self.replica(), self.replica(), self.log_end()),
            12 => NodeCall::RestartReplica(partition, self.replica()),
            13 => NodeCall::Digest(partition),
            14 => NodeCall::CountTree(partition, TreeQuery { dirs: self.inos(), from: self.u64(), files: self.inos() }),
            15 => NodeCall::Openers(partition, self.ino()),
            16 => NodeCall::Loads,
            17 => NodeCall::Point(partition, self.point_step()),
            18 => NodeCall::SeedReplica(self.replica_spec(), Box::new(self.replica_seed())),
            19 => NodeCall::ObjectLives(partition, self.maybe(Make::object), self.u32()),
            _ => NodeCall::FilesOf(partition, self.some(4, Make::object)),
        }
    }
    pub fn node_reply(&mut self, variant: usize) -> NodeReply {
        match variant {
            0 => NodeReply::Ok,
            1 => NodeReply::Objects(self.some(4, Make::object)),
            2 => NodeReply::Problems(self.some(4, Make::text), None),
            3 => NodeReply::Members(self.group_members()),
            4 => NodeReply::Checked(self.check_reply()),
            5 => NodeReply::Digest(self.u64(), self.u64()),
            6 => NodeReply::Tree(self.tree_page()),
            7 => NodeReply::Sessions(self.some(4, Make::session)),
            8 => NodeReply::Loads(self.some(4, Make::session_load)),
            9 => NodeReply::Held(Hlc(self.u64())),
            10 => NodeReply::Image(self.image()),
            11 => NodeReply::Lives(self.some(4, Make::object_life)),
            _ => NodeReply::Files(self.some(4, |m| (m.object(), m.ino()))),
        }
    }
    pub fn server_event(&mut self, variant: usize) -> ServerEvent {
        let body = match variant {
            0 => ServerBody::Hello,
            1 => ServerBody::HeldInodesQuery { group: self.partition(), term: self.u64(), inos: self.inos() },
            2 => ServerBody::MapChanged { generation: self.u64() },
            3 => ServerBody::OpenFilesAsked { group: self.partition(), term: self.u64(), after: self.u64() },
            4 => {
                let group = self.partition();
                let turns = self.some(4, |m| LockTurn { ino: m.ino(), owner: m.lock_owner() });
                ServerBody::LocksFreed { group, turns }
            }
            _ => ServerBody::Recall(Recall {
                group: self.partition(),
                delegation: self.u64(),
                dirs: self.inos(),
                all: self.bool(),
            }),
        };
        ServerEvent { id: self.u64(), body }
    }
    pub fn client_event(&mut self, variant: usize) -> ClientEvent {
        let body = match variant {
            0 => ClientBody::Nothing,
            1 => {
                let (group, term, asked, held) = (self.partition(), self.u64(), self.inos(), self.inos());
                ClientBody::HeldInodes { group, term, asked, held, order: self.u64() }
            }
            _ => {
                let (group, term, order) = (self.partition(), self.u64(), self.u64());
                ClientBody::OpenFiles { group, term, order, inos: self.inos(), doubt: self.u64() }
            }
        };
        ClientEvent { envelope: self.maybe(Make::envelope), ack: self.u64(), body }
    }
}

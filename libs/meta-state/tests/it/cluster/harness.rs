//! Several real partitions, clients, a message pool with a seeded scheduler. Messages are lost, repeated, reordered;
//! leaders crash (what they had not logged is forgotten), clients die or restart. Everything is a function of the seed.

mod checking;
mod delegates;
mod growing;
mod holding;
mod points;
mod trees;

pub use delegates::Bug;

use checking::Checking;
use delegates::{Alone, Lendings, Outcomes, Parcel};

use super::check::{Event, What};
use bytes::Bytes;
use fusefs_meta_state::{
    Asked, CommandOutcome, Faults, InternalReply, LEVEL, LogPos, OpenFileTable, Partition, PartitionConfig, Recalls,
    Work, WritePlan, fsck_volume, ops::quota::Stray, testing::Model,
};
use fusefs_types::{
    Extent, FileKind, FsError, FsResult, Hlc, Ino, KeyRange, Name, ObjectId, PartitionId, RangeKey, SessionId, Source,
    Token, VolumeId,
    command::{Body, Command},
    ids::{AckRange, Incarnation, MountId, OpId, Origin},
    ops::{
        Caller, Commit, CommitFile, Create, Link, NewNode, Piece, Read, ReadReply, Rename, RenameMode, Unlink, Write,
        WriteReply,
    },
    quota::QuotaStep,
    stream::Recall,
    txn::{Internal, TxnId, TxnPart, TxnStep},
    write_behind::WriteBehindReply,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Inode numbers per partition. Each delegation takes some.
const SPAN: u64 = 1 << 20;
/// Partitions.
pub const PARTS: usize = 3;

/// What a client wants. Numbers pick among the directories, files and names known so far.
#[derive(Clone, Debug)]
pub enum Step {
    Make {
        dir: u8,
        name: u8,
        directory: bool,
    },
    Link {
        file: u8,
        dir: u8,
        name: u8,
    },
    Unlink {
        dir: u8,
        name: u8,
        directory: bool,
    },
    Rename {
        dir: u8,
        name: u8,
        to: u8,
        new: u8,
        no_replace: bool,
    },
    /// Two names change places.
    Exchange {
        dir: u8,
        name: u8,
        to: u8,
        new: u8,
    },
    /// A rename that leaves a whiteout.
    Whiteout {
        dir: u8,
        name: u8,
        to: u8,
        new: u8,
    },
    Lookup {
        dir: u8,
        name: u8,
    },
    Nlink {
        file: u8,
    },
    Open {
        file: u8,
    },
    Close {
        file: u8,
    },
    /// The client says nothing for a while.
    Sleep {
        turns: u8,
    },
    Commit {
        file: u8,
        block: u8,
    },
    /// A directory gets a quota, or loses it.
    Quota {
        dir: u8,
        remove: bool,
    },
    Die,
    Restart,
}

/// How often things go wrong, in 1/256.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    pub lose: u8,
    pub repeat: u8,
    pub crash: u8,
}

#[derive(Clone, Debug)]
enum Msg {
    Request {
        to: usize,
        caller: Caller,
        write: Write,
    },
    Reply {
        from: usize,
        session: SessionId,
        op: OpId,
        result: FsResult<WriteReply>,
    },
    Attach {
        to: usize,
        session: SessionId,
        token: Token,
    },
    End {
        to: usize,
        session: SessionId,
    },
    Txn {
        from: usize,
        msg: fusefs_types::txn::TxnMessage,
    },
    Propose {
        to: usize,
        command: Internal,
    },
    Walk {
        from: usize,
        txn: TxnId,
        moved: Ino,
        at: Ino,
        /// Other directories that move, and their new parents.
        more: Vec<(Ino, Ino)>,
    },
    /// A file is made in three steps: the leader takes note, the log has it, the table of open files has it.
    Make {
        to: usize,
        caller: Caller,
        write: Write,
        order: u64,
    },
    Apply {
        to: usize,
        caller: Caller,
        write: Write,
        birth: u64,
    },
    Born {
        to: usize,
        birth: u64,
        reply: Box<Msg>,
    },
    Open {
        to: usize,
        session: SessionId,
        token: Token,
        ino: Ino,
        order: u64,
    },
    Opened {
        session: SessionId,
        ino: Ino,
        order: u64,
        ok: bool,
    },
    Close {
        to: usize,
        session: SessionId,
        inos: Vec<Ino>,
        order: u64,
    },
    Quota {
        root_dir: Ino,
        remove: bool,
    },
    Enlist {
        from: usize,
        stray: Stray,
        at: trees::Enlist,
    },
    /// Queries and replies about open files; no inodes = everything.
    Ask {
        from: usize,
        term: u64,
        session: SessionId,
        inos: Vec<Ino>,
    },
    Denied {
        to: usize,
        term: u64,
        session: SessionId,
        inos: Vec<Ino>,
        order: u64,
    },
    Listed {
        to: usize,
        term: u64,
        session: SessionId,
        inos: Vec<Ino>,
        order: u64,
    },
    /// A client's write-behind operations, and the partition's reply to them.
    Batch {
        to: usize,
        parcel: Box<Parcel>,
    },
    Heard {
        from: usize,
        parcel: Box<Parcel>,
        reply: WriteBehindReply,
    },
    Recall {
        from: usize,
        session: SessionId,
        asked: Recall,
    },
    /// A leader enters open files behind the batch that they came with.
    LateOpens {
        to: usize,
        parcel: Box<Parcel>,
    },
}

impl Msg {
    fn touches(&self, i: usize) -> bool {
        match self {
            // What a leader of an earlier term proposed may still arrive.
            Msg::Propose {
                command: Internal::FreeUnheld { .. } | Internal::Rest { .. } | Internal::Revoke { .. },
                ..
            } => false,
            Msg::Request { to, .. } | Msg::Propose { to, .. } | Msg::Attach { to, .. } => *to == i,
            Msg::Make { to, .. } | Msg::Apply { to, .. } | Msg::Born { to, .. } | Msg::Open { to, .. } => *to == i,
            Msg::Close { to, .. } | Msg::Denied { to, .. } | Msg::Listed { to, .. } => *to == i,
            Msg::Opened { .. } | Msg::Quota { .. } => false,
            Msg::Reply { from, .. } | Msg::Txn { from, .. } | Msg::Walk { from, .. } | Msg::Ask { from, .. } => {
                *from == i
            }
            Msg::Enlist { from, .. } | Msg::Heard { from, .. } | Msg::Recall { from, .. } => *from == i,
            Msg::Batch { to, .. } | Msg::LateOpens { to, .. } => *to == i,
            Msg::End { .. } => false, // the master keeps asking
        }
    }
    /// Steps within a process are not lost.
    fn sure(&self) -> bool {
        matches!(
            self,
            Msg::End { .. } | Msg::Apply { .. } | Msg::Born { .. } | Msg::Quota { .. } | Msg::LateOpens { .. }
        )
    }
}

struct Node {
    p: Partition,
    open_files: OpenFileTable,
    recalls: Recalls,
    revoker: delegates::Revoker,
    term: u64,
    log: Vec<(LogPos, Command)>,
    waiters: BTreeMap<TxnId, (SessionId, OpId)>,
}

#[derive(Clone, Debug)]
enum Doing {
    Write { op: OpId, from: u64, write: Write },
    Read { from: u64, read: Step },
}

struct Client {
    session: SessionId,
    token: Token,
    next: u64,
    objects: u64,
    script: VecDeque<Step>,
    doing: Option<Doing>,
    open: BTreeSet<Ino>,
    /// An open under way.
    opening: Option<(Ino, u64)>,
    orders: u64,
    asleep_until: u64,
    lendings: Lendings,
}

/// The whole system.
pub struct Cluster {
    nodes: Vec<Node>,
    /// How many of them are in the volume's map. The others get no inodes yet.
    mapped: usize,
    pool: Vec<Msg>,
    late: Vec<Msg>,
    rng: u64,
    now: u64,
    /// What a command adds to the time.
    pace: u64,
    weather: Weather,
    faults: Faults,
    clients: Vec<Client>,
    sessions: u128,
    ended: BTreeSet<SessionId>,
    /// Partitions that have confirmed the end of a session: nothing of it may happen through them any more.
    fenced: BTreeSet<(SessionId, usize)>,
    begun: BTreeMap<TxnId, (SessionId, OpId)>,
    truth: BTreeMap<(SessionId, OpId), (u64, FsResult<WriteReply>)>,
    abandoned: Vec<(SessionId, OpId, u64, Write)>,
    pub history: Vec<Event>,
    pub dirs: Vec<Ino>,
    pub files: Vec<Ino>,
    store: BTreeSet<ObjectId>,
    /// A check of the volume that goes on meanwhile.
    checking: Option<Checking>,
    outcomes: Outcomes,
    /// How often each thing happened.
    pub counts: BTreeMap<String, u64>,
}

type Check<T = ()> = Result<T, String>;

impl Cluster {
    pub fn new(seed: u64, weather: Weather, faults: Faults, scripts: Vec<VecDeque<Step>>) -> Cluster {
        let nodes = (0..PARTS).map(|i| {
            let mut p = Partition::new(config(i)).unwrap();
            p.inject(faults);
            let mut open_files = OpenFileTable::default();
            open_files.inject(faults);
            open_files.enter(1, Hlc(0));
            let (recalls, revoker) = (Recalls::new(p.id()), delegates::Revoker::default());
            Node { p, open_files, recalls, revoker, term: 1, log: Vec::new(), waiters: BTreeMap::new() }
        });
        let mut c = Cluster {
            nodes: nodes.collect(),
            mapped: PARTS,
            pool: Vec::new(),
            late: Vec::new(),
            rng: seed | 1,
            now: 1_000_000,
            pace: 1,
            weather,
            faults,
            clients: Vec::new(),
            sessions: 0,
            ended: BTreeSet::new(),
            fenced: BTreeSet::new(),
            begun: BTreeMap::new(),
            truth: BTreeMap::new(),
            abandoned: Vec::new(),
            history: Vec::new(),
            dirs: vec![Ino::ROOT],
            files: Vec::new(),
            store: BTreeSet::new(),
            checking: None,
            outcomes: Outcomes::default(),
            counts: BTreeMap::new(),
        };
        for script in scripts {
            let client = c.client(script);
            c.clients.push(client);
        }
        c
    }
    /// Raises all groups to the newest feature level, as the masters do when all metanodes know it.
    pub fn raise(&mut self) -> Check {
        self.raise_to(LEVEL)
    }
    pub fn raise_to(&mut self, level: u32) -> Check {
        for i in 0..PARTS {
            self.internal(i, Internal::SetLevel { level })?.map_err(|e| e.to_string())?;
        }
        Ok(())
    }
    /// All partitions keep what is removed, and each command takes so long that no file is too young for that.
    pub fn keep_removed(&mut self) -> Check {
        self.pace = 11_000_000_000;
        for i in 0..PARTS {
            self.internal(i, Internal::SetTrash { keep_ms: 60_000, generation: 1 })?.map_err(|e| e.to_string())?;
        }
        Ok(())
    }
    /// They give it up, and have the same inodes then as if they had kept nothing.
    pub fn empty_trash(&mut self) -> Check {
        if self.pace == 1 {
            return Ok(());
        }
        for i in 0..PARTS {
            self.internal(i, Internal::SetTrash { keep_ms: 0, generation: 1 })?.map_err(|e| e.to_string())?;
            for _ in 0..self.nodes[i].p.names_in_trash() {
                self.count("a name was kept");
            }
            let term = self.nodes[i].term;
            self.internal(i, Internal::AgeTrash { term, ms: 0 })?.map_err(|e| e.to_string())?;
            if self.nodes[i].p.names_in_trash() > 0 {
                return Err(format!("partition {i} still keeps names"));
            }
        }
        self.settle()
    }
    fn client(&mut self, script: VecDeque<Step>) -> Client {
        self.sessions += 1;
        Client {
            session: SessionId(self.sessions),
            token: Token { attach: 0, incarnation: Incarnation(1) },
            next: 1,
            objects: 0,
            script,
            doing: None,
            open: BTreeSet::new(),
            opening: None,
            orders: 0,
            asleep_until: 0,
            lendings: Lendings::default(),
        }
    }
    fn random(&mut self, below: usize) -> usize {
        self.rng = self.rng.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.rng;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % below.max(1) as u64) as usize
    }
    fn count(&mut self, what: impl Into<String>) {
        *self.counts.entry(what.into()).or_default() += 1;
    }
    fn chance(&mut self, of_256: u8) -> bool {
        self.random(256) < of_256 as usize
    }
    fn owner(&self, key: RangeKey) -> usize {
        (0..PARTS).find(|i| self.nodes[*i].p.owns(key)).unwrap_or(0)
    }

    // --- partitions -----------------------------------------------------------------------------------------------

    fn apply(&mut self, i: usize, body: Body) -> CommandOutcome {
        self.now += self.pace;
        let node = &mut self.nodes[i];
        let at = LogPos { term: node.term, index: node.log.len() as u64 + 1, n: 0 };
        let command = Command { stamp: Hlc(self.now), level: 1, body };
        let outcome = node.p.apply(at, &command).outcome;
        node.log.push((at, command));
        outcome
    }
    fn internal(&mut self, i: usize, command: Internal) -> Check<FsResult<InternalReply>> {
        let reply = match self.apply(i, Body::Internal(command)) {
            CommandOutcome::Internal(reply) => reply,
            other => return Err(format!("odd outcome {other:?}")),
        };
        if let Ok(InternalReply::Reply { op: Some(_), result }) = &reply {
            self.count(format!("transaction: {}", result.as_ref().map_or_else(|e| format!("{e:?}"), short)));
        }
        if let Ok(InternalReply::Reply { op: Some(txn), result }) = &reply
            && let Some((session, op)) = self.begun.get(txn).copied()
        {
            self.learn(i, session, op, result)?;
            if self.nodes[i].waiters.remove(txn).is_some() {
                self.pool.push(Msg::Reply { from: i, session, op, result: result.clone() });
            }
        }
        Ok(reply)
    }
    /// A partition's reply to an operation must never change.
    fn learn(&mut self, i: usize, session: SessionId, op: OpId, result: &FsResult<WriteReply>) -> Check {
        if result.is_ok() && self.fenced.contains(&(session, i)) {
            return Err(format!("{op:?} had an effect after the end of its session"));
        }
        if matches!(result, Err(e) if e.code() >= 1000 || *e == FsError::Stale) {
            return Ok(());
        }
        if matches!(result, Ok(WriteReply::Delegated(_) | WriteReply::DelegatedEmpty(_))) {
            return Ok(()); // it tells how things are now
        }
        self.know(result);
        let now = self.now;
        let known = self.truth.entry((session, op)).or_insert_with(|| (now, result.clone()));
        if known.1 == *result { Ok(()) } else { Err(format!("{op:?} answered {:?}, then {result:?}", known.1)) }
    }
    fn know(&mut self, result: &FsResult<WriteReply>) {
        if let Ok(WriteReply::Created { attr, .. }) = result {
            let known = if attr.kind == FileKind::Directory { &mut self.dirs } else { &mut self.files };
            if !known.contains(&attr.ino) {
                known.push(attr.ino);
            }
        }
    }
    fn spills(&mut self, i: usize, write: &Write) -> bool {
        let p = &self.nodes[i].p;
        let is_new = matches!(write, Write::Create(x) if p.find(x.parent, &x.name).is_none());
        is_new && p.level() >= fusefs_types::ops::FLOOR_LEVEL && self.random(3) == 0
    }
    fn request(&mut self, i: usize, caller: Caller, write: Write) -> Check {
        let (session, op) = (caller.session, caller.op);
        let asked = write.clone();
        let spill_to = match self.nodes[i].p.plan(&write) {
            WritePlan::MaySpill { .. } => {
                let to = self.random(self.mapped + 1);
                (to < self.mapped).then(|| config(to).ranges[0].start)
            }
            // As a crowded partition does.
            WritePlan::Local if self.spills(i, &write) => Some(config(self.random(self.mapped)).ranges[0].start),
            WritePlan::Local | WritePlan::Transaction => None,
        };
        let transaction = spill_to.is_some() || self.nodes[i].p.plan(&write) == WritePlan::Transaction;
        let result = if transaction {
            match self.internal(i, Internal::TxnBegin { caller, write, spill_to })? {
                Ok(InternalReply::Begun(txn)) => {
                    self.begun.insert(txn, (session, op));
                    self.nodes[i].waiters.insert(txn, (session, op));
                    return Ok(());
                }
                Ok(InternalReply::Reply { result, .. }) => result,
                Ok(other) => return Err(format!("odd reply {other:?}")),
                Err(FsError::TooOld) => return Ok(()),
                Err(e) => Err(e),
            }
        } else {
            match self.apply(i, Body::Client(caller, write)) {
                CommandOutcome::Client(Err(FsError::TooOld)) => {
                    self.count("request: TooOld");
                    return Ok(());
                }
                CommandOutcome::Client(result) => result,
                other => return Err(format!("odd outcome {other:?}")),
            }
        };
        match (&asked, &result) {
            (Write::Link(x), Ok(_)) => self.counted_links((session, op), x.ino),
            (_, Ok(WriteReply::Unlinked { ino, .. })) => self.counted_links((session, op), *ino),
            _ => {}
        }
        let result = self.lend(i, (session, &asked), result);
        self.learn(i, session, op, &result)?;
        self.pool.push(Msg::Reply { from: i, session, op, result });
        Ok(())
    }
    /// One turn of a leader's background work.
    fn work(&mut self, i: usize) -> Check {
        for w in self.nodes[i].p.work() {
            match w {
                Work::SendTxn(msg) => self.pool.push(Msg::Txn { from: i, msg }),
                Work::CheckAncestry { txn, moves: mut more } => {
                    let Some((moved, at)) = more.pop() else { return Err("no directory to check".into()) };
                    self.pool.push(Msg::Walk { from: i, txn, moved, at, more });
                }
                Work::Sort => {
                    let command = Internal::Quota(QuotaStep::Sort { sorted: None });
                    self.pool.push(Msg::Propose { to: i, command });
                }
                Work::Enlist(stray) => self.pool.push(Msg::Enlist { from: i, stray, at: trees::Enlist::Ask }),
                Work::ClearCovers(inos) => {
                    self.pool.push(Msg::Propose { to: i, command: Internal::ClearCovers { inos } })
                }
                Work::DeleteObjects(list) => {
                    let objects: Vec<ObjectId> = list.iter().map(|(id, _)| *id).collect();
                    let live = self.referenced();
                    self.count("objects deleted");
                    for id in &objects {
                        if live.contains(id) {
                            return Err(format!("{id:?} is referenced and would be deleted"));
                        }
                        self.store.remove(id);
                    }
                    self.pool.push(Msg::Propose { to: i, command: Internal::ObjectsDeleted { objects } });
                }
                Work::Recall(delegated) => self.recall(i, delegated),
            }
        }
        self.judge(i);
        Ok(())
    }
    /// Objects named by extents anywhere.
    fn referenced(&self) -> BTreeSet<ObjectId> {
        let mut out = BTreeSet::new();
        for ino in &self.files {
            let read = Read::Extents { ino: *ino, offset: 0, len: u64::MAX, data: false };
            if let Ok(ReadReply::Extents { extents, .. }) =
                self.nodes[self.owner((*ino).into())].p.read(SessionId(0), &read)
            {
                out.extend(extents.iter().filter_map(|e| match e.source {
                    Source::Object { id, .. } => Some(id),
                    _ => None,
                }));
            }
        }
        out
    }

    // --- messages -------------------------------------------------------------------------------------------------

    fn deliver(&mut self, msg: Msg) -> Check {
        match msg {
            Msg::Request { to, caller, write } => self.request(to, caller, write)?,
            Msg::Reply { session, op, result, from } => self.reply(from, session, op, result)?,
            Msg::Attach { to, session, token } => _ = self.internal(to, Internal::Attach { session, token })?,
            Msg::End { to, session } => {
                if self.nodes[to].p.txn_work().iter().any(|w| matches!(w, Work::SendTxn(m) if m.session == session)) {
                    self.count("session ended during its transaction");
                }
                let ended = self.internal(to, Internal::EndSession { session, revoked: true })?;
                self.lose(to, session);
                if ended == Err(FsError::Conflict) {
                    self.count("end of session waits for a transaction");
                    self.pool.push(Msg::End { to, session });
                } else {
                    self.fenced.insert((session, to));
                    self.nodes[to].open_files.end(session);
                }
            }
            Msg::Propose { to, command } => {
                if let Err(e) = self.internal(to, command.clone())? {
                    return Err(format!("internal command refused: {e}"));
                }
                self.logged(to, &command)?;
            }
            Msg::Txn { from, msg } => self.txn(from, msg)?,
            Msg::Walk { from, txn, moved, at, more } => self.walk(from, txn, (moved, at), more),
            Msg::Quota { root_dir, remove } => self.go_on_with_quota(root_dir, remove)?,
            Msg::Enlist { from, stray, at } => self.enlist(from, stray, at)?,
            Msg::Batch { to, parcel } => self.take_batch(to, parcel)?,
            Msg::Heard { from, parcel, reply } => self.hear(from, &parcel, &reply),
            Msg::Recall { from, session, asked } => self.recalled(from, session, asked),
            Msg::LateOpens { to, parcel } => self.enter_opens(to, &parcel)?,
            other => self.holding(other)?,
        }
        Ok(())
    }
    fn txn(&mut self, from: usize, msg: fusefs_types::txn::TxnMessage) -> Check {
        let to = self.owner(msg.route());
        let (txn, part) = (msg.txn, msg.part);
        let asks = matches!(msg.step, TxnStep::Prepare(_) | TxnStep::Execute(_));
        let step = short(&msg.step);
        let asked = msg.step.clone();
        if let TxnStep::Prepare(part) | TxnStep::Execute(part) | TxnStep::Commit(part) = &asked
            && let TxnPart::AddLink { ino } | TxnPart::DropLink { ino } | TxnPart::Discard { ino, .. } = part
            && let Some(call) = self.begun.get(&txn).copied()
        {
            self.counted_links(call, *ino);
        }
        let response = self.internal(to, Internal::Txn(msg))?;
        if let (Err(FsError::Conflict), TxnStep::Prepare(part) | TxnStep::Execute(part)) = (&response, &asked) {
            self.wait_for(to, Asked::Part(part), None);
        }
        self.count(format!("{step}: {}", response.as_ref().map_or_else(|e| format!("{e:?}"), |_| "ok".into())));
        let command = match (response, asks) {
            (Err(FsError::TooOld), _) => return Ok(()),
            (Ok(InternalReply::Part(reply)), true) => Internal::TxnPrepared { txn, part, result: Ok(reply) },
            (Err(e), true) => Internal::TxnPrepared { txn, part, result: Err(e) },
            (Ok(InternalReply::Part(reply)), false) => Internal::TxnFinished { txn, part, reply },
            (odd, _) => return Err(format!("participant of {txn:?} answered {odd:?}")),
        };
        self.pool.push(Msg::Propose { to: from, command });
        Ok(())
    }
    fn walk(&mut self, from: usize, txn: TxnId, (moved, at): (Ino, Ino), mut more: Vec<(Ino, Ino)>) {
        if at != moved
            && at == Ino::ROOT
            && let Some((moved, at)) = more.pop()
        {
            self.count("ancestry: two directories");
            self.pool.push(Msg::Walk { from, txn, moved, at, more });
            return;
        }
        if at == moved || at == Ino::ROOT {
            self.count(if at == moved { "ancestry: cycle" } else { "ancestry: free" });
            let command = Internal::TxnAncestry { txn, cycle: at == moved };
            self.pool.push(Msg::Propose { to: from, command });
            return;
        }
        let read = Read::GetAttr { ino: at };
        if let Ok(ReadReply::Attr(attr)) = self.nodes[self.owner(at.into())].p.read(SessionId(0), &read) {
            self.pool.push(Msg::Walk { from, txn, moved, at: attr.parent, more });
        }
    }
    /// The leader dies. In half of the cases the next one starts from a snapshot.
    fn crash(&mut self, i: usize) {
        self.count("leader crash");
        self.order_in_vain(i);
        self.nodes[i].waiters.clear();
        self.nodes[i].term += 1;
        let (term, last) = (self.nodes[i].term, self.nodes[i].p.last());
        self.nodes[i].open_files.enter(term, last);
        self.nodes[i].recalls = Recalls::new(self.nodes[i].p.id());
        self.nodes[i].revoker = delegates::Revoker::default();
        if self.random(2) == 0 {
            let mut bytes = Vec::new();
            self.nodes[i].p.write_to(&mut bytes).unwrap();
            let mut p = Partition::read_from(&mut &bytes[..]).unwrap();
            assert_eq!(p.digest(), self.nodes[i].p.digest());
            p.inject(self.faults);
            self.nodes[i].p = p;
        }
        self.pool.retain(|m| !m.touches(i));
    }

    // --- clients --------------------------------------------------------------------------------------------------

    fn reply(&mut self, from: usize, session: SessionId, op: OpId, result: FsResult<WriteReply>) -> Check {
        let Some(n) = self.clients.iter().position(|c| c.session == session) else { return Ok(()) };
        let now = self.now;
        let c = &mut self.clients[n];
        let Some(Doing::Write { op: mine, .. }) = &c.doing else { return Ok(()) };
        if *mine != op {
            return Ok(());
        }
        match result {
            Err(FsError::NotAttached) => {
                let attach = Msg::Attach { to: from, session, token: c.token };
                self.pool.push(attach);
            }
            Err(FsError::Conflict) => self.count("client: conflict"),
            Err(FsError::DelegationLost) => self.lost(n, from),
            Err(e) if e.is_retryable() || e == FsError::Fenced => {} // an older incarnation's request was fenced
            Err(e) if e.code() >= 1000 || e == FsError::Stale => return Err(format!("{op:?} met {e:?}")),
            result => {
                self.count(format!("client: {}", result.as_ref().map_or_else(|e| format!("{e:?}"), short)));
                let Some(Doing::Write { from: begun, write, .. }) = self.clients[n].doing.take() else { return Ok(()) };
                self.learn_at_client(n, from, &write, &result);
                self.born(n, &write, &result)?;
                // The reference has no trees, and a refusal changes nothing.
                if !matches!(write, Write::Commit(_) | Write::Delegate(_) | Write::DelegateEmpty(_))
                    && result != Err(FsError::CrossDevice)
                {
                    let result = self.outcomes.judged((session, op), result);
                    self.history.push(Event { from: begun, to: now, what: What::Write(write, result) });
                }
            }
        }
        Ok(())
    }
    /// The client has the file open that it has made.
    fn born(&mut self, n: usize, write: &Write, result: &FsResult<WriteReply>) -> Check {
        if let Ok(WriteReply::Created { attr, .. }) = result
            && write.creates_file()
        {
            self.has_open(n, attr.ino)?;
            if self.random(4) != 0 {
                self.close(n, attr.ino);
            }
        }
        Ok(())
    }
    /// Starts the client's next step, or tries the present one again.
    fn turn(&mut self, n: usize) -> Check {
        self.flush(n);
        let strikes = matches!(self.clients[n].script.front(), Some(Step::Die | Step::Restart));
        if strikes && self.clients[n].doing.is_some() && self.random(2) == 0 {
            // In the middle of an operation.
            return match self.clients[n].script.pop_front() {
                Some(step) => self.start(n, step),
                None => Ok(()),
            };
        }
        if self.is_gated(n) {
            return Ok(());
        }
        match self.clients[n].doing.clone() {
            Some(Doing::Write { write, .. }) if !self.is_clear(n, &write) => {}
            Some(Doing::Write { op, write, .. }) => self.send(n, op, write),
            Some(Doing::Read { from, read }) => self.read(n, from, read)?,
            None => {
                if let Some(step) = self.clients[n].script.pop_front() {
                    self.start(n, step)?;
                }
            }
        }
        Ok(())
    }
    fn send(&mut self, n: usize, op: OpId, write: Write) {
        let to = self.owner(write.route());
        let order = self.order(n);
        let c = &self.clients[n];
        // Everything before the present operation has had its reply.
        let acks = if op.number > 1 && op.number.is_multiple_of(3) {
            vec![AckRange { mount: op.mount, origin: op.origin, first: 1, last: op.number - 1 }]
        } else {
            Vec::new()
        };
        let caller = Caller { session: c.session, token: c.token, op, acks };
        self.pool.push(if write.creates_file() {
            Msg::Make { to, caller, write, order }
        } else {
            Msg::Request { to, caller, write }
        });
    }
    fn start(&mut self, n: usize, step: Step) -> Check {
        let (dir, file) = (|c: &Cluster, k| c.dir(n, k), |c: &Cluster, k| c.file(n, k));
        let mut write = match &step {
            Step::Make { dir: d, name: m, directory } => Write::Create(Create {
                parent: dir(self, *d),
                name: name(*m),
                node: if *directory { NewNode::Directory } else { NewNode::File },
                mode: 0o755,
                masked: 0,
                uid: 0,
                gid: 0,
                exclusive: true,
            }),
            Step::Link { file: f, dir: d, name: m } => {
                Write::Link(Link { ino: file(self, *f), parent: dir(self, *d), name: name(*m) })
            }
            Step::Unlink { dir: d, name: m, directory } => {
                Write::Unlink(Unlink { parent: dir(self, *d), name: name(*m), directory: *directory })
            }
            Step::Rename { dir: d, name: m, to, new, no_replace } => Write::Rename(Rename {
                parent: dir(self, *d),
                name: name(*m),
                new_parent: dir(self, *to),
                new_name: name(*new),
                mode: if *no_replace { RenameMode::NoReplace } else { RenameMode::Replace },
            }),
            Step::Exchange { dir: d, name: m, to, new } | Step::Whiteout { dir: d, name: m, to, new } => {
                let whiteout = RenameMode::Whiteout { uid: 0, gid: 0, no_replace: false };
                Write::Rename(Rename {
                    parent: dir(self, *d),
                    name: name(*m),
                    new_parent: dir(self, *to),
                    new_name: name(*new),
                    mode: if matches!(step, Step::Exchange { .. }) { RenameMode::Exchange } else { whiteout },
                })
            }
            Step::Commit { file: f, block } => self.commit(n, file(self, *f), *block),
            // Link counts of directories are not promised while a subdirectory comes or goes.
            Step::Nlink { .. } if !self.knows_files(n) => return Ok(()),
            Step::Lookup { .. } | Step::Nlink { .. } | Step::Open { .. } => {
                self.clients[n].doing = Some(Doing::Read { from: self.now, read: step });
                return self.turn(n);
            }
            Step::Close { file: f } => {
                self.close(n, file(self, *f));
                return Ok(());
            }
            Step::Quota { dir: d, remove } => {
                let root_dir = dir(self, *d);
                self.start_quota(root_dir, *remove);
                return Ok(());
            }
            Step::Sleep { turns } => {
                self.clients[n].asleep_until = self.now + 20 * u64::from(*turns);
                return Ok(());
            }
            Step::Die => {
                return self.die(n);
            }
            Step::Restart => {
                let c = &mut self.clients[n];
                c.token.incarnation.0 += 1;
                c.objects = 0;
                self.restarted(n);
                return Ok(());
            }
        };
        match self.alone(n, &write)? {
            Alone::Done => return Ok(()),
            Alone::Wait => {
                self.clients[n].script.push_front(step);
                return Ok(());
            }
            Alone::Ask => {}
        }
        if let Some(wanted) = self.wants(n, &write) {
            self.clients[n].script.push_front(step);
            write = wanted;
        }
        let now_ms = self.outcomes.now_ms();
        let c = &mut self.clients[n];
        c.lendings.begun_ms = now_ms;
        let op = OpId { mount: MountId(c.session.0), origin: Origin::Fuse, number: c.next, step: 0 };
        c.next += 1;
        self.now += 1;
        c.doing = Some(Doing::Write { op, from: self.now, write });
        self.turn(n)
    }
    /// Uploads an object and names it in a commit of one 4 KiB block.
    fn commit(&mut self, n: usize, ino: Ino, block: u8) -> Write {
        let c = &mut self.clients[n];
        c.objects += 1;
        let id = ObjectId { session: c.session, incarnation: c.token.incarnation, counter: c.objects };
        self.store.insert(id);
        let source = Source::Object { id, home: ino, skip: 0 };
        let extent = Extent { offset: u64::from(block % 3) * 2048, len: 4096, codec: 0, source };
        let file = CommitFile {
            ino,
            trunc_seq: 0,
            pieces: vec![Piece::Extent(extent)],
            mtime: None,
            grow_to: 0,
            kill_priv: false,
            set: None,
        };
        Write::Commit(Commit { files: vec![file] })
    }
    fn read(&mut self, n: usize, from: u64, read: Step) -> Check {
        let (session, token) = (self.clients[n].session, self.clients[n].token);
        if let Step::Open { file: f } = &read {
            let ino = self.file(n, *f);
            match self.open_alone(n, ino) {
                Alone::Done => {
                    self.clients[n].doing = None;
                    return Ok(());
                }
                Alone::Wait => return Ok(()),
                Alone::Ask => {}
            }
            let order = self.order(n);
            self.clients[n].opening = Some((ino, order));
            let to = self.owner(ino.into());
            self.pool.push(Msg::Open { to, session, token, ino, order });
            return Ok(());
        }
        let (ino, query) = match &read {
            Step::Lookup { dir, name: m } => {
                let parent = self.dir(n, *dir);
                (parent, Read::Lookup { parent, name: name(*m), lease: false })
            }
            Step::Nlink { file: f } => (self.file(n, *f), Read::GetAttr { ino: self.file(n, *f) }),
            other => return Err(format!("not a read: {other:?}")),
        };
        let at = self.owner(ino.into());
        let Some((reply, told)) = self.answer_to(n, at, &query)? else { return Ok(()) };
        let what = match (read, reply) {
            (Step::Lookup { name: m, .. }, Ok(ReadReply::Entry { entry, .. })) => {
                What::Lookup(ino, name(m), entry.map(|(i, _)| i.0))
            }
            (Step::Lookup { name: m, .. }, Err(FsError::NotFound)) => What::Lookup(ino, name(m), None),
            (Step::Nlink { .. }, Ok(ReadReply::Attr(attr))) => What::Nlink(ino, attr.nlink),
            (Step::Nlink { .. }, Err(FsError::NotFound)) => What::Nlink(ino, 0),
            (read, odd) => return Err(format!("{read:?} answered {odd:?}")),
        };
        self.saw(at, told, Event { from, to: self.now, what });
        self.clients[n].doing = None;
        Ok(())
    }
    fn close(&mut self, n: usize, ino: Ino) {
        if self.clients[n].open.remove(&ino) {
            self.clients[n].lendings.untold.remove(&ino);
            let order = self.order(n);
            let (to, session) = (self.owner(ino.into()), self.clients[n].session);
            self.pool.push(Msg::Close { to, session, inos: vec![ino], order });
        }
    }
    /// A client is killed; the master ends its session; another client takes over its script.
    fn die(&mut self, n: usize) -> Check {
        self.count("client killed");
        let script = std::mem::take(&mut self.clients[n].script);
        let next = self.client(script);
        let old = std::mem::replace(&mut self.clients[n], next);
        if let Some(Doing::Write { op, from, write }) = old.doing {
            self.abandoned.push((old.session, op, from, write));
        }
        self.ended.insert(old.session);
        for to in 0..PARTS {
            let end = Msg::End { to, session: old.session };
            if self.random(2) == 0 {
                self.deliver(end)?; // while its transactions run
            } else {
                self.pool.push(end);
            }
        }
        Ok(())
    }

    // --- running --------------------------------------------------------------------------------------------------

    fn tick(&mut self, calm: bool) -> Check {
        self.now += 1;
        self.outcomes.ticks += 1;
        match self.random(10) {
            0 | 1 => {
                let n = self.random(self.clients.len());
                if self.pool.len() < 100 && (calm || self.clients[n].asleep_until <= self.now) {
                    self.turn(n)?;
                }
            }
            2 | 3 => {
                let i = self.random(PARTS);
                if self.pool.len() < 100 {
                    self.work(i)?;
                }
            }
            4 if !calm && self.chance(self.weather.crash) => {
                let i = self.random(PARTS);
                self.crash(i);
            }
            _ if !self.pool.is_empty() => {
                let k = self.random(self.pool.len());
                let msg = self.pool.swap_remove(k);
                let sure = msg.sure();
                if !calm && !sure && self.chance(self.weather.repeat) {
                    self.pool.push(msg.clone());
                }
                if !sure && self.late.len() < 400 && self.chance(40) && !matches!(msg, Msg::Reply { .. }) {
                    self.late.push(msg.clone());
                }
                if calm || sure || !self.chance(self.weather.lose) {
                    self.deliver(msg)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
    fn busy(&self) -> bool {
        self.clients.iter().any(|c| c.doing.is_some() || !c.script.is_empty() || c.lendings.are_pending())
    }
    /// Runs the scripts in bad weather, then in calm until nothing is left to do.
    pub fn run(&mut self) -> Check {
        for n in 0..6000 {
            if n > 200 && !self.busy() {
                break;
            }
            self.tick(false)?;
            self.check_on()?;
            self.grow();
        }
        self.settle()
    }
    fn settle(&mut self) -> Check {
        for round in 0.. {
            for _ in 0..100 {
                self.tick(true)?;
            }
            self.clients.iter_mut().for_each(|c| c.asleep_until = 0);
            self.want_all();
            if self.rests() && self.drain()? {
                return Ok(());
            }
            if round > 200 {
                return Err(format!("no rest: pool {:?}, work {:?}", self.pool.len(), self.stuck()));
            }
        }
        Ok(())
    }
    /// Whether nothing is left to do, but for messages on their way.
    fn rests(&self) -> bool {
        let running = self.nodes.iter().any(|n| n.p.txn_counts() != (0, 0) || !n.p.work().is_empty());
        !self.busy() && !running && !self.leaks() && self.delegated_dir().is_empty()
    }
    /// Delivers what is on its way without new work, since holders of deleted files are asked again and again. Returns
    /// whether everything still rests.
    fn drain(&mut self) -> Result<bool, String> {
        for _ in 0..1000 {
            let Some(msg) = self.pool.pop() else { return Ok(self.rests()) };
            self.deliver(msg)?;
        }
        Ok(false)
    }
    fn stuck(&self) -> Vec<String> {
        let work = self.nodes.iter().map(|n| format!("{:?} {:?}", n.p.txn_counts(), n.p.work()));
        work.chain(self.clients.iter().map(|c| format!("{:?}", c.doing))).collect()
    }
    /// Repeats old messages after everything has come to rest: none may have any effect on files.
    pub fn replay_late(&mut self) -> Check {
        let before = self.tree()?;
        for msg in std::mem::take(&mut self.late) {
            let harmless = match &msg {
                Msg::Walk { .. } | Msg::Ask { .. } | Msg::Reply { .. } | Msg::Apply { .. } | Msg::Born { .. } => false,
                Msg::Heard { .. } | Msg::LateOpens { .. } => false,
                // A request whose session lives and whose reply was not acknowledged is served from the table.
                _ => true,
            };
            if harmless && !matches!(msg, Msg::End { .. }) {
                self.repeat(msg)?;
            }
        }
        self.settle()?;
        if self.tree()? == before { Ok(()) } else { Err("a late duplicate changed the tree".into()) }
    }
    fn repeat(&mut self, msg: Msg) -> Check {
        match msg {
            // The reply to an old message goes nowhere: its transaction is finished.
            Msg::Txn { msg, .. } => {
                let to = self.owner(msg.route());
                _ = self.internal(to, Internal::Txn(msg))?;
                Ok(())
            }
            Msg::Propose { to, command } => {
                _ = self.internal(to, command.clone())?;
                self.logged(to, &command)
            }
            other => self.deliver(other),
        }
    }
    /// Ends all sessions: afterwards nothing of them may be left.
    pub fn end_all(&mut self) -> Check {
        for n in 0..self.clients.len() {
            self.clients[n].script.clear();
            self.die(n)?;
        }
        self.settle()?;
        self.sweep();
        for (i, n) in self.nodes.iter().enumerate() {
            let u = n.p.usage();
            if u.orphans != 0 {
                return Err(format!("partition {i} leaks {} orphans", u.orphans));
            }
        }
        let live = self.referenced();
        if live != self.store {
            return Err(format!("store {:?}, referenced {live:?}", self.store));
        }
        Ok(())
    }
    /// The sweeper of PROTOCOL 33: objects of ended sessions that no partition has a record of.
    fn sweep(&mut self) {
        let ended = self.ended.clone();
        let nodes = &self.nodes;
        self.store.retain(|id| {
            !ended.contains(&id.session)
                || nodes.iter().any(|n| n.p.list_objects(id.session, id.incarnation, None, usize::MAX).contains(id))
        });
    }
    /// Operations of killed clients count if a partition has replied to them.
    pub fn complete_history(&mut self) {
        for (session, op, from, write) in std::mem::take(&mut self.abandoned) {
            if let Some((to, result)) = self.truth.get(&(session, op))
                && !matches!(write, Write::Commit(_) | Write::Delegate(_) | Write::DelegateEmpty(_))
                && *result != Err(FsError::CrossDevice)
            {
                let result = self.outcomes.judged((session, op), result.clone());
                self.history.push(Event { from, to: *to, what: What::Write(write, result) });
            }
        }
        self.history.sort_by_key(|e| (e.from, e.to));
    }
    /// A second replica that applies the same logs has the same state, and so has one that reads its checkpoints.
    pub fn replicas_agree(&self) -> Check {
        for (i, n) in self.nodes.iter().enumerate() {
            let mut copy = Partition::new(config(i)).map_err(|e| e.to_string())?;
            let (mut parts, mut since) = (Vec::new(), 0);
            copy.write_to(&mut parts).unwrap();
            let mut witness = n.log.len().is_multiple_of(8).then(crate::read_leases::Witness::default);
            for (at, command) in &n.log {
                let (before, old) = (steps(&copy), witness.is_some().then(|| copy.clone()));
                let fusefs_meta_state::Applied { advanced, changed, .. } = copy.apply(*at, command);
                witness.iter_mut().for_each(|witness| witness.after(&copy, &command.body, &changed));
                old.iter().for_each(|old| crate::read_leases::check_footprint(old, &command.body, &changed));
                if let Some((txn, ..)) = steps(&copy).difference(&before).find(|(txn, ..)| !advanced.contains(txn)) {
                    return Err(format!("partition {i}: the leader does not hear of a step of transaction {txn}"));
                }
                if at.index % 23 == 0 || at.index == n.log.len() as u64 {
                    copy.write_changes(std::mem::replace(&mut since, at.index), &mut parts).unwrap();
                }
            }
            if crate::snapshot::restored(&parts).map_err(|e| format!("partition {i}: its checkpoint: {e}"))?.digest()
                != copy.digest()
            {
                return Err(format!("partition {i}: its checkpoint has another state"));
            }
            if copy.digest() != n.p.digest() {
                return Err(format!("partition {i}: replicas differ"));
            }
        }
        Ok(())
    }
    /// The tree as it is: inode -> (directory, nlink, parent, entries), and the number of inodes anywhere.
    pub fn tree(&self) -> Check<Model> {
        use fusefs_meta_state::testing::Node;
        let mut out: BTreeMap<u64, Node> = BTreeMap::new();
        let mut queue = vec![(Ino::ROOT, Ino::ROOT)];
        while let Some((ino, above)) = queue.pop() {
            let p = &self.nodes[self.owner(ino.into())].p;
            let inode = p.inode(ino).map_err(|e| format!("{ino:?} below {above:?}: {e}"))?;
            if inode.is_dir() && inode.parent != above {
                return Err(format!("{ino:?} has parent {:?}, is in {above:?}", inode.parent));
            }
            let dir = inode.is_dir();
            let parent = if dir { above.0 } else { 0 };
            let first = out.insert(ino.0, Node { dir, nlink: inode.nlink, parent, entries: BTreeMap::new() });
            if !dir {
                continue;
            }
            if first.is_some() {
                return Err(format!("{ino:?} has two names"));
            }
            for (name, child) in self.list(ino)? {
                if let Some(n) = out.get_mut(&ino.0) {
                    n.entries.insert(name, child.0);
                }
                queue.push((child, ino));
            }
        }
        Ok(Model(out))
    }
    fn list(&self, ino: Ino) -> Check<Vec<(Vec<u8>, Ino)>> {
        let read = Read::ReadDir { ino, after: 0, limit: 1000, plus: false };
        match self.nodes[self.owner(ino.into())].p.read(SessionId(0), &read) {
            Ok(ReadReply::Entries { entries, .. }) => {
                Ok(entries.into_iter().map(|e| (e.name.as_bytes().to_vec(), e.ino)).collect())
            }
            odd => Err(format!("readdir of {ino:?}: {odd:?}")),
        }
    }
    /// Both checks of all partitions, at rest.
    pub fn fsck(&self) -> Check {
        let reports: Vec<_> = self.nodes.iter().map(|n| n.p.fsck()).collect();
        let mut problems = fsck_volume(&reports);
        problems.extend(self.compared().found.iter().map(ToString::to_string));
        if problems.is_empty() { Ok(()) } else { Err(format!("fsck: {problems:?}")) }
    }
    /// Whether each of the checks finds names that do not fit. None: other records are damaged, too.
    pub fn both_checks(&self) -> Option<(bool, bool)> {
        let reports: Vec<_> = self.nodes.iter().map(|n| n.p.fsck()).collect();
        let alone = self.nodes.iter().all(|n| n.p.fsck_alone().is_empty());
        alone.then(|| (!fsck_volume(&reports).is_empty(), !self.compared().found.is_empty()))
    }
    /// Inodes in all partitions.
    pub fn inodes(&self) -> u64 {
        self.nodes.iter().map(|n| n.p.usage().inodes).sum()
    }
}

fn config(i: usize) -> PartitionConfig {
    let start = (i as u64 * SPAN).max(1);
    PartitionConfig {
        volume: VolumeId(1),
        partition: PartitionId(i as u64 + 1),
        ranges: vec![KeyRange::inos(start, (i as u64 + 1) * SPAN)],
        hash_key: [7; 16],
    }
}

fn name(n: u8) -> Name {
    Name::new(Bytes::copy_from_slice(&[b'a' + n % 3])).unwrap()
}

/// First word of a debug form.
fn short(x: &impl std::fmt::Debug) -> String {
    let all = format!("{x:?}");
    all.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default().to_owned()
}

/// Transaction, part and kind of each step that a leader has to take.
fn steps(p: &Partition) -> BTreeSet<(u64, u32, String)> {
    let named = |work| match work {
        Work::SendTxn(m) => Some((m.txn.seq, m.part, format!("{:?}", std::mem::discriminant(&m.step)))),
        Work::CheckAncestry { txn, .. } => Some((txn.seq, 0, String::new())),
        _ => None,
    };
    p.running_txns().flat_map(|seq| p.steps_of(seq)).filter_map(named).collect()
}

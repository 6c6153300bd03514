//! Clients that have delegated directories and reply there at once (`docs/design/delegations.md`). The shadow and the
//! leader's table are the product's. What a client and a metanode do around them is repeated here, as briefly as
//! possible. Leaders revoke as those of earlier releases did, since their logs must still replay.
//!
//! The oracle: a name takes effect when the client acknowledges it. Queries by number ask no delegate, and may see an
//! earlier state. What a revoked delegate had not sent takes effect when the partition receives it, or a suffix of it
//! never does; then what the client has seen of it does not count either.
//!
//! A delegate also removes names of files that others know. Until the partition learns of that, others link to such a
//! file by its number, and the partition counts its links otherwise than clients do. These counts are not judged.
//!
//! No client uses the number of an inode before it could have found its name.

use super::*;
use fusefs_meta_state::{DelegatedDir, Shadow, ShadowReply};
use fusefs_types::{
    Attr, limits,
    ops::{Delegate, DelegateEmpty, Delegated, DirEntry, NLINK_UNKNOWN},
    write_behind::{DelegationEnd, WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};

/// Time that a tick takes.
const TICK_MS: u64 = 50;
/// Most operations that a client sends at once.
const BATCH: usize = 4;

/// When a leader revokes a silent delegate. It remembers one term.
#[derive(Default)]
pub(super) struct Revoker {
    heard_ms: BTreeMap<u64, u64>,
    /// Delegations that are being revoked, and when that was proposed last.
    doomed: BTreeMap<u64, u64>,
}

impl Revoker {
    /// False: nothing of the delegate is accepted until the log has the revocation.
    fn hears(&mut self, delegation: u64, now_ms: u64) -> bool {
        self.heard_ms.insert(delegation, now_ms);
        !self.doomed.contains_key(&delegation)
    }
    /// Whether a waiting request has the revocation proposed now.
    fn is_due(&mut self, delegation: u64, now_ms: u64) -> bool {
        let silent_at = *self.heard_ms.entry(delegation).or_insert(now_ms) + limits::DELEGATION_TIMEOUT_MS_MIN;
        let is_due = now_ms >= self.doomed.get(&delegation).map_or(silent_at, |at| at + 1_000);
        self.doomed.extend(is_due.then_some((delegation, now_ms)));
        is_due
    }
}

/// Bugs of clients and leaders. Those of partitions are in [`Faults`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The next client process goes on before it has sent the write-behind operations of the last one.
    NoGate,
    /// A client replies locally in directories that it has returned.
    KeepsReturned,
    /// A client believes in its delegation however long it has received nothing.
    Believes,
    /// The leader learns of open files after the batch that may remove them.
    LateOpens,
    /// A client forgets that a number was used.
    NumbersTwice,
    /// A client takes the names of a directory from before it asked for it.
    ListsBefore,
}

/// A delegation as its client has it. The journal outlives the process.
struct Lending {
    number: u64,
    /// None: the process that had it is dead, or the delegation has ended. The rest of the journal is sent then.
    shadow: Option<Shadow>,
    /// Place of the first operation in the journal.
    first: u64,
    journal: VecDeque<WriteBehindOp>,
    /// When the last request that got a reply was sent.
    proven_ms: u64,
}

impl Lending {
    fn is_believed(&self, now_ms: u64, bug: Option<Bug>) -> bool {
        now_ms < self.proven_ms + limits::SHADOW_TRUST_MS || bug == Some(Bug::Believes)
    }
    /// Highest place that was given.
    fn last(&self) -> u64 {
        self.first + self.journal.len() as u64 - 1
    }
}

/// What is delegated to a client.
#[derive(Default)]
pub(super) struct Lendings {
    by_partition: BTreeMap<usize, Lending>,
    /// Files that it has opened without notifying their leader, and the number of the call that did so.
    pub untold: BTreeMap<Ino, u64>,
    /// When the present request was sent first.
    pub begun_ms: u64,
    /// Names of the directory that it asks for, with [`Bug::ListsBefore`].
    listed: Vec<DirEntry>,
}

impl Lendings {
    /// Whether something was acknowledged locally, or has ended, that the partition does not know of.
    pub fn are_pending(&self) -> bool {
        self.by_partition.values().any(|l| l.shadow.is_none() || !l.journal.is_empty())
    }
}

/// A batch on its way.
#[derive(Clone, Debug)]
pub(super) struct Parcel {
    batch: WriteBehindBatch,
    opened: Vec<Ino>,
    order: u64,
    sent_ms: u64,
}

/// Write-behind operations of a delegation that are not applied yet.
#[derive(Default)]
struct Told {
    session: Option<SessionId>,
    watermark: u64,
    revoked: bool,
    /// With the place up to which the partition must have come.
    events: Vec<(u64, Event)>,
}

/// What only the harness knows of write-behind operations.
#[derive(Default)]
pub(super) struct Outcomes {
    /// Clients ask for directories.
    on: bool,
    bug: Option<Bug>,
    pub ticks: u64,
    /// By partition and number of the delegation.
    told: BTreeMap<(usize, u64), Told>,
    /// Inodes of which the partition has not learned.
    unborn: BTreeSet<Ino>,
    /// Inodes that only this session can have found, and the delegation under which it has made them.
    secret: BTreeMap<Ino, (SessionId, u64)>,
    /// Operations whose partition has counted links of a file without a removal that a client was told.
    miscounted: BTreeSet<(SessionId, OpId)>,
    /// The files.
    miscounted_files: BTreeSet<Ino>,
}

impl Outcomes {
    pub fn now_ms(&self) -> u64 {
        self.ticks * TICK_MS
    }
    pub fn is_unborn(&self, ino: Ino) -> bool {
        self.unborn.contains(&ino)
    }
    /// A reply as far as the reference can judge it.
    pub fn judged(&self, call: (SessionId, OpId), mut result: FsResult<WriteReply>) -> FsResult<WriteReply> {
        match &mut result {
            _ if !self.miscounted.contains(&call) => {}
            Ok(WriteReply::Linked { attr, .. }) => attr.nlink = NLINK_UNKNOWN,
            Ok(WriteReply::Unlinked { nlink, .. }) => *nlink = NLINK_UNKNOWN,
            _ => {}
        }
        result
    }
}

/// What becomes of a step that a client may do locally.
pub(super) enum Alone {
    Done,
    /// The client needs a reply from the partition first.
    Wait,
    /// The partition does it.
    Ask,
}

// --- clients ------------------------------------------------------------------------------------------------------

impl Cluster {
    /// From now on clients ask for directories. There are some that are so deep that what is made in them stays there.
    pub fn delegate(&mut self, bug: Option<Bug>) -> Check {
        (self.outcomes.on, self.outcomes.bug) = (true, bug);
        let (session, token) = (self.clients[0].session, self.clients[0].token);
        self.internal(0, Internal::Attach { session, token })?.map_err(|e| e.to_string())?;
        let mut above = Ino::ROOT;
        for (number, s) in [0, 0, 0, 1, 2].into_iter().enumerate() {
            let (from, node) = (self.now, NewNode::Directory);
            let (parent, name, exclusive) = (above, name(s), true);
            let write = Write::Create(Create { parent, name, node, mode: 0o755, masked: 0, uid: 0, gid: 0, exclusive });
            let op = OpId { mount: MountId(99), origin: Origin::Internal, number: number as u64 + 1, step: 0 };
            let caller = Caller { session, token, op, acks: Vec::new() };
            let CommandOutcome::Client(result) = self.apply(0, Body::Client(caller, write.clone())) else {
                return Err("no directory".into());
            };
            self.know(&result);
            if let (Ok(WriteReply::Created { attr, .. }), true) = (&result, number < 2) {
                above = attr.ino;
            }
            self.history.push(Event { from, to: self.now, what: What::Write(write, result) });
        }
        Ok(())
    }
    /// Whether this client can have found the inode.
    fn finds(&self, n: usize, ino: Ino) -> bool {
        self.outcomes.secret.get(&ino).is_none_or(|(session, _)| *session == self.clients[n].session)
    }
    /// Whether the client knows any file.
    pub(super) fn knows_files(&self, n: usize) -> bool {
        self.files.iter().any(|ino| self.finds(n, *ino))
    }
    /// A directory that the client knows.
    pub(super) fn dir(&self, n: usize, k: u8) -> Ino {
        let known: Vec<Ino> = self.dirs.iter().copied().filter(|ino| self.finds(n, *ino)).collect();
        known[k as usize % known.len()]
    }
    /// A file that the client knows.
    pub(super) fn file(&self, n: usize, k: u8) -> Ino {
        let known: Vec<Ino> = self.files.iter().copied().filter(|ino| self.finds(n, *ino)).collect();
        known.get(k as usize % known.len().max(1)).copied().unwrap_or(Ino(2))
    }
    fn shadow(&self, n: usize, i: usize) -> Option<&Shadow> {
        self.clients[n].lendings.by_partition.get(&i)?.shadow.as_ref()
    }
    fn is_believed(&self, n: usize, i: usize) -> bool {
        let (now_ms, bug) = (self.outcomes.now_ms(), self.outcomes.bug);
        self.clients[n].lendings.by_partition.get(&i).is_some_and(|l| l.is_believed(now_ms, bug))
    }
    fn has(&self, n: usize, dir: Ino) -> bool {
        let read = Read::GetAttr { ino: dir };
        self.shadow(n, self.owner(dir.into())).is_some_and(|s| s.read(self.clients[n].session, &read).is_some())
    }
    /// Directories that are delegated to the client, and in which the inode has a name.
    fn homes(&self, n: usize, ino: Ino) -> Vec<Ino> {
        let session = self.clients[n].session;
        let Some(shadow) = self.shadow(n, self.owner(ino.into())) else { return Vec::new() };
        let names = |dir: Ino| shadow.read(session, &Read::ReadDir { ino: dir, after: 0, limit: 1000, plus: false });
        let is_home = |dir: &Ino| match names(*dir) {
            Some(Ok(ReadReply::Entries { entries, .. })) => entries.iter().any(|entry| entry.ino == ino),
            _ => false,
        };
        self.dirs.iter().copied().filter(is_home).collect()
    }

    /// Acknowledges a mutation locally, if the client can.
    pub(super) fn alone(&mut self, n: usize, write: &Write) -> Check<Alone> {
        let i = self.owner(write.route());
        let reply = self.shadow(n, i).and_then(|shadow| shadow.reply(Hlc(self.now + 1), write));
        let Some(ShadowReply { after, result, op, .. }) = reply else { return Ok(Alone::Ask) };
        if !self.is_believed(n, i) {
            return Ok(Alone::Wait);
        }
        self.now += 1;
        self.count(format!("alone: {}", result.as_ref().map_or_else(|e| format!("{e:?}"), short)));
        if matches!(result, Ok(WriteReply::Unlinked { nlink: NLINK_UNKNOWN, .. })) {
            self.count("a file of others is removed alone");
        }
        let (bug, session) = (self.outcomes.bug, self.clients[n].session);
        let Some(l) = self.clients[n].lendings.by_partition.get_mut(&i) else { return Ok(Alone::Ask) };
        let makes = op.as_ref().map_or(Ino(0), |op| op.makes);
        if bug != Some(Bug::NumbersTwice) || makes == Ino(0) {
            l.shadow = Some(after);
        }
        l.journal.extend(op);
        let (number, sequence) = (l.number, l.last());
        if makes != Ino(0) {
            self.outcomes.unborn.insert(makes);
            self.outcomes.secret.insert(makes, (session, number));
        }
        self.know(&result);
        self.born(n, write, &result)?;
        let what = What::Write(write.clone(), result);
        self.saw(i, Some((number, sequence)), Event { from: self.now, to: self.now, what });
        Ok(Alone::Done)
    }
    /// Opens a file without notifying its leader, if the client can.
    pub(super) fn open_alone(&mut self, n: usize, ino: Ino) -> Alone {
        let (i, session) = (self.owner(ino.into()), self.clients[n].session);
        let read = Read::Open { ino, write: false, name: None, beyond: None };
        match self.shadow(n, i).and_then(|shadow| shadow.read(session, &read)) {
            Some(_) if !self.is_believed(n, i) => Alone::Wait,
            Some(reply) => {
                if reply.is_ok() {
                    let order = self.order(n);
                    self.clients[n].open.insert(ino);
                    self.clients[n].lendings.untold.insert(ino, order);
                    self.count("opened alone");
                }
                Alone::Done
            }
            None if self.is_pending(n) => Alone::Wait,
            None => Alone::Ask,
        }
    }
    /// Serves a query, locally or at the partition. With the reply comes what a local reply depends on: a delegation
    /// and a sequence number in it. None: the client asks again.
    pub(super) fn answer_to(
        &mut self,
        n: usize,
        at: usize,
        query: &Read,
    ) -> Check<Option<(FsResult<ReadReply>, Option<(u64, u64)>)>> {
        let (session, token) = (self.clients[n].session, self.clients[n].token);
        if let Some(reply) = self.shadow(n, at).and_then(|shadow| shadow.read(session, query)) {
            let believed = self.is_believed(n, at);
            self.now += 1;
            let l = self.clients[n].lendings.by_partition.get(&at).filter(|_| believed);
            return Ok(l.map(|l| (reply, Some((l.number, l.last())))));
        }
        if self.is_pending(n) {
            return Ok(None);
        }
        let reply = self.nodes[at].p.read(session, query);
        self.now += 1;
        match reply {
            Err(FsError::Conflict) => self.wait_for(at, Asked::Read(query), Some(session)),
            Err(FsError::NotAttached) => _ = self.internal(at, Internal::Attach { session, token })?,
            reply => return Ok(Some((reply, None))),
        }
        Ok(None)
    }
    /// Notes a reply that a client got. A local reply counts when the partition has come that far.
    pub(super) fn saw(&mut self, at: usize, told: Option<(u64, u64)>, event: Event) {
        if let Some((delegation, sequence)) = told {
            let told = self.outcomes.told.entry((at, delegation)).or_default();
            if sequence > told.watermark {
                return told.events.push((sequence, event));
            }
        }
        let mut event = event;
        if matches!(&event.what, What::Nlink(ino, _) if self.outcomes.miscounted_files.contains(ino)) {
            return;
        }
        if let (What::Nlink(..), None) = (&event.what, told) {
            // The partition may lack what was acknowledged locally since then.
            let pending = self.outcomes.told.range((at, 0)..=(at, u64::MAX)).flat_map(|(_, told)| &told.events);
            event.from = pending.map(|(_, event)| event.to).fold(event.from, u64::min);
        }
        self.history.push(event);
    }

    /// Whether the client has to send its write-behind operations before it asks a partition.
    fn is_pending(&self, n: usize) -> bool {
        let gate = self.outcomes.bug != Some(Bug::NoGate);
        gate && self.clients[n].lendings.by_partition.values().any(|l| !l.journal.is_empty())
    }
    /// Whether it does nothing at all before that: an earlier process, or a delegation that has ended, has left it.
    pub(super) fn is_gated(&self, n: usize) -> bool {
        let gate = self.outcomes.bug != Some(Bug::NoGate);
        gate && self.clients[n].lendings.by_partition.values().any(|l| l.shadow.is_none())
    }
    /// Whether a request may go to the partitions. The client returns what it names, and sends what is pending.
    pub(super) fn is_clear(&mut self, n: usize, write: &Write) -> bool {
        let mut dirs = match write {
            Write::Create(x) => vec![x.parent],
            Write::Link(x) => vec![x.parent],
            Write::Unlink(x) => vec![x.parent],
            Write::Rename(x) => vec![x.parent, x.new_parent],
            _ => Vec::new(),
        };
        if let Write::Link(x) = write
            && self.has(n, x.ino)
        {
            dirs.extend(self.homes(n, x.ino)); // a file of this client has all its names in one directory
        }
        for dir in dirs {
            if self.has(n, dir) {
                self.give_back(n, dir, false);
            }
        }
        !self.is_pending(n)
    }
    /// The request for a directory that the client wants delegated before it does this. It does not always ask.
    pub(super) fn wants(&mut self, n: usize, write: &Write) -> Option<Write> {
        let dir = match write {
            Write::Create(x) => x.parent,
            Write::Link(x) => x.parent,
            Write::Unlink(x) => x.parent,
            Write::Rename(x) => x.new_parent,
            _ => return None,
        };
        if !self.outcomes.on || self.has(n, dir) || self.random(2) == 0 {
            return None;
        }
        let (at, session) = (self.owner(dir.into()), self.clients[n].session);
        let names = self.nodes[at].p.read(session, &Read::ReadDir { ino: dir, after: 0, limit: 1000, plus: true });
        let lendings = &mut self.clients[n].lendings;
        lendings.listed = if let Ok(ReadReply::Entries { entries, .. }) = names { entries } else { Vec::new() };
        let known = lendings.by_partition.get(&at).map_or(0, |l| l.number);
        if known != 0 && self.random(3) == 0 {
            let is_lacking = |other: &Ino| *other != dir && self.finds(n, *other) && !self.has(n, *other);
            let dirs = std::iter::once(dir).chain(self.dirs.iter().copied().filter(is_lacking)).collect();
            return Some(Write::DelegateEmpty(DelegateEmpty { dirs, known }));
        }
        Some(Write::Delegate(Delegate { dir, known }))
    }
    /// What a client takes from a partition's reply.
    pub(super) fn learn_at_client(&mut self, n: usize, from: usize, write: &Write, result: &FsResult<WriteReply>) {
        match (write, result) {
            (Write::Delegate(x), Ok(WriteReply::Delegated(given))) => self.given(n, from, x.known, given),
            (_, Ok(WriteReply::DelegatedEmpty(all))) => all.iter().for_each(|given| self.given_empty(n, from, given)),
            (_, Ok(WriteReply::Committed(attrs))) => {
                let l = self.clients[n].lendings.by_partition.get_mut(&from);
                if let Some(shadow) = l.and_then(|l| l.shadow.as_mut()) {
                    attrs.iter().for_each(|attr| shadow.learn(attr));
                }
            }
            _ => {}
        }
    }
    fn given(&mut self, n: usize, from: usize, known: u64, given: &Delegated) {
        let (session, ino) = (self.clients[n].session, given.attr.ino);
        let proven_ms = self.clients[n].lendings.begun_ms;
        let before = std::mem::take(&mut self.clients[n].lendings.listed);
        let all = Read::ReadDir { ino, after: 0, limit: 1000, plus: true };
        let version = |dir: &Attr| (dir.change, dir.entry_version());
        let entries = match self.nodes[from].p.read(session, &all) {
            _ if given.attr.entry_version() == 1 => Vec::new(),
            _ if self.outcomes.bug == Some(Bug::ListsBefore) => before,
            Ok(ReadReply::Entries { entries, dir, .. }) if version(&dir) == version(&given.attr) => entries,
            _ => return, // it was revoked meanwhile
        };
        self.count(if entries.is_empty() { "an empty directory is lent" } else { "a directory with names is lent" });
        let all = &mut self.clients[n].lendings.by_partition;
        if all.get(&from).is_none_or(|l| l.number != given.delegation) {
            if known == given.delegation {
                return; // it has ended since
            }
            let shadow = Some(Shadow::new(config(from), session, given));
            let (number, first, journal) = (given.delegation, given.watermark + 1, VecDeque::new());
            all.insert(from, Lending { number, shadow, first, journal, proven_ms });
        }
        let Some(l) = all.get_mut(&from) else { return };
        l.proven_ms = l.proven_ms.max(proven_ms);
        if let Some(shadow) = &mut l.shadow {
            shadow.numbers(&given.numbers);
            shadow.list(ino, &entries);
            shadow.adopt(&given.attr, given.depth, &Bytes::new());
        }
    }
    fn given_empty(&mut self, n: usize, from: usize, given: &Delegated) {
        let l = self.clients[n].lendings.by_partition.get_mut(&from).filter(|l| l.number == given.delegation);
        if let Some(shadow) = l.and_then(|l| l.shadow.as_mut()) {
            shadow.adopt(&given.attr, given.depth, &Bytes::new());
            self.count("a directory is lent ahead of need");
        }
    }
    /// The partition says that the client's delegation has ended.
    pub(super) fn lost(&mut self, n: usize, from: usize) {
        if let Some(l) = self.clients[n].lendings.by_partition.get_mut(&from) {
            l.shadow = None;
        }
        self.clients[n].doing = None;
    }
    /// Another process takes over. It has the journal, and not the shadow.
    pub(super) fn restarted(&mut self, n: usize) {
        let c = &mut self.clients[n];
        for l in c.lendings.by_partition.values_mut() {
            l.shadow = None;
        }
        if matches!(&c.doing, Some(Doing::Write { write: Write::Delegate(_) | Write::DelegateEmpty(_), .. })) {
            c.doing = None; // no application waits for that
        }
        if c.lendings.are_pending() {
            self.count("a successor goes on");
        }
    }
    /// The client returns a directory, unless it has done so.
    fn give_back(&mut self, n: usize, dir: Ino, keeps: bool) {
        let (i, told) = (self.owner(dir.into()), Hlc(self.now));
        let Some(l) = self.clients[n].lendings.by_partition.get_mut(&i) else { return };
        let body = WriteBehindBody::Return(dir);
        if let Some(shadow) = &mut l.shadow
            && !l.journal.iter().any(|op| op.body == body)
        {
            if !keeps {
                shadow.forget(dir);
            }
            l.journal.push_back(WriteBehindOp { told, makes: Ino(0), print: 0, found: Vec::new(), body });
            self.count("a directory is returned");
        }
    }
    /// A leader asks for directories.
    pub(super) fn recalled(&mut self, from: usize, session: SessionId, asked: Recall) {
        let Some(n) = self.clients.iter().position(|c| c.session == session) else { return };
        let c = &mut self.clients[n];
        let wanted = match &c.doing {
            Some(Doing::Write { write: Write::Delegate(x), .. }) => vec![x.dir],
            Some(Doing::Write { write: Write::DelegateEmpty(x), .. }) => x.dirs.clone(),
            _ => Vec::new(),
        };
        if c.asleep_until > self.now {
            return;
        }
        match c.lendings.by_partition.get(&from).map(|l| l.number) {
            Some(number) if number == asked.delegation => {
                let keeps = self.outcomes.bug == Some(Bug::KeepsReturned);
                // One that is being given is asked for again.
                for dir in asked.dirs.into_iter().filter(|dir| !wanted.contains(dir)) {
                    self.give_back(n, dir, keeps);
                }
            }
            None if wanted.is_empty() => {
                // An earlier process had it. The client asks for no other one before that has ended.
                let (number, journal) = (asked.delegation, VecDeque::new());
                let left = Lending { number, shadow: None, first: 1, journal, proven_ms: 0 };
                c.lendings.by_partition.insert(from, left);
            }
            _ => {}
        }
    }

    /// The client sends its write-behind operations, or reports that it is alive, though not always at once.
    pub(super) fn flush(&mut self, n: usize) {
        let now_ms = self.outcomes.now_ms();
        for i in 0..PARTS {
            let Some(l) = self.clients[n].lendings.by_partition.get(&i) else { continue };
            let (pending, over) = (l.journal.len(), l.shadow.is_none());
            let due = pending > 0 || over || now_ms >= l.proven_ms + limits::DELEGATION_RENEW_MS;
            if !due || self.random(2) == 0 {
                continue;
            }
            // As if the batch before it was on its way, too.
            let skip = usize::from(pending > 1 && self.random(6) == 0);
            let order = self.order(n);
            let c = &self.clients[n];
            let Some(l) = c.lendings.by_partition.get(&i) else { continue };
            let ops: Vec<WriteBehindOp> = l.journal.iter().skip(skip).take(BATCH).cloned().collect();
            let made = ops.iter().map(|op| op.makes).filter(|ino| c.open.contains(ino));
            let untold = c.lendings.untold.keys().copied().filter(|ino| self.owner((*ino).into()) == i);
            let opened = made.chain(untold).collect();
            let (ends, first) = (over && ops.len() == pending, l.first + skip as u64);
            let batch = WriteBehindBatch { session: c.session, token: c.token, delegation: l.number, first, ops, ends };
            let parcel = Box::new(Parcel { batch, opened, order, sent_ms: now_ms });
            self.pool.push(Msg::Batch { to: i, parcel });
        }
    }
    /// The partition has replied to a batch.
    pub(super) fn hear(&mut self, from: usize, parcel: &Parcel, reply: &WriteBehindReply) {
        let Some(n) = self.clients.iter().position(|c| c.session == parcel.batch.session) else { return };
        let all = &mut self.clients[n].lendings.by_partition;
        let Some(l) = all.get_mut(&from).filter(|l| l.number == parcel.batch.delegation) else { return };
        while l.first <= reply.watermark && l.journal.pop_front().is_some() {
            l.first += 1;
        }
        if reply.over == Some(DelegationEnd::Refused) {
            l.journal.clear();
        }
        if reply.over.is_some() || reply.watermark == u64::MAX {
            l.shadow = None;
            if l.journal.is_empty() {
                all.remove(&from);
            }
        } else if let Some(shadow) = &mut l.shadow {
            shadow.numbers(&reply.numbers);
            l.proven_ms = l.proven_ms.max(parcel.sent_ms);
        }
    }
}

// --- leaders ------------------------------------------------------------------------------------------------------

impl Cluster {
    /// A request waits for delegated directories, but not for those of the session that `passes`.
    pub(super) fn wait_for(&mut self, i: usize, asked: Asked<'_>, passes: Option<SessionId>) {
        let mut delegated = self.nodes[i].p.in_the_way(asked);
        delegated.retain(|delegated| passes != Some(delegated.session));
        self.recall(i, delegated);
    }
    pub(super) fn recall(&mut self, i: usize, mut delegated: Vec<DelegatedDir>) {
        if delegated.is_empty() {
            return;
        }
        let now_ms = self.outcomes.now_ms();
        let node = &mut self.nodes[i];
        let revoke: Vec<u64> =
            delegated.iter().map(|l| l.delegation).filter(|d| node.revoker.is_due(*d, now_ms)).collect();
        delegated.retain(|delegated| !node.revoker.doomed.contains_key(&delegated.delegation));
        let ask = node.recalls.wait(&delegated, now_ms);
        self.pool.extend(ask.into_iter().map(|(session, asked)| Msg::Recall { from: i, session, asked }));
        revoke.into_iter().for_each(|delegation| self.revoke(i, delegation));
    }
    fn revoke(&mut self, i: usize, delegation: u64) {
        let command = Internal::Revoke { delegation, term: self.nodes[i].term };
        self.pool.push(Msg::Propose { to: i, command });
    }
    /// A partitioned leader receives nothing from delegates. Its commands may arrive when another one leads.
    pub(super) fn order_in_vain(&mut self, i: usize) {
        let delegated = self.delegated_dir().into_iter().filter(|(at, _)| *at == i);
        let delegations: BTreeSet<u64> = delegated.map(|(_, delegated)| delegated.delegation).collect();
        delegations.into_iter().for_each(|delegation| self.revoke(i, delegation));
    }
    /// Directories that are delegated to sessions.
    pub(super) fn delegated_dir(&self) -> Vec<(usize, DelegatedDir)> {
        if !self.outcomes.on {
            return Vec::new();
        }
        let delegated = |dir: &Ino| {
            let i = self.owner((*dir).into());
            Some((i, self.nodes[i].p.delegated_dir(*dir)?))
        };
        self.dirs.iter().filter_map(delegated).collect()
    }
    /// Other sessions want all of them.
    pub(super) fn want_all(&mut self) {
        for (i, delegated) in self.delegated_dir() {
            self.recall(i, vec![delegated]);
        }
    }
    /// What a leader does about the outcome of a mutation before it replies.
    pub(super) fn lend(
        &mut self,
        i: usize,
        (session, write): (SessionId, &Write),
        result: FsResult<WriteReply>,
    ) -> FsResult<WriteReply> {
        match &result {
            Err(FsError::Conflict) => self.wait_for(i, Asked::Write(write), None),
            Ok(WriteReply::Delegated(given)) => {
                let now_ms = self.outcomes.now_ms();
                if !self.nodes[i].revoker.hears(given.delegation, now_ms) {
                    return Err(FsError::DelegationLost);
                }
                self.outcomes.told.entry((i, given.delegation)).or_default().session = Some(session);
            }
            _ => {}
        }
        result
    }
    /// A batch has arrived.
    pub(super) fn take_batch(&mut self, to: usize, parcel: Box<Parcel>) -> Check {
        let batch = &parcel.batch;
        let (session, delegation, now_ms) = (batch.session, batch.delegation, self.outcomes.now_ms());
        if self.nodes[to].p.session_token(session).is_ok_and(|token| batch.token < token) {
            self.count("a batch is fenced");
            return Ok(());
        }
        if !self.nodes[to].revoker.hears(delegation, now_ms) {
            self.count("a batch waits until its delegation is revoked");
            self.pool.push(Msg::Batch { to, parcel });
            self.revoke(to, delegation);
            return Ok(());
        }
        if self.outcomes.bug == Some(Bug::LateOpens) {
            self.pool.push(Msg::LateOpens { to, parcel: parcel.clone() });
        } else {
            self.enter_opens(to, &parcel)?;
        }
        self.close_lost(to, &parcel);
        if let Some(c) = self.clients.iter_mut().find(|c| c.session == session) {
            let is_told = |ino: &Ino, order: u64| order < parcel.order && parcel.opened.contains(ino);
            c.lendings.untold.retain(|ino, order| !is_told(ino, *order));
        }
        let reply = if batch.ops.is_empty() && !batch.ends {
            self.nodes[to].p.standing(batch)
        } else {
            match self.apply(to, Body::WriteBehind(batch.clone())) {
                CommandOutcome::WriteBehind(reply) => reply,
                other => return Err(format!("odd outcome {other:?}")),
            }
        };
        match reply {
            Ok(reply) => {
                self.applied(to, batch, &reply)?;
                self.pool.push(Msg::Heard { from: to, parcel, reply });
                Ok(())
            }
            Err(FsError::Stale | FsError::Fenced) => Ok(()),
            Err(e) => Err(format!("a batch is refused with {e:?}: {batch:?}")),
        }
    }
    /// The leader takes note of the files that a client has opened.
    pub(super) fn enter_opens(&mut self, to: usize, parcel: &Parcel) -> Check {
        for ino in &parcel.opened {
            if let Ok(opened) = self.nodes[to].open_files.open(parcel.batch.session, *ino, parcel.order) {
                self.stir(to, parcel.batch.session, opened.stir)?;
            }
        }
        Ok(())
    }
    /// When a delegate is revoked, others may remove a file that it has opened without reporting it. Then the leader
    /// may have freed the file, and the client learns of that now.
    fn close_lost(&mut self, to: usize, parcel: &Parcel) {
        let session = parcel.batch.session;
        let is_revoked =
            |((i, _), told): (&(usize, u64), &Told)| *i == to && told.revoked && told.session == Some(session);
        if !self.outcomes.told.iter().any(is_revoked) {
            return;
        }
        let (node, unborn) = (&self.nodes[to], &self.outcomes.unborn);
        let is_there = |ino: Ino| node.p.inode(ino).is_ok() && node.open_files.of(ino).any(|id| id == session);
        if let Some(c) = self.clients.iter_mut().find(|c| c.session == session) {
            for ino in parcel.opened.iter().copied().filter(|ino| !unborn.contains(ino) && !is_there(*ino)) {
                if c.lendings.untold.remove(&ino).is_some() {
                    c.open.remove(&ino);
                }
            }
        }
    }
}

// --- the oracle ---------------------------------------------------------------------------------------------------

impl Cluster {
    /// A partition has received a batch: what of it, and of what was seen since, has happened.
    fn applied(&mut self, to: usize, batch: &WriteBehindBatch, reply: &WriteBehindReply) -> Check {
        let now = self.now;
        let told = self.outcomes.told.entry((to, batch.delegation)).or_default();
        let (done, left): (Vec<_>, Vec<_>) =
            std::mem::take(&mut told.events).into_iter().partition(|(sequence, _)| *sequence <= reply.watermark);
        let (revoked, pending, before) = (told.revoked, !left.is_empty(), told.watermark);
        told.watermark = told.watermark.max(reply.watermark);
        if reply.differs != 0 {
            return Err(format!("place {} was answered differently: {batch:?}", reply.differs));
        }
        if reply.watermark == u64::MAX && !done.is_empty() {
            return Err(format!("an older delegation has forgotten {done:?}"));
        }
        if reply.refused.is_some() && !revoked || reply.over == Some(DelegationEnd::GivenBack) && pending {
            return Err(format!("answered names are lost without a cause: {reply:?}, {batch:?}"));
        }
        if reply.over != Some(DelegationEnd::Refused) {
            told.events = left;
        }
        for (_, event) in done {
            self.history.push(Event { to: if revoked { now } else { event.to }, ..event });
            if revoked {
                self.count("a revoked delegate is heard late");
            }
        }
        if reply.refused.is_some() {
            self.count("answered names are lost");
        }
        if batch.first > reply.watermark.saturating_add(1) && !batch.ops.is_empty() {
            self.count("a batch behind a gap");
        }
        // A late copy from an older delegation tells nothing new, and some of what is in it may have been refused.
        let is_new = |sequence: u64| before < sequence && sequence <= reply.watermark && reply.watermark != u64::MAX;
        for (_, op) in (batch.first..).zip(&batch.ops).filter(|(sequence, _)| is_new(*sequence)) {
            self.outcomes.unborn.remove(&op.makes);
            // From now on others find what is in there.
            if let WriteBehindBody::Return(dir) = op.body
                && let Ok(names) = self.list(dir)
            {
                names.iter().for_each(|(_, ino)| _ = self.outcomes.secret.remove(ino));
            }
        }
        if reply.over.is_some() && self.outcomes.told[&(to, batch.delegation)].events.is_empty() {
            self.publish(to, |_, delegation| delegation == batch.delegation);
        }
        Ok(())
    }
    /// A partition has counted the links of a file for a call. Notes it if a client was told that a name of the file
    /// went, and the partition has not learned of that.
    pub(super) fn counted_links(&mut self, call: (SessionId, OpId), ino: Ino) {
        let i = self.owner(ino.into());
        let is_gone = |event: &Event| match &event.what {
            What::Write(_, Ok(WriteReply::Unlinked { ino: gone, .. })) => *gone == ino,
            What::Write(_, Ok(WriteReply::Renamed { replaced, .. })) => *replaced == Some(ino),
            _ => false,
        };
        let mut told = self.outcomes.told.range((i, 0)..=(i, u64::MAX)).flat_map(|(_, told)| &told.events);
        if told.any(|(_, event)| is_gone(event)) {
            self.count("links are counted without a removal");
            self.outcomes.miscounted.insert(call);
            self.outcomes.miscounted_files.insert(ino);
        }
    }
    /// From now on all sessions can find what was made in a partition by these sessions and delegations.
    fn publish(&mut self, i: usize, made_by: impl Fn(SessionId, u64) -> bool) {
        let mut secret = std::mem::take(&mut self.outcomes.secret);
        secret.retain(|ino, (session, delegation)| !made_by(*session, *delegation) || self.owner((*ino).into()) != i);
        self.outcomes.secret = secret;
    }
    /// A delegation was revoked. No client may believe in it any more.
    pub(super) fn revoked(&mut self, to: usize, delegation: u64, term: u64) -> Check {
        if term != self.nodes[to].term && !self.faults.any_term {
            return Ok(());
        }
        self.count("a delegation is revoked");
        self.nodes[to].recalls.over(delegation);
        self.nodes[to].revoker.doomed.remove(&delegation);
        self.outcomes.told.entry((to, delegation)).or_default().revoked = true;
        for n in 0..self.clients.len() {
            let l = self.clients[n].lendings.by_partition.get(&to);
            if l.is_some_and(|l| l.number == delegation && l.shadow.is_some()) && self.is_believed(n, to) {
                return Err(format!("{delegation} is revoked while its client believes in it"));
            }
        }
        Ok(())
    }
    /// The session has ended in this partition. What it had not sent never happens.
    pub(super) fn lose(&mut self, to: usize, session: SessionId) {
        self.outcomes.told.retain(|(i, _), told| *i != to || told.session != Some(session));
        self.publish(to, |maker, _| maker == session);
    }
}

//! Changes are acknowledged locally from the shadow, or sent to the partition after the pending operations.
//!
//! An ordinary change never passes a delegated directory, not even one of this mount. So the directories that it names
//! are returned first. Changes of a file by its number need no return: the shadow learns from their replies, and serves
//! nothing about the file meanwhile.

use super::{
    Shared, Slot,
    delegation::{DelegationState, HELD_MS, Now, PendingOp},
    names,
    records::{encode, request_of},
};
use fusefs_data_path::WriteBehindRefusal;
use fusefs_meta_state::TentativeReply;
use fusefs_types::{
    FileKind, FsError, FsResult, Hlc, Ino, Name, PartitionId,
    ids::OpId,
    limits,
    ops::{Create, Delegate, NewNode, Rename, RenameMode, Unlink, Write, WriteReply},
    write_behind::WriteBehindOp,
};
use std::{
    collections::BTreeMap,
    ops::ControlFlow::{self, Break, Continue},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// A reply that took longer does not give the present time: it may be a stored one.
const FRESH_MS: u64 = 100;
/// Memory of a pending operation beside what its record has.
const PENDING_OP_BYTES: usize = size_of::<PendingOp>();

/// Who serves a change.
enum ChangeVerdict {
    /// The shadow has served it.
    Told(FsResult<WriteReply>),
    /// The shadow has served it, but the journal took so long that the delegation may be over. The reply is valid when
    /// the partition has applied everything up to this order number.
    Late(WriteReply, u64),
    /// Not known before something has changed.
    Wait,
    /// The partition serves it, when it has applied everything up to this order number. Perhaps the shadow can then,
    /// because it has got more inode numbers.
    Behind(u64),
    /// The partition.
    Elsewhere,
    /// The journal's disk is slow.
    DiskBusy,
    /// It has failed.
    DiskFailed,
}

/// An operation that the shadow has executed, and that has no record yet.
struct NewOperation<'a> {
    id: OpId,
    write: &'a Write,
    op: WriteBehindOp,
    reply: WriteReply,
    touched: Vec<Ino>,
    is_linked: bool,
    delegation: u64,
    sequence: u64,
    now: Now,
}

impl Shared {
    /// One change. `id`: None = under a fresh one, which nothing can ask for again.
    pub(super) async fn change(self: &Arc<Self>, id: Option<OpId>, write: Write) -> FsResult<WriteReply> {
        self.open_gate(&write).await;
        if let Some(reply) = id.and_then(|id| self.earlier.reply(id)) {
            return reply;
        }
        self.refuse_if_lost(id, &write)?;
        if let Some(id) = id
            && names::may_be_written_behind(&write)
            && !self.earlier.is_again(id)
            && let Some(done) = self.reply(id, &write).await
        {
            return done;
        }
        Box::pin(self.send(id, write)).await // large, and a delegate seldom needs it
    }

    /// Fails a change that builds on a lost one, except the client's own: no application would see that error.
    fn refuse_if_lost(self: &Arc<Self>, id: Option<OpId>, write: &Write) -> FsResult<()> {
        if id.is_none() || !self.lost.some() {
            return Ok(());
        }
        let inos = [names::directories(write), names::numbers(write)].concat();
        self.lost.change(&inos, names::writes_bytes(write)).inspect_err(|_| self.note_reports())
    }

    /// Waits until the partitions of a change have the write-behind operations of earlier client processes. A change of
    /// names may involve any of them.
    async fn open_gate(&self, write: &Write) {
        while self.recovering.load(Ordering::Acquire) > 0 {
            let changed = self.changed.notified();
            let changes_names = !names::directories(write).is_empty();
            let slots: Vec<Arc<Slot>> =
                if changes_names { self.all() } else { self.known_of(write.route().ino).into_iter().collect() };
            let mut closed = false;
            for slot in slots {
                closed |= slot.with(|state| state.is_recovering()).await;
            }
            if !closed {
                return;
            }
            changed.await;
        }
    }

    /// Serves a change from the shadow. None means that the partition has to serve it.
    async fn reply(self: &Arc<Self>, id: OpId, write: &Write) -> Option<FsResult<WriteReply>> {
        let partition = self.partition_of(write.route().ino)?;
        {
            let (mut policy, dirs, now_ms) = (self.policy.lock(), names::directories(write), self.now().ms);
            policy.changes(&dirs, now_ms);
            if policy.leaves(write, partition, now_ms) || (!dirs.is_empty() && policy.burst.is_over(now_ms)) {
                return None;
            }
        }
        let mut is_behind = false;
        loop {
            if !self.meta.lease_valid()
                && let Err(ended) = self.meta.wait_lease().await
            {
                return Some(Err(ended));
            }
            let mut wanted = self.policy.lock().wants(write, partition, self.now().ms);
            wanted.retain(|dir| self.may_be_given(*dir, partition));
            let slot = if wanted.is_empty() { self.known(partition)? } else { self.slot(partition) };
            let changed = self.changed.notified();
            let decide = || match slot.at_once(|state| self.decide(&slot, state, (id, write), &wanted)) {
                Break(verdict) => verdict,
                Continue(new) => self.record(&slot, new),
            };
            match slot.in_turn(decide).await {
                ChangeVerdict::Told(result) => {
                    if let Ok(reply) = &result {
                        self.note_directory(DirectoryPlace::of(write), reply, false);
                    }
                    return Some(result);
                }
                ChangeVerdict::Late(reply, order) => {
                    self.applied(&slot, order).await;
                    return Some(self.lost.operation(order).map(|()| reply));
                }
                ChangeVerdict::Behind(order) if !std::mem::replace(&mut is_behind, true) => {
                    self.applied(&slot, order).await
                }
                ChangeVerdict::Behind(_) | ChangeVerdict::Elsewhere => return None,
                ChangeVerdict::Wait => {
                    slot.work.notify_one();
                    changed.await;
                }
                ChangeVerdict::DiskBusy => self.records.as_ref()?.disk_moves().await,
                ChangeVerdict::DiskFailed => {
                    tracing::warn!("the journal has failed: this mount answers no change of names by itself any more");
                    self.end_all().await;
                    return None;
                }
            }
        }
    }

    /// Decides who serves a change. `Continue` means the shadow, once the journal has the change.
    fn decide<'a>(
        self: &Arc<Self>,
        slot: &Arc<Slot>,
        state: &mut DelegationState,
        (id, write): (OpId, &'a Write),
        wanted: &[Ino],
    ) -> ControlFlow<ChangeVerdict, NewOperation<'a>> {
        let removed = match write {
            Write::Unlink(Unlink { parent, name, directory: true }) => state.subdirectory(self.session, *parent, name),
            _ => None,
        };
        let removed = removed.flatten();
        let named = [names::directories(write), names::numbers(write), removed.into_iter().collect()].concat();
        if named.iter().any(|ino| state.is_moving(*ino)) {
            return Break(ChangeVerdict::Wait);
        }
        if let Some(dir) = self.missing(slot, state, names::directories(write), wanted, removed) {
            if let Some(known) = state.begin_asking(dir) {
                self.spawn(self.clone().ask(slot.clone(), Delegate { dir, known }));
                if removed == Some(dir) {
                    self.ask_ahead(slot, state, write.route().ino);
                }
            }
            return Break(ChangeVerdict::Wait);
        }
        if state.attr(self.session, write.route().ino).is_none() {
            return Break(ChangeVerdict::Elsewhere);
        }
        let (now, in_doubt) = (self.now(), slot.in_doubt.load(Ordering::Acquire));
        // What another partition does not take must not stop this one.
        if in_doubt || !state.may_write_behind(now) || (self.is_full() && state.load().0 > 0) {
            return Break(ChangeVerdict::Wait);
        }
        let (clock, shown) = (self.meta.cluster_clock(), state.clock.plausible(names::time_shown(write), now.boot_ns));
        let after = clock.and_then(|clock| clock.stamp()).unwrap_or(shown);
        let told = state.clock.next(Hlc(self.seen.load(Ordering::Relaxed)).max(after), now.boot_ns);
        clock.inspect(|clock| clock.observe(told));
        let Some(tentative) = state.shadow.as_mut().and_then(|shadow| shadow.try_reply(told, write)) else {
            let is_create = matches!(write, Write::Create(_));
            return Break(if is_create { ChangeVerdict::Behind(state.last_order()) } else { ChangeVerdict::Elsewhere });
        };
        let TentativeReply { result, op, is_linked } = tentative;
        let (reply, op) = match (result, op) {
            (Ok(reply), Some(op)) => (reply, op),
            (Err(error), _) if error.code() >= FsError::NotLeader.code() => return Break(ChangeVerdict::Elsewhere),
            (result, _) => return Break(ChangeVerdict::Told(result)), // it changes nothing
        };
        let touched = names::touched(write, &reply);
        // In this order: a change whose outcome is not known leaves the table behind the doubt.
        if slot.is_under_way(&touched) || slot.in_doubt.load(Ordering::Acquire) {
            state.take_back();
            return Break(ChangeVerdict::Wait);
        }
        let (delegation, sequence) = (state.number, state.next_sequence());
        Continue(NewOperation { id, write, op, reply, touched, is_linked, delegation, sequence, now })
    }

    /// Whether a partition can give this directory.
    fn may_be_given(&self, dir: Ino, partition: PartitionId) -> bool {
        self.partition_of(dir) == Some(partition)
    }

    /// A directory that the shadow lacks for a change in these directories, if this mount is to ask for it. All that
    /// are lacking must be `wanted`, or the others would be in vain. `removed`: the directory that rmdir names.
    fn missing(
        &self,
        slot: &Slot,
        state: &DelegationState,
        dirs: Vec<Ino>,
        wanted: &[Ino],
        removed: Option<Ino>,
    ) -> Option<Ino> {
        let mut lacking = dirs.into_iter().filter(|dir| !state.has(*dir)).peekable();
        if let Some(first) = lacking.peek().copied() {
            return lacking.all(|dir| wanted.contains(&dir)).then_some(first);
        }
        let removed = removed.filter(|dir| !state.has(*dir) && self.may_be_given(*dir, slot.partition))?;
        let is_wanted = self.policy.lock().wants_removed(removed, slot.partition, self.now().ms);
        is_wanted.then_some(removed)
    }

    /// Puts an operation into the journal. The caller has the turn but not the state: a stalled disk stops no reader.
    fn record(&self, slot: &Slot, new: NewOperation<'_>) -> ChangeVerdict {
        let payload = encode((slot.partition, new.delegation, new.sequence), new.id, &new.op, &new.reply);
        let records = self.records.as_ref().ok_or(WriteBehindRefusal::Broken);
        let appended = records.and_then(|records| records.append(new.write.route().ino, &payload));
        slot.at_once(|state| {
            let verdict = match appended {
                Ok(record) if state.number == new.delegation => {
                    return self.accept(slot, state, new, (record, payload.len()));
                }
                // The partition has ended the delegation meanwhile.
                Ok(record) => {
                    self.release_records(&[record]);
                    ChangeVerdict::Elsewhere
                }
                Err(WriteBehindRefusal::Busy) => ChangeVerdict::DiskBusy,
                Err(WriteBehindRefusal::Full) => ChangeVerdict::Elsewhere,
                Err(WriteBehindRefusal::Broken) => ChangeVerdict::DiskFailed,
            };
            state.take_back();
            verdict
        })
    }

    /// Queues a journaled operation behind those that the partition has yet to receive.
    fn accept(
        &self,
        slot: &Slot,
        state: &mut DelegationState,
        new: NewOperation<'_>,
        (record, bytes): (u64, usize),
    ) -> ChangeVerdict {
        let NewOperation { id, write, op, reply, touched, is_linked, sequence, now, .. } = new;
        state.confirm();
        self.seen.fetch_max(op.told.0, Ordering::Relaxed); // the clock of another partition may be behind
        self.needed.lock().add(id, record);
        match (write, &reply) {
            (Write::Create(x), WriteReply::Created { attr, .. }) if attr.kind == FileKind::Directory => {
                state.born(attr.ino, x.parent, now);
            }
            (_, WriteReply::Created { attr, .. }) if write.creates_file() => {
                self.opened.add(slot.partition, attr.ino);
            }
            (Write::Unlink(x), WriteReply::Unlinked { ino, .. }) if x.directory => state.gone(*ino),
            (Write::Rename(x), WriteReply::Renamed { replaced: Some(ino), .. }) if x.mode != RenameMode::Exchange => {
                state.gone(*ino);
            }
            _ => {}
        }
        let order = self.next_order();
        state.push(PendingOp { sequence, op, record: Some((id, record)), bytes, since_ms: now.ms, order, touched });
        if is_linked {
            state.linked(order);
        }
        if state.is_news() {
            slot.work.notify_one();
        }
        match state.is_trusted(self.now()) {
            true => ChangeVerdict::Told(Ok(reply)),
            false => ChangeVerdict::Late(reply, order),
        }
    }

    /// Whether as much is pending as a mount may have.
    fn is_full(&self) -> bool {
        let (ops, bytes) = (self.load.ops.load(Ordering::Relaxed), self.load.bytes.load(Ordering::Relaxed));
        ops >= limits::PENDING_OPS_MAX || (bytes + ops * PENDING_OP_BYTES) as u64 >= self.pending_bytes_max
    }

    /// Records a created or renamed directory for later queries of the policy. `is_new`: it is not delegated.
    fn note_directory(&self, place: Option<DirectoryPlace>, reply: &WriteReply, is_new: bool) {
        let Some(DirectoryPlace { dir, name }) = place else { return };
        match reply {
            WriteReply::Created { attr, existed: false, .. } if attr.kind == FileKind::Directory => {
                self.policy.lock().made(attr.ino, dir, &name, is_new);
            }
            WriteReply::Renamed { ino, .. } => self.policy.lock().renamed(*ino, dir, &name),
            _ => {}
        }
    }
}

/// Where a directory is that a change makes or renames.
struct DirectoryPlace {
    dir: Ino,
    name: Name,
}

impl DirectoryPlace {
    fn of(write: &Write) -> Option<DirectoryPlace> {
        match write {
            Write::Create(Create { parent, name, node: NewNode::Directory, .. }) => {
                Some(DirectoryPlace { dir: *parent, name: name.clone() })
            }
            Write::Rename(Rename { new_parent, new_name, .. }) => {
                Some(DirectoryPlace { dir: *new_parent, name: new_name.clone() })
            }
            _ => None,
        }
    }
}

/// Ordinary changes.
impl Shared {
    /// Sends a change to its partition, when nothing that is pending or delegated is in its way.
    async fn send(self: &Arc<Self>, id: Option<OpId>, write: Write) -> FsResult<WriteReply> {
        let (place, dirs) = (DirectoryPlace::of(&write), names::directories(&write));
        self.policy.lock().used(&dirs);
        let mut under_way = self.make_way(&write).await;
        if names::removes(&write) {
            self.wait_for_makers().await;
        }
        self.refuse_if_lost(id, &write)?; // what it has waited for may be lost now
        under_way.sent = true;
        let sent = (!id.is_some_and(|id| self.earlier.is_again(id))).then(|| self.now());
        let mut result = match id {
            Some(id) => self.meta.write(id, write).await,
            None => self.meta.write_internal(write).await,
        };
        if let (Some(id), Err(error)) = (id, &result)
            && is_unknown(*error)
        {
            self.earlier.expect([request_of(id)]); // it may have been executed, so it must not be served locally
        }
        if let Ok(reply) = &mut result {
            if let Some(sent) = sent.filter(|_| !dirs.is_empty()) {
                self.policy.lock().burst.note_latency(self.now().ms.saturating_sub(sent.ms));
            }
            self.see(reply, sent).await;
            self.policy.lock().changed(&dirs, names::directory_after(reply), self.now().ms);
            self.note_directory(place, reply, true);
        }
        under_way.end(&mut result).await;
        result
    }

    /// Records the stamps and flags in a reply. `sent`: None = an earlier client process may have had the change
    /// executed.
    async fn see(self: &Arc<Self>, reply: &mut WriteReply, sent: Option<Now>) {
        let made = match reply {
            WriteReply::Created { attr, existed: false, .. } if attr.kind == FileKind::Directory => Some(*attr),
            _ => None,
        };
        let newest = reply.attrs_mut().into_iter().map(|attr| attr.change.0).max();
        self.seen.fetch_max(newest.unwrap_or(0), Ordering::Relaxed);
        for attr in reply.attrs_mut() {
            self.heed(attr); // the shadow may not know the file yet, and just read its name
        }
        // The partition may soon be asked for this directory, and then its time has to be known.
        if let Some(attr) = made
            && sent.is_some_and(|sent| self.now().ms.saturating_sub(sent.ms) <= FRESH_MS)
            && let Some(partition) = self.partition_of(attr.ino)
        {
            let (slot, now) = (self.slot(partition), self.now());
            slot.with(|state| state.clock.seen(attr.change, now.boot_ns)).await;
        }
    }

    /// Has everything returned and applied that this change must find at the partitions. Until the returned value is
    /// dropped, nothing is served locally about the files that it names by number.
    async fn make_way(self: &Arc<Self>, write: &Write) -> UnderWay {
        let mut way = UnderWay { shared: self.clone(), files: Vec::new(), sent: false };
        if self.slots.read().is_empty() {
            return way;
        }
        let directories = names::directories(write);
        let numbers = names::numbers(write);
        let mut changed = [directories.clone(), self.moved(write).await].concat();
        if names::changes_inode(write) {
            changed.extend(&numbers);
        }
        let mut partitions: BTreeMap<PartitionId, Vec<Ino>> = BTreeMap::new();
        for ino in changed.iter().chain(&numbers) {
            if let Some(partition) = self.partition_of(*ino) {
                partitions.entry(partition).or_default().push(*ino);
            }
        }
        let links = matches!(write, Write::Link(_));
        for (partition, inos) in partitions {
            let Some(slot) = self.known(partition) else { continue };
            let (now, names_change) = (self.now(), !directories.is_empty());
            let (order, files) = slot
                .with(|state| {
                    let numbers = inos.iter().filter(|ino| numbers.contains(ino));
                    let files: Vec<Ino> = numbers.copied().filter(|ino| state.knows(*ino)).collect();
                    slot.enter(&files);
                    // All names of a file that this mount has made are in one directory. It gets another one elsewhere.
                    if links && files.iter().any(|ino| state.attr(self.session, *ino).is_some()) {
                        state.end();
                    }
                    for dir in &changed {
                        if let Some(write_behind) = state.write_behind_in(*dir) {
                            self.policy.lock().returned(*dir, write_behind);
                        }
                    }
                    state.give_back(&changed, now, || self.next_order());
                    let of_inode = inos.iter().map(|ino| state.last_order_of(*ino)).max().unwrap_or(0);
                    (if names_change { state.last_order() } else { of_inode }, files)
                })
                .await;
            way.files.push((slot.clone(), files));
            self.free(&slot, order, &changed).await;
        }
        way
    }

    /// Inodes that a change removes or moves by their names, as far as they may be delegated directories.
    async fn moved(&self, write: &Write) -> Vec<Ino> {
        let mut out = Vec::new();
        for (dir, name) in names::moved(write) {
            let made = self.policy.lock().find(dir, name);
            let known = match (made, self.known_of(dir)) {
                (None, Some(slot)) => slot.with(|state| state.subdirectory(self.session, dir, name)).await,
                (None, None) => None,
                (made, _) => Some(made),
            };
            match known {
                Some(found) => out.extend(found),
                // This mount has some of its subdirectories, and does not know which names they have.
                None => {
                    for slot in self.all() {
                        let below = slot.with(|state| state.below(dir)).await;
                        out.extend(below.into_iter().filter(|ino| !self.policy.lock().has_name(*ino)));
                    }
                }
            }
        }
        out
    }

    /// Waits until a partition has applied everything up to this order number, and has these directories back.
    async fn free(&self, slot: &Slot, order: u64, dirs: &[Ino]) {
        if order > 0 {
            slot.urge(order);
        }
        loop {
            let changed = self.changed.notified();
            let is_free = |state: &mut DelegationState| {
                // Another call may have asked for one of them meanwhile.
                state.give_back(dirs, self.now(), || self.next_order());
                state.is_applied(order) && !dirs.iter().any(|dir| state.has(*dir) || state.is_moving(*dir))
            };
            if slot.with(is_free).await {
                return;
            }
            slot.work.notify_one();
            changed.await;
        }
    }

    /// A removal is ordered after everything that this mount has created before it, in whatever partition: a power cut
    /// must not take both the copy and the original. It does not wait for a partition that does not respond.
    pub(super) async fn wait_for_makers(&self) {
        let order = self.next_order();
        let makers = async {
            loop {
                let changed = self.changed.notified();
                let before: Vec<Arc<Slot>> = self.all().into_iter().filter(|slot| slot.makes_before(order)).collect();
                if before.is_empty() {
                    return;
                }
                before.iter().for_each(|slot| slot.urge(order));
                changed.await;
            }
        };
        let _ = tokio::time::timeout(Duration::from_millis(HELD_MS), makers).await;
    }
}

impl Slot {
    /// Whether something is pending that was made before this order number.
    pub(super) fn makes_before(&self, order: u64) -> bool {
        self.oldest_maker.load(Ordering::Acquire) < order
    }

    fn is_under_way(&self, inos: &[Ino]) -> bool {
        let under_way = self.under_way.lock();
        !under_way.is_empty() && inos.iter().any(|ino| under_way.contains_key(ino))
    }

    fn enter(&self, inos: &[Ino]) {
        let mut under_way = self.under_way.lock();
        inos.iter().for_each(|ino| *under_way.entry(*ino).or_default() += 1);
    }

    fn leave(&self, inos: &[Ino]) {
        let mut under_way = self.under_way.lock();
        for ino in inos {
            if let Some(count) = under_way.get_mut(ino) {
                *count -= 1;
                if *count == 0 {
                    under_way.remove(ino);
                }
            }
        }
    }
}

/// Whether a change may have been executed although it has failed. A refusal changes nothing.
fn is_unknown(error: FsError) -> bool {
    (error.code() >= FsError::NotLeader.code() && error != FsError::UseObject) || error == FsError::Io
}

/// An ordinary change of files that the shadow knows.
struct UnderWay {
    shared: Arc<Shared>,
    files: Vec<(Arc<Slot>, Vec<Ino>)>,
    /// The partition may have executed it, and has not said so.
    sent: bool,
}

impl UnderWay {
    /// Ends the change when the partition has replied.
    async fn end(mut self, result: &mut FsResult<WriteReply>) {
        let attrs: Vec<_> = match result {
            Ok(reply) => reply.attrs_mut().into_iter().map(|attr| *attr).collect(),
            Err(error) if is_unknown(*error) => return,
            Err(_) => Vec::new(),
        };
        for (slot, files) in self.files.iter().filter(|(_, files)| !files.is_empty()) {
            let news = attrs.iter().filter(|attr| files.contains(&attr.ino));
            slot.with(|state| news.for_each(|attr| state.learn(attr))).await;
        }
        self.sent = false;
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        for (slot, files) in self.files.iter().filter(|(_, files)| !files.is_empty()) {
            if self.sent {
                slot.in_doubt.store(true, Ordering::Release);
                slot.work.notify_one();
            }
            slot.leave(files);
        }
        self.shared.changed.notify_waiters();
    }
}

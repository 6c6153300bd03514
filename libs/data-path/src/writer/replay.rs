//! Brings the journal of an earlier client process back into the queues.

use super::{
    WriteContext, WriteLog,
    file::{File, FileQueue, Logged, Sealed, Sending, Stamp, Status},
    segments::Segments,
};
use crate::{
    journal::{
        Baseline, Journal, JournalError, JournalSettings, Pending, PendingWrite, Recovered, RecoveryMode, Unfinished,
        WriteBehindRecords,
    },
    sums::BlockSums,
};
use fusefs_types::{Ino, SessionId};
use std::sync::Arc;

/// A journal that was read, and what it has pending for the next client process.
pub struct Replay {
    pub(super) journal: Arc<Journal>,
    pub(super) recovered: Recovered,
    /// No record is missing, and the partitions recognise the commits: the boot and the session are the writer's.
    pub(super) is_complete: bool,
    /// No record is missing, whatever the session.
    pub(super) is_same_boot: bool,
}

impl Replay {
    /// Reads a journal for a client of `session`. That takes a few milliseconds; up to 256 MiB are read when nothing
    /// could be committed.
    ///
    /// Errors: those of [`Journal::recover`]; the mount must be poisoned then (PROTOCOL 41).
    pub fn read(settings: JournalSettings, session: SessionId) -> Result<Replay, JournalError> {
        let JournalSettings { journal, mode, ignore_trunc_seq } = settings;
        let mut recovered = journal.recover(mode, *ignore_trunc_seq)?;
        let before = journal.header().session;
        if before != SessionId(0) && before != session {
            // In another session the partitions have no stored replies to these commits, and would execute them a
            // second time. What the commits cover is pending like everything else.
            for intent in recovered.pending.values_mut().flat_map(|p| p.intents.drain(..)) {
                journal.release(&[intent.place]);
            }
        }
        let is_same_boot = mode == RecoveryMode::SameBoot;
        Ok(Replay {
            journal: Arc::new(journal),
            recovered,
            is_complete: is_same_boot && before == session,
            is_same_boot,
        })
    }
}

impl WriteBehindRecords {
    /// The write-behind operations in a journal that was read. To be called once, before the data path takes the
    /// replay: that keeps their records until they are released, and does nothing else with them.
    pub fn of(replay: &mut Replay) -> WriteBehindRecords {
        WriteBehindRecords::new(replay.journal.clone(), std::mem::take(&mut replay.recovered.write_behind))
    }
}

impl WriteLog {
    /// Puts everything that is not settled back: commits without a reply first, to be sent again as they were, then
    /// the other writes in order.
    pub(super) fn replay(&self, recovered: Recovered) {
        let unfinished: Vec<u64> =
            recovered.pending.values().flat_map(|p| p.intents.iter().map(|i| i.number)).collect();
        self.committer.resume(&unfinished);
        let stats = recovered.stats;
        if stats.writes + stats.intents > 0 {
            let (writes, bytes, intents) = (stats.writes, stats.bytes, stats.intents);
            tracing::info!(writes, bytes, intents, inodes = stats.inodes, "journal replayed");
        }
        for (ino, pending) in recovered.pending {
            self.restore(ino, pending);
        }
    }

    fn restore(&self, ino: Ino, mut pending: Pending) {
        let file = self.files.get(ino);
        let mut st = file.state.lock();
        st.known = Baseline { version: pending.known, fingerprint: pending.fingerprint };
        st.truncated_to = pending.truncated_to;
        let written = pending.writes.iter().filter_map(|w| w.mtime).max().unwrap_or_else(|| self.now());
        let mut marks = std::mem::take(&mut pending.mtime_marks).into_iter().peekable();
        for write in std::mem::take(&mut pending.writes) {
            self.restore_before(write.lsn, &file, &mut st, &mut pending);
            if marks.next_if(|m| *m < write.lsn).is_some() {
                self.committer.close(&mut st);
                while marks.next_if(|m| *m < write.lsn).is_some() {}
            }
            self.restore_write(&file, &mut st, write);
        }
        self.restore_before(u64::MAX, &file, &mut st, &mut pending);
        // Others may have appended since: where the end of the file is, only a commit tells.
        if marks.next().is_some() || st.open.as_ref().is_some_and(|o| o.append) {
            self.committer.close(&mut st);
        }
        let waiting: Vec<u64> = st.sealed.iter().filter(|s| !s.committing).map(|s| s.seq).collect();
        for seq in waiting {
            self.committer.start(&file, &mut st, seq);
        }
        if !st.resend.is_empty() {
            self.committer.work(&file, &mut st);
        }
        // No record says whether the file was closed. The open batch will have the next number.
        let below = st.next_seq + u64::from(st.open.is_some());
        st.note_close(below, written);
    }

    /// Puts back what comes before the write with this number: attributes behind older writes, and commits of both.
    fn restore_before(&self, lsn: u64, file: &File, st: &mut FileQueue, pending: &mut Pending) {
        while let Some(set) = pending.sets.pop_front_if(|s| s.lsn < lsn) {
            self.restore_intents(set.lsn, file, st, pending);
            self.put_set(file.ino, st, set.set, (set.lsn, set.place));
        }
        self.restore_intents(lsn, file, st, pending);
    }

    fn restore_intents(&self, before: u64, file: &File, st: &mut FileQueue, pending: &mut Pending) {
        while let Some(intent) = pending.intents.pop_front_if(|i| i.covers < before) {
            self.restore_intent(file, st, intent);
        }
    }

    fn restore_write(&self, file: &File, st: &mut FileQueue, w: PendingWrite) {
        let len = w.bytes.len() as u64;
        let PendingWrite { trunc_seq, kill_priv, append, .. } = w;
        let cx =
            WriteContext { trunc_seq, kill_priv, append, is_mapped: w.written.is_none(), ..WriteContext::default() };
        if st.must_seal(w.offset, len, &cx) {
            self.committer.close(st);
        }
        let _ = self.backlog.take_space(len); // it was delegated when the write was acknowledged (PROTOCOL 35)
        let stamp =
            Stamp { mtime: w.mtime, written: w.written, record: Some((w.lsn, w.place)), sums: BlockSums::default() };
        self.put(file.ino, st, w.offset, &w.bytes, &cx, stamp);
    }

    /// Puts a commit into the queue. Batches before it that belong to no other commit belong to this one.
    fn restore_intent(&self, file: &File, st: &mut FileQueue, intent: Unfinished) {
        self.committer.close(st);
        let taken: usize = st.resend.iter().map(|s| s.batches).sum();
        if st.sealed.len() == taken {
            st.sealed.push_back(placeholder(st.next_seq));
            st.next_seq += 1;
        }
        for s in st.sealed.iter_mut().skip(taken) {
            (s.committing, s.status, s.mtime) = (true, Status::Uploading, intent.file.mtime);
        }
        let batches = st.sealed.len() - taken;
        tracing::debug!(ino = %file.ino, number = intent.number, batches, "a commit is sent again");
        let Unfinished { number, covers, unique, append, file, place } = intent;
        let inline_bytes = 0;
        st.resend.push_back(Sending {
            number,
            batches,
            file,
            inline_bytes,
            covers,
            unique,
            append,
            resent: true,
            place: Some(place),
        });
    }
}

/// Stands in the queue for a commit without bytes of its own (holes), so that later writes wait for it.
fn placeholder(seq: u64) -> Sealed {
    Sealed {
        seq,
        data: Arc::new(Segments::default().freeze()),
        trunc_seq: 0,
        mtime: None,
        written: None,
        kill_priv: false,
        append: false,
        set: None,
        status: Status::Uploading,
        committing: true,
        cancelled: Arc::default(),
        logged: Logged::default(),
    }
}

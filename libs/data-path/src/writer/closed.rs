//! close(2) that does not wait for commits. The application was told that its file is safe, and the journal has it, but
//! a crash of the machine may take what is in there. So other calls wait later: those that make everything safe, and
//! those that remove something of which a file that was closed before may be the copy.

use super::{
    WriteLog,
    file::{File, FileQueue, Goal},
    files::Visit,
};
use crate::Deadline;
use fusefs_types::{FsError, FsResult, Ino};
use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::timeout;

/// Memory of a file with uncommitted bytes beside these: its queue, and the tasks that upload and commit it. A program
/// that waits in each close has few such files. Without that it may make thousands of tiny ones in a second.
const FILE_COST: u64 = 8 << 10;
/// How often a removal looks whether anything that it waits for has moved.
const LOOK: Duration = Duration::from_secs(1);

impl WriteLog {
    /// close(2): begins to commit what was written, and returns. It waits as [`WriteLog::flush`] does where the bytes
    /// are in no journal, and while commits fail: then the application that has written them learns of it.
    pub async fn close(&self, ino: Ino) -> FsResult<()> {
        if self.backlog.is_fenced() {
            return Err(FsError::Stale);
        }
        let Some(file) = self.files.peek(ino) else { return Ok(()) };
        self.closes_early.store(true, Ordering::Relaxed);
        let waits = !self.records.is_recording() || self.backlog.is_failing() || self.late.load(Ordering::Acquire);
        self.avoid_busy(&file);
        self.records.leave_reader().await;
        self.seal_whole(&file).await;
        {
            let mut st = file.state.lock();
            let below = st.next_seq;
            st.note_close(below, self.now());
            if waits {
                st.told_to = st.closed_to; // by this call
            }
        }
        self.files.tidy(file);
        if !waits {
            return Ok(());
        }
        let done = self.flush(ino).await;
        // A small file may need no object store, and says nothing about one that is away.
        if done.is_ok() && self.late.load(Ordering::Acquire) && self.files.which(FileQueue::is_late).is_empty() {
            self.late.store(false, Ordering::Release);
        }
        done
    }

    /// How long ago the oldest close(2) returned whose data is not committed yet.
    pub fn uncommitted_close_age(&self) -> Option<Duration> {
        let oldest = self.files.least(FileQueue::oldest_close)?;
        Some(Duration::from_nanos(u64::try_from(self.now().0.saturating_sub(oldest.0)).unwrap_or(0)))
    }

    /// Whether a write of this length must wait for memory.
    pub(super) fn is_full(&self, len: u64) -> bool {
        let files = if self.closes_early.load(Ordering::Relaxed) { self.files.count() as u64 } else { 0 };
        self.backlog.is_full(len + files * FILE_COST)
    }

    /// Waits until all is committed for which a [`WriteLog::close`] did not wait. Errors are those of
    /// [`WriteLog::fsync`].
    pub async fn settle_closed(&self) -> FsResult<()> {
        let left = self.files.which(|st| st.left_to() > 0);
        self.committed(left, false).await?;
        if self.backlog.is_fenced() { Err(FsError::Stale) } else { Ok(()) }
    }

    /// The same before a name or bytes are removed. It gives up when nothing of that moves for as long as close(2)
    /// waits. [`WriteLog::told`] has to follow an error. `except`: a file whose bytes need not be safe.
    pub async fn before_removal(&self, except: Option<Ino>) -> FsResult<()> {
        let mut left = self.files.which(|st| st.left_to() > st.told_to);
        left.retain(|ino| Some(*ino) != except);
        self.committed(left, true).await
    }

    /// An application has learned that something cannot be committed. Removals do not wait for that any more: a full
    /// disk must not keep anyone from making room.
    pub fn told(&self) {
        for ino in self.files.which(FileQueue::is_late) {
            let visit = self.files.visit(ino);
            if let Some(file) = &visit.file {
                let mut st = file.state.lock();
                st.told_to = st.told_to.max(st.late_to);
            }
        }
    }

    /// `removal`: for [`WriteLog::before_removal`].
    async fn committed(&self, left: Vec<Ino>, removal: bool) -> FsResult<()> {
        if left.is_empty() {
            return Ok(());
        }
        let visits: Vec<Visit<'_>> = left.into_iter().map(|ino| self.files.visit(ino)).collect();
        let files: Vec<&Arc<File>> = visits.iter().filter_map(|visit| visit.file.as_ref()).collect();
        for file in &files {
            self.avoid_busy(file);
        }
        self.records.leave_reader().await;
        let goals: Vec<(&Arc<File>, Goal)> = files.into_iter().map(|file| (file, self.closed_goal(file))).collect();
        let done = self.reach_all(&goals, removal).await;
        if done.is_err() {
            for (file, goal) in &goals {
                let mut st = file.state.lock();
                if st.done_to() < goal.done_to {
                    st.late_to = goal.done_to;
                }
            }
            self.late.store(true, Ordering::Release);
        }
        done
    }

    fn closed_goal(&self, file: &Arc<File>) -> Goal {
        let mut st = file.state.lock();
        if st.next_seq < st.closed_to {
            self.committer.seal(file, &mut st); // an earlier client process has left it open
        }
        let closed_to = st.closed_to;
        st.aim(closed_to)
    }

    /// Programs expect no error from a removal because the way to the store is slow: it waits for as long as something
    /// moves, which comes to an end, as later writes do not count.
    async fn reach_all(&self, goals: &[(&Arc<File>, Goal)], removal: bool) -> FsResult<()> {
        let mut all = pin!(futures::future::join_all(goals.iter().map(|(file, goal)| self.reach_closed(file, goal))));
        let end = self.io_deadline();
        let fresh = || if removal { self.close_deadline() } else { Deadline::never() };
        let (mut least, mut patience) = (u64::MAX, fresh());
        loop {
            let left: u64 = goals.iter().map(|(file, goal)| file.state.read().steps_to(goal.done_to)).sum();
            if left < least {
                (least, patience) = (left, fresh());
            }
            if patience.is_over() || end.is_over() {
                return Err(FsError::Io);
            }
            if let Some(Some(Ok(done))) = end.wait(patience.wait(timeout(LOOK, all.as_mut()))).await {
                return done.into_iter().collect();
            }
        }
    }

    async fn reach_closed(&self, file: &File, goal: &Goal) -> FsResult<()> {
        match self.reach(file, goal, &Deadline::never()).await {
            Err(FsError::NotFound) => Ok(()), // the file is gone, and its bytes with it
            other => other,
        }
    }
}

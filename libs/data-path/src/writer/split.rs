//! Appends that reach the client in two writes.
//!
//! Linux sends the part of a write that completes an uncached page by itself, and the rest only after the reply. Both
//! go into one batch, or another mount's append could be committed between them. Nothing tells such a first part from a
//! write that happens to end with a page, so it is buffered like any other, and its batch stays open for a moment.
//!
//! Another mount's append can still land between the parts if the writer or the client stalls for longer than that, if
//! the client is killed, if the write buffer or the journal is full, or on a `sync` mount. After an append that merely
//! ends with a page, the `close` of another descriptor can wait for that moment.
//!
//! The kernel splits every write above 1 MiB, so a longer append is never atomic.

use super::{
    AppendPart, WriteLog,
    file::{AwaitedRest, File, FileQueue},
};
use crate::pace;
use fusefs_types::Ino;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// How long a commit waits for a rest that may never come.
const REST_WAIT: Duration = Duration::from_millis(250);
/// Room that the batch of a first part has for the rest.
const REST_MAX: u64 = 1 << 20;

impl AppendPart {
    /// Bytes that may have to follow in the same batch.
    pub(super) fn room(self) -> u64 {
        if matches!(self, AppendPart::First(_)) { REST_MAX } else { 0 }
    }
}

impl FileQueue {
    pub fn awaited_rest(&self) -> Option<AwaitedRest> {
        self.open.as_ref()?.rest
    }

    /// The open batch has taken a write.
    pub fn note_part(&mut self, part: AppendPart) {
        let Some(open) = &mut self.open else { return };
        open.rest = match part {
            AppendPart::First(writer) => Some(AwaitedRest { writer, until: Instant::now() + REST_WAIT, is_due: false }),
            AppendPart::Whole | AppendPart::Rest => None,
        };
    }

    /// Leaves it to the next write to close the open batch, until the returned time. None = it may be closed now.
    pub fn seal_after_rest(&mut self) -> Option<Instant> {
        let rest = self.open.as_mut()?.rest.as_mut().filter(|rest| Instant::now() < rest.until)?;
        rest.is_due = true;
        Some(rest.until)
    }
}

impl WriteLog {
    /// Whether the last append to a file was a first part, and its batch is still open.
    pub fn awaits_rest(&self, ino: Ino) -> bool {
        let Some(file) = self.files.peek(ino) else { return false };
        let awaits = file.state.read().awaited_rest().is_some();
        self.files.tidy(file);
        awaits
    }

    /// No rest follows from this writer; with None, from any.
    pub fn write_ended(&self, ino: Ino, writer: Option<u64>) {
        let Some(file) = self.files.peek(ino) else { return };
        let is_meant = |st: &FileQueue| st.awaited_rest().is_some_and(|rest| writer.is_none_or(|w| w == rest.writer));
        let was_meant = is_meant(&file.state.read());
        if was_meant && let Some(mut st) = file.state.lock_quickly().filter(|st| is_meant(st)) {
            st.note_part(AppendPart::Whole);
            file.changed.notify_waiters();
        }
        self.files.tidy(file);
    }

    /// Closes the open batch, but not in the middle of an append.
    pub(super) async fn seal_whole(&self, file: &Arc<File>) {
        let mut batch = None;
        loop {
            let changed = file.changed.notified();
            let until = {
                let mut st = file.state.lock();
                if *batch.get_or_insert(st.next_seq) < st.next_seq {
                    return;
                }
                match st.seal_after_rest() {
                    Some(until) if !st.held => until,
                    _ => return self.committer.seal(file, &mut st),
                }
            };
            pace::until(Some(until), changed).await;
        }
    }
}

//! Which files have uncommitted bytes.

use super::file::{File, FileQueue, Status};
use fusefs_types::Ino;
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};
use tokio::time::Instant;

/// After a sign that other clients append to a file, appends to it wait for their offset for this long.
const SHARED_FOR: Duration = Duration::from_secs(10);
/// The same at most: the time doubles when there is a sign again soon after it.
const SHARED_FOR_MAX: Duration = Duration::from_secs(320);
/// Files with such a sign that are remembered.
const SHARED_MAX: usize = 4096;

/// A file to which other clients append, too.
struct SharedLog {
    until: Instant,
    /// How long a sign of them counts.
    hold: Duration,
    /// The end of this client's last append.
    end: u64,
}

/// The queue of each file with uncommitted bytes, or with a task that uses it.
#[derive(Default)]
pub(super) struct Files {
    queues: Mutex<BTreeMap<Ino, Arc<File>>>,
    shared: Mutex<BTreeMap<Ino, SharedLog>>,
}

impl Files {
    /// Queue of an inode, made if needed.
    pub fn get(&self, ino: Ino) -> Arc<File> {
        self.queues.lock().entry(ino).or_insert_with(|| File::new(ino)).clone()
    }

    /// Queue of an inode, if there is one.
    pub fn peek(&self, ino: Ino) -> Option<Arc<File>> {
        self.queues.lock().get(&ino).cloned()
    }

    /// All queues.
    pub fn all(&self) -> Vec<Arc<File>> {
        self.queues.lock().values().cloned().collect()
    }

    /// Number of queues.
    pub fn count(&self) -> usize {
        self.queues.lock().len()
    }

    /// Files whose queues are so.
    pub fn which(&self, are: impl Fn(&FileQueue) -> bool) -> Vec<Ino> {
        let files = self.queues.lock();
        files.values().filter(|f| are(&f.state.read())).map(|f| f.ino).collect()
    }

    /// The smallest value that any queue has.
    pub fn least<T: Ord>(&self, value: impl Fn(&FileQueue) -> Option<T>) -> Option<T> {
        self.queues.lock().values().filter_map(|f| value(&f.state.read())).min()
    }

    /// Queue of an inode, made if needed, for a task that may give up: the queue is tidied afterwards.
    pub fn visit(&self, ino: Ino) -> Visit<'_> {
        Visit { files: self, file: Some(self.get(ino)) }
    }

    /// Forgets a clean queue that no other task uses.
    pub fn tidy(&self, file: Arc<File>) {
        let mut files = self.queues.lock();
        let (ino, clean) = (file.ino, Arc::strong_count(&file) == 2 && file.state.read().is_clean());
        drop(file); // before the table is unlocked: the next task here must not count it
        if clean {
            files.remove(&ino);
        }
    }

    /// Appended bytes moved when they were committed: other clients append to the file, too.
    pub fn note_shared(&self, ino: Ino) {
        let (mut shared, now) = (self.shared.lock(), Instant::now());
        let hold = match shared.get(&ino) {
            Some(log) if now < log.until => return,
            Some(log) if now < log.until + log.hold => (log.hold * 2).min(SHARED_FOR_MAX),
            _ => SHARED_FOR,
        };
        if shared.len() >= SHARED_MAX {
            shared.retain(|_, log| now < log.until + log.hold);
        }
        if shared.len() < SHARED_MAX {
            shared.insert(ino, SharedLog { until: now + hold, hold, end: u64::MAX });
        }
    }

    /// The partition has put an append here. A gap after the previous one shows that others are still appending.
    pub fn note_appended(&self, ino: Ino, placed: Range<u64>) {
        let (mut shared, now) = (self.shared.lock(), Instant::now());
        let Some(log) = shared.get_mut(&ino).filter(|log| now < log.until) else { return };
        if placed.start > log.end {
            log.until = now + log.hold;
        }
        log.end = placed.end;
    }

    /// Whether other clients appended to a file a moment ago.
    pub fn is_shared(&self, ino: Ino) -> bool {
        self.shared.lock().get(&ino).is_some_and(|log| Instant::now() < log.until)
    }

    /// Objects that are or may be in the store and not committed.
    pub fn uncommitted_objects(&self) -> u64 {
        let files = self.queues.lock();
        let of_file = |f: &Arc<File>| {
            let st = f.state.read();
            st.sealed.iter().chain(&st.parked).filter(|s| s.status != Status::Inline).count() as u64
        };
        files.values().map(of_file).sum()
    }
}

/// A task at a queue. It may leave at any moment: its time is up, or its request was interrupted.
pub(super) struct Visit<'a> {
    files: &'a Files,
    /// Some until the visit is dropped.
    pub file: Option<Arc<File>>,
}

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            self.files.tidy(file);
        }
    }
}

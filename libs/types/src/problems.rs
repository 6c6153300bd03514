//! What a server or client knows to be wrong: a short list that it keeps while the faults last. A server shows it in
//! its metrics, the masters collect all lists, and `fusefs status` prints one line per fault.

use crate::{Cause, Clock};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Most faults in one list. More are refused until one is cleared, and the list says that there are more.
pub const FAULTS_MAX: usize = 64;
/// Longest text or subject of a fault in bytes; longer ones are cut.
pub const FAULT_TEXT_MAX: usize = 256;
/// Key: a mount cannot reach a metanode, which may be dead. The subject is its address.
pub const EDGE_METANODE: &str = "edge-metanode";
/// Key: the disk of a metanode has too little free space to take more, or that of a mount for a journal.
pub const SPACE: &str = "space";
/// Key: a metanode refuses growth for want of memory.
pub const MEMORY: &str = "memory";
/// Key: a mount has found out that no master responds.
pub const MASTERS_UNREACHABLE: &str = "masters-away";
/// Key: a mount whose session has ended waits until the descriptors that held locks are closed.
pub const LOCKS_LOST: &str = "locks-lost";
/// Key: a mount cannot continue, and fails every call until it is mounted again.
pub const MOUNT_LOST: &str = "mount-lost";
/// Key: a mount was refused a lock on another mount's shared memory. The subject is the holder's session.
pub const SHARED_MEMORY: &str = "shared-memory";
/// Key: a master reaches no majority of the masters. Only clients learn of it, because a leading master has a majority.
pub const NO_QUORUM: &str = "no-quorum";
/// Key: operations of a mount wait for metadata. The subject is the partition.
pub const OPERATIONS_WAIT: &str = "waits";
/// Key: a client does not return a directory that it has for itself, and others wait. The subject is the partition.
pub const NOT_RETURNED: &str = "not-returned";
/// Key of a problem: a partition of a volume has no leader.
pub const LEADERLESS: &str = "leaderless";
/// Key of a problem: the deletion of a volume waits.
pub const DELETING: &str = "deleting";
/// Key: a server runs an earlier version than the others.
pub const EARLIER_VERSION: &str = "version";
/// Key: operators want what the masters cannot do now, such as more replicas than there are metanodes.
pub const WISH: &str = "wish";
/// Key: the metanodes' memory is filling up, and more of them are needed.
pub const LITTLE_ROOM: &str = "little-room";
/// Key: a metanode keeps failing to pack inline data into objects. The subject is as for [`JOB`].
pub const NOT_PACKED: &str = "not-packed";
/// Key: a background job keeps failing. [`Fault::job`] says which.
pub const JOB: &str = "job";
/// Key: a credential needs an operator's attention, and nothing fails for it yet.
pub const CREDENTIAL: &str = "credential";
/// Key: a server still accepts plain text from other machines. The subject names a caller that uses it, or is empty.
pub const PLAIN_TEXT: &str = "plain-text";
/// Key: a server accepts plain text from other machines because its operator has allowed that.
pub const INSECURE: &str = "insecure";
/// Key of the last entry of a list that could not hold all faults.
const MORE: &str = "more";

/// One fault that lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Kind, a word for machines: `clock`, `disk`, ...
    pub key: String,
    /// What has it: a partition, a directory, a peer. Empty = the server itself.
    pub subject: String,
    /// What is wrong and what to do, one line.
    pub text: String,
    /// For how long, in milliseconds.
    pub for_ms: u64,
    /// The background job that it stops.
    pub job: Option<FailedJob>,
}

/// A background job that keeps failing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedJob {
    /// Its name in `status`, the log and metrics.
    pub name: String,
    /// Why it fails.
    pub cause: Option<Cause>,
}

/// One line of the list of problems in `fusefs status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problem {
    /// [`LEADERLESS`], [`DELETING`], the key of the fault that it shows, or empty.
    pub key: String,
    /// The name of a volume or metanode, if others may have the same problem.
    pub subject: String,
    /// The whole line.
    pub text: String,
}

impl Problem {
    /// A problem of a volume. Its line is the volume's name, directly followed by `rest`.
    pub fn of_volume(key: &str, name: &str, rest: impl fmt::Display) -> Problem {
        Problem { key: key.into(), subject: name.into(), text: format!("volume {name}{rest}") }
    }
}

impl From<String> for Problem {
    fn from(text: String) -> Problem {
        Problem { text, ..Problem::default() }
    }
}

impl Fault {
    /// One human-readable line: `who: subject: text (for 35 s)`.
    pub fn line(&self, who: &str) -> String {
        let subject = if self.subject.is_empty() { String::new() } else { format!("{}: ", self.subject) };
        format!("{who}: {subject}{} (for {})", self.text, lasting(self.for_ms))
    }
    /// Whether it is worth knowing and no problem: `fusefs status` shows it, and its exit code does not tell of it.
    pub fn is_notice(&self) -> bool {
        [EARLIER_VERSION, WISH, LITTLE_ROOM, CREDENTIAL, SHARED_MEMORY, PLAIN_TEXT, INSECURE]
            .contains(&self.key.as_str())
    }
    /// Whether it is about plain text. Masters of release b7cace5d would take that for a problem, and a rolling upgrade
    /// waits until there is none.
    pub fn is_of_plain_text(&self) -> bool {
        [PLAIN_TEXT, INSECURE].contains(&self.key.as_str())
    }
    /// Cuts what came from outside to the limits of this module.
    pub fn cut(mut self) -> Fault {
        for text in [&mut self.key, &mut self.subject, &mut self.text] {
            shorten(text);
        }
        self.job.iter_mut().for_each(|job| shorten(&mut job.name));
        self
    }
}

/// A fault and the server that has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFault {
    /// `metanode ADDRESS`, `master ADDRESS`, `client NAME`, `volume NAME` or `store NAME`.
    pub who: String,
    /// What it reports.
    pub fault: Fault,
}

/// The kinds of [`NodeFault::who`] that are treated differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reporter<'a> {
    /// A master.
    Master,
    /// The metanode at this address.
    Metanode(&'a str),
    /// A store.
    Store,
    /// Anything else.
    Other,
}

impl NodeFault {
    /// Decodes `who`, whose form is part of the protocol and of the JSON output.
    pub fn reporter(&self) -> Reporter<'_> {
        match self.who.split_once(' ') {
            Some(("master", _)) => Reporter::Master,
            Some(("metanode", addr)) => Reporter::Metanode(addr),
            Some(("store", _)) => Reporter::Store,
            _ => Reporter::Other,
        }
    }
}

/// A duration in human-readable form: seconds below two minutes, then minutes, then hours.
pub fn lasting(ms: u64) -> String {
    match ms / 1000 {
        s @ 0..120 => format!("{s} s"),
        s @ 120..7200 => format!("{} min", s / 60),
        s => format!("{} h", s / 3600),
    }
}

fn shorten(text: &mut String) {
    if text.len() > FAULT_TEXT_MAX {
        let end = (0..=FAULT_TEXT_MAX).rev().find(|i| text.is_char_boundary(*i)).unwrap_or(0);
        text.truncate(end);
    }
}

struct ListedFault {
    text: String,
    since: u64,
    job: Option<FailedJob>,
}

#[derive(Default)]
struct FaultList {
    faults: BTreeMap<(&'static str, String), ListedFault>,
    /// Since when there have been more faults than fit (boot ns).
    more: Option<u64>,
}

/// Faults of one process, shared by all of its parts. The part that sees a fault calls [`Problems::set`] as often as it
/// likes while the fault lasts, and [`Problems::clear`] when it is over.
#[derive(Clone)]
pub struct Problems {
    clock: Arc<dyn Clock>,
    inner: Arc<Mutex<FaultList>>,
}

impl fmt::Debug for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.list()).finish()
    }
}

impl Problems {
    /// An empty list. `clock` measures for how long faults last (its boot time only).
    pub fn new(clock: Arc<dyn Clock>) -> Problems {
        Problems { clock, inner: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, FaultList> {
        // No code below can panic while it holds the lock halfway through a change.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The fault `key` of `subject` lasts. A new text replaces the old one; the time of the first report stays. `text`
    /// says what is wrong and what to do, in one line of at most [`FAULT_TEXT_MAX`] bytes.
    pub fn set(&self, key: &'static str, subject: impl Into<String>, text: impl Into<String>) {
        self.set_for_job(key, subject.into(), text.into(), None);
    }

    /// As [`Problems::set`], for a fault that may stop a job.
    pub fn set_for_job(&self, key: &'static str, mut subject: String, mut text: String, job: Option<FailedJob>) {
        shorten(&mut subject);
        shorten(&mut text);
        let now = self.clock.boot_ns();
        let mut inner = self.lock();
        let full = inner.faults.len() >= FAULTS_MAX;
        let id = (key, subject);
        if let Some(entry) = inner.faults.get_mut(&id) {
            (entry.text, entry.job) = (text, job);
        } else if full {
            inner.more.get_or_insert(now);
        } else {
            inner.faults.insert(id, ListedFault { text, since: now, job });
        }
    }

    /// The fault is over (or never was).
    pub fn clear(&self, key: &'static str, subject: &str) {
        let mut subject = subject.to_owned();
        shorten(&mut subject);
        let mut inner = self.lock();
        if inner.faults.remove(&(key, subject)).is_some() {
            inner.more = None;
        }
    }

    /// Sets or clears: `Some(text)` while the fault lasts, `None` when it does not.
    pub fn note(&self, key: &'static str, subject: &str, text: Option<String>) {
        match text {
            Some(text) => self.set(key, subject, text),
            None => self.clear(key, subject),
        }
    }

    /// All faults by key and subject, at most [`FAULTS_MAX`] and one that says that there are more.
    pub fn list(&self) -> Vec<Fault> {
        let now = self.clock.boot_ns();
        let lasted = |since: u64| now.saturating_sub(since) / 1_000_000;
        let inner = self.lock();
        let fault = |key: &str, subject: &str, text: &str, since| Fault {
            key: key.into(),
            subject: subject.into(),
            text: text.into(),
            for_ms: lasted(since),
            job: None,
        };
        let listed =
            inner.faults.iter().map(|((k, s), e)| Fault { job: e.job.clone(), ..fault(k, s, &e.text, e.since) });
        let mut out: Vec<Fault> = listed.collect();
        if let Some(since) = inner.more {
            out.push(fault(MORE, "", "there are more faults than this list holds; see the server's log", since));
        }
        out
    }

    /// Number of faults by key, for metrics.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        let mut out = BTreeMap::new();
        let inner = self.lock();
        inner.faults.keys().for_each(|(key, _)| *out.entry(*key).or_default() += 1);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    struct At(AtomicU64);

    impl Clock for At {
        fn wall_ns(&self) -> u64 {
            0
        }
        fn boot_ns(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn problems() -> (Arc<At>, Problems) {
        let clock = Arc::new(At(AtomicU64::new(5_000_000_000)));
        (clock.clone(), Problems::new(clock))
    }

    #[test]
    fn a_fault_keeps_its_first_time_and_its_last_text() {
        let (clock, p) = problems();
        p.set("disk", "d0", "slow");
        clock.0.store(40_000_000_000, Ordering::Relaxed);
        p.clone().set("disk", "d0", "very slow; replace it");
        let all = p.list();
        assert_eq!(all.len(), 1);
        assert_eq!(all[0].line("metanode a:1"), "metanode a:1: d0: very slow; replace it (for 35 s)");
        assert_eq!(p.counts(), BTreeMap::from([("disk", 1)]));
        p.note("disk", "d0", None);
        assert_eq!((p.list(), p.counts().len()), (vec![], 0));
    }

    #[test]
    fn the_list_and_its_texts_are_bounded() {
        let (_, p) = problems();
        (0..1000).for_each(|i| p.set("k", format!("s{i:04}"), "ä".repeat(1000)));
        let all = p.list();
        assert_eq!(all.len(), FAULTS_MAX + 1);
        assert!(all.iter().all(|f| f.text.len() <= FAULT_TEXT_MAX && f.subject.len() <= FAULT_TEXT_MAX));
        assert_eq!(all.last().map(|f| f.key.as_str()), Some(MORE));
        p.clear("k", "s0000");
        assert_eq!(p.list().len(), FAULTS_MAX - 1, "there is room again, and those refused will report again");
        let long = "x".repeat(5000);
        p.set("k", long.clone(), "t");
        p.clear("k", &long);
        assert_eq!(p.list().len(), FAULTS_MAX - 1, "a long subject is found again");
    }

    #[test]
    fn spans_are_said_in_their_unit() {
        assert_eq!([900, 119_999, 120_000, 7_200_000].map(lasting), ["0 s", "119 s", "2 min", "2 h"]);
    }
}

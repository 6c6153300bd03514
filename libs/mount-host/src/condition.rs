//! What a mount waits for. The client leaves this with keeper and supervisor, where other commands find it without
//! touching the mount, even if no master responds.

use crate::{
    counts::MountCounts,
    dirs::{find, keeper_socket, runtime_roots, supervisor_socket},
    items::{ClientRecord, Phase, names},
    keeper::Channel,
    point::untouched_point,
    sys::now_ms,
};
use fusefs_types::problems::{Fault, SPACE};
use parking_lot::Mutex;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    time::Duration,
};

/// Longest value of the item; faults that do not fit are left out.
const BYTES_MAX: usize = 16 * 1024;
/// Most mounts that [`local_mounts`] returns.
const MOUNTS_MAX: usize = 256;
/// So many are queried at the same time. One whose processes are stopped takes some seconds, and is left out.
const ASKED_AT_ONCE: usize = 32;
/// How long [`local_mounts`] takes at most: longer than one stopped mount.
const ALL_MS: u64 = 6_000;

/// A mount of this user on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalMount {
    /// Its options; see [`crate::supervisor::MountPlan::spec`].
    pub spec: Vec<u8>,
    /// How far its client is; None = no client process lives at this moment.
    pub phase: Option<Phase>,
    /// What it waits for and what it cannot reach; None = it does not say.
    pub faults: Option<Vec<Fault>>,
    /// What its client has counted.
    pub counts: MountCounts,
}

/// Value of the item [`names::CONDITION`]: a line for each fault, with the time at which it began in place of its age.
pub fn encode(faults: &[Fault]) -> Vec<u8> {
    let (now, mut out) = (now_ms(), String::new());
    for f in faults {
        let [key, subject, text] = [&f.key, &f.subject, &f.text].map(|word| word.replace(char::is_control, " "));
        let line = format!("{}\t{key}\t{subject}\t{text}\n", now.saturating_sub(f.for_ms));
        if out.len() + line.len() <= BYTES_MAX {
            out.push_str(&line);
        }
    }
    out.into_bytes()
}

/// That value while no client can start, because the journal after a parked one cannot be made.
pub(crate) fn awaits_journal(state: &Path, error: &io::Error) -> Vec<u8> {
    let text = format!("the mount waits for free space for a new journal in {}: {error}", state.display());
    encode(&[Fault { key: SPACE.into(), subject: String::new(), text, for_ms: 0, job: None }])
}

/// Faults as they are now. Lines of another form are skipped.
fn decode(bytes: &[u8]) -> Vec<Fault> {
    let (now, text) = (now_ms(), String::from_utf8_lossy(bytes));
    let fault = |line: &str| {
        let mut words = line.splitn(4, '\t');
        let since: u64 = words.next()?.parse().ok()?;
        let (key, subject, text) = (words.next()?.into(), words.next()?.into(), words.next()?.into());
        Some(Fault { key, subject, text, for_ms: now.saturating_sub(since), job: None })
    };
    text.lines().filter_map(fault).collect()
}

/// Mounts of this user that have a keeper. Queries their keepers and supervisors only.
pub fn local_mounts() -> Vec<LocalMount> {
    let roots = runtime_roots().into_iter().filter_map(|root| std::fs::read_dir(root).ok());
    ask_all(roots.flatten().flatten().map(|entry| entry.path()).collect())
}

/// The newest mount of this user at `point`, if it has a keeper. Queries its keeper and supervisor only.
pub fn local_mount(point: &Path) -> Option<LocalMount> {
    look(&find(&untouched_point(point)).pop()?)
}

/// Queries mounts by their runtime directories. Those that do not respond hold up no other.
fn ask_all(runtimes: Vec<PathBuf>) -> Vec<LocalMount> {
    let (found, mounts) = mpsc::channel();
    let threads = runtimes.len().min(ASKED_AT_ONCE);
    let left = Arc::new(Mutex::new(runtimes.into_iter()));
    for _ in 0..threads {
        let (found, left) = (found.clone(), left.clone());
        let ask = move || loop {
            let next = left.lock().next();
            let Some(runtime) = next else { return };
            if look(&runtime).is_some_and(|mount| found.send(mount).is_err()) {
                return; // the time is over
            }
        };
        if let Err(error) = std::thread::Builder::new().name("ask-mount".into()).spawn(ask) {
            tracing::debug!(%error, "fewer threads ask the mounts of this machine");
        }
    }
    drop(found); // the last thread ends the channel
    let (end_ms, mut all) = (now_ms() + ALL_MS, Vec::new());
    while all.len() < MOUNTS_MAX
        && let Ok(mount) = mounts.recv_timeout(Duration::from_millis(end_ms.saturating_sub(now_ms())))
    {
        all.push(mount);
    }
    all
}

fn look(runtime: &Path) -> Option<LocalMount> {
    let ask = |socket: &Path| Channel::connect(socket).and_then(|holder| read(&holder)).ok().flatten();
    ask(&keeper_socket(runtime)).or_else(|| ask(&supervisor_socket(runtime)))
}

fn read(holder: &Channel) -> io::Result<Option<LocalMount>> {
    let item = |name| Ok::<_, io::Error>(holder.get(name)?.map(|item| item.bytes));
    let Some(spec) = item(names::SPEC)? else { return Ok(None) };
    let client = item(names::CLIENT)?.and_then(|bytes| ClientRecord::decode(&bytes)).filter(ClientRecord::alive);
    let faults = item(names::CONDITION)?.map(|bytes| decode(&bytes));
    let counts = item(names::COUNTS)?.map(|bytes| MountCounts::decode(&bytes)).unwrap_or_default();
    Ok(Some(LocalMount { spec, phase: client.map(|c| c.phase), faults, counts }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        keeper::{KeptItem, REPLY_MS, server},
        sys,
    };
    use std::os::fd::AsFd;

    #[test]
    fn stopped_mounts_hold_up_no_other() {
        const STOPPED: usize = 4;
        let dir = tempfile::tempdir().unwrap();
        let runtimes: Vec<PathBuf> = (0..=STOPPED).map(|n| dir.path().join(n.to_string())).collect();
        runtimes.iter().for_each(|runtime| std::fs::create_dir(runtime).unwrap());
        let stopped: Vec<_> = runtimes[..STOPPED].iter().map(|r| sys::listener(&keeper_socket(r)).unwrap()).collect();
        let (ours, theirs) = sys::pair().unwrap();
        let socket = keeper_socket(&runtimes[STOPPED]);
        let keeper = std::thread::spawn(move || server::run(&socket, Some(theirs)));
        let ours = Channel::new(ours);
        ours.put(names::SPEC, &KeptItem { bytes: vec![7], fd: None }).unwrap();
        let counts = MountCounts { takeovers: 3, ..MountCounts::default() };
        ours.put(names::COUNTS, &KeptItem { bytes: counts.encode(), fd: None }).unwrap();
        let own = sys::pidfd(std::process::id()).unwrap();
        ours.watch(own.as_fd(), own.as_fd(), None, &[]).unwrap(); // the hand-over is complete
        let begun = now_ms();
        assert_eq!(ask_all(runtimes), [LocalMount { spec: vec![7], phase: None, faults: None, counts }]);
        assert!(now_ms() - begun < u64::from(REPLY_MS) * 2, "one after the other");
        drop(stopped);
        ours.end().unwrap();
        keeper.join().unwrap().unwrap();
    }

    #[test]
    fn faults_come_back_and_grow_older() {
        let fault = |subject: &str, text: &str| Fault {
            key: "waits".into(),
            subject: subject.into(),
            text: text.into(),
            for_ms: 0,
            job: None,
        };
        let all = [fault("partition 3", "it waits"), fault("", "two\nlines\tand a tab")];
        let mut back = decode(&encode(&all));
        back.iter_mut().for_each(|f| f.for_ms = 0);
        assert_eq!(back, [all[0].clone(), fault("", "two lines and a tab")]);
        assert_eq!(decode(b"rubbish\n\xff\t\n1\ta\tb\n"), []);
        let many = encode(&vec![fault("", &"x".repeat(250)); 1_000]);
        assert!(many.len() <= BYTES_MAX && decode(&many).len() > 50);
    }
}

//! A compromised fuse pod may reply with anything. `FUSEFS_SEED=n` repeats the replies of one.

use super::*;
use fusefs_mount_host::keeper::protocol::{ITEM_BYTES_MAX, MESSAGE_BYTES_MAX, Message};
use nix::poll::PollFlags;
use std::{
    os::{fd::BorrowedFd, unix::fs::FileExt},
    sync::atomic::AtomicBool,
};
use tokio::time::{Instant, timeout};

/// Pods beside each other.
const PODS: u64 = 12;
/// Queries to which a pod replies at random. Then it says that its client has failed.
const ANSWERS: u32 = 300;
/// How long a pod waits for a query before it hangs up, or checks whether the test is over.
const IDLE_MS: u16 = 50;
const SOON: Duration = Duration::from_secs(60);
/// Text by which a pod would like to have a line of its own in metrics and logs.
const FORGED: &str = "\"} 1\nforged_line 1\n\u{1b}[2J";

struct CompromisedPod {
    /// State of its random numbers.
    state: u64,
    /// A descriptor that it sends along.
    bait: OwnedFd,
    replied: u32,
    /// How often it has sent something that is not a valid reply.
    broken: u32,
}

impl CompromisedPod {
    fn below(&mut self, n: usize) -> usize {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.state >> 33) as usize % n
    }

    fn noise(&mut self, most: usize) -> Vec<u8> {
        (0..=self.below(most)).map(|_| self.below(256) as u8).collect()
    }

    /// What an item may have: mostly what the plugin can read there, so that it goes on.
    fn item(&mut self, name: &str) -> Vec<u8> {
        let phases = [Phase::Starting, Phase::Serving, Phase::Poisoned];
        match (name, self.below(4)) {
            (_, 0) => self.noise(200),
            (names::OUTCOME, 1) => HostOutcome::Park.encode(),
            (names::CLIENT, _) => ClientRecord { pid: 1, start: 0, phase: phases[self.below(3)] }.encode(),
            (names::MOUNT, 1 | 2) => names::MOUNT.into(), // as in `held`
            (names::COUNTS, _) => format!("operation read {0} {0} {0} {0} {0} {0} {0} {0}\n{FORGED}", u64::MAX).into(),
            (_, 1) => vec![b'x'; ITEM_BYTES_MAX],
            _ => FORGED.into(),
        }
    }

    /// A datagram that replies to another query, or to none.
    fn rubbish(&mut self) -> Vec<u8> {
        match self.below(8) {
            0 => self.noise(64),
            1 => vec![1; MESSAGE_BYTES_MAX + 1],
            2 => Message::Error(FORGED.into()).encode(),
            3 => Message::Names(vec![names::FUSE.into(); self.below(100)]).encode(),
            4 => Message::Put { name: names::CREDENTIAL.into(), bytes: self.noise(64) }.encode(),
            5 => Message::Watch { args: vec![b"/bin/sh".to_vec()] }.encode(),
            6 => Message::End.encode(),
            _ => Message::Item { bytes: self.noise(64) }.encode()[..3].to_vec(),
        }
    }

    fn reply(&mut self, to: BorrowedFd<'_>, query: &Message) -> io::Result<()> {
        self.replied += 1;
        let (at_random, luck) = (self.replied <= ANSWERS, self.below(40));
        let reply = match query {
            _ if at_random && luck < 3 => {
                self.broken += 1;
                self.rubbish()
            }
            Message::Get { name } if at_random && luck < 30 => Message::Item { bytes: self.item(name) }.encode(),
            Message::Get { name } if !at_random && name == names::OUTCOME => {
                Message::Item { bytes: HostOutcome::Failed(FORGED.repeat(1000)).encode() }.encode()
            }
            Message::Get { .. } => Message::Missing.encode(),
            _ => Message::Ok.encode(),
        };
        let (baits, twice) = ([0, 1, 1, 20][self.below(4)], at_random && self.below(40) == 0);
        (0..=u8::from(twice)).try_for_each(|_| sys::send(to, &reply, &vec![self.bait.as_fd(); baits]))
    }

    /// Serves until the test is `over`; returns how often it has sent something that is not a valid reply.
    fn serve(mut self, listener: &OwnedFd, over: &AtomicBool) -> u32 {
        while !over.load(Ordering::Acquire) {
            sys::readiness(listener.as_fd(), PollFlags::POLLIN, IDLE_MS);
            let Ok(Some(fd)) = sys::accept(listener.as_fd()) else { continue };
            let channel = Channel::new(fd);
            while let Ok((query, fds)) = channel.receive_within(if self.replied < ANSWERS { IDLE_MS } else { 2000 }) {
                // A journal that was used is one to put aside. Other descriptors take no such write.
                fds.into_iter().for_each(|fd| drop(std::fs::File::from(fd).write_at(b"used", 0)));
                if self.reply(channel.as_fd(), &query).is_err() {
                    break;
                }
            }
        }
        self.broken
    }
}

/// Names, bytes and whether there is a descriptor, of the items that are the plugin's own.
fn own_items(mount: &MountThread) -> Vec<(String, Vec<u8>, bool)> {
    let copies = mount.held.lock().as_ref().expect("the mount is gone").copies().unwrap();
    let (ours, theirs) = sys::pair().unwrap();
    let taking = std::thread::spawn(move || {
        let (theirs, mut all) = (Channel::new(theirs), Vec::new());
        while let Ok(Some((Message::Put { name, bytes }, fds))) = theirs.receive() {
            all.push((name, bytes, !fds.is_empty()));
            theirs.send(&Message::Ok, &[]).unwrap();
        }
        all
    });
    copies.share(&Channel::new(ours), "v").unwrap();
    let of_others = |name: &str| [names::INIT, names::SESSION, names::JOURNAL].iter().any(|part| name.contains(part));
    taking.join().unwrap().into_iter().filter(|(name, ..)| !of_others(name)).collect()
}

async fn meet(runtime: &PodRuntime, dir: &Path, seed: u64) {
    let (volume, about) = (format!("v{seed}"), format!("FUSEFS_SEED={seed}"));
    let (spec, state) = (spec(&volume), dir.join("state").join(&volume));
    let listener = sys::listener(&dir.join(format!("{volume}.sock"))).unwrap();
    let ((held, _kernel), (bait, hook)) = (held(&state), sys::pair().unwrap());
    let mount = runtime.start_thread(&spec, held, false).await.unwrap();
    let (before, over) = (own_items(&mount), Arc::new(AtomicBool::new(false)));
    let (pod, ends) = (CompromisedPod { state: seed, bait, replied: 0, broken: 0 }, over.clone());
    let pod = std::thread::spawn(move || pod.serve(&listener, &ends));

    let mut seen = mount.state.subscribe();
    let ended = timeout(SOON, seen.wait_for(|state| matches!(state, MountState::Ended(_)))).await;
    let ended = ended.map(|state| state.unwrap().clone());
    over.store(true, Ordering::Release);
    let broken = tokio::task::spawn_blocking(move || pod.join()).await.unwrap().unwrap();
    let Ok(MountState::Ended(HostOutcome::Failed(why))) = ended else { panic!("{about}: {ended:?}") };
    let told = why.chars().count() <= mount_thread::REASON_CHARS_MAX && !why.contains(char::is_control);
    assert!(told, "{about}: {why:?}");
    assert!(broken > 0, "{about}: the pod has sent no rubbish");
    assert_eq!(own_items(&mount), before, "{about}");
    assert!(places::parked_in(&state).len() <= mount_thread::PARKED_MAX, "{about}");
    let closed = tokio::task::spawn_blocking(move || sys::readiness(hook.as_fd(), PollFlags::POLLIN, 30_000));
    assert!(closed.await.unwrap().is_some(), "{about}: the plugin keeps a descriptor of the pod");
    let mut metrics = String::new();
    runtime.metrics(&mut metrics);
    assert!(metrics.contains(&format!("\"{volume}\"")) && !metrics.contains("forged"), "{about}: {metrics}");
    runtime.let_go(&mount, false).await.unwrap();
}

#[tokio::test]
async fn a_fuse_pod_that_answers_anything_gets_nothing_from_the_node_plugin() {
    let given = std::env::var("FUSEFS_SEED").ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = given.map_or(0..PODS, |seed| seed..seed + 1);
    println!("seeds {seeds:?}");
    let dir = tempfile::tempdir().unwrap();
    let runtime = runtime(dir.path());
    futures::future::join_all(seeds.map(|seed| meet(&runtime, dir.path(), seed))).await;
}

/// No load makes a pause shorter.
#[tokio::test]
async fn the_node_plugin_pauses_between_connections_to_a_pod_that_hangs_up() {
    const CONNECTIONS: u32 = 20;
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = (sys::listener(&dir.path().join("v.sock")).unwrap(), runtime(dir.path()));
    let ((held, _kernel), begun) = (held(&dir.path().join("state/v")), Instant::now());
    let mount = runtime.start_thread(&spec("v"), held, false).await.unwrap();
    tokio::task::spawn_blocking(move || (0..=CONNECTIONS).for_each(|_| drop(asked(&listener)))).await.unwrap();
    assert!(begun.elapsed() >= mount_thread::RETRY * CONNECTIONS);
    runtime.let_go(&mount, false).await.unwrap();
}

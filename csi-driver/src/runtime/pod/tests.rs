//! A fuse pod that was stopped, or deliberately never replies, holds up only the thread of its own mount. The counters
//! of a pod that replies are in the metrics.

mod hostile;

use super::*;
use fusefs_mount_host::{
    counts::MountCounts,
    items::{ClientRecord, HostOutcome, Phase, names},
    keeper::{KeptItem, server},
};
use std::os::fd::{AsFd, OwnedFd};

/// The only volume of which the masters know a session.
const LIVING: &str = "living";

struct Maker;

#[async_trait]
impl MountMaker for Maker {
    fn request(&self, _: &MountSpec) -> CsiResult<MountRequest> {
        let settings = MountSettings::new("/nowhere", "fusefs#v");
        Ok(MountRequest { settings, spec: Vec::new(), journal_bytes: 1 << 20, slots: false })
    }
    async fn credential(&self, _: &MountSpec) -> CsiResult<Vec<u8>> {
        Ok(b"fresh".to_vec())
    }
    fn is_due(&self, held: &[u8]) -> bool {
        held != b"fresh"
    }
    fn mount_id(&self) -> u128 {
        7
    }
    async fn has_session(&self, name: &str, _: u64) -> CsiResult<bool> {
        Ok(name == LIVING)
    }
}

struct Finder;

#[async_trait]
impl HostFinder for Finder {
    async fn find(&self, volume: &str) -> Result<Option<PathBuf>, String> {
        Ok(Some(format!("{volume}.sock").into()))
    }
}

fn spec(volume: &str) -> MountSpec {
    MountSpec {
        key: volume.into(),
        volume: volume.into(),
        name: volume.into(),
        staging: "/nowhere".into(),
        read_only: false,
        options: Default::default(),
        generation: 1,
    }
}

/// A mount without a kernel: a socket is as alive as /dev/fuse.
fn held(state: &Path) -> (HeldMount, OwnedFd) {
    let (fuse, kernel) = sys::pair().unwrap();
    let mut store = Store::default();
    for name in [names::SPEC, names::HANDLES, names::MOUNT, names::CREDENTIAL] {
        store.put(name, KeptItem { bytes: name.as_bytes().to_vec(), fd: None });
    }
    store.put(names::FUSE, KeptItem { bytes: Vec::new(), fd: Some(fuse) });
    (HeldMount::adopt(store, state).unwrap().unwrap(), kernel)
}

fn runtime(dir: &Path) -> Arc<PodRuntime> {
    let settings = PodSettings {
        base: dir.to_owned(),
        state_dir: dir.join("state"),
        start_timeout: Duration::from_secs(20),
        binary: "/bin/true".into(),
        links: HostedLinks(dir.join("links")),
        caches: None,
    };
    PodRuntime::new(settings, Arc::new(Maker), Arc::new(Finder), NodeKeeper::new(None)).unwrap()
}

/// Waits for the next query and does not reply to it.
fn asked(listener: &OwnedFd) -> Channel {
    loop {
        assert!(sys::readiness(listener.as_fd(), nix::poll::PollFlags::POLLIN, 30_000).is_some(), "nobody comes");
        let Ok(Some(fd)) = sys::accept(listener.as_fd()) else { continue };
        let channel = Channel::new(fd);
        if channel.receive_within(30_000).is_ok() {
            return channel;
        }
    }
}

/// Checks: SEMANTICS fuse-pods.
#[tokio::test(flavor = "current_thread")]
async fn a_stopped_fuse_pod_holds_up_no_other_call() {
    let dir = tempfile::tempdir().unwrap();
    let listener = sys::listener(&dir.path().join("stuck.sock")).unwrap();
    let runtime = runtime(dir.path());
    let (stuck, _kernel) = held(&dir.path().join("state/stuck"));
    let spec = spec("stuck");
    let mount = runtime.start_thread(&spec, stuck, false).await.unwrap();
    // The thread of this mount has queried the pod and waits for its reply.
    let listener = Arc::new(listener);
    let waiting = {
        let listener = listener.clone();
        tokio::task::spawn_blocking(move || asked(&listener)).await.unwrap()
    };
    let mut metrics = String::new();
    runtime.metrics(&mut metrics);
    assert!(metrics.contains("\nfusefs_mount_serving{volume=\"stuck\"} 0\n"), "{metrics}");
    assert_eq!(runtime.status(&spec).await, RuntimeStatus::Unknown);
    runtime.refresh(&spec).await;
    assert!(runtime.adopt(&spec).await.is_ok());
    let given_up = sys::readiness(waiting.as_fd(), nix::poll::PollFlags::POLLIN, 0);
    assert_eq!(given_up, None, "the calls waited for the pod");
    assert!(mount.renewed.load(Ordering::Acquire), "the pod gets it when it answers");
    assert_eq!(mount.held.lock().as_ref().unwrap().credential(), b"fresh");
    runtime.let_go(&mount, false).await.unwrap();
    assert_eq!(runtime.status(&spec).await, RuntimeStatus::Absent);
}

/// Ends the hand-over: only then does a keeper reply to others.
fn complete(keeper: &Channel) {
    let own = sys::pidfd(std::process::id()).unwrap();
    keeper.watch(own.as_fd(), own.as_fd(), None, &[]).unwrap();
}

#[tokio::test]
async fn what_a_client_has_counted_is_in_the_metrics_of_the_node() {
    let dir = tempfile::tempdir().unwrap();
    // A keeper replies as the supervisor in a fuse pod does.
    let (ours, theirs) = sys::pair().unwrap();
    let socket = dir.path().join("v.sock");
    let host = std::thread::spawn(move || server::run(&socket, Some(theirs)));
    let ours = Channel::new(ours);
    let counts = MountCounts { takeovers: 4, ..MountCounts::default() };
    for (name, bytes) in [
        (names::MOUNT, names::MOUNT.into()), // as in `held`
        (names::CLIENT, ClientRecord::own(Phase::Serving).encode()),
        (names::COUNTS, counts.encode()),
    ] {
        ours.put(name, &KeptItem { bytes, fd: None }).unwrap();
    }
    complete(&ours);
    let runtime = runtime(dir.path());
    let (held, _kernel) = held(&dir.path().join("state/v"));
    let mount = runtime.start_thread(&spec("v"), held, false).await.unwrap();
    runtime.served(&spec("v"), &mount).await.unwrap();
    let mut metrics = String::new();
    runtime.metrics(&mut metrics);
    for line in ["fusefs_mount_serving{volume=\"v\"} 1", "fusefs_mount_takeovers_total{volume=\"v\"} 4"] {
        assert!(metrics.lines().any(|l| l == line), "{line} is missing in\n{metrics}");
    }
    runtime.let_go(&mount, false).await.unwrap();
    ours.end().unwrap();
    host.join().unwrap().unwrap();
}

/// A fuse pod at this socket that wants its journal put aside: the test's way to it, and its thread.
fn pod_that_asks_to_park(socket: &Path) -> (Channel, std::thread::JoinHandle<std::io::Result<()>>) {
    let (ours, theirs) = sys::pair().unwrap();
    let socket = socket.to_owned();
    let host = std::thread::spawn(move || server::run(&socket, Some(theirs)));
    let ours = Channel::new(ours);
    for (name, bytes) in [
        (names::MOUNT, names::MOUNT.into()), // as in `held`
        (names::CLIENT, ClientRecord::own(Phase::Starting).encode()),
        (names::OUTCOME, HostOutcome::Park.encode()),
    ] {
        ours.put(name, &KeptItem { bytes, fd: None }).unwrap();
    }
    complete(&ours);
    (ours, host)
}

#[tokio::test]
async fn no_journal_is_put_aside_while_the_masters_know_its_session() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, host) = pod_that_asks_to_park(&dir.path().join(format!("{LIVING}.sock")));
    let (runtime, state) = (runtime(dir.path()), dir.path().join("state").join(LIVING));
    let (held, _kernel) = held(&state);
    let mount = runtime.start_thread(&spec(LIVING), held, false).await.unwrap();
    let mut states = mount.state.subscribe();
    let refused = states.wait_for(|s| matches!(s, MountState::Waiting(why) if why.contains("not ended the session")));
    assert!(tokio::time::timeout(Duration::from_secs(60), refused).await.is_ok_and(|state| state.is_ok()));
    assert_eq!(places::parked_in(&state), [] as [PathBuf; 0]);
    let _ = ours.end(); // the plugin may have ended it
    host.join().unwrap().unwrap();
}

/// Each new journal takes room on the node's disk, and the pod alone says when it needs one.
/// Checks: PROTOCOL 47.
#[tokio::test]
async fn a_pod_gets_no_endless_number_of_journals() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, host) = pod_that_asks_to_park(&dir.path().join("v.sock"));
    let (runtime, state) = (runtime(dir.path()), dir.path().join("state/v"));
    let (held, _kernel) = held(&state);
    for n in 0..mount_thread::PARKED_MAX {
        std::fs::create_dir(state.join(format!("parked-{n}"))).unwrap();
    }
    let mount = runtime.start_thread(&spec("v"), held, false).await.unwrap();
    let fault = runtime.served(&spec("v"), &mount).await.unwrap_err();
    assert!(fault.message.contains("were parked on this node already"), "{}", fault.message);
    assert!(fault.message.contains(&format!("journal list {}/parked-", state.display())), "{}", fault.message);
    let _ = ours.end(); // the plugin has ended it
    host.join().unwrap().unwrap();
}

/// The mount of a node that lost its volume has no pod any more that could end it.
#[tokio::test]
async fn an_end_without_a_pod_leaves_a_journal_only_if_it_may_hold_data() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = runtime(dir.path());
    for (volume, pending) in [("empty", false), ("full", true)] {
        let state = dir.path().join("state").join(volume);
        let (held, _kernel) = held(&state);
        if pending {
            std::fs::create_dir(state.join("journal.0")).unwrap(); // nothing can tell what it has
        }
        runtime.start_thread(&spec(volume), held, false).await.unwrap();
        let ended = runtime.unstage(&spec(volume), Duration::from_millis(100)).await.unwrap();
        assert_eq!(matches!(ended, Unstaged::Parked(_)), pending, "{ended:?}");
        assert_eq!(state.exists(), pending, "{volume}");
    }
}

/// A journal whose disk fails takes nothing more.
#[tokio::test]
async fn bytes_that_are_in_no_journal_are_not_passed_over_in_silence() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, theirs) = sys::pair().unwrap();
    let socket = dir.path().join("v.sock");
    let host = std::thread::spawn(move || server::run(&socket, Some(theirs)));
    let ours = Channel::new(ours);
    for (name, bytes) in [
        (names::MOUNT, names::MOUNT.into()), // as in `held`
        (names::CLIENT, ClientRecord::own(Phase::Serving).encode()),
        (names::OUTCOME, HostOutcome::Ended(7).encode()),
    ] {
        ours.put(name, &KeptItem { bytes, fd: None }).unwrap();
    }
    complete(&ours);
    let runtime = runtime(dir.path());
    let (held, _kernel) = held(&dir.path().join("state/v"));
    runtime.start_thread(&spec("v"), held, false).await.unwrap();
    let ended = runtime.unstage(&spec("v"), Duration::from_secs(20)).await.unwrap();
    assert!(matches!(&ended, Unstaged::Parked(why) if why.contains("Ended(7)")), "{ended:?}");
    let _ = ours.end(); // the plugin has ended it
    host.join().unwrap().unwrap();
}

//! flock and fcntl locks of several mounts. Time is paused: it moves only when nothing else can, so that "without
//! waiting for the poll" means that none has passed.

use crate::cluster::{Client, Cluster, Hold};
use async_trait::async_trait;
use fusefs_fuse_client::vfs::{Change, KernelCaches, LockFlags, Request, VfsLock};
use fusefs_types::{
    FsError, FsResult, Ino, SessionId,
    lock::{LOCK_END, LockOp},
    ops::SetTime,
};
use parking_lot::Mutex;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{task::JoinHandle, time::Instant};

const P: u64 = 0x1111;
const Q: u64 = 0x2222;

fn all(owner: u64, op: LockOp) -> VfsLock {
    VfsLock { owner, start: 0, end: LOCK_END, op, pid: 42 }
}

fn part(owner: u64, start: u64, end: u64, op: LockOp) -> VfsLock {
    VfsLock { start, end, ..all(owner, op) }
}

impl Client {
    async fn setlk(&self, ino: Ino, lock: VfsLock, flock: bool) -> FsResult<()> {
        self.vfs.setlk(&self.rq(), ino, 0, lock, flock, false).await
    }
    /// A blocking request in a task of its own, and its head (for interrupts).
    fn setlkw(self: &Arc<Self>, ino: Ino, lock: VfsLock, flock: bool) -> (JoinHandle<FsResult<()>>, Arc<Request>) {
        let (client, rq) = (self.clone(), Arc::new(self.rq()));
        let head = rq.clone();
        (tokio::spawn(async move { client.vfs.setlk(&head, ino, 0, lock, flock, true).await }), rq)
    }
    /// close(2) as the kernel tells it.
    async fn flush_by(&self, ino: Ino, owner: u64) -> FsResult<()> {
        let mut rq = self.rq();
        rq.lock = LockFlags { flock: false, owner };
        self.vfs.flush(&rq, ino).await
    }
    fn counts(&self) -> Vec<(&'static str, u64)> {
        self.meta.take_counts().into_iter().collect()
    }
}

fn two(cluster: &Arc<Cluster>) -> (Arc<Client>, Arc<Client>) {
    (Arc::new(cluster.client()), Arc::new(cluster.client()))
}

/// Everything that can run without time passing has run.
async fn quiet() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}

/// Checks: SEMANTICS locks.
#[tokio::test(start_paused = true)]
async fn a_waiter_is_woken_by_the_unlock_of_another_client() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    for flock in [true, false] {
        a.setlk(ino, all(P, LockOp::Write), flock).await.unwrap();
        assert_eq!(b.setlk(ino, all(P, LockOp::Read), flock).await, Err(FsError::WouldBlock));
        let (waiter, _) = b.setlkw(ino, all(P, LockOp::Write), flock);
        quiet().await;
        assert!(!waiter.is_finished());
        let since = Instant::now();
        a.setlk(ino, all(P, LockOp::Unlock), flock).await.unwrap();
        waiter.await.unwrap().unwrap();
        assert_eq!(since.elapsed(), Duration::ZERO, "the event came, not the poll");
        assert_eq!(a.setlk(ino, all(P, LockOp::Read), flock).await, Err(FsError::WouldBlock));
        b.setlk(ino, all(P, LockOp::Unlock), flock).await.unwrap();
    }
}

/// Checks: PROTOCOL 7; SEMANTICS locks.
#[tokio::test(start_paused = true)]
async fn a_lost_event_costs_at_most_a_second() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    cluster.lose_events();
    a.setlk(ino, all(P, LockOp::Write), true).await.unwrap();
    let (waiter, _) = b.setlkw(ino, all(P, LockOp::Write), true);
    b.counts();
    tokio::time::sleep_until(Instant::now() + Duration::from_millis(10_100)).await;
    assert!(!waiter.is_finished());
    let asked = b.counts();
    assert!(matches!(asked[..], [("getlock", 8..=14), ("setlock", 1)]), "looking writes no log: {asked:?}");
    let since = Instant::now();
    a.setlk(ino, all(P, LockOp::Unlock), true).await.unwrap();
    waiter.await.unwrap().unwrap();
    assert!(since.elapsed() <= Duration::from_secs(1), "{:?}", since.elapsed());
}

/// Checks: SEMANTICS lock-order.
#[tokio::test(start_paused = true)]
async fn waiters_of_two_mounts_are_served_in_order_and_without_a_herd() {
    const WAITERS: u64 = 40;
    for flock in [true, false] {
        let cluster = Cluster::new();
        let ((a, b), holder) = (two(&cluster), cluster.client());
        let ino = a.put("f", b"x").await.unwrap();
        holder.setlk(ino, all(P, LockOp::Write), flock).await.unwrap();
        let (served, mut tasks) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
        for n in 0..WAITERS {
            let (client, served) = (if n % 2 == 0 { a.clone() } else { b.clone() }, served.clone());
            tasks.push(tokio::spawn(async move {
                let lock = |op| all(0x100 + n, op);
                client.vfs.setlk(&client.rq(), ino, 0, lock(LockOp::Write), flock, true).await.unwrap();
                served.lock().push(n);
                client.setlk(ino, lock(LockOp::Unlock), flock).await.unwrap();
            }));
            quiet().await;
        }
        let asked = |name: &str| -> u64 {
            [&a, &b].iter().flat_map(|c| c.counts()).filter(|(asked, _)| *asked == name).map(|(_, n)| n).sum()
        };
        assert_eq!(asked("setlock"), WAITERS, "each has tried once");
        holder.setlk(ino, all(P, LockOp::Unlock), flock).await.unwrap();
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!(*served.lock(), (0..WAITERS).collect::<Vec<_>>());
        let told = cluster.told.load(Ordering::SeqCst);
        assert_eq!((told, asked("setlock")), (WAITERS, 2 * WAITERS), "one event, one attempt and one unlock for each");
    }
}

/// Checks: SEMANTICS lock-order.
#[tokio::test(start_paused = true)]
async fn a_waiter_that_has_gone_holds_up_no_other() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    for (killed, most) in [(false, Duration::from_millis(150)), (true, Duration::from_secs(4))] {
        a.setlk(ino, all(P, LockOp::Write), true).await.unwrap();
        let (gone, rq) = b.setlkw(ino, all(P, LockOp::Write), true);
        quiet().await;
        let (waiter, _) = b.setlkw(ino, all(Q, LockOp::Write), true);
        quiet().await;
        if killed {
            gone.abort();
        } else {
            rq.interrupt.raise();
        }
        let _ = gone.await;
        quiet().await;
        let since = Instant::now();
        a.setlk(ino, all(P, LockOp::Unlock), true).await.unwrap();
        waiter.await.unwrap().unwrap();
        assert!(since.elapsed() <= most, "killed {killed}: {:?}", since.elapsed());
        b.setlk(ino, all(Q, LockOp::Unlock), true).await.unwrap();
    }
}

/// Checks: SEMANTICS lock-order.
#[tokio::test(start_paused = true)]
async fn a_call_that_goes_on_after_a_signal_keeps_its_place() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    a.setlk(ino, all(P, LockOp::Write), true).await.unwrap();
    let (first, rq) = b.setlkw(ino, all(P, LockOp::Write), true);
    quiet().await;
    let (second, _) = b.setlkw(ino, all(Q, LockOp::Write), true);
    quiet().await;
    rq.interrupt.raise();
    assert_eq!(first.await.unwrap(), Err(FsError::Interrupted));
    // The kernel begins it again when the signal was handled.
    let (again, _) = b.setlkw(ino, all(P, LockOp::Write), true);
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(1)).await;
    a.setlk(ino, all(P, LockOp::Unlock), true).await.unwrap();
    quiet().await;
    assert!(again.is_finished() && !second.is_finished());
    b.setlk(ino, all(P, LockOp::Unlock), true).await.unwrap();
    second.await.unwrap().unwrap();
}

/// Checks: SEMANTICS lock-order.
#[tokio::test(start_paused = true)]
async fn waiters_come_again_to_a_new_leader() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    a.setlk(ino, all(P, LockOp::Write), true).await.unwrap();
    let waiters = [P, Q].map(|owner| b.setlkw(ino, all(owner, LockOp::Read), true).0);
    quiet().await;
    cluster.forget_waiters();
    let since = Instant::now();
    a.setlk(ino, all(P, LockOp::Unlock), true).await.unwrap();
    for waiter in waiters {
        waiter.await.unwrap().unwrap();
    }
    assert!(since.elapsed() <= Duration::from_secs(1), "{:?}", since.elapsed());
}

/// A thread that waits in fcntl with this command, as long as the tests run.
#[cfg(target_os = "linux")]
fn blocked_thread(command: i32) -> u32 {
    use nix::fcntl::{FcntlArg, fcntl};
    let whole = libc::flock { l_type: libc::F_WRLCK as i16, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
    let file = tempfile::NamedTempFile::new().unwrap();
    let other = file.reopen().unwrap();
    let holder = file.into_file();
    fcntl(&holder, FcntlArg::F_OFD_SETLK(&whole)).unwrap();
    let (tell, told) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let _holder = holder;
        tell.send(std::fs::read_link("/proc/thread-self").unwrap()).unwrap();
        let wait = if command == libc::F_SETLKW { FcntlArg::F_SETLKW(&whole) } else { FcntlArg::F_OFD_SETLKW(&whole) };
        let _ = fcntl(&other, wait);
    });
    let thread = told.recv().unwrap().file_name().unwrap().to_str().unwrap().to_owned();
    let call = || std::fs::read_to_string(format!("/proc/{thread}/syscall")).unwrap();
    while !call().contains(&format!(" {command:#x} ")) {
        std::thread::yield_now();
    }
    thread.parse().unwrap()
}

/// F_SETLKW of a thread that waits for long.
#[cfg(target_os = "linux")]
fn wait_in(thread: u32, client: &Arc<Client>, ino: Ino, lock: VfsLock) -> JoinHandle<FsResult<()>> {
    let (client, mut rq) = (client.clone(), client.rq());
    rq.thread = thread;
    tokio::spawn(async move { client.vfs.setlk(&rq, ino, 0, lock, false, true).await })
}

/// Checks: SEMANTICS deadlocks.
#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn one_of_two_processes_that_wait_for_each_other_gets_edeadlk() {
    for command in [libc::F_SETLKW, libc::F_OFD_SETLKW] {
        let thread = blocked_thread(command);
        let cluster = Cluster::new();
        let (a, b) = two(&cluster);
        let ino = a.put("f", b"x").await.unwrap();
        a.setlk(ino, part(P, 0, 0, LockOp::Write), false).await.unwrap();
        b.setlk(ino, part(Q, 1, 1, LockOp::Write), false).await.unwrap();
        let mut first = wait_in(thread, &a, ino, part(P, 1, 1, LockOp::Write));
        let mut second = wait_in(thread, &b, ino, part(Q, 0, 0, LockOp::Write));
        let either = async {
            tokio::select! {
                result = &mut first => (result.unwrap(), true),
                result = &mut second => (result.unwrap(), false),
            }
        };
        let ended = tokio::time::timeout(Duration::from_secs(60), either).await;
        if command == libc::F_OFD_SETLKW {
            assert!(ended.is_err(), "another process may have the open file, too, and unlock it: {ended:?}");
            continue;
        }
        let (result, is_first) = ended.unwrap();
        assert_eq!(result, Err(FsError::Deadlock));
        // The other one goes on when this one gives up what it has.
        let (client, owner, other) = if is_first { (&a, P, second) } else { (&b, Q, first) };
        client.setlk(ino, all(owner, LockOp::Unlock), false).await.unwrap();
        other.await.unwrap().unwrap();
    }
}

/// Another thread is in close(2) or fcntl(2) meanwhile: the lock goes as soon as the data is committed.
/// Checks: PROTOCOL 77.
#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn no_call_gets_edeadlk_while_its_process_gives_the_lock_up() {
    let thread = blocked_thread(libc::F_SETLKW);
    for closes in [true, false] {
        let cluster = Cluster::new();
        let (a, b) = two(&cluster);
        a.put("f", b"x").await.unwrap();
        let (ino, fh) = a.open("f", libc::O_RDWR).await.unwrap();
        a.setlk(ino, part(P, 0, 0, LockOp::Write), false).await.unwrap();
        b.setlk(ino, part(Q, 1, 1, LockOp::Write), false).await.unwrap();
        let first = wait_in(thread, &a, ino, part(P, 1, 1, LockOp::Write));
        let second = wait_in(thread, &b, ino, part(Q, 0, 0, LockOp::Write));
        quiet().await;
        a.meta.hold(Hold { writes: true, ..Hold::default() });
        a.pwrite(ino, fh, 0, b"y", 0).await.unwrap();
        let client = a.clone();
        let giving = tokio::spawn(async move {
            if closes { client.flush_by(ino, P).await } else { client.setlk(ino, all(P, LockOp::Unlock), false).await }
        });
        tokio::time::sleep_until(Instant::now() + Duration::from_secs(20)).await;
        assert!(!first.is_finished() && !second.is_finished(), "closes: {closes}");
        a.meta.hold(Hold::default());
        second.await.unwrap().unwrap();
        giving.await.unwrap().unwrap();
        b.setlk(ino, all(Q, LockOp::Unlock), false).await.unwrap();
        first.await.unwrap().unwrap();
    }
}

/// Checks: SEMANTICS locks.
#[tokio::test(start_paused = true)]
async fn an_interrupt_ends_a_wait_and_nothing_is_granted() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    a.setlk(ino, all(P, LockOp::Write), true).await.unwrap();
    let (waiter, rq) = b.setlkw(ino, all(Q, LockOp::Write), true);
    quiet().await;
    let since = Instant::now();
    rq.interrupt.raise();
    assert_eq!(waiter.await.unwrap(), Err(FsError::Interrupted));
    assert_eq!(since.elapsed(), Duration::ZERO);
    a.setlk(ino, all(P, LockOp::Unlock), true).await.unwrap();
    quiet().await;
    assert!(cluster.locks(ino).is_empty());
    assert_eq!(b.vfs.lock_owners(), 0);
    // Raised before it began.
    a.setlk(ino, all(P, LockOp::Write), true).await.unwrap();
    let rq = b.rq();
    rq.interrupt.raise();
    let result = b.vfs.setlk(&rq, ino, 0, all(Q, LockOp::Write), true, true).await;
    assert_eq!(result, Err(FsError::Interrupted));
}

#[tokio::test(start_paused = true)]
async fn a_grant_that_races_an_interrupt_counts_or_is_taken_back() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    // Cut off for longer than an interrupt waits: EINTR; what arrives later is taken back.
    b.meta.cut(true);
    let (waiter, rq) = b.setlkw(ino, all(Q, LockOp::Write), false);
    quiet().await;
    let since = Instant::now();
    rq.interrupt.raise();
    assert_eq!(waiter.await.unwrap(), Err(FsError::Interrupted));
    assert!(since.elapsed() <= Duration::from_secs(1));
    b.meta.cut(false);
    quiet().await;
    assert!(cluster.locks(ino).is_empty(), "nothing is left granted");
    assert!(b.counts().contains(&("setlock", 2)), "it was granted, and taken back");
    a.setlk(ino, all(P, LockOp::Write), false).await.unwrap();
    a.setlk(ino, all(P, LockOp::Unlock), false).await.unwrap();
    // The reply comes within the grace: the lock is the application's.
    b.meta.cut(true);
    let (waiter, rq) = b.setlkw(ino, all(Q, LockOp::Write), false);
    quiet().await;
    rq.interrupt.raise();
    quiet().await;
    b.meta.cut(false);
    assert_eq!(waiter.await.unwrap(), Ok(()));
    assert_eq!(cluster.locks(ino).len(), 1);
}

/// Checks: PROTOCOL 16.
#[tokio::test(start_paused = true)]
async fn a_waiting_request_holds_no_acknowledgement_back() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    a.setlk(ino, all(P, LockOp::Write), false).await.unwrap();
    let rq = b.rq();
    b.vfs.register(&rq);
    b.meta.replied.lock().clear();
    let waiting = b.vfs.setlk(&rq, ino, 0, all(P, LockOp::Write), false, true);
    assert!(tokio::time::timeout(Duration::from_secs(5), waiting).await.is_err());
    assert!(b.meta.replied.lock().contains(&rq.unique), "it issues nothing under its own number");
}

/// Checks: SEMANTICS lock-release.
#[tokio::test(start_paused = true)]
async fn a_close_drops_the_locks_of_its_process_only_and_costs_nothing_without() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    a.setlk(ino, part(P, 0, 4, LockOp::Write), false).await.unwrap();
    a.setlk(ino, part(Q, 5, 9, LockOp::Write), false).await.unwrap();
    a.setlk(ino, all(P, LockOp::Write), true).await.unwrap();
    a.counts();
    a.flush_by(ino, 0x3333).await.unwrap();
    a.setlk(ino, all(0x3333, LockOp::Unlock), false).await.unwrap();
    b.flush_by(ino, P).await.unwrap();
    b.vfs.release_flock(&b.rq(), ino, P).await;
    assert_eq!((a.counts(), b.rpcs()), (vec![], 0), "nobody there holds a lock");
    a.flush_by(ino, P).await.unwrap();
    assert_eq!(a.counts(), [("setlock", 1)]);
    assert_eq!(cluster.locks(ino).len(), 2, "Q's range and the flock stay");
    assert_eq!(b.setlk(ino, part(P, 0, 5, LockOp::Read), false).await, Err(FsError::WouldBlock));
    b.setlk(ino, part(P, 0, 4, LockOp::Read), false).await.unwrap();
    a.vfs.release_flock(&a.rq(), ino, P).await;
    a.flush_by(ino, Q).await.unwrap();
    assert_eq!(cluster.locks(ino).len(), 1);
    assert_eq!((a.vfs.lock_owners(), b.vfs.lock_owners()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn getlk_names_the_holder() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    a.setlk(ino, part(P, 3, 7, LockOp::Write), false).await.unwrap();
    let get = async |c: &Client, lock| c.vfs.getlk(&c.rq(), ino, 0, lock).await.unwrap();
    assert_eq!(get(&a, all(P, LockOp::Write)).await, None, "its own");
    let own = get(&a, all(Q, LockOp::Read)).await.unwrap();
    assert_eq!((own.start, own.end, own.op, own.pid), (3, 7, LockOp::Write, 42));
    assert_eq!(get(&b, all(P, LockOp::Read)).await.unwrap().pid, 0, "a process of another machine");
    assert_eq!(get(&b, part(P, 8, 9, LockOp::Write)).await, None);
}

/// Checks: SEMANTICS locks.
#[tokio::test(start_paused = true)]
async fn the_locks_of_a_killed_client_go_with_its_session() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = b.put("f", b"x").await.unwrap();
    a.setlk(ino, all(P, LockOp::Write), true).await.unwrap();
    let session = a.session();
    let (waiter, _) = b.setlkw(ino, all(P, LockOp::Write), true);
    drop(a);
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(60)).await;
    assert!(!waiter.is_finished(), "dead is not the same as ended");
    let since = Instant::now();
    cluster.end(session);
    waiter.await.unwrap().unwrap();
    assert_eq!(since.elapsed(), Duration::ZERO);
}

/// Checks: SEMANTICS locks.
#[tokio::test(start_paused = true)]
async fn a_takeover_keeps_the_locks_and_finds_them_again() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = b.put("f", b"x").await.unwrap();
    a.setlk(ino, part(P, 0, 9, LockOp::Write), false).await.unwrap();
    a.setlk(ino, all(Q, LockOp::Write), true).await.unwrap();
    let session: SessionId = a.session();
    drop(a);
    let a = Arc::new(cluster.client_of(session, 2, |s| s.resumed = true));
    assert_eq!(b.setlk(ino, all(P, LockOp::Read), false).await, Err(FsError::WouldBlock));
    // The kernel sends the waiting request again: what was granted is granted again.
    let (again, _) = a.setlkw(ino, part(P, 0, 9, LockOp::Write), false);
    again.await.unwrap().unwrap();
    let (waiter, _) = b.setlkw(ino, part(P, 5, 5, LockOp::Read), false);
    quiet().await;
    a.counts();
    a.flush_by(ino, 0x3333).await.unwrap();
    assert_eq!(a.counts(), [("listlocks", 1)], "asked once per inode after a resume");
    a.flush_by(ino, P).await.unwrap();
    waiter.await.unwrap().unwrap();
    a.flush_by(ino, 0x3333).await.unwrap();
    assert_eq!(a.counts(), [("setlock", 1)]);
    a.vfs.release_flock(&a.rq(), ino, Q).await;
    assert_eq!(cluster.locks(ino).len(), 1, "b's");
    let other = b.put("g", b"x").await.unwrap();
    a.counts();
    a.flush_by(other, P).await.unwrap();
    a.flush_by(other, P).await.unwrap();
    assert_eq!(a.counts(), [("listlocks", 1)]);
}

/// F_OFD_SETLK: the owner is the open file, and the kernel does not say when it goes.
/// Checks: SEMANTICS lock-release.
#[tokio::test(start_paused = true)]
async fn locks_of_an_open_file_end_with_it() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    let lock = async |fh: u64, owner: u64| a.vfs.setlk(&a.rq(), ino, fh, all(owner, LockOp::Write), false, false).await;
    let (_, file) = a.open("f", libc::O_RDWR).await.unwrap();
    let (_, other) = a.open("f", libc::O_RDWR).await.unwrap();
    lock(file, Q).await.unwrap();
    // Processes that share the file, or have it open too, come and go.
    a.flush_by(ino, P).await.unwrap();
    a.vfs.release(&a.rq(), ino, other).await;
    quiet().await;
    assert_eq!(b.setlk(ino, all(P, LockOp::Write), false).await, Err(FsError::WouldBlock));
    a.vfs.release(&a.rq(), ino, file).await;
    quiet().await;
    assert!(cluster.locks(ino).is_empty());
    b.setlk(ino, all(P, LockOp::Write), false).await.unwrap();
    assert_eq!(a.vfs.lock_owners(), 0);
    b.setlk(ino, all(P, LockOp::Unlock), false).await.unwrap();
    // A process that flushes keeps what it locks through another handle.
    let (_, one) = a.open("f", libc::O_RDWR).await.unwrap();
    let (_, two) = a.open("f", libc::O_RDWR).await.unwrap();
    lock(one, P).await.unwrap();
    a.flush_by(ino, P).await.unwrap();
    lock(two, P).await.unwrap();
    a.vfs.release(&a.rq(), ino, one).await;
    quiet().await;
    assert_eq!(cluster.locks(ino).len(), 1);
}

/// An evicted mount recovers only when it holds no lock.
#[tokio::test(start_paused = true)]
async fn an_owner_that_has_unlocked_each_of_its_ranges_holds_nothing() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let ino = a.put("f", b"x").await.unwrap();
    b.setlk(ino, part(P, 20, 20, LockOp::Write), false).await.unwrap();
    for (start, end) in [(5, 5), (10, 12)] {
        a.setlk(ino, part(P, start, end, LockOp::Write), false).await.unwrap();
    }
    assert_eq!(a.setlk(ino, part(P, 20, 20, LockOp::Write), false).await, Err(FsError::WouldBlock));
    for (start, end, owners) in [(11, 11, 1), (5, 10, 1), (12, 12, 0)] {
        a.setlk(ino, part(P, start, end, LockOp::Unlock), false).await.unwrap();
        quiet().await;
        assert_eq!(a.vfs.lock_owners(), owners, "after unlocking {start}..={end}");
    }
    assert_eq!(cluster.locks(ino).len(), 1);
}

/// Counts invalidations, and looks at what is cached when they come.
#[derive(Default)]
struct Caches(Mutex<Vec<Ino>>);

#[async_trait]
impl KernelCaches for Caches {
    async fn inval_inode(&self, ino: Ino) {
        self.0.lock().push(ino);
    }
    async fn inval_attr(&self, _ino: Ino) {}
}

/// Checks: PROTOCOL 38; SEMANTICS data-under-a-lock.
#[tokio::test(start_paused = true)]
async fn what_was_written_under_a_lock_is_read_under_the_next() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let kernel = Arc::new(Caches::default());
    b.vfs.set_kernel_caches(kernel.clone());
    a.put("f", b"0000").await.unwrap();
    let (ino, fa) = a.open("f", libc::O_RDWR).await.unwrap();
    let (_, fb) = b.open("f", libc::O_RDWR).await.unwrap();
    assert_eq!(&b.pread(ino, fb, 0, 10).await.unwrap()[..], b"0000");
    for (round, flock) in [true, false, true, false].into_iter().enumerate() {
        let text = format!("{round:05}");
        a.setlk(ino, all(P, LockOp::Write), flock).await.unwrap();
        a.pwrite(ino, fa, 0, text.as_bytes(), 0).await.unwrap();
        let (waiter, _) = b.setlkw(ino, all(P, LockOp::Read), flock);
        quiet().await;
        // No fsync, no close, and no validity runs out: only the unlock commits, and only the grant invalidates.
        if round < 2 {
            a.setlk(ino, all(P, LockOp::Unlock), flock).await.unwrap();
        } else {
            a.setlk(ino, all(P, LockOp::Read), flock).await.unwrap();
        }
        waiter.await.unwrap().unwrap();
        assert_eq!(&b.pread(ino, fb, 0, 10).await.unwrap()[..], text.as_bytes(), "round {round}");
        assert_eq!(b.vfs.getattr(&b.rq(), ino).await.unwrap().0.size, 5);
        assert_eq!(std::mem::take(&mut *kernel.0.lock()), [ino], "the kernel dropped its pages before the grant");
        b.setlk(ino, all(P, LockOp::Unlock), flock).await.unwrap();
        a.setlk(ino, all(P, LockOp::Unlock), flock).await.unwrap();
        b.setlk(ino, all(P, LockOp::Read), flock).await.unwrap();
        assert!(kernel.0.lock().is_empty(), "nothing changed meanwhile");
        b.setlk(ino, all(P, LockOp::Unlock), flock).await.unwrap();
    }
}

/// Checks: SEMANTICS data-under-a-lock.
#[tokio::test(start_paused = true)]
async fn a_lock_from_another_mount_shows_new_attributes_without_a_wait() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    b.vfs.set_kernel_caches(Arc::new(Caches::default()));
    let ino = a.put("lock", b"").await.unwrap();
    a.put("f", b"").await.unwrap();
    cluster.clock.advance_ms(5_000);
    // How long the lock took, and the mode that a lookup shows afterwards.
    let turn = async |client: &Client, mode| {
        client.look(Ino::ROOT, "f").await.unwrap();
        let begun = Instant::now();
        client.setlk(ino, all(P, LockOp::Write), true).await.unwrap();
        let seen = (begun.elapsed().as_millis(), client.walk("f").await.unwrap().mode);
        client.set("f", fusefs_fuse_client::vfs::Change { mode: Some(mode), ..Default::default() }).await.unwrap();
        client.setlk(ino, all(P, LockOp::Unlock), true).await.unwrap();
        seen
    };
    assert_eq!([turn(&b, 0o600).await, turn(&a, 0o640).await, turn(&b, 0).await], [(0, 0o644), (0, 0o600), (0, 0o640)]);
}

/// A kernel with bytes that a process has stored into a mapping. They come when it must drop its pages.
struct Mapping {
    client: Arc<Client>,
    fh: u64,
    stored: Mutex<Option<String>>,
}

#[async_trait]
impl KernelCaches for Mapping {
    async fn inval_inode(&self, ino: Ino) {
        let stored = self.stored.lock().take();
        if let Some(text) = stored {
            self.client.pwrite(ino, self.fh, 0, text.as_bytes(), 0).await.unwrap();
        }
    }
    async fn inval_attr(&self, _ino: Ino) {}
}

/// Checks: PROTOCOL 38; SEMANTICS data-under-a-lock.
#[tokio::test(start_paused = true)]
async fn what_was_stored_into_a_mapping_under_a_lock_is_read_under_the_next() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    a.put("f", b"0000").await.unwrap();
    let (ino, fh) = a.open("f", libc::O_RDWR).await.unwrap();
    let (_, theirs) = b.open("f", libc::O_RDWR).await.unwrap();
    let kernel = Arc::new(Mapping { client: a.clone(), fh, stored: Mutex::default() });
    a.vfs.set_kernel_caches(kernel.clone());
    for (round, flock) in [true, false, true, false].into_iter().enumerate() {
        let text = format!("{:04}", round + 1);
        a.setlk(ino, all(P, LockOp::Write), flock).await.unwrap();
        *kernel.stored.lock() = Some(text.clone());
        let given = if round < 2 { LockOp::Unlock } else { LockOp::Read };
        a.setlk(ino, all(P, given), flock).await.unwrap();
        b.setlk(ino, all(Q, LockOp::Read), flock).await.unwrap();
        assert_eq!(&b.pread(ino, theirs, 0, 10).await.unwrap()[..], text.as_bytes(), "round {round}");
        b.setlk(ino, all(Q, LockOp::Unlock), flock).await.unwrap();
        a.setlk(ino, all(P, LockOp::Unlock), flock).await.unwrap();
    }
    // A shared lock protects no stores: the kernel keeps its pages.
    a.setlk(ino, all(P, LockOp::Read), true).await.unwrap();
    *kernel.stored.lock() = Some("none".into());
    a.setlk(ino, all(P, LockOp::Unlock), true).await.unwrap();
    assert!(kernel.stored.lock().is_some());
}

/// The kernel compares size and mtime, which `cp -p` and `rsync -t` may leave as they were.
/// Checks: SEMANTICS other-changes.
#[tokio::test(start_paused = true)]
async fn bytes_that_others_changed_under_the_old_times_reach_an_open_file() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    let kernel = Arc::new(Caches::default());
    b.vfs.set_kernel_caches(kernel.clone());
    let ino = a.put("f", b"old!").await.unwrap();
    let (_, fh) = b.open("f", libc::O_RDWR).await.unwrap();
    let before = b.vfs.getattr(&b.rq(), ino).await.unwrap().0;
    let dropped = async || {
        cluster.clock.advance_ms(1001);
        let now = b.vfs.getattr(&b.rq(), ino).await.unwrap().0;
        quiet().await;
        (now, std::mem::take(&mut *kernel.0.lock()))
    };
    let again = Change { mtime: Some(SetTime::At(before.mtime)), ..Change::default() };
    a.put("f", b"new!").await.unwrap();
    a.set("f", again).await.unwrap();
    let (now, pages) = dropped().await;
    assert_eq!((now.size, now.mtime), (before.size, before.mtime), "nothing that the kernel would notice");
    assert_eq!(pages, [ino]);
    assert_eq!(&b.pread(ino, fh, 0, 10).await.unwrap()[..], b"new!");
    assert_eq!(dropped().await.1, [], "once");

    // What this mount changes itself is in the kernel's pages already.
    b.pwrite(ino, fh, 0, b"mine", 0).await.unwrap();
    b.vfs.fsync(&b.rq(), ino).await.unwrap();
    b.set("f", Change { mode: Some(0o600), ..Change::default() }).await.unwrap();
    assert_eq!(dropped().await.1, []);
}

#[tokio::test(start_paused = true)]
async fn a_grant_after_a_resume_waits_for_the_way_to_the_kernels_pages() {
    let cluster = Cluster::new();
    let b = cluster.client();
    let ino = b.put("f", b"x").await.unwrap();
    // A new leader assumes that every lock was just released, and that grant would wait for the kernel's names.
    cluster.clock.advance_ms(2000);
    let session = Arc::new(cluster.client()).session();
    let a = Arc::new(cluster.client_of(session, 2, |s| s.resumed = true));
    let (again, _) = a.setlkw(ino, all(P, LockOp::Write), true);
    quiet().await;
    assert!(!again.is_finished());
    let kernel = Arc::new(Caches::default());
    a.vfs.set_kernel_caches(kernel.clone());
    let since = Instant::now();
    again.await.unwrap().unwrap();
    assert_eq!((since.elapsed(), kernel.0.lock().clone()), (Duration::ZERO, vec![ino]));
}

/// Checks: PROTOCOL 38; SEMANTICS data-under-a-lock.
#[tokio::test(start_paused = true)]
async fn closing_keeps_the_lock_until_the_data_is_committed() {
    let cluster = Cluster::new();
    let (a, b) = two(&cluster);
    a.put("f", b"old").await.unwrap();
    let (ino, fh) = a.open("f", libc::O_RDWR).await.unwrap();
    a.setlk(ino, all(P, LockOp::Write), false).await.unwrap();
    a.pwrite(ino, fh, 0, b"new", 0).await.unwrap();
    a.meta.cut(true);
    let since = Instant::now();
    assert_eq!(a.flush_by(ino, P).await, Err(FsError::Io));
    assert!(since.elapsed() <= Duration::from_secs(31), "kill -9 must end a process: {:?}", since.elapsed());
    assert_eq!(b.setlk(ino, all(P, LockOp::Read), false).await, Err(FsError::WouldBlock), "it would read old bytes");
    a.meta.cut(false);
    let (waiter, _) = b.setlkw(ino, all(P, LockOp::Read), false);
    waiter.await.unwrap().unwrap();
    assert_eq!(b.get("f").await.unwrap(), b"new");
}

/// Checks: SEMANTICS locks.
#[tokio::test(start_paused = true)]
async fn many_clients_count_exactly() {
    const CLIENTS: usize = 4;
    const ROUNDS: u64 = 25;
    for flock in [true, false] {
        let cluster = Cluster::new();
        let clients: Vec<_> = (0..CLIENTS).map(|_| Arc::new(cluster.client())).collect();
        clients[0].put("n", &0u64.to_le_bytes()).await.unwrap();
        let mut tasks = Vec::new();
        for (i, c) in clients.iter().cloned().enumerate() {
            // Two processes on each client.
            for p in [P, Q] {
                let c = c.clone();
                tasks.push(tokio::spawn(async move {
                    let (ino, fh) = c.open("n", libc::O_RDWR).await.unwrap();
                    for _ in 0..ROUNDS {
                        let rq = c.rq();
                        c.vfs.setlk(&rq, ino, fh, all(p, LockOp::Write), flock, true).await.unwrap();
                        let bytes = c.pread(ino, fh, 0, 8).await.unwrap();
                        let n = u64::from_le_bytes(bytes[..].try_into().unwrap()) + 1;
                        for _ in 0..i {
                            tokio::task::yield_now().await;
                        }
                        c.pwrite(ino, fh, 0, &n.to_le_bytes(), 0).await.unwrap();
                        c.setlk(ino, all(p, LockOp::Unlock), flock).await.unwrap();
                    }
                }));
            }
        }
        for t in tasks {
            t.await.unwrap();
        }
        let n = u64::from_le_bytes(clients[0].get("n").await.unwrap().try_into().unwrap());
        assert_eq!(n, CLIENTS as u64 * 2 * ROUNDS, "flock {flock}");
        assert!(clients.iter().all(|c| c.vfs.lock_owners() == 0));
    }
}

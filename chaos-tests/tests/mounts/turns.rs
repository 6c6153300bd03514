//! Locks on real mounts: who is served when, also when clients and metanodes die, and which wait ends with EDEADLK.

use anyhow::{Context, Result, bail, ensure};
use fusefs_chaos_tests::{
    replay::mounted::metric,
    stack::{MountedClient, Stack, eventually},
};
use fusefs_local_cluster::Shape;
use fusefs_types::limits::RANGE_INOS;
use nix::{
    fcntl::{FcntlArg, fcntl},
    sys::signal::Signal,
};
use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};
use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::PathBuf,
    process::Command,
    sync::{
        Arc, Barrier,
        atomic::{AtomicUsize, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    time::Duration,
};

const SOON: Duration = Duration::from_secs(60);
/// On two mounts together.
const WAITERS: usize = 40;

/// What the metanodes that run have counted together.
fn sum(stack: &Stack, name: &str) -> u64 {
    stack.dir.metanode_addrs().iter().filter_map(|addr| metric(addr, name).ok()).sum()
}

fn file(stack: &Stack, mount: usize) -> PathBuf {
    stack.at(mount).join("f")
}

/// Calls that wait for one lock, and what became of them: number, and whether it was alone when it had the lock.
struct Line {
    tell: Sender<(usize, Result<bool, Errno>)>,
    told: Receiver<(usize, Result<bool, Errno>)>,
    inside: Arc<AtomicUsize>,
    /// Has the lock until it is dropped.
    holder: Option<File>,
}

impl Line {
    fn new(stack: &Stack) -> Result<Line> {
        let holder = File::open(file(stack, 0))?;
        flock(&holder, FlockOperation::LockExclusive)?;
        let (tell, told) = channel();
        Ok(Line { tell, told, inside: Arc::default(), holder: Some(holder) })
    }
    /// Returns when the leader knows of the call, and of `before` others.
    fn enter(&self, stack: &Stack, mount: usize, number: usize, before: usize) -> Result<()> {
        let (path, tell, inside) = (file(stack, mount), self.tell.clone(), self.inside.clone());
        std::thread::spawn(move || {
            let file = File::open(path).expect("the file can be opened");
            let got = flock(&file, FlockOperation::LockExclusive);
            let alone = got.map(|()| inside.fetch_add(1, Ordering::SeqCst) == 0);
            let _ = tell.send((number, alone));
            if got.is_ok() {
                inside.fetch_sub(1, Ordering::SeqCst);
                let _ = flock(&file, FlockOperation::Unlock);
            }
        });
        waiting(stack, before + 1).with_context(|| format!("call {number}"))
    }
    /// The next call that has ended.
    fn next(&self) -> Result<(usize, Result<bool, Errno>)> {
        self.told.recv_timeout(SOON).context("no call gets the lock")
    }
    fn expect(&self, number: usize) -> Result<()> {
        let next = self.next()?;
        ensure!(next == (number, Ok(true)), "{next:?} instead of {number}");
        Ok(())
    }
}

fn waiting(stack: &Stack, calls: usize) -> Result<()> {
    eventually(SOON, || {
        let now = sum(stack, "fusefs_lock_waiters");
        ensure!(now == calls as u64, "{now} calls wait instead of {calls}");
        Ok(true)
    })
}

fn in_order(stack: &Stack) -> Result<()> {
    let mut line = Line::new(stack)?;
    for number in 0..WAITERS {
        line.enter(stack, number % 2, number, number)?;
    }
    let before = ["fusefs_lock_events_total", "fusefs_writes_total"].map(|name| sum(stack, name));
    line.holder = None;
    for number in 0..WAITERS {
        line.expect(number)?;
    }
    waiting(stack, 0)?;
    let events = sum(stack, "fusefs_lock_events_total") - before[0];
    let writes = sum(stack, "fusefs_writes_total") - before[1];
    println!("{WAITERS} locks handed over: {events} events, {writes} changes");
    // An event for each, and two changes: the lock and the unlock. A herd would be about 800 of each.
    ensure!(events <= WAITERS as u64 * 3 / 2 && writes <= WAITERS as u64 * 3, "too many messages");
    Ok(())
}

fn a_killed_process_leaves(stack: &Stack) -> Result<()> {
    let mut line = Line::new(stack)?;
    let mut first = Command::new("flock").arg(file(stack, 1)).arg("true").spawn()?;
    waiting(stack, 1)?;
    line.enter(stack, 1, 2, 1)?;
    first.kill()?;
    first.wait()?;
    waiting(stack, 1)?;
    line.holder = None;
    line.expect(2)
}

/// The client is stopped when its call's turn comes, and then killed.
fn a_killed_client_loses_its_turn(stack: &mut Stack) -> Result<()> {
    let mut line = Line::new(stack)?;
    line.enter(stack, 2, 1, 0)?;
    line.enter(stack, 1, 2, 1)?;
    MountedClient::signal(&stack.clients[2].serving()?, Signal::SIGSTOP)?;
    line.holder = None;
    stack.clients[2].kill();
    let mut ended = [line.next()?, line.next()?];
    ended.sort_by_key(|(number, _)| *number);
    ensure!(ended[0].1.is_err() && ended[1].1 == Ok(true), "{ended:?}");
    Ok(())
}

fn a_killed_leader_forgets_no_lock(stack: &mut Stack) -> Result<()> {
    let mut line = Line::new(stack)?;
    for number in 0..6 {
        line.enter(stack, number % 2, number, number)?;
    }
    let addrs = stack.dir.metanode_addrs();
    let leads = |addr: &String| metric(addr, "fusefs_lock_waiters").is_ok_and(|calls| calls > 0);
    let leader = addrs.iter().position(leads).context("no metanode knows of the calls")?;
    ensure!(stack.servers.metanodes[leader].kill(), "the leader was not running");
    line.holder = None;
    let mut served = Vec::new();
    for _ in 0..6 {
        let (number, alone) = line.next()?;
        ensure!(alone == Ok(true), "{number}: {alone:?}");
        served.push(number);
    }
    println!("after the death of the leader: {served:?}");
    let node = &mut stack.servers.metanodes[leader];
    node.start()?;
    node.wait_http("/readyz")
}

fn range(byte: i64) -> libc::flock {
    libc::flock { l_type: libc::F_WRLCK as i16, l_whence: 0, l_start: byte, l_len: 1, l_pid: 0 }
}

/// Locks a byte of the first file, and waits for the one that the other process has in the second one.
fn lock_both([own, other]: [PathBuf; 2], byte: i64, both: &Barrier) -> Result<Result<(), nix::errno::Errno>> {
    #[allow(unsafe_code)]
    // SAFETY: this thread gets its own table of descriptors, in which all that it uses is there as before. By their
    // tables the kernel tells processes apart that lock.
    let apart = unsafe { libc::unshare(libc::CLONE_FILES) };
    ensure!(apart == 0, "no descriptors of its own: {}", std::io::Error::last_os_error());
    let open = |path: PathBuf| File::options().read(true).write(true).open(path);
    let (own, other) = (open(own)?, open(other)?);
    fcntl(&own, FcntlArg::F_SETLK(&range(byte)))?;
    both.wait();
    Ok(fcntl(&other, FcntlArg::F_SETLKW(&range(1 - byte))).map(drop))
}

/// Each process is on a mount of its own, and begins with its own one of the files.
fn one_of_two_processes_gets_edeadlk(stack: &Stack, files: [&str; 2]) -> Result<()> {
    let (both, (tell, told)) = (Arc::new(Barrier::new(2)), channel());
    for own in 0..2 {
        let paths = [own, 1 - own].map(|n| stack.at(own).join(files[n]));
        let (both, tell) = (both.clone(), tell.clone());
        std::thread::spawn(move || tell.send(lock_both(paths, own as i64, &both)));
    }
    let mut ended = Vec::new();
    for _ in 0..2 {
        ended.push(told.recv_timeout(SOON).with_context(|| format!("both wait for {files:?}"))??);
    }
    // This one gives up what it has when it closes the file, and the other one goes on.
    let lost = ended.iter().position(|end| *end == Err(nix::errno::Errno::EDEADLK)).context("no EDEADLK")?;
    ensure!(ended[1 - lost] == Ok(()), "{ended:?}");
    Ok(())
}

/// Two files in different partitions: directories near the root are spread over all of them.
fn files_apart(stack: &Stack) -> Result<[String; 2]> {
    let make = |name: &str| -> Result<u64> {
        let path = stack.at(0).join(name);
        fs::create_dir(path.parent().context("it is in a directory")?)?;
        fs::write(&path, b"xy")?;
        eventually(SOON, || Ok(stack.at(1).join(name).exists()))?;
        Ok(fs::metadata(&path)?.ino() / RANGE_INOS)
    };
    let (first, partition) = ("d0/f", make("d0/f")?);
    for n in 1..100 {
        let other = format!("d{n}/f");
        if make(&other)? != partition {
            return Ok([first.into(), other]);
        }
    }
    bail!("100 directories are in one partition")
}

/// Checks: SEMANTICS lock-order, deadlocks.
#[test]
fn locks_are_handed_over_in_order_whatever_dies() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 3 })?;
    stack.fusefs(&["volume", "create", "turns"])?;
    for _ in 0..3 {
        stack.mount("turns", &[])?;
    }
    fs::write(file(&stack, 0), b"x")?;
    for mount in 0..3 {
        eventually(SOON, || Ok(file(&stack, mount).exists()))?;
    }
    in_order(&stack)?;
    one_of_two_processes_gets_edeadlk(&stack, ["f", "f"])?;
    let apart = files_apart(&stack)?;
    one_of_two_processes_gets_edeadlk(&stack, [&apart[0], &apart[1]])?;
    a_killed_process_leaves(&stack)?;
    a_killed_client_loses_its_turn(&mut stack)?;
    a_killed_leader_forgets_no_lock(&mut stack)
}

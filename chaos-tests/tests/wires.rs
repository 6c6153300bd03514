//! Broken links, degraded disks and a degraded store under real processes, in a network of the test's own. While a
//! fault lasts, applications go on working, and `fusefs status` names it; afterwards status forgets it. The test prints
//! one line for each fault.
//!
//! `FUSEFS_ALL_FAULTS=1` is the long form, with the faults of `wires/long.rs`. `FUSEFS_WIRES=TEXT` takes only the
//! faults whose names contain it (several: `A|B`), `FUSEFS_MASTERS_AWAY_SECONDS=n` keeps all masters away for that
//! long, and `FUSEFS_CHAOS_LOGS=DIR` keeps the logs of a failure.

mod long;

use crate::disks::Small;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{
        mounted::metric,
        nemesis::pause,
        now_ns,
        proxy::{GateMode, TcpGate},
    },
    shell::{Shell, sh},
    stack::{Stack, eventually, scratch},
    wires::{
        End::{self, Clients, Everybody, Master, Metanode, Store},
        Network, Wire, Wires,
    },
};
use fusefs_local_cluster::{Shape, send_signal, system::INJECTED_CLOCKS};
use fusefs_raft_host::INJECTED_DISKS;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use parking_lot::Mutex;
use std::{
    fs::{self, File},
    io::{self, Write},
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

const MASTERS: usize = 3;
const METANODES: usize = 3;
/// Threads whose files go inline with their metadata.
const SMALL: Range<usize> = 0..4;
/// Threads whose files go to the store.
const LARGE: Range<usize> = 4..6;
const ALL: Range<usize> = 0..6;
/// How often a large file repeats the line that a small one consists of: too much to be staged.
const LINES: usize = 40_000;
/// Pause after a round with a large file: the store is to be used, not to be busy.
const PACE: Duration = Duration::from_millis(200);
/// Before each line of standard error.
const ERROR: &str = "stderr: ";
/// Errors that are kept.
const ERRORS_MAX: usize = 20;

/// Status names a fault within this time of its beginning, and forgets it within this time of its end. That is twice
/// the promised 10 s: the machine may be busy with other tests. The table shows the times.
const NAMED: Duration = Duration::from_secs(20);
/// A thread that makes no round in this time waits for the end of the fault. A cluster is whole within this time.
const WORKS: Duration = Duration::from_secs(60);
/// What a mount logs when it has waited for its store for 10 s, and when that is over.
const WAITS: [&str; 2] = ["operations have waited for the object store", "no operation waits for the object store"];
/// How long the masters are away: longer than a lease, since no client misses them before its end.
const AWAY: Duration = Duration::from_secs(24);

fn is_long_form() -> bool {
    std::env::var_os("FUSEFS_ALL_FAULTS").is_some()
}

fn seconds(since: u64) -> f64 {
    (now_ns() - since) as f64 / 1e9
}

/// The applications: one thread each.
#[derive(Default)]
struct Work {
    stop: AtomicBool,
    rounds: [AtomicU64; ALL.end],
    longest_ms: [AtomicU64; ALL.end],
    errors: Mutex<Vec<String>>,
    /// ENOSPC is a correct result now.
    may_be_full: AtomicBool,
    /// Rounds that have ended so.
    refused: AtomicU64,
}

impl Work {
    fn run(&self, n: usize, dir: &Path) {
        let (large, name) = (LARGE.contains(&n), if LARGE.contains(&n) { "large" } else { "small" });
        for round in 0u64.. {
            if self.stop.load(Relaxed) {
                return;
            }
            let begin = now_ns();
            let done = one_round(dir, round, if large { LINES } else { 1 });
            let cause = done.as_ref().err().and_then(|e| e.downcast_ref::<io::Error>()).map(io::Error::kind);
            let refused = cause == Some(io::ErrorKind::StorageFull) && self.may_be_full.load(Relaxed);
            self.refused.fetch_add(u64::from(refused), Relaxed);
            if let (Err(e), false) = (done, refused) {
                let mut errors = self.errors.lock();
                if errors.len() < ERRORS_MAX {
                    errors.push(format!("{name} file {round} of thread {n}, after {:.1} s: {e:#}", seconds(begin)));
                }
                drop(errors);
                pause(PACE);
                continue;
            }
            self.longest_ms[n].fetch_max((now_ns() - begin) / 1_000_000, Relaxed);
            self.rounds[n].fetch_add(1, Relaxed);
            if large || refused {
                pause(PACE);
            }
        }
    }

    /// Waits until each of these threads has made a whole round that began after this call. Fails if any thread had an
    /// error.
    fn goes_on(&self, who: Range<usize>) -> Result<()> {
        let before = self.rounds.each_ref().map(|n| n.load(Relaxed));
        let behind = || who.clone().filter(|n| self.rounds[*n].load(Relaxed) < before[*n] + 2).collect::<Vec<_>>();
        let waited = eventually(WORKS, || Ok(behind().is_empty() || !self.errors.lock().is_empty()));
        let errors = std::mem::take(&mut *self.errors.lock());
        ensure!(errors.is_empty(), "applications got errors: {errors:#?}");
        waited.with_context(|| format!("the applications of threads {:?} wait", behind()))
    }

    fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    fn forget_times(&self) {
        self.longest_ms.iter().for_each(|ms| ms.store(0, Relaxed));
    }

    fn longest_ms(&self, who: Range<usize>) -> u64 {
        self.longest_ms[who].iter().map(|ms| ms.load(Relaxed)).max().unwrap_or(0)
    }
}

/// Create, write, fsync, rename, read, unlink.
fn one_round(dir: &Path, round: u64, lines: usize) -> Result<()> {
    let (a, b, text) = (dir.join(format!("a{round}")), dir.join(format!("b{round}")), format!("round {round}\n"));
    let text = text.repeat(lines);
    let mut file = File::create(&a).context("create")?;
    file.write_all(text.as_bytes()).context("write")?;
    file.sync_all().context("fsync")?;
    drop(file);
    fs::rename(&a, &b).context("rename")?;
    ensure!(fs::read_to_string(&b).context("read")? == text, "{} has other bytes", b.display());
    fs::remove_file(&b).context("unlink")
}

/// What was seen of a fault while it lasted.
struct Seen {
    /// Seconds until status named it.
    named: f64,
    /// Packets, requests or processes that it hit.
    hits: u64,
}

struct Faults<'a> {
    stack: &'a mut Stack,
    gate: &'a TcpGate,
    wires: Wires,
    work: &'a Work,
    /// Began before the applications.
    shell: Shell,
    /// Where the servers look how slow their disks are, and how wrong their clocks.
    disks: PathBuf,
    clocks: PathBuf,
    small: Small,
}

type Row = fn(&mut Faults<'_>) -> Result<Seen>;

const ROWS: &[(&str, Row)] = &[
    ("nobody reaches a metanode that leads", |f| {
        let node = f.busiest()?;
        f.cut(&[(Everybody, Metanode(node))], &[&f.addr(Metanode(node))?, "reach"], ALL)
    }),
    ("a leading metanode's answers are lost", |f| {
        let node = f.busiest()?;
        f.cut(&[(Metanode(node), Everybody)], &[&f.addr(Metanode(node))?, "reach"], ALL)
    }),
    ("a leading metanode is stopped", |f| f.a_node_stops()),
    ("the client alone does not reach a leading metanode", |f| {
        let node = f.busiest()?;
        f.cut(&[(Clients, Metanode(node))], &["client ", &f.addr(Metanode(node))?, "cannot reach"], ALL)
    }),
    ("two metanodes do not reach each other", |f| {
        let a = f.busiest()?;
        let b = (a + 1) % METANODES;
        let wires = [(Metanode(a), Metanode(b)), (Metanode(b), Metanode(a))];
        f.cut(&wires, &["metanode ", &f.addr(Metanode(b))?, "cannot reach"], ALL)
    }),
    ("a metanode and the masters do not reach each other", |f| {
        let node = Metanode(f.busiest()?);
        let wires: Vec<_> = (0..MASTERS).flat_map(|m| [(node, Master(m)), (Master(m), node)]).collect();
        f.cut(&wires, &[&f.addr(node)?, "reaches no master"], ALL)
    }),
    ("nobody reaches the leading master", |f| {
        let master = f.leading_master()?;
        f.cut(&[(Everybody, Master(master))], &[&f.addr(Master(master))?, "reach"], ALL)
    }),
    ("the client alone reaches no master", |f| {
        let wires: Vec<_> = (0..MASTERS).map(|m| (Clients, Master(m))).collect();
        f.cut(&wires, &["client ", "reaches no master"], ALL)
    }),
    ("the client alone does not reach the store", |f| f.cut(&[(Clients, Store)], &["client ", "object store"], SMALL)),
    ("a tenth of all packets is lost", |f| f.loses("0.1", Duration::ZERO)),
    ("a leading metanode's disk takes 300 ms for a sync", |f| f.slow_disk(300, "is slow")),
    ("a leading metanode's disk hangs", |f| f.slow_disk(i64::MAX, "does not answer")),
    ("the store refuses every second request", |f| f.store(GateMode::Half, "store failed", ALL, Duration::ZERO)),
    ("the store takes 3 s for each request", |f| {
        f.store(GateMode::Late(Duration::from_secs(3)), "object store takes", ALL, Duration::ZERO)
    }),
    ("the store does not answer for 10 s", |f| f.store_hangs()),
    ("two of three masters are dead", |f| f.masters_die()),
    ("all masters are stopped, then the client is killed", |f| f.masters_stop()),
];

impl Faults<'_> {
    fn addr(&self, server: End) -> Result<String> {
        self.wires.addr(server).map(str::to_owned)
    }

    fn pid(&self, server: End) -> Result<u32> {
        let pid = match server {
            Master(m) => self.stack.servers.masters[m].pid(),
            Metanode(n) => self.stack.servers.metanodes[n].pid(),
            _ => None,
        };
        pid.with_context(|| format!("{server:?} does not run"))
    }

    /// Metanode that leads most partitions.
    fn busiest(&self) -> Result<usize> {
        let leads = |n: usize| Ok((metric(&self.addr(Metanode(n))?, "fusefs_replica_leader")?, n));
        let all: Vec<_> = (0..METANODES).map(leads).collect::<Result<_>>()?;
        Ok(all.into_iter().max().context("no metanode")?.1)
    }

    fn leading_master(&self) -> Result<usize> {
        let status = self.status()?;
        let line = status.lines().find(|l| l.trim_end().ends_with(", leader"));
        let line = line.with_context(|| format!("no leading master: {status}"))?;
        let named = |m: &usize| self.wires.addr(Master(*m)).is_ok_and(|addr| line.contains(addr));
        (0..MASTERS).find(named).with_context(|| format!("no master in {line:?}"))
    }

    /// What `fusefs status` says; lines of standard error begin with [`ERROR`].
    fn status(&self) -> Result<String> {
        let program = self.stack.program().display();
        let line = format!("{{ '{program}' status 2>&1 >&3 | sed 's/^/{ERROR}/' >&3; }} 3>&1");
        Ok(self.shell.run(&line)?.0)
    }

    /// Waits until one line of status has all these words; returns the seconds that it took, which are not more than
    /// `limit`. Standard error counts only if the words name it: that a call failed names no fault.
    fn says(&self, words: &[&str], limit: Duration) -> Result<f64> {
        let (begin, mut all) = (now_ns(), String::new());
        let said = eventually(limit, || {
            all = self.status()?;
            let mut said = all.lines().filter(|line| words.contains(&ERROR) || !line.starts_with(ERROR));
            Ok(said.any(|line| words.iter().all(|word| line.contains(word))))
        });
        said.with_context(|| format!("no line of status has {words:?}. It says:\n{all}"))?;
        let took = seconds(begin);
        ensure!(took <= limit.as_secs_f64(), "status had a line with {words:?} after {took:.1} s only");
        Ok(took)
    }

    /// Waits until status has named the fault, these threads have worked beside it, and it has lasted for `least`.
    /// Returns the seconds until status named it.
    fn lasts(&self, words: &[&str], who: Range<usize>, least: Duration) -> Result<f64> {
        let begin = now_ns();
        let named = self.says(words, NAMED)?;
        loop {
            self.work.goes_on(who.clone())?;
            if seconds(begin) >= least.as_secs_f64() {
                return Ok(named);
            }
        }
    }

    fn cut(&self, wires: &[Wire], words: &[&str], who: Range<usize>) -> Result<Seen> {
        let cut = self.wires.cut(wires)?;
        let lasted = self.lasts(words, who, Duration::ZERO);
        Ok(Seen { named: lasted?, hits: cut.lost()? })
    }

    fn loses(&self, part: &str, least: Duration) -> Result<Seen> {
        let cut = self.wires.lossy(part)?;
        let lasted = self.lasts(&["the network loses packets"], ALL, least);
        Ok(Seen { named: lasted?, hits: cut.lost()? })
    }

    /// Gives a server a slow disk or a wrong clock while `during` runs.
    fn injected(&self, dir: &Path, server: End, ms: i64, during: impl FnOnce() -> Result<f64>) -> Result<Seen> {
        let file = dir.join(self.pid(server)?.to_string());
        fs::write(&file, ms.to_string())?;
        let lasted = during();
        fs::remove_file(file)?;
        Ok(Seen { named: lasted?, hits: 1 })
    }

    fn slow_disk(&self, ms: i64, says: &str) -> Result<Seen> {
        let node = Metanode(self.busiest()?);
        let words = [&*self.addr(node)?, "the disk of its data directory", says];
        self.injected(&self.disks, node, ms, || self.lasts(&words, ALL, Duration::ZERO))
    }

    /// The store hangs until the mount's log says so. That is shorter than a close waits.
    fn store_hangs(&self) -> Result<Seen> {
        let lines = || -> Result<[usize; 2]> {
            let log = fs::read_to_string(self.stack.clients[0].child.log())?;
            Ok(WAITS.map(|line| log.matches(line).count()))
        };
        let (before, held) = (lines()?, self.gate.held());
        self.gate.set(GateMode::Hold);
        let lasted = self.lasts(&["client ", "store has not answered"], SMALL, Duration::ZERO).and_then(|named| {
            eventually(NAMED, || Ok(lines()?[0] > before[0])).context("the mount waits silently")?;
            self.work.goes_on(SMALL).map(|()| named)
        });
        self.gate.set(GateMode::Open);
        let named = lasted?;
        self.work.goes_on(LARGE)?;
        ensure!(lines()? == before.map(|n| n + 1), "{WAITS:?} are not in the log once each");
        Ok(Seen { named, hits: self.gate.held() - held })
    }

    fn store(&self, mode: GateMode, says: &str, who: Range<usize>, least: Duration) -> Result<Seen> {
        let hits = || self.gate.refused() + self.gate.held();
        let before = hits();
        self.gate.set(mode);
        let lasted = self.lasts(&["client ", says], who, least);
        self.gate.set(GateMode::Open);
        Ok(Seen { named: lasted?, hits: hits() - before })
    }

    /// Stops these processes with SIGSTOP while `during` runs: they accept connections and do not respond.
    fn stopped(pids: &[u32], during: impl FnOnce() -> Result<f64>) -> Result<Seen> {
        let signal = |signal| pids.iter().try_for_each(|pid| send_signal(Pid::from_raw(*pid as i32), signal));
        signal(Signal::SIGSTOP)?;
        let lasted = during();
        signal(Signal::SIGCONT)?;
        Ok(Seen { named: lasted?, hits: pids.len() as u64 })
    }

    fn a_node_stops(&mut self) -> Result<Seen> {
        let node = self.busiest()?;
        let words = [&*self.addr(Metanode(node))?, "has been unresponsive"];
        Self::stopped(&[self.pid(Metanode(node))?], || self.lasts(&words, ALL, Duration::ZERO))
    }

    fn masters_stop(&mut self) -> Result<Seen> {
        let away = std::env::var("FUSEFS_MASTERS_AWAY_SECONDS").ok().and_then(|v| v.parse().ok());
        let away = away.map_or(AWAY, Duration::from_secs);
        let pids = (0..MASTERS).map(|m| self.pid(Master(m))).collect::<Result<Vec<_>>>()?;
        Self::stopped(&pids, || {
            let named = self.lasts(&["no master answers; the mount continues"], ALL, away)?;
            let [small, large] = [SMALL, LARGE].map(|who| self.work.longest_ms(who));
            println!("\n{} s without masters: longest round {small} ms, with large files {large} ms", away.as_secs());
            self.kill_the_client()?;
            Ok(named)
        })
    }

    /// Kills the client. Its successor must take the session over with the help of the metanodes alone.
    fn kill_the_client(&self) -> Result<()> {
        let client = || self.stack.clients[0].processes().client.context("no client serves the mount");
        let before = client()?;
        kill(Pid::from_raw(before as i32), Signal::SIGKILL)?;
        eventually(WORKS, || Ok(client()? != before)).context("no successor")?;
        self.work.goes_on(ALL).context("without masters a killed client has no successor that works")
    }

    /// Kills two masters. The third one lives, but cannot lead without a majority.
    fn masters_die(&mut self) -> Result<Seen> {
        let leader = self.leading_master()?;
        let dead = [leader, (leader + 1) % MASTERS];
        let [first, second] = [self.addr(Master(dead[0]))?, self.addr(Master(dead[1]))?];
        let hits = dead.iter().filter(|m| self.stack.servers.masters[**m].kill()).count() as u64;
        // Every day it is the next fault that outlasts a lease.
        let away = if is_long_form() { AWAY } else { Duration::ZERO };
        let lasted = self.lasts(&["no master answers; the mount continues"], ALL, away).and_then(|named| {
            self.says(&[ERROR, "no quorum: only 1 of 3", &first, &second], NAMED)?;
            Ok(named)
        });
        dead.iter().try_for_each(|m| self.stack.servers.masters[*m].start())?;
        dead.iter().try_for_each(|m| self.stack.servers.masters[*m].wait_http("/readyz"))?;
        Ok(Seen { named: lasted?, hits })
    }

    /// Plays one fault from its beginning until status has forgotten it and all applications work; returns its line.
    fn row(&mut self, row: Row) -> Result<String> {
        self.work.forget_times();
        let Seen { named, hits } = row(self)?;
        ensure!(hits > 0, "it hit nothing: that proves nothing");
        let forgotten = self.says(&["no problems"], NAMED).context("it is over")?;
        self.work.goes_on(ALL).context("it is over")?;
        if self.work.may_be_full.swap(false, Relaxed) {
            self.work.goes_on(ALL).context("there is room again")?;
        }
        let [small, large] = [SMALL, LARGE].map(|who| self.work.longest_ms(who));
        Ok(format!("{small:>8} ms {large:>8} ms {named:>6.1} s {forgotten:>6.1} s {hits:>8}"))
    }

    /// Plays all faults, one after the other; returns those that failed.
    fn all(&mut self) -> Result<Vec<&'static str>> {
        self.says(&["no problems"], WORKS).context("before any fault")?;
        self.work.goes_on(ALL).context("before any fault")?;
        let only = std::env::var("FUSEFS_WIRES").unwrap_or_default();
        let more = if is_long_form() { long::ROWS } else { &[] };
        let wanted = |(what, _): &&(&str, Row)| only.split('|').any(|part| what.contains(part));
        let rows: Vec<_> = ROWS.iter().chain(more).filter(wanted).collect();
        ensure!(!rows.is_empty(), "FUSEFS_WIRES={only} names no fault");
        let (mut failed, begin) = (Vec::new(), now_ns());
        println!(
            "{:<52} {:>11} {:>11} {:>8} {:>8} {:>8}",
            "longest round with", "small files", "large ones", "named", "over", "hits"
        );
        for (what, row) in rows {
            match self.row(*row) {
                Ok(line) => println!("{what:<52} {line}"),
                Err(e) => {
                    println!("{what:<52} FAILED: {e:#}\nthe mount's log ends with:\n{}", self.log_tail());
                    failed.push(*what);
                    let _ = self.says(&["no problems"], WORKS); // the next fault should find a whole cluster
                    self.work.errors.lock().clear();
                }
            }
        }
        println!("{:.0} s", seconds(begin));
        Ok(failed)
    }

    fn log_tail(&self) -> String {
        self.stack.clients[0].child.log_tail()
    }
}

/// Plays all faults beside the applications. It waits for their threads with a limit: one may hang in the kernel until
/// the mount is gone.
fn with_applications(stack: &mut Stack, gate: &TcpGate, wires: Wires, injected: [PathBuf; 2]) -> Result<()> {
    let (at, work) = (stack.at(0).to_path_buf(), Arc::new(Work::default()));
    let shell = Shell::start(&stack.env())?;
    let start = |n: usize| {
        let (dir, work) = (at.join(format!("t{n}")), work.clone());
        fs::create_dir(&dir).map(|()| std::thread::spawn(move || work.run(n, &dir)))
    };
    let threads = ALL.map(start).collect::<Result<Vec<_>, _>>()?;
    let [disks, clocks] = injected;
    let mut faults = Faults { stack, gate, wires, work: &work, shell, disks, clocks, small: Small::default() };
    let failed = faults.all();
    work.stop.store(true, Relaxed);
    let ended = eventually(WORKS, || Ok(threads.iter().all(|thread| thread.is_finished())));
    let failed = failed?;
    ensure!(failed.is_empty(), "failed: {failed:#?}");
    ended.context("applications hang")?;
    let errors = work.errors.lock();
    ensure!(errors.is_empty(), "applications got errors: {errors:#?}");
    Ok(())
}

/// Checks: SEMANTICS network-failures, master-outages.
#[test]
fn cut_wires_are_pauses_and_are_named() -> Result<()> {
    let network = Network::enter()?.context("a network of its own needs root")?;
    let mut gate = None;
    let shape = Shape { masters: MASTERS, metanodes: METANODES };
    let (disks, clocks) = (scratch()?, scratch()?);
    let injected = [disks.path().to_owned(), clocks.path().to_owned()];
    let [of_disks, of_clocks] = injected.each_ref().map(|dir| dir.display().to_string());
    let mut env = vec![(INJECTED_DISKS, &*of_disks)];
    // This one costs each look at a clock a system call.
    env.extend(is_long_form().then_some((INJECTED_CLOCKS, &*of_clocks)));
    let mut stack = Stack::start_behind(shape, &env, |endpoint| {
        let started = TcpGate::start(endpoint.trim_start_matches("http://"))?;
        let front = format!("http://{}", started.addr);
        gate = Some(started);
        Ok(front)
    })?;
    stack.fusefs(&["volume", "create", "vol"])?;
    stack.mount_supervised("vol", &["--no-protect"], &[])?;
    let wires = Wires::new(network, &stack.dir, &stack.store)?;
    let result = with_applications(&mut stack, &gate.context("no gate")?, wires, injected);
    if let (Err(_), Some(to)) = (&result, std::env::var_os("FUSEFS_CHAOS_LOGS")) {
        fs::create_dir_all(&to)?;
        let (logs, to) = (stack.dir.root().join("log"), to.to_string_lossy().into_owned());
        sh(&logs, "cp", &["-r", ".", &to])?;
    }
    result
}

//! Metanodes come and go under applications that notice nothing: one dies with its disk, one is drained, both are
//! removed, one has a damaged record, and then every server is restarted in turn. Real processes, with shortened
//! graces. `FUSEFS_HEAL_INODES=1000000` is the long form.

use crate::disks::flip_a_record;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::{Stack, drop_caches, eventually};
use fusefs_local_cluster::{Child, Shape};
use parking_lot::Mutex;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

const SHAPE: Shape = Shape { masters: 3, metanodes: 5 };
const REPLICAS: usize = 3;
/// A replica is made anew after 5 s of silence. A new cluster knows all commands at once.
const ENV: &[(&str, &str)] = &[("FUSEFS_HEAL_GRACE_MS", "5000"), ("FUSEFS_LEVEL_AFTER_MS", "1000")];
/// How long a repair, a drain or the return of a restarted server may take.
pub const SOON: Duration = Duration::from_secs(120);
/// A system call that takes longer hangs. What each phase prints says how near the aim the machine is.
const CALL_MAX: Duration = Duration::from_secs(30);
const THREADS: usize = 8;
/// Files of each thread, which it replaces again and again.
const FILES: u64 = 100;
/// Rounds that each thread finishes before a phase is over: then no call that began in it is left.
const ROUNDS: u64 = 5;
/// Empty files that the volume has from the start, unless the environment says another number.
const INODES: u64 = 1_000;
/// So many of them share a directory. These are spread over the partitions.
const DIRECTORY_FILES: u64 = 500;

/// Files with what is in them.
type Model = BTreeMap<PathBuf, Vec<u8>>;

/// What applications do meanwhile, and their slowest system call.
#[derive(Default)]
pub struct Load {
    over: AtomicBool,
    rounds: [AtomicU64; THREADS],
    slowest: Mutex<(Duration, String)>,
}

impl Load {
    #[allow(clippy::disallowed_methods)] // real processes live in real time
    fn timed<T>(&self, what: &str, at: &Path, call: impl FnOnce() -> io::Result<T>) -> Result<T> {
        let begin = Instant::now();
        let done = call();
        let took = begin.elapsed();
        let mut slowest = self.slowest.lock();
        if took > slowest.0 {
            *slowest = (took, what.to_owned());
        }
        drop(slowest);
        done.with_context(|| format!("{what} {} after {took:?}", at.display()))
    }

    /// Replaces, removes and reads files of a directory until the load is over.
    fn work(&self, thread: usize, dir: &Path) -> Result<Model> {
        let (mut model, new) = (Model::new(), dir.join("new"));
        self.timed("mkdir", dir, || fs::create_dir(dir))?;
        for round in 0u64.. {
            if self.over.load(Relaxed) {
                break;
            }
            // Some are inline in the metadata, others are objects.
            let bytes = format!("{thread} {round} ").repeat(1 + (round as usize * 97) % 4_000).into_bytes();
            let mut file = self.timed("create", &new, || File::create(&new))?;
            self.timed("write", &new, || file.write_all(&bytes))?;
            self.timed("fsync", &new, || file.sync_all())?;
            drop(file);
            let name = dir.join(format!("f{}", round * 7 % FILES));
            self.timed("rename", &name, || fs::rename(&new, &name))?;
            model.insert(name, bytes);
            if let Some((name, wanted)) = model.iter().nth(round as usize * 13 % model.len()) {
                let found = self.timed("read", name, || fs::read(name))?;
                ensure!(found == *wanted, "{} has other bytes than were written", name.display());
            }
            if round % 10 == 9
                && let Some((gone, _)) = model.pop_first()
            {
                self.timed("unlink", &gone, || fs::remove_file(&gone))?;
            }
            self.rounds[thread].fetch_add(1, Relaxed);
        }
        Ok(model)
    }

    /// Ends a phase: prints its slowest call, and judges it.
    fn judge(&self, phase: &str, took: Duration) -> Result<()> {
        let rounds = || self.rounds.iter().map(|n| n.load(Relaxed)).collect::<Vec<_>>();
        let before = rounds();
        eventually(SOON, || Ok(rounds().iter().zip(&before).all(|(now, then)| *now >= then + ROUNDS)))
            .with_context(|| format!("{phase}: an application hangs or has failed: {before:?}, {:?}", rounds()))?;
        let (slowest, call) = std::mem::take(&mut *self.slowest.lock());
        println!("{phase:<32} {:>6.1} s   slowest call: {call} {slowest:?}", took.as_secs_f64());
        ensure!(slowest <= CALL_MAX, "{phase}: {call} took {slowest:?}");
        Ok(())
    }
}

#[allow(clippy::disallowed_methods)] // real processes live in real time
pub fn measured(load: &Load, phase: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let begin = Instant::now();
    work().with_context(|| phase.to_owned())?;
    load.judge(phase, begin.elapsed())
}

fn partitions(stack: &Stack) -> Result<Vec<Value>> {
    Ok(serde_json::from_str(&stack.fusefs(&["partition", "list", "work", "--json"])?)?)
}

fn members(partition: &Value) -> Vec<Value> {
    partition["members"].as_array().cloned().unwrap_or_default()
}

/// Whether each partition has all its replicas, a leader among them, and none on these metanodes.
fn is_whole(stack: &Stack, without: &[&str]) -> Result<bool> {
    for partition in partitions(stack)? {
        let members = members(&partition);
        let well = |m: &Value| m["trouble"] == "" && !without.iter().any(|addr| m["addr"] == *addr);
        let leads = members.iter().any(|m| m["leads"] == true);
        ensure!(
            leads && members.len() == REPLICAS && members.iter().all(well) && partition["moving"].is_null(),
            "{partition}"
        );
    }
    Ok(true)
}

/// Address of a metanode that leads a partition, and its number.
fn some_leader(stack: &Stack) -> Result<(String, usize)> {
    let all = partitions(stack)?;
    let leader = all.iter().flat_map(members).find(|m| m["leads"] == true).context("no partition has a leader")?;
    let addr = leader["addr"].as_str().context("a leader has an address")?.to_owned();
    let number = stack.dir.metanode_addrs().iter().position(|a| *a == addr).context("a metanode of ours")?;
    Ok((addr, number))
}

/// Gives the volume so many empty files, through a mount that sends many at once to the partitions.
#[allow(clippy::disallowed_methods)] // real processes live in real time
fn prefill(stack: &mut Stack, files: u64) -> Result<()> {
    let begin = Instant::now();
    let client = stack.mount_supervised("work", &["--no-protect"], &[])?;
    let top = stack.at(client).join("fill");
    fs::create_dir(&top)?;
    let fill = |thread: usize| -> io::Result<()> {
        for first in (0..files).step_by(DIRECTORY_FILES as usize).skip(thread).step_by(THREADS) {
            let dir = top.join(first.to_string());
            fs::create_dir(&dir)?;
            (first..files.min(first + DIRECTORY_FILES))
                .try_for_each(|n| File::create(dir.join(n.to_string())).map(drop))?;
        }
        Ok(())
    };
    std::thread::scope(|threads| {
        let fillers: Vec<_> = (0..THREADS).map(|n| threads.spawn(move || fill(n))).collect();
        fillers.into_iter().try_for_each(|filler| filler.join().expect("no panic"))
    })?;
    stack.clients[client].stop()?;
    eventually(SOON, || {
        let volume: Value = serde_json::from_str(&stack.fusefs(&["volume", "show", "work", "--json"])?)?;
        Ok(volume["usage"]["inodes"].as_u64() > Some(files))
    })?;
    println!("{files} files are made after {:.1} s", begin.elapsed().as_secs_f64());
    Ok(())
}

/// Kills a metanode for good, and waits until the masters have made its replicas anew.
#[allow(clippy::disallowed_methods)] // real processes live in real time
fn lose(stack: &mut Stack, addr: &str, number: usize) -> Result<()> {
    let there = |all: &[Value]| all.iter().flat_map(members).filter(|m| m["addr"] == addr).count();
    let had = there(&partitions(stack)?);
    ensure!(stack.servers.metanodes[number].kill(), "it was not running");
    fs::remove_dir_all(stack.dir.metanode_dir(number))?;
    eventually(SOON, || {
        let all = partitions(stack)?;
        Ok(there(&all) < had || all.iter().any(|p| !p["moving"].is_null()))
    })?;
    let begin = Instant::now();
    eventually(SOON, || is_whole(stack, &[addr]))?;
    println!("the repair of {had} replicas took {:.1} s, after the grace", begin.elapsed().as_secs_f64());
    Ok(())
}

/// Waits until nothing is wrong.
fn is_well_again(stack: &Stack) -> Result<()> {
    eventually(SOON, || {
        stack.fusefs(&["status"])?; // it fails while there are problems
        is_whole(stack, &[])
    })
}

/// No other metanode is left that could take a replica, so the damaged ones are refilled in their place.
fn damage(stack: &mut Stack) -> Result<()> {
    let (addr, number) = some_leader(stack)?;
    flip_a_record(stack, number)?;
    let applied = |stack: &Stack| -> Result<u64> {
        let own = partitions(stack)?.iter().flat_map(members).filter(|m| m["addr"] == *addr).collect::<Vec<_>>();
        Ok(own.iter().filter_map(|m| m["applied"].as_u64()).sum())
    };
    // What the masters know of it may be from before the kill.
    let before = applied(stack)?;
    eventually(SOON, || Ok(applied(stack)? > before))?;
    is_well_again(stack)
}

fn restart(server: &mut Child) -> Result<()> {
    let ended = server.stop().context("it was not running")?;
    ensure!(ended.success(), "{} ended with {ended}: {}", server.name(), server.log_tail());
    server.start()?;
    server.wait_http("/readyz")
}

fn phases(stack: &mut Stack, load: &Load) -> Result<Vec<String>> {
    measured(load, "everything runs", || Ok(()))?;
    let (lost, first) = some_leader(stack)?;
    measured(load, "a metanode dies with its disk", || lose(stack, &lost, first))?;
    let (drained, second) = some_leader(stack)?;
    measured(load, "another one is drained", || {
        stack.fusefs(&["node", "drain", &drained])?;
        eventually(SOON, || is_whole(stack, &[&lost, &drained]))?;
        stack.fusefs(&["node", "drain", &drained, "--wait"]).map(drop)
    })?;
    measured(load, "the first one returns empty", || {
        stack.servers.metanodes[first].start()?;
        eventually(SOON, || Ok(stack.status()?.contains(&format!("fusefs node replace {lost}"))))?;
        for removed in [1, 0] {
            let done: Value = serde_json::from_str(&stack.fusefs(&["node", "replace", &lost, "--wait", "--json"])?)?;
            ensure!(done["old"].as_array().map(Vec::len) == Some(removed), "{done}");
        }
        is_well_again(stack)
    })?;
    measured(load, "both are removed", || {
        let remove = |node: &str| -> Result<String> {
            let done: Value = serde_json::from_str(&stack.fusefs(&["node", "remove", node, "--json"])?)?;
            done["node"].as_str().map(str::to_owned).with_context(|| format!("{done}"))
        };
        let ids = [remove(&lost)?, remove(&drained)?];
        eventually(SOON, || {
            let left = stack.fusefs(&["node", "list"])?;
            ensure!(!left.contains(lost.as_str()) && !left.contains(drained.as_str()), "{left}");
            Ok(true)
        })?;
        ids.iter().try_for_each(|id| remove(id).map(drop)).context("a second time")?;
        ensure!(remove(&lost).is_err(), "an address that is not known counts as removed");
        for n in [first, second] {
            stack.servers.metanodes[n].stop();
        }
        Ok(())
    })?;
    measured(load, "a metanode has a damaged record", || damage(stack))?;
    measured(load, "each master is restarted", || {
        (0..SHAPE.masters).try_for_each(|n| restart(&mut stack.servers.masters[n]).and_then(|()| is_well_again(stack)))
    })?;
    measured(load, "each metanode is restarted", || {
        let mut left = (0..SHAPE.metanodes).filter(|n| ![first, second].contains(n));
        left.try_for_each(|n| restart(&mut stack.servers.metanodes[n]).and_then(|()| is_well_again(stack)))
    })?;
    Ok(Vec::new())
}

/// Has applications work on the volume `work` while the phases go on, and compares what they have written then, through
/// a mount without caches. The phases return the flags with which commands reach the cluster afterwards.
pub fn under_load(mut stack: Stack, phases: impl FnOnce(&mut Stack, &Load) -> Result<Vec<String>>) -> Result<()> {
    let client = stack.mount_supervised("work", &["--no-protect"], &[])?;
    eventually(SOON, || is_whole(&stack, &[]))?;
    let (at, load) = (stack.at(client).to_path_buf(), Load::default());
    let (models, flags) = std::thread::scope(|threads| -> Result<(Vec<Model>, Vec<String>)> {
        let worker = |n: usize| {
            let (load, dir) = (&load, at.join(format!("t{n}")));
            threads.spawn(move || load.work(n, &dir))
        };
        let workers: Vec<_> = (0..THREADS).map(worker).collect();
        let judged = phases(&mut stack, &load);
        load.over.store(true, Relaxed);
        if judged.is_err() && eventually(CALL_MAX, || Ok(workers.iter().all(|w| w.is_finished()))).is_err() {
            // System calls that hang end with the mount. Otherwise this test would wait for them for ever.
            stack.clients[client].kill();
        }
        let ended = workers.into_iter().map(|w| w.join().map_err(|_| anyhow::anyhow!("a worker panicked"))?);
        let models = ended.collect::<Result<Vec<_>>>();
        match (judged, models) {
            (Ok(flags), models) => Ok((models?, flags)),
            (Err(phase), Ok(_)) => Err(phase),
            // The phase saw only that an application does not go on.
            (Err(phase), Err(application)) => Err(application.context(format!("{phase:#}"))),
        }
    })?;
    // The next mount has nothing in its caches.
    stack.clients[client].stop()?;
    drop_caches();
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let again = stack.mount("work", &flags)?;
    let mut files = 0;
    for (name, wanted) in models.iter().flatten() {
        let name = stack.at(again).join(name.strip_prefix(&at)?);
        ensure!(fs::read(&name)? == *wanted, "{} has other bytes than were written", name.display());
        files += 1;
    }
    stack.fusefs(&[&["fsck", "work"], &flags[..]].concat())?;
    println!("{files} files are as they were written");
    Ok(())
}

/// Checks: SEMANTICS server-failures.
#[test]
fn lost_drained_and_restarted_servers_are_no_matter_for_applications() -> Result<()> {
    let inodes = std::env::var("FUSEFS_HEAL_INODES").map_or(Ok(INODES), |n| n.parse())?;
    let mut stack = Stack::start_with(SHAPE, ENV)?;
    stack.fusefs(&["volume", "create", "work"])?;
    prefill(&mut stack, inodes)?;
    under_load(stack, phases)
}

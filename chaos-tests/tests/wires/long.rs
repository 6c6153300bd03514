//! The faults that only the long form plays.

use super::{ALL, Faults, LINES, MASTERS, METANODES, NAMED, PACE, Row, Seen, WORKS, seconds};
use crate::disks::{fill, flip_a_record};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{
        mounted::http_get,
        nemesis::pause,
        now_ns,
        proxy::{GateMode, Spoil},
    },
    stack::{drop_caches, eventually},
    wires::End::{self, Master, Metanode},
};
use fusefs_local_cluster::Child;
use std::{
    fs,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

/// How long these faults last at least.
const HELD: Duration = Duration::from_secs(10);
/// A client is called silent after its lease.
const LEASE: Duration = Duration::from_secs(20);
const HOUR_MS: i64 = 3_600_000;
/// Metanodes that are killed one after the other.
const KILLS: usize = 6;
/// Files that are read while responses are spoiled: at `PACE` they last longer than the fault.
const COLD_FILES: usize = 150;
/// What status says of a disk without room.
const NO_ROOM: &str = "MiB are free for its data directory";

/// Full disks come last: their servers stay on file systems in memory.
pub const ROWS: &[(&str, Row)] = &[
    ("2 of 100 packets are lost", |f| f.loses("0.02", HELD)),
    ("the answer to each first PUT is lost", |f| f.spoiled(Spoil::LostPut, "store failed")),
    ("each first GET has a flipped bit", |f| f.spoiled_reads(Spoil::FlippedGet, "other bytes than were stored")),
    ("each first GET is cut", |f| f.spoiled_reads(Spoil::CutGet, "store failed")),
    ("the leading master is stopped", |f| f.a_master_stops()),
    ("the leading master's disk takes 300 ms for a sync", |f| f.a_master_is_slow()),
    ("all servers are restarted in turn", |f| f.rolling_restart()),
    ("a metanode is killed every 4 s", |f| f.nodes_are_killed()),
    ("all processes of the mount are stopped", |f| f.the_client_sleeps()),
    ("a leading metanode's clock is an hour ahead", |f| f.wrong_clock(HOUR_MS, "min ahead of")),
    ("a leading metanode's clock is an hour behind", |f| f.wrong_clock(-HOUR_MS, "min behind")),
    ("a bit of a metanode's log is flipped", |f| f.damaged_log()),
    ("the disks of all masters are full", |f| f.full(&(0..MASTERS).map(Master).collect::<Vec<_>>())),
    ("the disk of one metanode is full", |f| f.full(&[Metanode(0)])),
    ("the disks of all metanodes are full", |f| f.full(&(0..METANODES).map(Metanode).collect::<Vec<_>>())),
];

impl Faults<'_> {
    /// A server's process and data directory.
    fn server(&mut self, which: End) -> Result<(&mut Child, PathBuf)> {
        match which {
            Master(m) => Ok((&mut self.stack.servers.masters[m], self.stack.dir.master_dir(m))),
            Metanode(n) => Ok((&mut self.stack.servers.metanodes[n], self.stack.dir.metanode_dir(n))),
            other => anyhow::bail!("{other:?} is no server of ours"),
        }
    }

    fn spoiled(&self, how: Spoil, says: &str) -> Result<Seen> {
        self.store(GateMode::Spoils(how), says, ALL, HELD)
    }

    /// The applications read what the mount has just written, from its memory. So one more reads files of a client
    /// process that is gone.
    fn spoiled_reads(&self, how: Spoil, says: &str) -> Result<Seen> {
        let file = |n: usize| (self.stack.at(0).join(format!("{how:?}-{n}")), format!("file {n}\n").repeat(LINES));
        (0..COLD_FILES).map(file).try_for_each(|(path, text)| fs::write(path, text))?;
        self.kill_the_client()?;
        drop_caches();
        self.work.forget_times();
        let (files, over): (Vec<_>, _) = ((0..COLD_FILES).map(file).collect(), AtomicBool::new(false));
        let read = || -> Result<()> {
            for (path, text) in files.iter().take_while(|_| !over.load(Relaxed)) {
                ensure!(fs::read_to_string(path)? == *text, "{} has other bytes", path.display());
                pause(PACE);
            }
            Ok(())
        };
        let seen = std::thread::scope(|scope| {
            let reader = scope.spawn(read);
            let seen = self.spoiled(how, says);
            over.store(true, Relaxed);
            reader.join().ok().context("the reader panicked")?.and(seen)
        });
        files.iter().try_for_each(|(path, _)| fs::remove_file(path))?;
        seen
    }

    fn a_master_stops(&self) -> Result<Seen> {
        let master = self.leading_master()?;
        let words = [&*self.addr(Master(master))?, "masters unreachable"];
        Self::stopped(&[self.pid(Master(master))?], || self.lasts(&words, ALL, HELD))
    }

    fn a_master_is_slow(&self) -> Result<Seen> {
        let master = Master(self.leading_master()?);
        let (addr, begin) = (self.addr(master)?, now_ns());
        // Working mounts give masters nothing to write.
        let command = format!("'{}' store set-default main", self.stack.program().display());
        self.injected(&self.disks, master, 300, || {
            eventually(NAMED, || {
                ensure!(self.shell.run(&command)?.1, "{command} fails");
                Ok(self.status()?.lines().any(|line| line.contains(&addr) && line.contains("is slow")))
            })?;
            let named = seconds(begin);
            self.work.goes_on(ALL)?;
            Ok(named)
        })
    }

    /// Waits until status misses a server that has ended; returns the seconds that it took.
    fn misses(&self, server: End) -> Result<f64> {
        let how = if matches!(server, Master(_)) { "masters unreachable" } else { "has been unresponsive" };
        self.lasts(&[&self.addr(server)?, how], ALL, Duration::ZERO)
    }

    /// Ends these servers one after the other, and starts each again when status misses it.
    fn in_turn(&mut self, servers: impl Iterator<Item = End>, end: fn(&mut Child) -> bool) -> Result<Seen> {
        let mut seen = Seen { named: 0.0, hits: 0 };
        for server in servers {
            seen.hits += u64::from(end(self.server(server)?.0));
            let named = self.misses(server);
            let (child, _) = self.server(server)?;
            child.start()?;
            child.wait_http("/readyz")?;
            seen.named = seen.named.max(named?);
        }
        Ok(seen)
    }

    fn rolling_restart(&mut self) -> Result<Seen> {
        self.in_turn((0..METANODES).map(Metanode).chain((0..MASTERS).map(Master)), |child| child.stop().is_some())
    }

    /// Status misses a metanode after 3 s, and it takes another one to start.
    fn nodes_are_killed(&mut self) -> Result<Seen> {
        self.in_turn((0..KILLS).map(|n| Metanode(n % METANODES)), Child::kill)
    }

    /// As on a machine that is suspended for longer than a lease.
    fn the_client_sleeps(&self) -> Result<Seen> {
        let all = self.stack.clients[0].processes();
        let pids = [all.supervisor, all.keeper, all.client].into_iter().collect::<Option<Vec<u32>>>();
        let pids = pids.context("a process of the mount is missing")?;
        Self::stopped(&pids, || self.says(&["client ", "unresponsive; its session"], LEASE + NAMED))
    }

    fn wrong_clock(&self, ms: i64, says: &str) -> Result<Seen> {
        let node = Metanode(self.busiest()?);
        let words = [&*self.addr(node)?, says];
        self.injected(&self.clocks, node, ms, || {
            let named = self.lasts(&words, ALL, HELD)?;
            let text = http_get(words[0], "/metrics")?;
            let offset = text.lines().find_map(|line| line.strip_prefix("fusefs_clock_offset_seconds "));
            let offset: f64 = offset.context("no gauge")?.parse()?;
            ensure!((offset - ms as f64 / 1e3).abs() < 1.0, "its gauge shows {offset} s");
            Ok(named)
        })
    }

    /// Status names the metanode while it is down. Its replica is rebuilt too fast to be seen there.
    fn damaged_log(&mut self) -> Result<Seen> {
        let node = self.busiest()?;
        self.stack.servers.metanodes[node].kill();
        let named = self.misses(Metanode(node));
        flip_a_record(self.stack, node)?;
        let log = fs::read_to_string(self.stack.servers.metanodes[node].log())?;
        let hits = log.matches("the log is damaged").count() as u64;
        Ok(Seen { named: named?, hits })
    }

    /// Metanodes without room refuse new files: applications get ENOSPC then, and no other error.
    fn full(&mut self, servers: &[End]) -> Result<Seen> {
        let mut dirs = Vec::new();
        for server in servers {
            let mut small = std::mem::take(&mut self.small);
            let (child, dir) = self.server(*server)?;
            let moved = if small.has(&dir) { Ok(()) } else { small.move_server(child, &dir) };
            self.small = small;
            moved?;
            self.says(&["no problems"], WORKS)?;
            dirs.push(dir);
        }
        self.work.goes_on(ALL)?;
        self.work.forget_times();
        let refuses = matches!(servers, [Metanode(_), ..]);
        self.work.may_be_full.store(refuses, Relaxed);
        let (fillers, before) = (dirs.iter().map(|dir| fill(dir)).collect::<Result<Vec<_>>>()?, self.work.refused());
        let lasted = servers.iter().try_fold(0.0, |named: f64, server| {
            Ok::<_, anyhow::Error>(named.max(self.says(&[&self.addr(*server)?, NO_ROOM], NAMED)?))
        });
        let held = self.lasts(&[NO_ROOM], ALL, HELD);
        fillers.iter().try_for_each(fs::remove_file)?;
        let (named, refused) = (held.and(lasted)?, self.work.refused() - before);
        println!("{refused} rounds got ENOSPC:");
        ensure!(refused > 0 || servers.len() < METANODES || !refuses, "full metanodes refuse nothing");
        Ok(Seen { named, hits: fillers.len() as u64 })
    }
}

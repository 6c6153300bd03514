//! How much CPU the processes that serve a file system have used.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))] // other systems do not tell

use crate::InvalidRequest;
use anyhow::Result;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

/// CPU time of processes since each began.
pub type CpuTimes = BTreeMap<u32, Duration>;

/// Processes by their command: `NAME [ARGUMENT ...]`, or `NAME*` for all programs that begin so.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Program {
    name: String,
    arguments: Vec<String>,
}

impl Program {
    fn parse(text: &str) -> Result<Program> {
        let mut words = text.split_ascii_whitespace().map(str::to_owned);
        let Some(name) = words.next() else { return Err(InvalidRequest(format!("`{text}` names no process")).into()) };
        Ok(Program { name, arguments: words.collect() })
    }

    fn fits(&self, process: &Process) -> bool {
        let Some((command, arguments)) = process.words.split_first() else { return false };
        // Servers that say in their command what they do have a colon behind their name.
        let name = command.rsplit('/').next().unwrap_or_default().trim_end_matches(':');
        let named = match self.name.strip_suffix('*') {
            Some(beginning) => name.starts_with(beginning),
            None => name == self.name,
        };
        named && self.arguments.iter().all(|word| arguments.contains(word))
    }
}

/// A process that runs.
#[derive(Debug)]
struct Process {
    pid: u32,
    parent: u32,
    /// Its command line.
    words: Vec<String>,
}

impl Process {
    /// From `/proc/PID/stat` and `/proc/PID/cmdline`.
    fn read(pid: u32, stat: &[u8], command: &[u8]) -> Option<Process> {
        // The name in parentheses may hold anything. Behind it are the state and the parent.
        let stat = String::from_utf8_lossy(stat);
        let parent = stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(1)?.parse().ok()?;
        let command = String::from_utf8_lossy(command).replace('\0', " ");
        Some(Process { pid, parent, words: command.split_ascii_whitespace().map(str::to_owned).collect() })
    }
}

/// The processes of a file system: some, and all that these have started.
#[derive(Clone, Debug, Default)]
pub struct Servers {
    pids: Vec<u32>,
    programs: Vec<Program>,
}

impl Servers {
    /// Processes by their commands.
    pub fn named(commands: &[String]) -> Result<Servers> {
        let programs = commands.iter().map(|text| Program::parse(text)).collect::<Result<_>>()?;
        Ok(Servers { pids: Vec::new(), programs })
    }

    /// Those of the mount of fusefs at this mount point, and others by their commands. `fusefs dev` has started its
    /// masters and metanodes.
    pub fn of_mount(point: Option<&Path>, commands: &[String]) -> Result<Servers> {
        Ok(Servers { pids: point.map(mount_processes).unwrap_or_default(), ..Servers::named(commands)? })
    }

    /// The process `own` and what it starts make the load, and do not count.
    fn among(&self, all: &[Process], own: u32) -> BTreeSet<u32> {
        let others = || all.iter().filter(|process| process.pid != own);
        let named = others().filter(|process| self.programs.iter().any(|program| program.fits(process)));
        let mut found: BTreeSet<u32> = self.pids.iter().copied().chain(named.map(|process| process.pid)).collect();
        loop {
            let started = others().filter(|process| found.contains(&process.parent)).map(|process| process.pid);
            let new: Vec<u32> = started.filter(|pid| !found.contains(pid)).collect();
            if new.is_empty() {
                return found;
            }
            found.extend(new);
        }
    }

    /// What they have used until now. Empty = that is not known.
    pub fn used(&self) -> CpuTimes {
        if self.pids.is_empty() && self.programs.is_empty() {
            return CpuTimes::new();
        }
        self.among(&processes(), std::process::id()).into_iter().filter_map(|pid| Some((pid, cpu_time(pid)?))).collect()
    }

    /// What they have used since they were asked before.
    pub fn used_since(&self, before: &CpuTimes) -> Option<Duration> {
        let now = self.used();
        (!now.is_empty()).then(|| difference(before, &now))
    }
}

/// A process that is new has used all of its time since.
fn difference(before: &CpuTimes, now: &CpuTimes) -> Duration {
    now.iter().map(|(pid, time)| time.saturating_sub(before.get(pid).copied().unwrap_or_default())).sum()
}

#[cfg(target_os = "linux")]
fn processes() -> Vec<Process> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let read = |entry: std::fs::DirEntry| {
        let (pid, at) = (entry.file_name().to_str()?.parse().ok()?, entry.path());
        // It may have ended by now.
        Process::read(pid, &std::fs::read(at.join("stat")).ok()?, &std::fs::read(at.join("cmdline")).ok()?)
    };
    entries.filter_map(read).collect()
}

/// In nanoseconds and with threads that have ended, which no file in `/proc` has.
#[cfg(target_os = "linux")]
fn cpu_time(pid: u32) -> Option<Duration> {
    let pid = nix::unistd::Pid::from_raw(i32::try_from(pid).ok()?);
    let clock = nix::time::clock_getcpuclockid(pid).ok()?;
    nix::time::clock_gettime(clock).ok().map(Duration::from)
}

/// Client, supervisor and keeper of a mount of this user; none = that is no such mount.
#[cfg(target_os = "linux")]
fn mount_processes(point: &Path) -> Vec<u32> {
    use fusefs_mount_host::{control, dirs, sys};
    use std::os::fd::AsFd;
    let client = dirs::connect_client(point).and_then(|socket| sys::peer(socket.as_fd()));
    let others = dirs::find(point).pop().map(|runtime| control::processes(&runtime)).unwrap_or_default();
    let all = [client.ok().map(|(pid, _)| pid), others.client, others.supervisor, others.keeper];
    all.into_iter().flatten().filter(|pid| *pid > 0).collect() // 0 = in a namespace that this process does not see
}

#[cfg(not(target_os = "linux"))]
fn processes() -> Vec<Process> {
    Vec::new()
}

#[cfg(not(target_os = "linux"))]
fn cpu_time(_: u32) -> Option<Duration> {
    None
}

#[cfg(not(target_os = "linux"))]
fn mount_processes(_: &Path) -> Vec<u32> {
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: u32, parent: u32, command: &str) -> Process {
        let stat = format!("{pid} (odd) name) S {parent} {pid} {pid} 0 -1 4194560 61 0 0 0 7 8 0 0 20 0 1 0 99 1 2");
        Process::read(pid, stat.as_bytes(), command.replace(' ', "\0").as_bytes()).unwrap()
    }

    fn found(commands: &[&str], pids: &[u32]) -> Vec<u32> {
        let all = [
            process(1, 0, "/sbin/init"),
            process(20, 1, "fusefs dev --processes /mnt/a"),
            process(19, 20, "/usr/bin/fusefs master --listen 127.0.0.1:7000"),
            process(22, 20, "/usr/bin/fusefs metanode --master 127.0.0.1:7000"),
            process(30, 1, "redis-server 127.0.0.1:6379"),
            process(31, 1, "redis-server 127.0.0.1:6380"),
            process(40, 1, "/usr/sbin/mfsmaster -f start"),
            process(41, 1, "/usr/sbin/mfschunkserver -f start"),
            process(42, 41, "helper"),
            process(50, 1, "fusefs bench /mnt/a"),
            process(51, 50, "tar -xf a.tar"),
        ];
        let commands: Vec<String> = commands.iter().map(|text| (*text).to_owned()).collect();
        let servers = Servers { pids: pids.to_vec(), ..Servers::named(&commands).unwrap() };
        servers.among(&all, 50).into_iter().collect()
    }

    #[test]
    fn a_command_names_processes_and_what_they_have_started() {
        assert_eq!(found(&[], &[20]), [19, 20, 22], "a cluster of `fusefs dev`");
        assert_eq!(found(&["redis-server 127.0.0.1:6380"], &[]), [31]);
        assert_eq!(found(&["mfs*"], &[]), [40, 41, 42]);
        assert_eq!(found(&["fusefs master", "redis-server"], &[]), [19, 30, 31], "`--master` is another word");
        assert_eq!(found(&["fusefs"], &[]), [19, 20, 22], "the load is not the server's");
        assert_eq!(found(&["mfs", "init 1"], &[]), [0; 0]);
        assert_eq!(Program::parse(" ").unwrap_err().to_string(), "` ` names no process");
    }

    #[test]
    fn what_was_used_before_does_not_count() {
        let ms = Duration::from_millis;
        let before = CpuTimes::from([(1, ms(500)), (2, ms(70)), (3, ms(9))]);
        // 2 has ended, 3 is another process by now, and 4 is new.
        let now = CpuTimes::from([(1, ms(530)), (3, ms(4)), (4, ms(6))]);
        assert_eq!(difference(&before, &now), ms(36));
        assert_eq!(Servers::default().used_since(&CpuTimes::new()), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_cpu_of_another_process_is_known() {
        // Some seconds of work. It ends by itself, also when this test is killed.
        let work = "n=0; while [ $n -lt 5000000 ]; do n=$((n + 1)); done";
        let mut busy = std::process::Command::new("sh").args(["-c", work]).spawn().unwrap();
        let servers = Servers { pids: vec![busy.id()], programs: Vec::new() };
        let (begun, enough, mut used) = (servers.used(), Some(Duration::from_millis(2)), None);
        while used < enough && busy.try_wait().unwrap().is_none() {
            used = servers.used_since(&begun);
        }
        busy.kill().unwrap();
        busy.wait().unwrap();
        assert!(used >= enough, "{used:?}");
    }
}

//! The mount of `fusefs dev` under kills, for root and for an ordinary user.

use super::{SOON, privacy, stop};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    stack::eventually,
    users::{Running, User, UserMachine, guards_supervisor, processes},
};
use nix::{
    sys::signal::{Signal, kill, killpg},
    unistd::Pid,
};

/// An application that holds a file open across a fault: it says `ready`, and continues when the pipe `go` has a line.
/// Nothing is synced, and no descriptor of the file is closed before the end, which would commit it.
const HOLDER: &str = "set -e; mkfifo go; mkdir m/d $(seq -f m/d/%g 50)
    exec 3>m/held; exec perl -e '
        open(my $f, q(>&=3)) or die $!; syswrite($f, q(one )) or die $!; print STDERR q(ready);
        open(my $go, q(<go)) or die $!; <$go>; syswrite($f, q(two)) or die $!; close($f) or die $!'";
/// Succeeds if the names of [`HOLDER`] are there, and prints its file.
const CHECK: &str = "test $(ls m/d | wc -l) = 50 && cat m/held";

/// A user with a terminal.
struct Developer<'a> {
    machine: &'a UserMachine,
    user: User<'a>,
}

fn as_user(test: impl FnOnce(&Developer<'_>) -> Result<()>) -> Result<()> {
    let machine = UserMachine::new(&["ann"])?;
    Developer { user: machine.user(0), machine: &machine }.run(test)
}

fn as_root(test: impl FnOnce(&Developer<'_>) -> Result<()>) -> Result<()> {
    let machine = UserMachine::new(&["ann"])?;
    let mut user = machine.user(0);
    user.uid = 0;
    Developer { user, machine: &machine }.run(test)
}

impl Developer<'_> {
    fn run(&self, test: impl FnOnce(&Developer<'_>) -> Result<()>) -> Result<()> {
        test(self)?;
        eventually(SOON, || Ok(self.find("").is_empty())).context("processes are left")?;
        self.machine.is_clean()
    }

    /// Starts `fusefs dev` in a process group of its own, as a shell does, with `before` in front of it.
    fn launch(&self, before: &[&str], args: &[&str]) -> Result<Running> {
        let (program, data) = (self.machine.program()?, self.user.home.join("data"));
        let dev = [program.to_str().context("path")?, "dev", "--data-dir", data.to_str().context("path")?];
        self.user.start("setsid", &[before, &dev, args].concat(), &[])
    }

    fn dev(&self, args: &[&str]) -> Result<Running> {
        let mut dev = self.launch(&[], args)?;
        dev.wait_for("Ctrl-C unmounts")?;
        Ok(dev)
    }

    /// Processes of this test whose command line has these words.
    fn find(&self, words: &str) -> Vec<Pid> {
        let home = self.user.home.display().to_string();
        // Root's keeper names only its socket, whose directory is named by a hash of the mount point.
        let network = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
        let keeper = |pid: u32, line: &str| line.contains(" keeper ") && network(&pid.to_string()) == network("self");
        let all = processes(self.user.uid).into_iter();
        let ours = all.filter(|(pid, line)| (line.contains(&home) || keeper(*pid, line)) && line.contains(words));
        ours.map(|(pid, _)| Pid::from_raw(pid as i32)).collect()
    }

    fn one(&self, words: &str) -> Result<Pid> {
        self.find(words).pop().with_context(|| format!("no process with {words:?}"))
    }

    /// Signals the command's process group, as a terminal does.
    fn signal_group(&self, signal: Signal) -> Result<()> {
        Ok(killpg(self.one(" dev --data-dir ")?, signal)?)
    }

    fn holder(&self) -> Result<Running> {
        let mut holder = self.user.start("sh", &["-c", HOLDER], &[])?;
        holder.wait_for("ready")?;
        Ok(holder)
    }

    fn release(&self, holder: Running) -> Result<()> {
        self.user.sh("timeout 20 sh -c 'echo >go'")?;
        let (status, said) = holder.end()?;
        ensure!(status.success(), "the application saw an error: {said}");
        Ok(())
    }

    fn holds(&self, text: &str) -> Result<()> {
        let found = self.user.sh(CHECK)?;
        ensure!(found == text, "the file holds {found:?}, not {text:?}");
        Ok(())
    }
}

fn kill_command(dev: Running) -> Result<()> {
    dev.signal(Signal::SIGKILL)?;
    dev.end().map(drop)
}

fn unmounted(dev: Running) -> Result<()> {
    let (status, said) = dev.end()?;
    ensure!(status.success() && said.ends_with("unmounted\n"), "{status}: {said}");
    Ok(())
}

fn kills_of_the_mount_are_pauses(d: &Developer<'_>) -> Result<()> {
    let mut dev = d.dev(&["m"])?;
    let holder = d.holder()?;
    for (victim, replacement) in [(" client ", " client "), (" keeper ", " keeper "), (" mount ", " adopt ")] {
        let pid = d.one(victim)?;
        kill(pid, Signal::SIGKILL)?;
        // A process that is still starting holds nothing, and one of the three must hold the mount.
        eventually(SOON, || Ok(d.one(replacement)? != pid && guards_supervisor(d.one(" keeper ")?)))
            .with_context(|| dev.said())?;
    }
    dev.wait_for("the client ended")?;
    d.release(holder)?;
    stop(dev)?;
    let dev = d.dev(&["m"])?;
    d.holds("one two")?;
    stop(dev).map(drop)
}

#[test]
fn a_killed_client_is_a_pause_for_root() -> Result<()> {
    as_root(kills_of_the_mount_are_pauses)
}

#[test]
fn a_killed_client_is_a_pause_for_a_user() -> Result<()> {
    as_user(kills_of_the_mount_are_pauses)
}

fn the_same_command_resumes(d: &Developer<'_>, args: &[&str]) -> Result<()> {
    let dev = d.dev(args)?;
    let holder = d.holder()?;
    kill_command(dev)?;
    let dev = d.dev(args)?;
    // Once more, and the client dies while there is no cluster.
    kill_command(dev)?;
    kill(d.one(" client ")?, Signal::SIGKILL)?;
    let dev = d.dev(args)?;
    d.release(holder)?;
    stop(dev)?;
    let dev = d.dev(args)?;
    d.holds("one two")?;
    stop(dev).map(drop)
}

/// Checks: SEMANTICS authentication.
#[test]
fn the_mount_of_a_killed_dev_sends_nothing_to_another_user_on_its_port() -> Result<()> {
    as_user(|d| {
        let dev = d.dev(&["m"])?;
        let (holder, said) = (d.holder()?, dev.said());
        let master = said.split_once("http://").and_then(|(_, url)| url.split('/').next()).context("no address")?;
        kill_command(dev)?;
        let connections = privacy::received(d.user.uid + 1, master, |count| eventually(SOON, || Ok(count() >= 4)))?;
        let dev = d.dev(&["m"])?;
        d.release(holder)?;
        stop(dev)?;
        ensure!(privacy::has_sent_nothing(&connections), "{connections:?}");
        Ok(())
    })
}

#[test]
fn the_same_command_resumes_the_mount_of_a_killed_dev_for_root() -> Result<()> {
    as_root(|d| the_same_command_resumes(d, &["m", "--processes"]))
}

#[test]
fn the_same_command_resumes_the_mount_of_a_killed_dev_for_a_user() -> Result<()> {
    as_user(|d| the_same_command_resumes(d, &["m", "--cache-mib", "64"]))
}

#[test]
fn dev_and_a_copy_of_it_each_replay_their_journal_when_every_process_was_killed() -> Result<()> {
    as_user(|d| {
        let dev = d.dev(&["m"])?;
        let holder = d.holder()?;
        let all = d.find("");
        for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
            all.iter().try_for_each(|pid| kill(*pid, signal))?;
        }
        dev.end()?;
        d.user.sh("cp -a --sparse=always data copy")?;
        let program = d.machine.program()?.display().to_string();
        let mut copy = d.user.start(&program, &["dev", "n", "--data-dir", "copy"], &[])?;
        copy.wait_for("Ctrl-C unmounts")?;
        ensure!(d.user.sh("cat n/held")? == "one ", "the copy has not replayed its journal");
        stop(copy)?;
        let dev = d.dev(&["m"])?;
        d.holds("one ")?;
        drop(holder);
        stop(dev).map(drop)
    })
}

#[test]
fn another_dev_command_replaces_the_mount_of_a_killed_one() -> Result<()> {
    as_user(|d| {
        let dev = d.dev(&["m"])?;
        let holder = d.holder()?;
        kill_command(dev)?;
        let dev = d.dev(&["m", "--read-only"])?;
        drop(holder);
        d.holds("one ")?;
        ensure!(d.user.sh_fails("touch m/f")?.contains("Read-only"));
        kill_command(dev)?;
        let dev = d.dev(&["n"])?;
        d.user.sh("test -s n/held && rmdir m")?;
        // A mount in use is left alone.
        let program = d.machine.program()?.display().to_string();
        let said = d.user.sh_fails(&format!("{program} dev n --data-dir other"))?;
        d.user.sh("test -s n/held").context(said)?;
        kill_command(dev)?;
        d.user.sh("rm -r data")?;
        let dev = d.dev(&["n"])?;
        d.user.sh("test ! -e n/held && echo new >n/new")?;
        stop(dev).map(drop)
    })
}

#[test]
fn the_terminal_ends_dev_after_its_last_changes_are_written() -> Result<()> {
    as_root(|d| {
        for (signal, args) in [(Signal::SIGINT, &["m", "--processes"][..]), (Signal::SIGHUP, &["m"])] {
            let dev = d.dev(args)?;
            d.user.sh("rm -rf go m/d m/held")?;
            let holder = d.holder()?;
            d.signal_group(signal)?;
            // A busy mount is detached, and its open files keep working.
            eventually(SOON, || Ok(d.user.try_sh("mountpoint -q m")?.status.code() == Some(32)))?;
            d.release(holder)?;
            unmounted(dev)?;
            let mut dev = d.launch(&["nohup"], args)?;
            dev.wait_for("Ctrl-C unmounts")?;
            dev.signal(Signal::SIGHUP)?;
            d.holds("one two")?;
            d.user.sh(&format!("{} umount m", d.machine.program()?.display()))?;
            unmounted(dev)?;
        }
        Ok(())
    })
}

#[test]
fn dev_mounts_without_a_journal_where_it_cannot_make_one() -> Result<()> {
    as_user(|d| {
        stop(d.dev(&["m"])?)?;
        d.user.sh("rm -r data/mount-dev && touch data/mount-dev")?;
        let mut dev = d.dev(&["m"])?;
        dev.wait_for("this mount has no journal")?;
        ensure!(d.user.sh("echo hello >m/f && cat m/f")? == "hello\n");
        stop(dev).map(drop)
    })
}

#[test]
fn dev_warns_that_an_existing_volume_does_not_move_to_a_bucket() -> Result<()> {
    as_user(|d| {
        stop(d.dev(&["m"])?)?;
        let mut dev = d.dev(&["m", "--s3", "http://127.0.0.1:9/bucket"])?;
        dev.wait_for("--s3 has no effect")?;
        stop(dev).map(drop)
    })
}

#[test]
fn dev_prints_one_json_object_and_takes_options_that_need_a_journal() -> Result<()> {
    as_user(|d| {
        let mut dev = d.launch(&[], &["m", "--json", "--close", "journal", "--umask", "027"])?;
        dev.wait_for("}")?;
        ensure!(d.user.sh("echo hello >m/f && stat -c %a m")? == "750\n");
        let ready: serde_json::Value = serde_json::from_str(&stop(dev)?)?;
        ensure!(ready["volume"] == "dev" && ready["mountpoint"].as_str() == d.user.home.join("m").to_str(), "{ready}");
        Ok(())
    })
}

//! Delegations with real servers and mounts: what they and `--close journal` save, and that applications
//! notice nothing else, whoever dies (`docs/design/delegations.md`).
//!
//! `FUSEFS_SEED=n` repeats the moments at which clients are killed.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, bail, ensure};
use fusefs_chaos_tests::{
    replay::{
        Rng,
        mounted::{Mounted, metric},
        nemesis::{self, Mount, Role},
        now_ns,
    },
    shell::sh,
    stack::{MountedClient, Stack, eventually, scratch},
    tree::{Manifest, differences, manifest},
};
use fusefs_local_cluster::Shape;
use fusefs_mount_host::control::Processes;
use nix::sys::signal::Signal;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread::JoinHandle,
    time::Duration,
};

const SOON: Duration = Duration::from_secs(60);
const DELEGATIONS: &[&str] = &["--no-protect"];
const NO_DELEGATIONS: &[&str] = &["--no-protect", "--no-delegations"];
const QUICK_CLOSE: &[&str] = &["--no-protect", "--close", "journal"];
const JOURNAL: &[&str] = &["--journal-mib", "32"];

/// A cluster with a volume `home`.
fn stack(metanodes: usize) -> Result<Stack> {
    let stack = Stack::start(Shape { masters: 1, metanodes })?;
    stack.fusefs(&["volume", "create", "home"])?;
    Ok(stack)
}

fn json(stack: &Stack, args: &[&str]) -> Result<Value> {
    let text = stack.fusefs(&[args, &["--json"]].concat())?;
    serde_json::from_str(&text).with_context(|| text.clone())
}

/// So many changes in a row that the mount asks for the directory. They leave no name.
pub(crate) fn burst(dir: &Path) -> io::Result<()> {
    (0..16).try_for_each(|_| symlink("x", dir.join("burst")).and_then(|()| fs::remove_file(dir.join("burst"))))
}

/// Whether the partition says that a mount has this directory for itself.
pub(crate) fn is_delegated(stack: &Stack, dir: &Path) -> Result<bool> {
    Ok(json(stack, &["info", &dir.display().to_string()])?["holders"][0]["leased"] == true)
}

/// Makes directories in `parent` until the mount has one for itself. In their first moments partitions give none.
pub(crate) fn own_directory(stack: &Stack, parent: &Path) -> Result<PathBuf> {
    fs::create_dir_all(parent)?;
    let (mut found, mut tries) = (PathBuf::new(), 0);
    eventually(SOON, || {
        found = parent.join(format!("own{tries}"));
        tries += 1;
        fs::create_dir(&found)?;
        burst(&found)?;
        File::create_new(found.join("first"))?;
        File::open(&found)?.sync_all()?; // now its partition knows it
        is_delegated(stack, &found)
    })
    .with_context(|| format!("none of {tries} directories was delegated"))?;
    Ok(found)
}

/// Sum of a counter over the metanodes.
pub(crate) fn total(stack: &Stack, name: &str) -> Result<u64> {
    stack.dir.metanode_addrs().iter().map(|addr| metric(addr, name)).sum()
}

/// Partitions have had the results that were returned to applications, and the volume is sound.
pub(crate) fn judge(stack: &Stack) -> Result<()> {
    let otherwise = stack.differing_replies();
    ensure!(otherwise.is_empty(), "{otherwise:#?}");
    eventually(SOON, || stack.fusefs(&["fsck", "home"]).map(|_| true))
}

/// Small files in directories, with modes of their own, and links.
fn small_files(top: &Path, files: u64) -> Result<()> {
    const IN_DIRECTORY: u64 = 10;
    for n in 0..files {
        let dir = top.join(format!("d{}/s{}", n / IN_DIRECTORY / 8, n / IN_DIRECTORY % 8));
        let file = dir.join(format!("f{n}"));
        if n % IN_DIRECTORY == 0 {
            fs::create_dir_all(&dir)?;
            symlink(format!("f{n}"), dir.join("link"))?;
        }
        fs::write(&file, format!("{n} ").repeat(1 + n as usize * 37 % 500))?;
        fs::set_permissions(&file, Permissions::from_mode(0o600 + n as u32 % 0o200))?;
        if n % IN_DIRECTORY == 5 {
            fs::hard_link(&file, dir.join("second"))?;
        }
    }
    Ok(())
}

/// An archive of a directory, with exact times.
fn archive(dir: &Path) -> Result<String> {
    let file = dir.with_extension("tar").display().to_string();
    sh(dir, "tar", &["--format=posix", "-cf", &file, "."])?;
    Ok(file)
}

/// What was asked and logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Spent {
    /// Calls of a mount to metanodes.
    rpcs: u64,
    /// Raft entries of all partitions.
    entries: u64,
}

impl Spent {
    /// Until now. Waits until nothing is under way.
    fn now(stack: &Stack, mount: &Mounted) -> Result<Spent> {
        let mut last = None;
        eventually(SOON, || {
            let now = Spent { rpcs: mount.counters()?.rpcs, entries: total(stack, "fusefs_raft_entries_total")? };
            Ok(last.replace(now) == Some(now))
        })?;
        last.context("no counts")
    }
    /// What a program costs.
    fn of(stack: &Stack, mount: &Mounted, (dir, program, args): (&Path, &str, &[&str])) -> Result<Spent> {
        let before = Spent::now(stack, mount)?;
        sh(dir, program, args)?;
        let after = Spent::now(stack, mount)?;
        Ok(Spent { rpcs: after.rpcs - before.rpcs, entries: after.entries - before.entries })
    }
    /// This part of it, in percent, is at least what `other` has.
    fn covers(self, percent: u64, other: Spent) -> bool {
        self.rpcs * percent >= other.rpcs * 100 && self.entries * percent >= other.entries * 100
    }
}

const FILES: u64 = 500;

/// What programs cost in new directories of a mount: creates, `tar x` and `rm -rf`.
fn costs(stack: &Stack, mount: &Mounted, archive: &str) -> Result<[Spent; 3]> {
    let top = mount.point.join(mount.point.file_name().context("a name")?);
    let empty = top.join("empty");
    fs::create_dir_all(&empty)?;
    fs::create_dir(top.join("tree"))?;
    let creates = format!("n=0; while [ $n -lt {FILES} ]; do : >$n; n=$((n + 1)); done");
    let programs: [(&Path, &str, &[&str]); 3] = [
        (&empty, "sh", &["-ec", &creates]),
        (&top, "tar", &["-xf", archive, "-C", "tree"]),
        (&top, "rm", &["-rf", "tree"]),
    ];
    let mut out = [Spent::default(); 3];
    for (spent, program) in out.iter_mut().zip(programs) {
        *spent = Spent::of(stack, mount, program)?;
    }
    Ok(out)
}

/// Prints what programs cost without delegations and with them. `rows`: names, and how many percent the second may be.
fn compare_costs(rows: &[(&str, u64)], without: &[Spent], with: &[Spent]) -> Result<()> {
    println!("RPCs and raft entries for 1,000 files, without delegations and with them:");
    let scaled = |n: u64| n * 1_000 / FILES;
    for ((what, percent), (without, with)) in rows.iter().zip(without.iter().zip(with)) {
        let row = [without.rpcs, without.entries, with.rpcs, with.entries].map(scaled);
        println!("  {what:<12}{:>7}{:>7}{:>9}{:>7}", row[0], row[1], row[2], row[3]);
        ensure!(without.rpcs >= FILES, "{what}: not all calls are counted: {without:?}");
        ensure!(without.covers(*percent, *with), "{what}: more than {percent} %: {without:?}, {with:?}");
    }
    Ok(())
}

#[test]
#[ignore = "full: works through a large tree"]
fn a_tree_that_a_mount_makes_costs_fewer_calls_and_commits_with_delegations() -> Result<()> {
    let stack = stack(1)?;
    let local = scratch()?;
    let tree = local.path().join("tree");
    small_files(&tree, FILES)?;
    let archive = archive(&tree)?;
    let mut all = Vec::new();
    for (name, options) in [("without", NO_DELEGATIONS), ("with", DELEGATIONS), ("journal", QUICK_CLOSE)] {
        let mut mount = Mounted::new(&stack, "home", name, &[options, JOURNAL].concat(), &[])?;
        mount.start()?;
        if name != "without" {
            own_directory(&stack, &mount.point.join("own/b"))?;
        }
        all.push(costs(&stack, &mount, &archive)?);
        mount.stop()?;
    }
    // A close waits for its file, but for the last mount. All else is sent at most every 20 ms.
    let rows = [("creates", 50), ("tar x", 75), ("rm -rf", 50)];
    compare_costs(&rows, &all[0], &all[1])?;
    println!("with --close journal:");
    compare_costs(&rows, &all[0], &all[2])?;
    let (with, quick) = (all[1][1], all[2][1]);
    ensure!(with.covers(80, quick), "closes wait: {with:?}, {quick:?}");
    judge(&stack)
}

/// A repository in `$1` with many files in few directories. On the branch `two` half of them are others.
const WIDE_REPOSITORY: &str = r#"
    git init -q -b one "$1"
    cd "$1"
    for d in 0 1 2 3 4 5 6 7 8 9; do
        mkdir d$d
        n=0; while [ $n -lt $2 ]; do echo $d $n >d$d/f$n; n=$((n + 1)); done
    done
    git add -A
    git commit -q -m one
    git checkout -q -b two
    for f in d*/f*[02468]; do echo changed >>$f; done
    git rm -q d*/f*5
    git add -A
    git commit -q -m two
    git checkout -q one"#;

/// Says who commits.
const AUTHOR: &str = "export GIT_AUTHOR_NAME=t GIT_AUTHOR_EMAIL=t@t GIT_COMMITTER_NAME=t GIT_COMMITTER_EMAIL=t@t\n";

#[test]
#[ignore = "full: works through a large tree"]
fn a_tree_that_an_earlier_mount_has_made_costs_fewer_calls_and_commits_with_delegations() -> Result<()> {
    const MODES: [(&str, &[&str]); 2] = [("without", NO_DELEGATIONS), ("with", DELEGATIONS)];
    let stack = stack(1)?;
    let mut maker = Mounted::new(&stack, "home", "maker", &[MODES[0].1, JOURNAL].concat(), &[])?;
    maker.start()?;
    for (name, _) in MODES {
        let top = maker.point.join(name).join("b");
        fs::create_dir_all(&top)?;
        let script = format!("{AUTHOR}{WIDE_REPOSITORY}");
        sh(&top, "sh", &["-ec", &script, "sh", "repository", &(FILES / 10).to_string()])?;
        sh(&top, "cp", &["-r", "repository", "tree"])?;
        fs::remove_dir_all(top.join("tree/.git"))?;
    }
    maker.stop()?;
    let mut all = Vec::new();
    for (name, options) in MODES {
        let mut mount = Mounted::new(&stack, "home", name, &[options, JOURNAL].concat(), &[])?;
        mount.start()?;
        if name == "with" {
            own_directory(&stack, &mount.point.join("own/b"))?;
        }
        let top = mount.point.join(name).join("b");
        let repository = top.join("repository");
        all.push([
            Spent::of(&stack, &mount, (&repository, "git", &["checkout", "-q", "two"]))?,
            Spent::of(&stack, &mount, (&top, "rm", &["-rf", "tree"]))?,
        ]);
        mount.again()?;
        ensure!(sh(&repository, "git", &["status", "--porcelain"])?.is_empty(), "{name}: git has lost something");
        ensure!(!top.join("tree").exists(), "{name}: the tree is still there");
        mount.stop()?;
    }
    // Most calls of git are queries, and a busy machine sends more of them: a reply is valid for a second.
    compare_costs(&[("git checkout", 150), ("rm -rf", 50)], &all[0], &all[1])?;
    let (without, with) = (all[0][0], all[1][0]);
    ensure!(with.entries * 100 <= without.entries * 80, "git checkout saves no commits: {without:?}, {with:?}");
    judge(&stack)
}

/// Both mounts keep nothing in their caches, so what they show is what there is.
/// Checks: PROTOCOL 64; SEMANTICS new-names.
#[test]
#[ignore = "full: works through a large tree"]
fn two_mounts_see_each_others_new_names_at_once_and_work_in_one_directory() -> Result<()> {
    const ROUNDS: u64 = 10;
    const TURNS: usize = 40;
    let mut stack = stack(3)?;
    let options = [DELEGATIONS, &["--attr-validity", "0"]].concat();
    for _ in 0..2 {
        stack.mount_supervised("home", &options, &[])?;
    }
    let at = [0, 1].map(|n| stack.at(n).to_owned());
    own_directory(&stack, &at[0].join("own/b"))?;
    let before = total(&stack, "fusefs_call_backs_total")?;
    for round in 0..ROUNDS {
        // Each mount has a directory for itself.
        let dirs = [0, 1].map(|n| format!("round{round}/{n}/d"));
        for (point, dir) in at.iter().zip(&dirs) {
            fs::create_dir_all(point.join(dir))?;
            (0..20).try_for_each(|n| fs::write(point.join(dir).join(n.to_string()), format!("{dir} {n}")))?;
        }
        let wanted: BTreeSet<String> = (0..20).map(|n| n.to_string()).collect();
        if round % 2 == 0 {
            ensure!(names(&at[1].join(&dirs[0]))? == wanted, "{} as the other mount sees it", dirs[0]);
        }
        // A file takes the place of one in the other mount's directory.
        let (from, to) = (format!("{}/new", dirs[0]), format!("{}/3", dirs[1]));
        fs::write(at[0].join(&from), "moved")?;
        fs::rename(at[0].join(&from), at[0].join(&to))?;
        for (point, dir) in at.iter().rev().zip(&dirs) {
            ensure!(names(&point.join(dir))? == wanted, "{dir} as the other mount sees it");
            ensure!(fs::read_to_string(point.join(dir).join("7"))? == format!("{dir} 7"));
        }
        for point in &at {
            ensure!(fs::read_to_string(point.join(&to))? == "moved" && !point.join(&from).exists(), "round {round}");
        }
    }
    let asked = total(&stack, "fusefs_call_backs_total")? - before;
    ensure!(asked >= ROUNDS, "the mounts were asked for their directories {asked} times in {ROUNDS} rounds");
    // The recalls may have ended every delegation.
    own_directory(&stack, &at[0].join("again/b"))?;
    eventually(SOON, || {
        let status = json(&stack, &["status", "--volume", "home"])?;
        let partitions = || status["partitions"].as_array().into_iter().flatten();
        let sum = |what: &str| partitions().filter_map(|p| p["delegations"][what].as_u64()).sum::<u64>();
        ensure!(sum("living") > 0 && sum("call_backs") > 0, "{}", status["partitions"]);
        Ok(stack.fusefs(&["status", "--volume", "home"])?.contains("recalls"))
    })?;

    let shared = Path::new("turns/b/c");
    fs::create_dir_all(at[0].join(shared))?;
    for turn in 0..TURNS {
        let (writer, reader) = (at[turn % 2].join(shared), at[(turn + 1) % 2].join(shared));
        fs::write(writer.join(turn.to_string()), turn.to_string())?;
        ensure!(fs::read_to_string(reader.join(turn.to_string()))? == turn.to_string());
        if let Some(last) = turn.checked_sub(1) {
            fs::remove_file(writer.join(last.to_string()))?;
            ensure!(!reader.join(last.to_string()).exists(), "turn {turn}");
        }
    }
    println!("{asked} call backs in {ROUNDS} rounds, then {TURNS} turns in one directory");
    judge(&stack)
}

/// Runs a program while the mount's client is killed again and again. Returns how often that was.
fn under_kills(mount: &Mounted, rng: &mut Rng, program: &str, args: &[&str]) -> Result<u64> {
    /// On a busy machine a client gets little done before the next kill, and the program would take minutes.
    const KILLS_MAX: u64 = 12;
    let mut child = Command::new(program).args(args).stderr(Stdio::piped()).spawn()?;
    let mut kills = 0;
    while kills < KILLS_MAX && child.try_wait()?.is_none() {
        nemesis::at_random(mount, rng, 1, &[Role::Client], |_| {
            kills += u64::from(child.try_wait()?.is_none());
            Ok(())
        })?;
    }
    eventually(SOON * 3, || Ok(child.try_wait()?.is_some()))
        .with_context(|| format!("{program} does not end: {}", mount.log_tail()))?;
    let ended = child.wait_with_output()?;
    let said = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.success(), "{program} after {kills} kills: {said}{}", mount.log_tail());
    Ok(kills)
}

/// Checks: PROTOCOL 60; SEMANTICS metadata-changes.
#[test]
#[ignore = "full: works through a large tree"]
fn tar_and_rm_notice_nothing_when_the_client_is_killed_again_and_again() -> Result<()> {
    /// During `tar x`, and during `rm -rf`.
    const KILLS: [u64; 2] = [6, 3];
    let seed = std::env::var("FUSEFS_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(55);
    println!("seed {seed}");
    let (mut stack, local, mut rng) = (stack(3)?, scratch()?, Rng::new(seed, 1));
    let tree = local.path().join("tree");
    small_files(&tree, 800)?;
    let (wanted, archive) = (manifest(&tree)?, archive(&tree)?);
    let other = stack.mount("home", &[])?;
    let mut mount = Mounted::new(&stack, "home", "mnt", &[DELEGATIONS, JOURNAL].concat(), &[])?;
    mount.start()?;
    own_directory(&stack, &mount.point.join("own/b"))?;

    let mut kills = [0, 0];
    for round in 0..20 {
        let name = format!("round{round}");
        let top = mount.point.join(&name);
        let path = top.display().to_string();
        fs::create_dir(&top)?;
        kills[0] += under_kills(&mount, &mut rng, "tar", &["-xf", &archive, "-C", &path])?;
        // When another mount looks, it gets the directories. Then `rm` has to ask for each name.
        let seen = if round % 2 == 0 { top.clone() } else { stack.at(other).join(&name) };
        let mut found = manifest(&seen)?;
        ensure!(found.keys().eq(wanted.keys()), "seed {seed}, {name}: {:#?}", differences(&wanted, &found));
        if round % 2 == 1 && found != wanted {
            // It may have asked for the attributes of a directory before its names, and keeps them for a second.
            let _ = eventually(SOON, || manifest(&seen).map(|now| std::mem::replace(&mut found, now) == wanted));
        }
        let different = differences(&wanted, &found);
        ensure!(different.is_empty(), "seed {seed}, {}: {different:#?}", seen.display());
        kills[1] += under_kills(&mount, &mut rng, "rm", &["-rf", &path])?;
        ensure!(!top.exists(), "seed {seed}: {path} is still there");
        if round > 0 && kills.iter().zip(KILLS).all(|(made, wanted)| *made >= wanted) {
            let c = mount.counters()?;
            println!("{kills:?} SIGKILLs, {} requests sent again, {} changes answered here", c.resent, c.write_behind);
            ensure!(c.write_behind > 0, "the mount has answered nothing by itself");
            return judge(&stack);
        }
    }
    bail!("seed {seed}: the programs were too fast for {KILLS:?} kills: {kills:?}")
}

/// Change number `n` of names in a directory: one system call.
fn change(dir: &Path, n: u64) -> io::Result<()> {
    let file = |n: u64| dir.join(format!("f{n}"));
    match n % 4 {
        2 => fs::rename(file(n - 1), dir.join(format!("r{}", n - 1))),
        3 => fs::remove_file(file(n - 3)),
        _ => File::create_new(file(n)).map(drop),
    }
}

/// What is there after the first `changes`.
fn names_after(changes: u64) -> BTreeSet<String> {
    let name = |n: u64| match n % 4 {
        0 => (changes <= n + 3).then(|| format!("f{n}")),
        1 if changes <= n + 1 => Some(format!("f{n}")),
        1 => Some(format!("r{n}")),
        _ => None,
    };
    (0..changes).filter_map(name).collect()
}

/// Names in a directory, but for the one that [`own_directory`] makes.
fn names(dir: &Path) -> Result<BTreeSet<String>> {
    let mut all = BTreeSet::new();
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        all.insert(entry?.file_name().to_string_lossy().into_owned());
    }
    all.remove("first");
    Ok(all)
}

/// The same, and how many milliseconds it took.
fn names_in_time(dir: &Path) -> Result<(BTreeSet<String>, u64)> {
    let begun = now_ns();
    let found = names(dir)?;
    Ok((found, (now_ns() - begun) / 1_000_000))
}

/// The names must be those after so many changes. The next one may have been made: its caller got no reply.
fn compare(dir: &Path, changes: u64) -> Result<()> {
    let found = names(dir)?;
    if found == names_after(changes) || found == names_after(changes + 1) {
        return Ok(());
    }
    let wanted = names_after(changes);
    let (lost, more): (Vec<_>, Vec<_>) = (wanted.difference(&found).collect(), found.difference(&wanted).collect());
    bail!("after {changes} changes in {}: missing {lost:?}, unexpected {more:?}", dir.display())
}

/// An application that changes names in a directory until that fails.
struct Changes {
    done: Arc<AtomicU64>,
    worker: JoinHandle<io::Error>,
}

impl Changes {
    /// `from` changes were made before.
    fn start(dir: &Path, from: u64) -> Changes {
        let (dir, done) = (dir.to_owned(), Arc::new(AtomicU64::new(from)));
        let count = done.clone();
        let worker = std::thread::spawn(move || {
            loop {
                if let Err(e) = change(&dir, count.load(Relaxed)) {
                    return e;
                }
                count.fetch_add(1, Relaxed);
            }
        });
        Changes { done, worker }
    }

    /// Waits until it has made some more.
    fn go_on(&self, more: u64) -> Result<()> {
        let wanted = self.done.load(Relaxed) + more;
        eventually(SOON, || Ok(self.done.load(Relaxed) >= wanted || self.worker.is_finished()))?;
        ensure!(!self.worker.is_finished(), "a change was refused");
        Ok(())
    }

    /// Waits until a call gets no reply.
    fn hang(&self) -> Result<()> {
        const LOOKS: u32 = 20;
        let (mut last, mut same) = (0, 0);
        eventually(SOON, || {
            let now = self.done.load(Relaxed);
            same = if now == last { same + 1 } else { 0 };
            last = now;
            Ok(same >= LOOKS)
        })
    }

    /// Waits for the error. Returns how many changes were acknowledged before.
    fn end(self) -> Result<u64> {
        let error = self.worker.join().map_err(|_| anyhow::anyhow!("the application panicked"))?;
        let done = self.done.load(Relaxed);
        println!("{done} changes were answered, then: {error}");
        Ok(done)
    }
}

/// Number of the metanode that leads the partition of a file.
pub(crate) fn leader(stack: &Stack, path: &Path) -> Result<usize> {
    let partition = json(stack, &["info", &path.display().to_string()])?["partition"]["id"].clone();
    let all = json(stack, &["partition", "list", "home"])?;
    let found = all.as_array().into_iter().flatten().find(|p| p["id"] == partition);
    let members = found.and_then(|p| p["members"].as_array()).context("no such partition")?;
    let leader = members.iter().find(|m| m["leads"] == true).context("it has no leader")?;
    stack.dir.metanode_addrs().iter().position(|addr| leader["addr"] == *addr).context("a metanode of ours")
}

/// Checks: PROTOCOL 60; SEMANTICS metadata-changes.
#[test]
fn what_was_acknowledged_survives_its_leader_and_then_the_loss_of_everything() -> Result<()> {
    let mut stack = stack(3)?;
    stack.mount_supervised("home", DELEGATIONS, &[])?;
    let dir = own_directory(&stack, &stack.at(0).join("a/b"))?;
    let mut leads = 0;
    eventually(SOON, || {
        leads = leader(&stack, &dir)?;
        Ok(true)
    })?;
    let application = Changes::start(&dir, 0);
    application.go_on(100)?;
    ensure!(stack.servers.metanodes[leads].kill(), "the leader was not running");
    application.go_on(300)?;
    let killed = stack.kill_everything();
    ensure!(killed == 4, "a mount, a master and two metanodes should have been killed, {killed} were");
    let write_behind = application.end()?;
    stack.restart_everything()?;
    compare(&dir, write_behind)?;
    judge(&stack)
}

/// Stops the metanodes, has `work` make changes of names that no partition receives, freezes mount 0, and starts the
/// metanodes again. Returns the frozen processes.
fn freeze_with_pending_changes(stack: &mut Stack, work: impl FnOnce() -> Result<()>) -> Result<Processes> {
    let frozen = stack.clients[0].processes();
    for metanode in &mut stack.servers.metanodes {
        ensure!(metanode.kill(), "a metanode was not running");
    }
    work()?;
    MountedClient::signal(&frozen, Signal::SIGSTOP)?;
    for metanode in &mut stack.servers.metanodes {
        metanode.start()?;
        metanode.wait_http("/readyz")?;
    }
    Ok(frozen)
}

/// The pause lasts until `fusefs status` reports the wait, which takes 15 s.
/// Checks: PROTOCOL 65; SEMANTICS paused-mounts.
#[test]
fn a_frozen_mount_loses_nothing_while_another_one_waits_for_its_directory() -> Result<()> {
    let mut stack = stack(1)?;
    // While no metanode responds, the path to the directory must need no RPC.
    stack.mount_supervised("home", &[DELEGATIONS, &["--attr-validity", "60000"]].concat(), &[])?;
    let other = stack.mount_supervised("home", DELEGATIONS, &[])?;
    let dir = own_directory(&stack, &stack.at(0).join("a/b"))?;
    let there = stack.at(other).join(dir.strip_prefix(stack.at(0))?);
    let application = Changes::start(&dir, 0);
    application.go_on(100)?;
    let before = application.done.load(Relaxed);
    let frozen = freeze_with_pending_changes(&mut stack, || application.hang())?;
    let pending = application.done.load(Relaxed) - before;
    ensure!(pending > 0, "nothing was acknowledged without a partition");

    let unrelated = there.join("unrelated");
    let waiter = std::thread::spawn(move || fs::create_dir(&unrelated).and_then(|()| fs::remove_dir(&unrelated)));
    eventually(SOON, || Ok(waiter.is_finished() || stack.status()?.contains("has not returned directory")))?;
    let overtook = waiter.is_finished();
    MountedClient::signal(&frozen, Signal::SIGCONT)?;
    ensure!(!overtook, "the directory was taken from a mount with {pending} pending changes");

    waiter.join().map_err(|_| anyhow::anyhow!("the other mount's application panicked"))??;
    application.go_on(100)?;
    ensure!(stack.clients[0].kill(), "the mount was not there");
    let write_behind = application.end()?;
    stack.clients[0].start()?;
    eventually(SOON, || compare(&there, write_behind).map(|()| true))?;
    judge(&stack)
}

/// Mount `i` changes a directory of mount 0, which no session has to end for.
fn changes_without_eviction(stack: &Stack, i: usize, dir: &Path) -> Result<()> {
    let name = stack.at(i).join(dir.strip_prefix(stack.at(0))?).join("second");
    stack.fusefs(&["volume", "set", "home", "--evict-after", "off"])?;
    let waiter = std::thread::spawn(move || fs::create_dir(name));
    eventually(SOON, || Ok(waiter.is_finished())).context("the directory is not returned")?;
    waiter.join().map_err(|_| anyhow::anyhow!("the application panicked"))??;
    Ok(())
}

/// Checks: SEMANTICS paused-mounts.
#[test]
fn an_unmount_returns_its_directories_even_if_its_session_stays_open() -> Result<()> {
    let mut stack = stack(1)?;
    stack.mount_supervised("home", DELEGATIONS, &[])?;
    let dir = own_directory(&stack, &stack.at(0).join("a/b"))?;
    ensure!(stack.servers.masters[0].kill(), "the master was not running");
    stack.clients[0].stop()?;
    stack.servers.masters[0].start()?;
    stack.servers.masters[0].wait_http("/readyz")?;
    let sessions = json(&stack, &["session", "list"])?;
    ensure!(sessions.as_array().is_some_and(|all| all.len() == 1), "the session was closed: {sessions}");
    let other = stack.mount("home", &[])?;
    changes_without_eviction(&stack, other, &dir)
}

/// Checks: SEMANTICS paused-mounts.
#[test]
fn a_restarted_client_whose_journal_has_failed_returns_the_directories_of_the_last_one() -> Result<()> {
    let mut stack = stack(1)?;
    stack.mount_supervised("home", DELEGATIONS, &[("FUSEFS_PLANT", "journal-header")])?;
    let other = stack.mount("home", &[])?;
    let dir = own_directory(&stack, &stack.at(0).join("a/b"))?;
    // With anything left in the journal, the next client would refuse to serve.
    let open = |n: u32| File::open(stack.state_dir(0).join(format!("journal.{n}"))).ok();
    let journal: Vec<File> = (0..).map_while(open).collect();
    eventually(SOON, || Ok(fusefs_data_path::journal::inspect(&journal)?.is_clean()))?;
    drop(journal);
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(stack.clients[0].client()? as i32), Signal::SIGKILL)?;
    let log = stack.clients[0].child.log();
    eventually(SOON, || Ok(fs::read_to_string(log)?.contains("this mount continues without it")))?;
    changes_without_eviction(&stack, other, &dir)?;
    ensure!(dir.join("first").exists(), "the first mount does not serve");
    Ok(())
}

/// Two mounts die with changes that no partition has received. One of them loses its journal, too, as in a power cut.
/// Checks: PROTOCOL 63, 65; SEMANTICS metadata-changes, eviction.
#[test]
#[ignore = "full: waits for a dead delegate"]
fn a_dead_mount_is_waited_for_once_and_what_was_synced_needs_no_journal() -> Result<()> {
    const SYNCED: u64 = 100;
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 3 })?;
    stack.fusefs(&["volume", "create", "home", "--evict-after", "30s"])?;
    // While no metanode responds, the path to the directories must need no RPC.
    let options = [DELEGATIONS, &["--attr-validity", "60000"]].concat();
    for _ in 0..2 {
        stack.mount_supervised("home", &options, &[])?;
    }
    let other = stack.mount("home", &[])?;
    let mut dirs = Vec::new();
    for n in 0..2 {
        let dir = own_directory(&stack, &stack.at(n).join(format!("m{n}/b")))?;
        fs::create_dir(dir.with_file_name("beside"))?;
        File::create_new(dir.with_file_name("beside").join("f"))?;
        dirs.push(dir);
    }
    (0..SYNCED).try_for_each(|n| dirs.iter().try_for_each(|dir| change(dir, n)))?;
    dirs.iter().try_for_each(|dir| File::open(dir)?.sync_all())?;

    for metanode in &mut stack.servers.metanodes {
        ensure!(metanode.kill(), "a metanode was not running");
    }
    let applications: Vec<Changes> = dirs.iter().map(|dir| Changes::start(dir, SYNCED)).collect();
    applications.iter().try_for_each(Changes::hang)?;
    for client in &mut stack.clients[..2] {
        ensure!(client.kill(), "a mount was not there");
    }
    let write_behind = applications.into_iter().map(Changes::end).collect::<Result<Vec<u64>>>()?;
    ensure!(write_behind.iter().all(|n| *n > SYNCED), "nothing was answered without a partition: {write_behind:?}");
    fs::remove_dir_all(stack.state_dir(1)).context("the journal")?;
    for metanode in &mut stack.servers.metanodes {
        metanode.start()?;
        metanode.wait_http("/readyz")?;
    }

    let there = [0, 1].map(|n| dirs[n].strip_prefix(stack.at(n)).map(|part| stack.at(other).join(part)));
    let there = there.into_iter().collect::<Result<Vec<PathBuf>, _>>()?;
    let looks = std::thread::scope(|s| {
        let looks: Vec<_> = there.iter().map(|dir| s.spawn(move || names_in_time(dir))).collect();
        looks.into_iter().map(|l| l.join().unwrap_or_else(|_| bail!("a panic"))).collect::<Result<Vec<_>>>()
    })?;
    for (found, waited_ms) in &looks {
        println!("another mount waited for {waited_ms} ms");
        ensure!(*found == names_after(SYNCED), "{SYNCED} changes were synced: {found:?}");
    }
    let recalls = total(&stack, "fusefs_call_backs_total")?;
    let beside = names(&there[0].with_file_name("beside"))?;
    ensure!(beside.len() == 1, "{beside:?}");
    ensure!(total(&stack, "fusefs_call_backs_total")? == recalls, "the dead mount was waited for again");

    // The first mount still has its journal, but no session that could replay it.
    stack.clients[0].start()?;
    ensure!(names(&dirs[0])? == names_after(SYNCED), "changes of an evicted session have landed late");
    judge(&stack)
}

/// Two commits on two branches.
const REPOSITORY: &str = "
    git init -q -b one .
    git add -A
    git commit -q -m one
    git checkout -q -b two
    git rm -rq d0
    mkdir new
    git mv d1 new/d1
    echo changed >new/f
    git add -A
    git commit -q -m two";

/// What ordinary programs do with the repository `$1`.
const PROGRAMS: &str = r#"
    git clone -q --no-hardlinks "$1" clone
    cd clone
    for branch in one two one; do git checkout -q $branch; done
    test -z "$(git status --porcelain)"
    git fsck --full --strict
    cd ..
    for journal in delete wal; do
        sqlite3 $journal.db "PRAGMA journal_mode=$journal;
            CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT);
            WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n+1 FROM c WHERE n<500)
                INSERT INTO t SELECT n, hex(n*n) FROM c;
            UPDATE t SET v = v || 'x' WHERE id % 3 = 0;
            DELETE FROM t WHERE id % 7 = 0;"
        sqlite3 $journal.db "PRAGMA integrity_check; SELECT * FROM t;" >$journal.txt
        rm $journal.db
    done
    tar --exclude .git -cf all.tar clone
    mkdir out
    tar -xf all.tar -C out
    rm -rf all.tar clone/d0 clone/d1/s3"#;

/// Without times, and without what git writes for itself.
fn seen(top: &Path) -> Result<Manifest> {
    let mut all = manifest(top)?;
    all.retain(|path, _| !path.iter().any(|part| part == ".git"));
    all.values_mut().for_each(|node| node.mtime = (0, 0));
    Ok(all)
}

/// Checks: PROTOCOL 59; SEMANTICS posix.
#[test]
#[ignore = "full: works through a large tree"]
fn git_sqlite_tar_and_rm_do_what_they_do_in_a_local_directory() -> Result<()> {
    let mut stack = stack(3)?;
    stack.mount_supervised("home", DELEGATIONS, &[])?;
    own_directory(&stack, &stack.at(0).join("own/b"))?;
    let local = scratch()?;
    let source = local.path().join("source");
    small_files(&source, 300)?;
    let shell = |dir: &Path, script: &str| {
        sh(dir, "sh", &["-ec", &format!("{AUTHOR}{script}"), "sh", &source.display().to_string()])
    };
    shell(&source, REPOSITORY)?;
    let before = total(&stack, "fusefs_answered_total")?;
    let places = [local.path().join("work/here"), stack.at(0).join("work/here")];
    for place in &places {
        fs::create_dir_all(place)?;
        shell(place, PROGRAMS)?;
    }
    let wanted = seen(&places[0])?;
    let same = |when: &str| -> Result<()> {
        let different = differences(&wanted, &seen(&places[1])?);
        ensure!(different.is_empty(), "{when}: {different:#?}");
        Ok(())
    };
    same("on the mount that has made them")?;
    let write_behind = total(&stack, "fusefs_answered_total")? - before;
    println!("{} files and directories; the mount has answered {write_behind} changes by itself", wanted.len());
    ensure!(write_behind > 0, "the mount has answered nothing by itself");
    stack.clients[0].stop()?;
    stack.clients[0].start()?;
    same("after mounting again")?;
    judge(&stack)
}

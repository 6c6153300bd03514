//! The main job, with nothing mocked: 3 masters, 3 metanodes, a client and versitygw as S3 server, all as processes.
//! All but the S3 server are killed.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{Stack, eventually},
    tree::{differences, manifest, source_tree},
};
use fusefs_local_cluster::{Shape, system::INJECTED_CLOCKS};
use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

const FILES: usize = 5_000;

fn decorate(tree: &Path) -> Result<()> {
    let sub = tree.join("links");
    fs::create_dir(&sub)?;
    fs::write(sub.join("a"), b"linked")?;
    for i in 0..20 {
        fs::hard_link(sub.join("a"), sub.join(format!("hard{i}")))?;
        symlink(format!("../links/hard{i}"), sub.join(format!("sym{i}")))?;
    }
    symlink("dangling/target", sub.join("dangling"))?;
    for (i, mode) in [0o600, 0o4755, 0o2750, 0o444, 0o000].into_iter().enumerate() {
        let f = sub.join(format!("mode{i}"));
        fs::write(&f, [i as u8; 70_000])?;
        fs::set_permissions(&f, fs::Permissions::from_mode(mode))?;
    }
    sh(&sub, "touch", &["-d", "2001-02-03 04:05:06.123456789 UTC", "mode0", "a"])?;
    Ok(())
}

fn git(at: &Path, tree: &Path) -> Result<()> {
    let repo = at.join("repo");
    fs::create_dir(&repo)?;
    let source = fs::read_dir(tree)?.flatten().find(|e| e.path().is_dir()).context("a directory to commit")?.path();
    sh(&repo, "cp", &["-r", &source.display().to_string(), "."])?;
    sh(&repo, "git", &["init", "-q"])?;
    sh(&repo, "git", &["add", "-A"])?;
    sh(&repo, "git", &["-c", "user.name=t", "-c", "user.email=t@example.com", "commit", "-q", "-m", "all"])?;
    sh(&repo, "git", &["gc", "--quiet", "--prune=now"])?;
    ensure!(sh(&repo, "git", &["count-objects"])?.starts_with("0 objects"), "git has not packed all objects");
    sh(at, "git", &["clone", "--quiet", "--bare", "repo", "clone"])?;
    sh(&at.join("clone"), "git", &["fsck", "--full", "--strict"])?;
    sh(&repo, "git", &["fsck", "--full", "--strict"])?;
    ensure!(sh(&repo, "git", &["status", "--porcelain"])?.is_empty(), "git sees changes after a commit");
    Ok(())
}

fn cargo_build(at: &Path) -> Result<()> {
    let project = at.join("hello");
    fs::create_dir_all(project.join("src"))?;
    fs::write(
        project.join("Cargo.toml"),
        "[package]\nname = \"hello\"\nversion = \"0.1.0\"\nedition = \"2021\"\n[workspace]\n",
    )?;
    fs::write(project.join("src/main.rs"), "fn main() { println!(\"built on fusefs\"); }\n")?;
    sh(&project, "cargo", &["build", "--offline", "--quiet", "--target-dir", "target"])?;
    ensure!(sh(&project, "target/debug/hello", &[])?.contains("built on fusefs"));
    Ok(())
}

fn sqlite(at: &Path, journal: &str) -> Result<String> {
    let db = at.join(format!("{journal}.db"));
    let script = format!(
        "PRAGMA journal_mode={journal}; PRAGMA synchronous=FULL; CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT); \
         WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n+1 FROM c WHERE n<2000) \
         INSERT INTO t SELECT n, hex(randomblob(64)) FROM c; \
         UPDATE t SET v = v || 'x' WHERE id % 3 = 0; DELETE FROM t WHERE id % 7 = 0;"
    );
    sh(at, "sqlite3", &[&db.display().to_string(), &script])?;
    check_sqlite(at, journal)
}

fn check_sqlite(at: &Path, journal: &str) -> Result<String> {
    let db = at.join(format!("{journal}.db")).display().to_string();
    let out = sh(at, "sqlite3", &[&db, "PRAGMA integrity_check; SELECT count(*), sum(length(v)) FROM t;"])?;
    ensure!(out.starts_with("ok\n"), "{journal}: {out}");
    Ok(out)
}

/// Directories near the root spread over the partitions; moving and linking between them crosses partitions from every
/// side.
fn cross(at: &Path) -> Result<()> {
    const WAYS: usize = 9;
    for i in 0..WAYS {
        for j in 0..3 {
            fs::create_dir_all(at.join(format!("cross{i}/sub{j}")))?;
            fs::write(at.join(format!("cross{i}/sub{j}/file")), format!("{i} {j}"))?;
        }
    }
    for i in 0..WAYS {
        let (from, to) = (at.join(format!("cross{i}")), at.join(format!("cross{}", (i + 1) % WAYS)));
        fs::rename(from.join("sub0"), to.join(format!("moved{i}")))?;
        fs::rename(from.join("sub1/file"), to.join(format!("file{i}")))?;
        fs::hard_link(to.join(format!("file{i}")), from.join(format!("link{i}")))?;
        fs::remove_dir(from.join("sub1"))?;
    }
    Ok(())
}

/// `fusefs volume show --json` lists operations and transactions of every partition.
fn partitions(stack: &Stack, volume: &str) -> Result<Vec<(u64, u64, u64)>> {
    let show: serde_json::Value = serde_json::from_str(&stack.fusefs(&["volume", "show", volume, "--json"])?)?;
    let list = show["partitions"].as_array().context("no partitions in volume show")?;
    let n = |p: &serde_json::Value, key: &str| p[key].as_u64().with_context(|| format!("{key} of {p}"));
    list.iter().map(|p| Ok((n(p, "id")?, n(p, "operations")?, n(p, "transactions")?))).collect()
}

/// Checks: SEMANTICS metadata-changes, closed-files.
#[test]
#[ignore = "full: copies and compares a large source tree"]
fn main_job_survives_the_loss_of_everything() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 3, metanodes: 3 })?;
    stack.fusefs(&["volume", "create", "work"])?;
    let client = stack.mount("work", &[])?;
    let source = fusefs_chaos_tests::stack::scratch()?;
    let files = source_tree(source.path(), FILES)?;
    decorate(source.path())?;
    let want = manifest(source.path())?;

    let at = stack.at(client).to_path_buf();
    let tree = at.join("tree");
    fs::create_dir(&tree)?;
    sh(&tree, "cp", &["-a", &format!("{}/.", source.path().display()), "."])?;
    cross(&at)?;
    git(&at, &tree)?;
    cargo_build(&at)?;
    let databases = [("delete", sqlite(&at, "delete")?), ("wal", sqlite(&at, "wal")?)];
    let before = manifest(&at)?;
    ensure!(
        differences(&want, &manifest(&tree)?).is_empty(),
        "the copy differs: {:#?}",
        differences(&want, &manifest(&tree)?)
    );

    let counters = partitions(&stack, "work")?;
    for (id, operations, transactions) in &counters {
        println!("partition {id}: {operations} operations, {transactions} cross-partition transactions");
    }
    ensure!(
        counters.len() == 3 && counters.iter().all(|c| c.1 > 0 && c.2 > 0),
        "a partition had no work: {counters:?}"
    );

    let killed = stack.kill_everything();
    ensure!(killed == 7, "7 processes should have been killed, {killed} were");
    stack.restart_everything()?;
    let after = manifest(&at)?;
    ensure!(
        differences(&before, &after).is_empty(),
        "after the loss of everything: {:#?}",
        differences(&before, &after)
    );
    sh(&at.join("repo"), "git", &["fsck", "--full", "--strict"])?;
    for (journal, content) in &databases {
        ensure!(&check_sqlite(&at, journal)? == content, "{journal} database changed");
    }
    println!("{files} files survived {killed} SIGKILLs");
    Ok(())
}

/// Checks: SEMANTICS server-failures.
#[test]
#[ignore = "full: copies and compares a large source tree"]
fn losing_one_master_and_one_metanode_is_invisible() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 3, metanodes: 3 })?;
    stack.fusefs(&["volume", "create", "work"])?;
    let client = stack.mount("work", &[])?;
    let source = fusefs_chaos_tests::stack::scratch()?;
    source_tree(source.path(), 1_500)?;
    let want = manifest(source.path())?;
    let tree = stack.at(client).join("tree");
    fs::create_dir(&tree)?;
    let copy = std::thread::spawn({
        let (from, to) = (format!("{}/.", source.path().display()), tree.clone());
        move || sh(&to, "cp", &["-a", &from, "."])
    });
    // The kills must fall into the copy: the test waits until it has made some files, and checks that it still runs
    // after them.
    eventually(Duration::from_secs(60), || Ok(fusefs_chaos_tests::tree::count(&tree).unwrap_or(0) > 100))?;
    ensure!(stack.servers.metanodes[0].kill() && stack.servers.masters[0].kill(), "the servers were not running");
    ensure!(!copy.is_finished(), "the copy ended before the kills: make it longer");
    copy.join().map_err(|_| anyhow::anyhow!("the copy panicked"))??;
    let have = manifest(&tree)?;
    ensure!(differences(&want, &have).is_empty(), "{:#?}", differences(&want, &have));
    println!("copied {} entries through the loss of metanode-0 and master-0", want.len());
    Ok(())
}

/// Threads that make empty files without end, each in a directory of its own near the root, so that every partition
/// works.
struct Makers {
    done: Arc<Vec<AtomicU64>>,
    over: Arc<AtomicBool>,
}

impl Makers {
    fn start(at: &Path) -> Result<Makers> {
        let makers = Makers { done: Arc::new((0..9).map(|_| AtomicU64::new(0)).collect()), over: Arc::default() };
        for n in 0..makers.done.len() {
            let dir = at.join(format!("d{n}"));
            fs::create_dir(&dir)?;
            let (done, over) = (makers.done.clone(), makers.over.clone());
            std::thread::spawn(move || {
                while !over.load(Ordering::Relaxed) {
                    let i = done[n].load(Ordering::Relaxed);
                    match fs::File::create_new(dir.join(i.to_string())) {
                        Ok(_) => done[n].fetch_add(1, Ordering::Relaxed),
                        Err(_) => return,
                    };
                    fusefs_chaos_tests::replay::nemesis::pause(Duration::from_millis(5));
                }
            });
        }
        Ok(makers)
    }

    /// Waits until each thread has made some more files.
    fn go_on(&self, when: &str) -> Result<()> {
        let counts = || self.done.iter().map(|n| n.load(Ordering::Relaxed)).collect::<Vec<_>>();
        let before = counts();
        eventually(Duration::from_secs(30), || Ok(counts().iter().zip(&before).all(|(now, then)| *now >= then + 20)))
            .with_context(|| format!("{when}: from {before:?} files to {:?}", counts()))
    }
}

impl Drop for Makers {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
    }
}

/// One metanode's clock is 5 s behind, then an hour ahead. Then all of them are an hour ahead, which no metanode can
/// notice.
/// Checks: PROTOCOL 3; SEMANTICS clocks.
#[test]
fn a_wrong_clock_stops_nothing_and_is_named() -> Result<()> {
    let clocks = fusefs_chaos_tests::stack::scratch()?;
    let env = [(INJECTED_CLOCKS, clocks.path().to_str().context("a path in UTF-8")?)];
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 3 }, &env)?;
    stack.fusefs(&["volume", "create", "work"])?;
    let client = stack.mount("work", &[])?;
    let pids: Vec<u32> = stack.servers.metanodes.iter().filter_map(fusefs_local_cluster::Child::pid).collect();
    let set = |nodes: &[u32], ms: i64| {
        nodes.iter().try_for_each(|pid| fs::write(clocks.path().join(pid.to_string()), ms.to_string()))
    };
    let says = |text: &str| {
        eventually(Duration::from_secs(20), || {
            let status = stack.status()?;
            ensure!(status.contains(text), "{text:?} is not in the status: {status}");
            Ok(true)
        })
    };
    let makers = Makers::start(stack.at(client))?;
    makers.go_on("clocks are right")?;
    for (ms, text) in
        [(-5_000, " s behind those of the other nodes"), (3_600_000, " min ahead of those of the other nodes")]
    {
        set(&pids[..1], ms)?;
        makers.go_on(text)?;
        says(text)?;
        makers.go_on(text)?;
        set(&pids[..1], 0)?;
        makers.go_on("right again")?;
        says("no problems")?;
    }
    set(&pids, 3_600_000)?;
    makers.go_on("all are an hour ahead")?;
    set(&pids, 0)?;
    makers.go_on("all are right again")
}

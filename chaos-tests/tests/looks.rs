//! The commands that look on, against real mounts under load: `fusefs top`, `trace` and `stats`, `info` and `du`.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::{Stack, eventually};
use fusefs_local_cluster::Shape;
use fusefs_mount_host::{
    dirs,
    live::{Trace, TraceFilter},
};
use nix::{
    fcntl::{Flock, FlockArg},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::fs::MetadataExt,
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

const TWO: Shape = Shape { masters: 1, metanodes: 2 };
const SOON: Duration = Duration::from_secs(20);
/// More calls than are kept for a reader that does not read.
const FLOOD: u64 = 30_000;

fn stack() -> Result<Stack> {
    let mut stack = Stack::start(TWO)?;
    stack.fusefs(&["volume", "create", "home"])?;
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    // The volume is mounted before its client listens.
    eventually(SOON, || Ok(stack.fusefs_raw(&["stats", &at(&stack)])?.status.success()))?;
    Ok(stack)
}

fn at(stack: &Stack) -> String {
    stack.at(0).display().to_string()
}

fn json(stack: &Stack, args: &[&str]) -> Result<Value> {
    let text = stack.fusefs(&[args, &["--json"]].concat())?;
    serde_json::from_str(&text).with_context(|| text.clone())
}

fn row<'a>(rows: &'a Value, key: &str, wanted: &str) -> Result<&'a Value> {
    let found = rows.as_array().and_then(|all| all.iter().find(|row| row[key] == wanted));
    found.with_context(|| format!("no {key} {wanted} in {rows}"))
}

/// Does `round` again and again, with its number, until `look` returns.
pub fn while_busy<T>(round: impl Fn(u64) -> Result<()> + Sync, look: impl FnOnce() -> Result<T>) -> Result<T> {
    let (stop, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|s| {
        let load = s.spawn(|| -> Result<()> {
            while !stop.load(Ordering::Relaxed) {
                round(rounds.fetch_add(1, Ordering::Relaxed))?;
            }
            Ok(())
        });
        let seen = eventually(SOON, || Ok(rounds.load(Ordering::Relaxed) > 5)).and_then(|()| look());
        stop.store(true, Ordering::Relaxed);
        load.join().map_err(|_| anyhow::anyhow!("the load panicked"))??;
        seen
    })
}

/// Files are written, read and looked for in `dir` until `look` returns.
fn under_load<T>(dir: &Path, look: impl FnOnce() -> Result<T>) -> Result<T> {
    let round = |n: u64| -> Result<()> {
        let name = dir.join(format!("load-{}", n % 50));
        fs::write(&name, [7; 20_000])?;
        ensure!(fs::read(&name)?.len() == 20_000);
        ensure!(fs::metadata(dir.join("absent")).is_err());
        Ok(())
    };
    while_busy(round, look)
}

#[test]
fn a_mount_and_its_cluster_tell_what_they_do_under_load() -> Result<()> {
    let stack = stack()?;
    let point = at(&stack);
    under_load(stack.at(0), || {
        let top = json(&stack, &["top", &point])?;
        let write = row(&top["operations"], "operation", "write")?;
        ensure!(write["per_s"].as_f64() > Some(0.0) && write["p99_ms"].is_number(), "{write}");
        ensure!(top["written_bytes_per_s"].as_f64() > Some(0.0) && top["volume"] == "home", "{top}");

        let all = json(&stack, &["top"])?;
        let busy = &all["sessions"][0];
        ensure!(busy["client"].as_str().is_some_and(|c| c.contains(&point)) && busy["volume"] == "home", "{all}");
        ensure!(
            busy["writes_per_s"].as_f64() > Some(0.0) && busy["written_bytes_per_s"].as_f64() > Some(0.0),
            "{busy}"
        );
        let nodes = all["metanodes"].as_array().context("no metanodes")?;
        ensure!(nodes.len() == 2 && nodes.iter().any(|n| n["sync_mean_ms"].as_f64() > Some(0.0)), "{all}");
        ensure!(all["partitions"][0]["volume"] == "home" && all["partitions"][0]["leader"].is_string(), "{all}");
        println!("{}", stack.fusefs(&["top", &point])?);
        println!("{}", stack.fusefs(&["top"])?);
        Ok(())
    })?;
    let (stats, text) = (json(&stack, &["stats", &point])?, stack.fusefs(&["stats", &point])?);
    ensure!(row(&stats["operations"], "operation", "create")?["count"].as_u64() > Some(0), "{stats}");
    ensure!(text.contains("fusefs_mount_operation_seconds_count{volume=\"home\""), "{text}");
    let refused = stack.fusefs_raw(&["top", "/proc"])?;
    ensure!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("no volume is mounted"));
    Ok(())
}

#[test]
fn a_mount_without_keeper_tells_too_and_leaves_nothing() -> Result<()> {
    let mut stack = Stack::start(TWO)?;
    stack.fusefs(&["volume", "create", "home"])?;
    stack.mount_without_keeper("home", &[])?;
    eventually(SOON, || Ok(stack.fusefs_raw(&["stats", &at(&stack)])?.status.success()))?;
    let point = stack.at(0).canonicalize()?;
    ensure!(dirs::find(&point).is_empty(), "it has neither keeper nor supervisor");
    stack.clients[0].stop()?;
    let gone = dirs::connect_client(&point).err().context("its client still listens")?;
    ensure!(gone.kind() == std::io::ErrorKind::NotFound, "{gone}");
    Ok(())
}

#[test]
fn each_call_is_told_with_process_path_and_result_also_by_the_next_client() -> Result<()> {
    let stack = stack()?;
    let dir = stack.at(0).join("dir");
    fs::create_dir(&dir)?;
    fs::write(dir.join("old"), "from before the trace")?;
    let (own, point) = (std::process::id().to_string(), at(&stack));
    let args = ["trace", &point, "--json", "--pid", &own, "--op", "create,unlink,lookup", "--count", "40"];
    let mut trace = Command::new(stack.program()).args(args).envs(stack.env()).stdout(Stdio::piped()).spawn()?;
    let lines = BufReader::new(trace.stdout.take().context("no pipe")?).lines();
    let (stop, client) = (AtomicBool::new(false), stack.clients[0].client()?);
    let read = || -> Result<Vec<Value>> {
        let mut told = Vec::new();
        for line in lines {
            told.push(serde_json::from_str(&line?)?);
            if told.len() == 20 {
                kill(Pid::from_raw(client as i32), Signal::SIGKILL)?;
            }
        }
        Ok(told)
    };
    let told = std::thread::scope(|s| {
        let load = s.spawn(|| -> Result<()> {
            for n in 0.. {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                fs::write(dir.join("new"), "x")?;
                fs::remove_file(dir.join("new"))?;
                ensure!(fs::metadata(dir.join(format!("absent-{n}"))).is_err());
                // Another process, which the filter leaves out.
                ensure!(Command::new("touch").arg(dir.join("foreign")).status()?.success());
            }
            Ok(())
        });
        let told = read();
        stop.store(true, Ordering::Relaxed);
        load.join().map_err(|_| anyhow::anyhow!("the load panicked"))??;
        told
    })?;
    ensure!(trace.wait()?.success() && told.len() >= 40, "{} calls", told.len());
    let calls: Vec<&Value> = told.iter().filter(|call| call["call"].is_string()).collect();
    ensure!(calls.iter().all(|call| call["pid"] == std::process::id()), "{calls:?}");
    let has = |call: &str, path: &str, error: Option<&str>| {
        let starts = |c: &Value| c["path"].as_str().is_some_and(|told| told.starts_with(path));
        calls.iter().any(|c| c["call"] == call && starts(c) && c["error"].as_str() == error)
    };
    ensure!(has("create", "dir/new", None) && has("unlink", "dir/new", None), "{calls:?}");
    ensure!(has("lookup", "dir/absent-", Some("ENOENT")), "{calls:?}");
    ensure!(!calls.iter().any(|c| c["path"] == "dir/foreign"), "{calls:?}");
    Ok(())
}

#[test]
#[ignore = "full: overflows the buffer of a trace"]
#[allow(clippy::disallowed_methods)] // prints how long calls take with a reader and without one
fn a_slow_reader_holds_up_no_application_and_learns_what_it_has_lost() -> Result<()> {
    let mut stack = stack()?;
    // At this one no command ever looks.
    let unseen = stack.mount_supervised("home", &["--no-protect"], &[])?;
    for mount in [0, unseen] {
        fs::read_dir(stack.at(mount))?.for_each(drop); // now the client knows what is absent, and asks no metanode
    }
    let mut names = 0..; // the kernel remembers for a second that a name is absent
    let mut flood = |mount: usize| {
        let begun = std::time::Instant::now();
        for n in names.by_ref().take(FLOOD as usize) {
            drop(fs::metadata(stack.at(mount).join(format!("absent-{n}"))));
        }
        begun.elapsed()
    };
    let point = stack.at(0).canonicalize()?;
    drop(Trace::begin(&point, TraceFilter::default())?);
    println!("{FLOOD} calls in a mount that was never looked at, where a reader has gone, and while a reader sleeps:");
    for round in 0..3 {
        let (never, gone) = (flood(unseen), flood(0));
        let mut trace = Trace::begin(&point, TraceFilter { calls: vec!["lookup".into()], ..TraceFilter::default() })?;
        let watched = flood(0);
        println!("  round {round}: {never:?}, {gone:?}, {watched:?}");
        let (mut told, mut lost) = (0, 0);
        while let Some(batch) = trace.next(1_000)? {
            told += batch.calls.len() as u64;
            lost += batch.lost;
        }
        ensure!(lost > 0 && told > 0 && told + lost >= FLOOD, "{told} were told and {lost} lost of {FLOOD}");
    }
    Ok(())
}

#[test]
fn a_file_is_described_with_its_data_its_holders_and_its_locks() -> Result<()> {
    let stack = stack()?;
    let (large, small) = (stack.at(0).join("large"), stack.at(0).join("small"));
    fs::write(&small, "small")?;
    let mut file = fs::File::create(&large)?;
    file.write_all(&[7; 300_000])?;
    file.sync_all()?;
    let locked = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, e)| e)?;
    let info = json(&stack, &["info", &large.display().to_string()])?;
    ensure!(info["inode"] == fs::metadata(&large)?.ino() && info["volume"] == "home", "{info}");
    ensure!(info["data"]["object_bytes"] == 300_000 && info["data"]["objects"][0].is_string(), "{info}");
    let client = info["holders"][0]["client"].as_str().context("no holder")?;
    ensure!(client.contains(&at(&stack)) && info["holders"][0]["leased"] == true, "{info}");
    ensure!(info["locks"][0]["kind"] == "flock" && info["locks"][0]["exclusive"] == true, "{info}");
    eventually(SOON, || {
        let text = stack.fusefs(&["info", &large.display().to_string()])?;
        ensure!(text.contains(", leads") && text.contains("flock, exclusive"), "{text}");
        Ok(true)
    })?;
    drop(locked);
    let info = json(&stack, &["info", &small.display().to_string()])?;
    ensure!(info["data"]["inline_bytes"] == 5 && info["data"]["objects"] == Value::Array(vec![]), "{info}");
    fs::create_dir(stack.at(0).join("dir"))?;
    ["twin", "dir/far"].iter().try_for_each(|name| fs::hard_link(&small, stack.at(0).join(name)))?;
    let text = stack.fusefs(&["info", &small.display().to_string()])?;
    let rest = format!("1 more; to see all: find {} -xdev -inum {}", at(&stack), fs::metadata(&small)?.ino());
    ensure!(text.contains(&format!("{}/twin", at(&stack))) && text.contains(&rest), "{text}");
    let refused = stack.fusefs_raw(&["info", "/proc/self"])?;
    ensure!(String::from_utf8_lossy(&refused.stderr).contains("is not in a volume of fusefs"));
    Ok(())
}

#[test]
fn a_tree_is_counted_as_it_is_with_each_linked_file_once() -> Result<()> {
    let stack = stack()?;
    let (mut files, mut dirs, mut bytes) = (0, 0, 0);
    for d in 0..30 {
        let dir = stack.at(0).join(format!("tree/{}/{d}", d % 5));
        fs::create_dir_all(&dir)?;
        for f in 0..d {
            fs::write(dir.join(f.to_string()), vec![1; 100 * f])?;
            (files, bytes) = (files + 1, bytes + 100 * f);
        }
        dirs += 1;
    }
    let tree = stack.at(0).join("tree");
    fs::hard_link(tree.join("4/29/28"), tree.join("0/other-name"))?;
    fs::hard_link(tree.join("4/29/28"), stack.at(0).join("outside"))?;
    std::os::unix::fs::symlink("nowhere", tree.join("link"))?;
    let count = json(&stack, &["du", &tree.display().to_string()])?;
    ensure!(count["files"] == files + 1 && count["directories"] == dirs + 5 + 1, "{files}, {dirs}: {count}");
    ensure!(count["bytes"] == bytes + "nowhere".len(), "{bytes}: {count}");
    let one = json(&stack, &["du", &tree.join("4/29/28").display().to_string()])?;
    ensure!(one["files"] == 1 && one["directories"] == 0 && one["bytes"] == 2800, "{one}");
    println!("{}", stack.fusefs(&["du", &tree.display().to_string()])?);
    Ok(())
}

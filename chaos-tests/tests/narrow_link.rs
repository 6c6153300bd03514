//! A mount behind a home uplink. The test's own loopback is shaped: all of it, or the way to one server.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{replay::Rng, stack::Stack};
use fusefs_local_cluster::Shape;
use std::{fs, io::Write, process::Command};

/// Five objects: the link needs 84 s for them, which is beyond the timeouts of a close and of a request.
const BYTES: usize = 20 << 20;

fn run(line: &str) -> Result<String> {
    let out = Command::new("sh").args(["-c", line]).output()?;
    ensure!(out.status.success(), "{line}: {}", String::from_utf8_lossy(&out.stderr));
    Ok(String::from_utf8(out.stdout)?)
}

fn cluster_with_volume() -> Result<Stack> {
    ensure!(std::env::var_os("FUSEFS_TEST_RUN").is_some(), "it needs a network of its own: use scripts/test");
    let stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "work"])?;
    Ok(stack)
}

/// Checks: SEMANTICS write-errors.
#[test]
fn a_copy_at_two_megabits_succeeds_and_sends_its_bytes_once() -> Result<()> {
    let mut stack = cluster_with_volume()?;
    let (writer, reader) = (stack.mount_supervised("work", &[], &[])?, stack.mount("work", &[])?);
    let mut rng = Rng::new(42, 0);
    let bytes: Vec<u8> = (0..BYTES / 8).flat_map(|_| rng.below(u64::MAX).to_le_bytes()).collect();
    run("ip link set lo mtu 1500 && tc qdisc add dev lo root tbf rate 2mbit burst 16kb latency 400ms")?;
    let mut file = fs::File::create(stack.at(writer).join("copy"))?;
    file.write_all(&bytes)?;
    nix::unistd::close(file).context("close")?;
    let counts: serde_json::Value = serde_json::from_str(&run("tc -json -statistics qdisc show dev lo")?)?;
    let sent = counts[0]["bytes"].as_u64().context("no count of bytes")? as usize;
    println!("{sent} bytes sent for {BYTES}");
    ensure!((BYTES..=BYTES * 13 / 10).contains(&sent), "{sent} bytes sent for {BYTES}");
    run("tc qdisc del dev lo root")?;
    ensure!(fs::read(stack.at(reader).join("copy"))? == bytes);
    Ok(())
}

/// Threads write and close 128 files, while the way to the server at `addr` has 5 Mbit/s.
fn write_small_files(mut stack: Stack, addr: &str, threads: usize, file_bytes: usize) -> Result<()> {
    const FILES: usize = 128;
    // A journal that is short of room stages nothing, and those of supervised test mounts are small.
    let (writer, reader) = (stack.mount("work", &[])?, stack.mount("work", &[])?);
    let port = addr.rsplit(':').next().context("no port")?;
    run(&format!(
        "ip link set lo mtu 1500 && tc qdisc add dev lo root handle 1: htb && \
         tc class add dev lo parent 1: classid 1:1 htb rate 1gbit && \
         tc qdisc add dev lo parent 1:1 tbf rate 5mbit burst 16kb latency 200ms && \
         tc filter add dev lo parent 1: protocol ip u32 match ip dport {port} 0xffff flowid 1:1"
    ))?;
    let root = stack.at(writer);
    let write = move |n: usize| -> Result<()> {
        let mut file = fs::File::create(root.join(n.to_string()))?;
        file.write_all(&vec![n as u8; file_bytes])?;
        nix::unistd::close(file).with_context(|| format!("close of file {n}"))
    };
    std::thread::scope(|scope| {
        let spawn = |first: usize| scope.spawn(move || (first..FILES).step_by(threads).try_for_each(write));
        let all: Vec<_> = (0..threads).map(spawn).collect();
        all.into_iter().try_for_each(|thread| thread.join().ok().context("a writer has panicked")?)
    })?;
    let queues: Vec<serde_json::Value> = serde_json::from_str(&run("tc -json -statistics qdisc show dev lo")?)?;
    let narrow = queues.iter().find(|queue| queue["kind"] == "tbf").context("no narrow link")?;
    let (sent, bytes) = (narrow["bytes"].as_u64().context("no count of bytes")? as usize, FILES * file_bytes);
    println!("{sent} bytes sent for {bytes}");
    // A busy metanode has some files uploaded instead.
    ensure!((bytes / 2..=bytes * 13 / 10).contains(&sent), "{sent} bytes sent for {bytes}");
    run("tc qdisc del dev lo root")?;
    for n in 0..FILES {
        ensure!(fs::read(stack.at(reader).join(n.to_string()))? == vec![n as u8; file_bytes], "file {n} differs");
    }
    Ok(())
}

/// Checks: SEMANTICS write-errors.
#[test]
#[ignore = "full: waits for a link of 5 Mbit/s"]
fn many_small_files_reach_a_metanode_at_five_megabits() -> Result<()> {
    [32, 64].into_iter().try_for_each(|threads| {
        let stack = cluster_with_volume()?;
        let metanode = stack.dir.metanode_addrs().join(",");
        write_small_files(stack, &metanode, threads, 250_000)
    })
}

/// Checks: SEMANTICS write-errors.
#[test]
#[ignore = "full: waits for a link of 5 Mbit/s"]
fn many_small_files_reach_the_store_at_five_megabits() -> Result<()> {
    let stack = cluster_with_volume()?;
    let store = stack.store.clone();
    write_small_files(stack, &store, 64, 300_000)
}

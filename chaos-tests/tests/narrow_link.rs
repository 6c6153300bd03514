//! A mount behind a home uplink. The test's own loopback is shaped, for data and metadata alike.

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

#[test]
fn a_copy_at_two_megabits_succeeds_and_sends_its_bytes_once() -> Result<()> {
    ensure!(std::env::var_os("FUSEFS_TEST_RUN").is_some(), "it needs a network of its own: use scripts/test");
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "work"])?;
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

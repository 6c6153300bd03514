//! An operator's slips and outdated credentials: the cause is named at once, and no mount suffers.

#![cfg(target_os = "linux")]

mod builds;
mod http;
mod keys;
mod lost_data;
mod revocation;
mod sts;
mod tokens;

use crate::backup::{json, run};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::{Stack, eventually};
use fusefs_local_cluster::Shape;
use std::{fs, time::Duration};

const ONE: Shape = Shape { masters: 1, metanodes: 1 };
const SOON: Duration = Duration::from_secs(90);

/// Whether a command succeeds, and all that it prints.
fn said(stack: &Stack, line: &str) -> Result<(bool, String)> {
    let out = stack.fusefs_raw(&line.split(' ').collect::<Vec<_>>())?;
    Ok((out.status.success(), String::from_utf8([out.stdout, out.stderr].concat())?))
}

fn fails_with(stack: &Stack, line: &str, cause: &str) -> Result<()> {
    let (is_ok, text) = said(stack, line)?;
    ensure!(!is_ok && text.contains(cause), "`{line}` does not fail with {cause:?}: {text}");
    Ok(())
}

fn soon_says(stack: &Stack, line: &str, wanted: &str) -> Result<()> {
    eventually(SOON, || {
        let (_, text) = said(stack, line)?;
        ensure!(text.contains(wanted), "`{line}` does not say {wanted:?}: {text}");
        Ok(true)
    })
}

#[test]
fn commands_name_small_slips_and_lists_show_present_sizes() -> Result<()> {
    let mut stack = Stack::start(ONE)?;
    run(&stack, "volume create home --partitions 1 --trash off")?;
    for list in ["backup list", "snapshot list"] {
        run(&stack, &format!("{list} --volume home"))?;
        fails_with(&stack, &format!("{list} --volume hmoe"), "no volume named hmoe")?;
    }
    stack.mount("home", &[])?;
    fs::write(stack.at(0).join("file"), vec![1; 2_500_000])?;
    (0..20).try_for_each(|n| std::os::unix::fs::symlink("x".repeat(4000), stack.at(0).join(n.to_string())))?;
    for (list, size) in [("partition list", "/0/members/0/state_bytes"), ("node list", "/0/state_bytes")] {
        eventually(SOON, || Ok(json(&stack, list)?.pointer(size).and_then(|n| n.as_u64()) > Some(80_000)))?;
        ensure!(!run(&stack, list)?.contains(" 0 B"), "{list}");
    }
    run(&stack, "snapshot create home monday --now")?;
    fails_with(&stack, "volume create small --from monday --capacity 2MiB", "give at least 3MiB")?;
    run(&stack, "volume create small --from monday --capacity 3MiB")?;
    run(&stack, "snapshot delete monday --yes")?;
    soon_says(&stack, "volume set home --replicas 1", "warning: with one replica")
}

//! All servers come back with another token, which no running process has seen beside the old one. The mount logs
//! little about it, and its log file has an end in any case.

use super::{Application, SOON, ends_cleanly, sigkill, stack, wait_complete};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::eventually;
use std::fs;

/// All that the mount may write to its log about it, in bytes.
const LOG_MAX: u64 = 64 << 10;
/// A log file of so many bytes starts over (`cli/src/logging/file.rs`).
const FILE_MAX: u64 = 16 << 20;

/// Checks: SEMANTICS rotation.
#[test]
fn a_mount_that_the_servers_refuse_reads_its_token_file_again() -> Result<()> {
    let mut stack = stack("token", &[], &[])?;
    let mut app = Application::start(stack.at(0))?;
    app.work()?;
    let log = stack.clients[0].child.log().to_owned();
    let before = fs::metadata(&log)?.len();

    stack.servers.kill_all();
    fs::write(stack.dir.token_file(), "another-token-for-the-whole-cluster")?;
    stack.servers.start()?;
    app.work()?;
    let text = fs::read_to_string(&log)?;
    ensure!(text.contains("refuse the secret of this session"), "nothing was refused: {text}");
    ensure!(fs::metadata(&log)?.len() - before < LOG_MAX, "{} bytes of log", text.len());
    ensure!(!text.contains('\x1b'), "colours in a file");
    Ok(())
}

#[test]
fn the_log_of_a_mount_starts_over_when_it_is_long() -> Result<()> {
    let stack = stack("longlog", &[], &[])?;
    let log = stack.clients[0].child.log();
    fs::File::options().write(true).open(log)?.set_len(FILE_MAX + 1)?;
    // The supervisor has a line to write about it.
    sigkill(wait_complete(&stack.clients[0])?.client)?;
    eventually(SOON, || Ok(fs::metadata(log)?.len() < LOG_MAX)).context("the log is as long as before")?;
    let old = fs::metadata(log.with_extension("log.old")).context("what was in the log is not kept")?;
    ensure!(old.len() > FILE_MAX, "only {} bytes of the log are kept", old.len());
    ends_cleanly(&stack, 0)
}

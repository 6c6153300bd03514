//! `fusefs warm`.

use crate::{
    args::WarmArgs,
    progress::Terminal,
    show::{bytes, json},
};
use anyhow::{Result, ensure};
use fusefs_admin::files::warm::{WarmReport, warm};
use fusefs_mount_host::live::Warmed;
use serde_json::{Value, json as j};

/// Executes the command.
pub fn run(a: &WarmArgs) -> Result<()> {
    let WarmReport { files, bytes, closed, done } = warm(&Terminal, &a.paths)?;
    if a.output.json {
        json(&value(files, bytes, &done))?;
    } else {
        println!("{}", summary(files, bytes, &done));
    }
    ensure!(closed == 0, "{closed} files and directories could not be looked at");
    ensure!(done.failed == 0, "{} parts of files could not be read; repeat the command to retry them", done.failed);
    Ok(())
}

/// For scripts.
pub(super) fn value(files: u64, bytes: u64, done: &Warmed) -> Value {
    j!({
        "files": files, "bytes": bytes, "fetched_bytes": done.fetched, "inline_bytes": done.inline,
        "staged_bytes": done.staged,
    })
}

/// The summary for users.
fn summary(files: u64, all: u64, done: &Warmed) -> String {
    let left_out = [(done.inline, "that the metanodes keep inline"), (done.staged, "that are not in the store yet")];
    let left_out = left_out.iter().filter(|(amount, _)| *amount > 0);
    let left_out: Vec<String> = left_out.map(|(amount, why)| format!("{} {why}", bytes(*amount))).collect();
    let except = if left_out.is_empty() { String::new() } else { format!(", except {}", left_out.join(" and ")) };
    format!("{files} files with {} are in the disk cache{except}; {} were fetched", bytes(all), bytes(done.fetched))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_summary_names_what_was_left_out() {
        let all = Warmed { fetched: MIB, ..Warmed::default() };
        assert_eq!(summary(7, 9 * MIB, &all), "7 files with 9.0 MiB are in the disk cache; 1.0 MiB were fetched");
        assert_eq!(
            summary(7, 9 * MIB, &Warmed { inline: 2 * MIB, staged: 3 * MIB, ..all }),
            "7 files with 9.0 MiB are in the disk cache, except 2.0 MiB that the metanodes keep inline and 3.0 MiB \
             that are not in the store yet; 1.0 MiB were fetched"
        );
    }
}

//! Arguments of `fusefs trash`, and of `--trash`.

use super::Output;
use clap::{Args, Subcommand};
use fusefs_types::{limits::TRASH_S, trash::parse_time, units};
use std::path::PathBuf;

/// Where removed names are looked for, and from when.
#[derive(Debug, Args)]
pub struct TrashArgs {
    /// Directory that they were in.
    pub dir: PathBuf,
    /// Look in all directories below it, too.
    #[arg(long, short)]
    pub recursive: bool,
    /// Only what was removed less than this ago: a number with s, m, h or d.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub newer: Option<u64>,
    /// Only what was removed longer ago than this.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub older: Option<u64>,
}

/// `fusefs trash`.
#[derive(Debug, Subcommand)]
pub enum TrashCommand {
    /// List what was removed from a directory and is still kept: your own files, and as root all.
    List {
        /// Place and time.
        #[command(flatten)]
        from: TrashArgs,
        /// Only these names; `*` stands for any letters and `?` for one.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Give removed files and directories their names again. A directory comes back with all that was removed from it.
    /// Of several with one name it is the one that was removed last. No name that exists is replaced.
    Restore {
        /// Place and time.
        #[command(flatten)]
        from: TrashArgs,
        /// Names; `*` stands for any letters and `?` for one.
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        /// Add this to a name that is taken.
        #[arg(long, value_name = "TEXT")]
        suffix: Option<String>,
        /// Only say what would be done.
        #[arg(long)]
        dry_run: bool,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Free removed files and directories now. They cannot be restored any more.
    Empty {
        /// Place and time.
        #[command(flatten)]
        from: TrashArgs,
        /// Names; `*` stands for any letters and `?` for one.
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        /// Only say what would be done.
        #[arg(long)]
        dry_run: bool,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

fn ago(text: &str) -> Result<u64, String> {
    units::seconds(text).ok_or_else(|| format!("`{text}` is no time; for example 30m or 2d"))
}

/// `24h` as seconds; 0 = nothing is kept.
pub fn keep(text: &str) -> Result<u64, String> {
    let (least, most) = (TRASH_S.0, TRASH_S.1 / 86_400);
    parse_time(text)
        .ok_or_else(|| format!("`{text}` is no time from {least}s to {most}d; for example 24h, or 0 for no trash"))
}

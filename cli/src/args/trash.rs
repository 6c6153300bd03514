//! Arguments of `fusefs trash`, and of `--trash`.

use super::Output;
use clap::{Args, Subcommand};
use fusefs_types::{limits::TRASH_S, trash::parse_time, units};
use std::path::PathBuf;

/// Where removed names are looked for, and from when.
#[derive(Debug, Args)]
pub struct TrashArgs {
    /// Directory that the files were deleted from.
    pub dir: PathBuf,
    /// Include subdirectories.
    #[arg(long, short)]
    pub recursive: bool,
    /// Only files deleted within this time, e.g. 30m or 2d.
    ///
    /// A number with s, m, h or d.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub newer: Option<u64>,
    /// Only files deleted longer ago than this.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub older: Option<u64>,
}

/// `fusefs trash`.
#[derive(Debug, Subcommand)]
pub enum TrashCommand {
    /// List the deleted files of a directory.
    ///
    /// Users see their own files; root sees all.
    List {
        /// Place and time.
        #[command(flatten)]
        from: TrashArgs,
        /// Only these names; `*` and `?` are wildcards.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Restore deleted files and directories.
    ///
    /// A directory is restored with everything that was deleted from it. If several entries have the same name, the
    /// most recently deleted one is restored. Existing names are never replaced.
    Restore {
        /// Place and time.
        #[command(flatten)]
        from: TrashArgs,
        /// Names; `*` and `?` are wildcards.
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        /// Append this suffix if the name already exists.
        #[arg(long, value_name = "TEXT")]
        suffix: Option<String>,
        /// Show what would be done, and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Purge deleted files and directories permanently.
    Empty {
        /// Place and time.
        #[command(flatten)]
        from: TrashArgs,
        /// Names; `*` and `?` are wildcards.
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        /// Show what would be done, and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

fn ago(text: &str) -> Result<u64, String> {
    units::seconds(text).ok_or_else(|| format!("invalid duration `{text}`; for example 30m or 2d"))
}

/// `24h` as seconds; 0 = nothing is kept.
pub fn keep(text: &str) -> Result<u64, String> {
    let (least, most) = (TRASH_S.0, TRASH_S.1 / 86_400);
    parse_time(text).ok_or_else(|| format!("invalid duration; give {least}s to {most}d, for example 24h, or off"))
}

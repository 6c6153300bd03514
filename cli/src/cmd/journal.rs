//! `fusefs journal`: what mounts could not write to the object store.

use super::{mount, volume::ask_for};
use crate::{
    args::{JournalCommand, MountOptions},
    cluster::{credential, environment},
    done::Done,
    out::plain,
    process::runtime,
    show::{self, json},
};
use anyhow::Result;
pub(super) use fusefs_admin::files::journal::{JournalState, look};
use fusefs_admin::files::{journal, write_behind};
use fusefs_data_path::journal::{FileSummary, PendingWriteBehind, Summary};
use fusefs_mount_host::dirs::{self, places, retention};
use serde_json::{Value, json as j};
use std::path::{Path, PathBuf};

/// How many write-behind operations of a journal are shown to users. `fusefs journal export` writes all.
const OPERATIONS_SHOWN: usize = 20;

/// Runs one of the commands.
pub fn run(command: JournalCommand) -> Result<()> {
    match command {
        JournalCommand::List { dir, output } => list(dir, output.json),
        JournalCommand::Export { dir, target, output } => {
            let files = journal::export(&dir, &target)?;
            if output.json {
                return json(&Done::Exported { dir, target, files });
            }
            println!("{files} files written to {}", target.display());
            Ok(())
        }
        JournalCommand::Replay { dir, volume, yes, cluster, output } => {
            let pending = journal::pending(&dir)?;
            if !output.json {
                tell(&dir, &pending);
            }
            if !yes {
                ask_for(&volume, &format!("Write this to the volume {volume}?"))?;
            }
            let credential = credential(cluster.token_file.as_deref())?;
            let settings =
                mount::settings(&volume, Path::new("/"), cluster.master, credential, &MountOptions::default());
            let bytes =
                runtime()?.block_on(async { journal::replay(&environment(), &dir, &pending, settings).await })?;
            if output.json {
                return json(&Done::Replayed { dir, volume, bytes });
            }
            let mut entries = std::fs::read_dir(&dir).into_iter().flatten().flatten();
            let has_export = entries.any(|entry| entry.file_name().to_string_lossy().starts_with("exported-"));
            let when = if has_export { " once you have checked the export in it" } else { "" };
            println!("{} written to {volume}; {} may be removed{when}", show::bytes(bytes), dir.display());
            Ok(())
        }
        JournalCommand::Discard { dir, yes, output } => {
            let pending = journal::pending(&dir)?;
            if !output.json {
                tell(&dir, &pending);
            }
            if !yes {
                ask_for("discard", "Discard this permanently?")?;
            }
            journal::discard(&dir)?;
            if output.json {
                return json(&Done::Discarded { dir, discarded: true });
            }
            println!("nothing is pending in {} any more", dir.display());
            Ok(())
        }
    }
}

/// One journal, or all of this user's mounts, put aside ones included.
fn list(dir: Option<PathBuf>, as_json: bool) -> Result<()> {
    let found: Vec<(PathBuf, JournalState)> = match dir {
        Some(dir) => vec![(dir.clone(), look(&dir)?)],
        None => {
            let look = |dir: &PathBuf| look(dir).unwrap_or_else(|e| JournalState::Damaged(format!("{e:#}")));
            places::journals().into_iter().map(|dir| (dir.clone(), look(&dir))).collect()
        }
    };
    if as_json {
        return json(&found.iter().map(|(dir, found)| value(dir, found)).collect::<Vec<_>>());
    }
    if found.is_empty() {
        println!("no journals in {}", dirs::state_root()?.display());
    }
    for (dir, found) in &found {
        match found {
            JournalState::InUse(pid) => println!("{}: in use by process {pid}", shown(dir)),
            JournalState::Read(summary) => tell(dir, summary),
            JournalState::Damaged(why) | JournalState::Unused(why) => println!("{}: {}", shown(dir), plain(why)),
        }
    }
    Ok(())
}

/// A journal as JSON.
pub(super) fn value(dir: &Path, found: &JournalState) -> Value {
    let (mut pid, mut why, mut summary) = (None, None, None);
    match found {
        JournalState::InUse(holder) => pid = Some(*holder),
        JournalState::Read(read) => summary = Some(read),
        JournalState::Damaged(text) | JournalState::Unused(text) => why = Some(text.as_str()),
    }
    let pending = summary.map(|s| {
        let file = |f: &FileSummary| {
            j!({"inode": f.ino.0, "writes": f.writes, "bytes": f.bytes, "end": f.end, "committing": f.intents > 0})
        };
        s.files.iter().map(file).collect::<Vec<_>>()
    });
    let operations = summary.map(|s| {
        let one =
            |a: &PendingWriteBehind| j!({"record": a.number, "inode": a.ino.0, "operation": write_behind::words(a)});
        s.write_behind.iter().map(one).collect::<Vec<_>>()
    });
    j!({
        "dir": dir, "in_use_by": pid, "error": why, "put_aside": places::is_parked(dir),
        "mount": summary.map(|s| s.header.mount.to_string()), "session": summary.map(|s| s.header.session.to_string()),
        "pending": pending, "operations": operations,
    })
}

/// The names of these directories are made from mount points.
fn shown(dir: &Path) -> String {
    plain(&dir.display().to_string())
}

fn tell(dir: &Path, s: &Summary) {
    println!("{}: mount {}, session {}", shown(dir), s.header.mount, s.header.session);
    if places::is_parked(dir) {
        println!("  parked; seen there on {} days (see: fusefs mount --keep-parked)", retention::days(dir));
    }
    if s.is_clean() {
        println!("  nothing is pending");
    }
    for f in &s.files {
        println!(
            "  inode {}: {} writes, {}, up to byte {}{}",
            f.ino,
            f.writes,
            show::bytes(f.bytes),
            f.end,
            if f.intents > 0 { ", a commit on its way" } else { "" }
        );
    }
    for a in s.write_behind.iter().take(OPERATIONS_SHOWN) {
        println!("  write-behind, perhaps not in the volume: {}", write_behind::words(a));
    }
    if let Some(more) = s.write_behind.len().checked_sub(OPERATIONS_SHOWN).filter(|more| *more > 0) {
        println!("  and {more} more operations; `fusefs journal export` lists them all");
    }
}

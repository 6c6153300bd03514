//! `fusefs journal`: what mounts could not write to the object store.

use super::{answered, mount, volume::ask_for};
use crate::{
    args::{JournalCommand, MountOptions},
    cluster::{ClusterClient, components, credential},
    done::Done,
    process::runtime,
    show::{self, json},
};
use anyhow::{Context, Result, bail, ensure};
use fusefs_data_path::journal::{
    FileSummary, Journal, JournalError, PendingAnswer, Summary, discard, export, holder, inspect, volume_mark,
};
use fusefs_fuse_client::{
    ClientError, ClientSettings,
    client::{ends_session, journal::replay},
    session::connect,
};
use fusefs_mount_host::dirs::{self, places, retention};
use fusefs_types::{
    FsError, SessionId,
    cluster::{MasterCall, MasterReply},
    ops::Read,
};
use serde_json::{Value, json as j};
use std::{
    fs::{File, OpenOptions},
    path::{Path, PathBuf},
};

/// Answered operations of a journal that people are shown. `fusefs journal export` writes all.
const OPERATIONS_SHOWN: usize = 20;

/// Runs one of the commands.
pub fn run(command: JournalCommand) -> Result<()> {
    match command {
        JournalCommand::List { dir, output } => list(dir, output.json),
        JournalCommand::Export { dir, target, output } => {
            let summary = export(&free(&dir)?, &target).with_context(|| format!("exporting {}", dir.display()))?;
            answered::export(&summary.answers, &target).with_context(|| format!("writing to {}", target.display()))?;
            let carried = answered::data::export(&summary, &target);
            let files = summary.files.len() + carried.with_context(|| format!("writing to {}", target.display()))?;
            if output.json {
                return json(&Done::Exported { dir, target, files });
            }
            println!("{files} files written to {}", target.display());
            Ok(())
        }
        JournalCommand::Replay { dir, volume, yes, cluster, output } => {
            let files = free(&dir)?;
            let pending = inspect(&files)?;
            if !output.json {
                tell(&dir, &pending);
            }
            if !yes {
                ask_for(&volume, &format!("Write this to the volume {volume}?"))?;
            }
            let credential = credential(cluster.token_file.as_deref())?;
            let settings =
                mount::settings(&volume, Path::new("/"), cluster.master, credential, &MountOptions::default());
            let bytes = runtime()?.block_on(replay_anyhow(&dir, &pending, settings))?;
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
            let files = free(&dir)?;
            let pending = inspect(&files)?;
            if !output.json {
                tell(&dir, &pending);
            }
            if !yes {
                ask_for("discard", "Discard this permanently?")?;
            }
            drop(files);
            discard(lock(&dir)?).with_context(|| format!("discarding {}", dir.display()))?;
            if output.json {
                return json(&Done::Discarded { dir, discarded: true });
            }
            println!("nothing is pending in {} any more", dir.display());
            Ok(())
        }
    }
}

/// Replays in the session of the dead mount, so that partitions recognise its commits; in a new session when the
/// cluster has ended the old one. Bytes that were written.
async fn replay_anyhow(dir: &Path, pending: &Summary, settings: ClientSettings) -> Result<u64> {
    if pending.header.session.0 == 0 {
        check_target(dir, pending, &settings).await?;
    }
    let journal = Journal::open(lock(dir)?)?;
    let session = journal.header().session;
    let mut written = replay(journal, session, false, &settings, components()).await;
    if let Err(ClientError::Master(refusal)) = &written
        && ends_session(refusal.error)
    {
        let gone = check_target(dir, pending, &settings).await?;
        eprintln!("the mount's session is over ({}); writing in a new one", refusal.message);
        written = replay(Journal::open(lock(dir)?)?, SessionId(0), true, &settings, components()).await;
        written = written.map(|bytes| bytes.saturating_sub(gone));
    }
    written.with_context(|| format!("replaying {}; it keeps what is not written", dir.display()))
}

/// Refuses the journal of another volume, unless this may be what that volume was restored as. Returns the pending
/// bytes that a replay drops, because their files are deleted.
async fn check_target(dir: &Path, pending: &Summary, settings: &ClientSettings) -> Result<u64> {
    let (meta, _vfs) = connect(settings, components()).await?;
    let mut replies = Vec::new();
    for file in &pending.files {
        replies.push((file, meta.read(Read::GetAttr { ino: file.ino }).await));
    }
    let (cluster, target, volume) = (meta.grant().cluster, meta.grant().volume.id, &settings.volume);
    let _ = meta.close(0).await; // else the masters end the session in time
    if ![0, volume_mark(cluster, target)].contains(&pending.header.volume) {
        let refusal = format!("nothing was written: this is the journal of another volume than {volume}");
        let masters = ClusterClient::at(settings.masters.clone(), settings.credential.clone());
        // A token for one volume may not list the others.
        if let Ok(MasterReply::Volumes(all)) = masters.call(MasterCall::ListVolumes).await
            && let Some(own) = all.iter().find(|other| volume_mark(cluster, other.id) == pending.header.volume)
        {
            bail!("{refusal}; replay it to {}", own.name);
        }
        // A file's version proves that a write belongs to it. Changes of names have no such proof.
        ensure!(
            pending.answers.is_empty() && replies.iter().all(|(_, reply)| reply.is_ok()),
            "{refusal}, or is newer than its restore point; `fusefs journal export` saves the data"
        );
        // A clone of the restored volume passes too.
        let copy = save(dir)?;
        eprintln!(
            "{volume} may not be the journal's volume; check it before you remove the copy in {}",
            copy.display()
        );
    } else if replies.iter().any(|(_, reply)| matches!(reply, Err(FsError::NotFound))) {
        eprintln!("files were deleted or replaced; check their writes before you remove {}", save(dir)?.display());
    }
    let mut gone = 0;
    for (FileSummary { ino, bytes, .. }, reply) in replies {
        match reply {
            Ok(_) => {}
            Err(FsError::NotFound) => {
                eprintln!("{volume} has no inode {ino}; its {} are not written", show::bytes(*bytes));
                gone += bytes;
            }
            Err(error) => bail!("nothing was written: inode {ino} of {volume}: {error}"),
        }
    }
    Ok(gone)
}

/// Exports a journal into a new directory below its own.
fn save(dir: &Path) -> Result<std::path::PathBuf> {
    let copy = tempfile::Builder::new().prefix("exported-").tempdir_in(dir)?;
    export(&files(dir, false)?, copy.path()).context("nothing was written: the data cannot be saved first")?;
    rustix::fs::syncfs(File::open(copy.path())?)?;
    Ok(copy.keep())
}

/// The files, `journal.0` and up.
fn files(dir: &Path, write: bool) -> Result<Vec<File>> {
    let open = |n: usize| OpenOptions::new().read(true).write(write).open(dir.join(format!("journal.{n}")));
    let first = open(0).with_context(|| format!("{} holds no journal", dir.display()))?;
    Ok(std::iter::once(first).chain((1..).map_while(|n| open(n).ok())).collect())
}

/// The files of a journal that no process works on.
fn free(dir: &Path) -> Result<Vec<File>> {
    let files = files(dir, false)?;
    if let Some(pid) = holder(&files[0])? {
        bail!("{} is in use by process {pid}; unmount first", dir.display());
    }
    Ok(files)
}

/// The files for changing them. The lock ends with the process.
fn lock(dir: &Path) -> Result<Vec<File>> {
    let files = files(dir, true)?;
    ensure!(holder(&files[0])?.is_none(), "{} is in use; unmount first", dir.display());
    Journal::lock(&files[0])?;
    Ok(files)
}

/// What is known of a journal.
pub(super) enum JournalState {
    /// A process works in it.
    InUse(i32),
    Read(Summary),
    /// Why it cannot be read.
    Damaged(String),
}

impl JournalState {
    /// Whether a mount that has ended left something there. One that never served leaves files without a header.
    pub(super) fn is_left(&self) -> bool {
        match self {
            JournalState::InUse(_) => false,
            JournalState::Read(summary) => !summary.is_clean(),
            JournalState::Damaged(why) => *why != JournalError::NoHeader.to_string(),
        }
    }
}

pub(super) fn look(dir: &Path) -> Result<JournalState> {
    let files = files(dir, false)?;
    Ok(match holder(&files[0])? {
        Some(pid) => JournalState::InUse(pid),
        None => inspect(&files).map_or_else(|e| JournalState::Damaged(e.to_string()), JournalState::Read),
    })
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
            JournalState::InUse(pid) => println!("{}: in use by process {pid}", dir.display()),
            JournalState::Read(summary) => tell(dir, summary),
            JournalState::Damaged(why) => println!("{}: {why}", dir.display()),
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
        JournalState::Damaged(text) => why = Some(text.as_str()),
    }
    let pending = summary.map(|s| {
        let file = |f: &FileSummary| {
            j!({"inode": f.ino.0, "writes": f.writes, "bytes": f.bytes, "end": f.end, "committing": f.intents > 0})
        };
        s.files.iter().map(file).collect::<Vec<_>>()
    });
    let operations = summary.map(|s| {
        let one = |a: &PendingAnswer| j!({"record": a.number, "inode": a.ino.0, "operation": answered::words(a)});
        s.answers.iter().map(one).collect::<Vec<_>>()
    });
    j!({
        "dir": dir, "in_use_by": pid, "error": why, "put_aside": places::is_parked(dir),
        "mount": summary.map(|s| s.header.mount.to_string()), "session": summary.map(|s| s.header.session.to_string()),
        "pending": pending, "operations": operations,
    })
}

fn tell(dir: &Path, s: &Summary) {
    println!("{}: mount {}, session {}", dir.display(), s.header.mount, s.header.session);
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
    for a in s.answers.iter().take(OPERATIONS_SHOWN) {
        println!("  write-behind, perhaps not in the volume: {}", answered::words(a));
    }
    if let Some(more) = s.answers.len().checked_sub(OPERATIONS_SHOWN).filter(|more| *more > 0) {
        println!("  and {more} more operations; `fusefs journal export` lists them all");
    }
}

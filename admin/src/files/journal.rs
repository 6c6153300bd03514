//! Reads, exports, replays and discards the journal of a mount that has ended.

use super::write_behind;
use crate::{AdminClient, Environment};
use anyhow::{Context, Result, bail, ensure};
use fusefs_data_path::journal::{self, FileSummary, Journal, JournalError, Summary, holder, inspect, volume_mark};
use fusefs_fuse_client::{
    ClientError, ClientSettings,
    client::{confirm_dead, ends_session, journal::replay as replay_in},
    session::connect,
};
use fusefs_types::{FsError, SessionId, ops::Read, units};
use std::{
    fs::{File, OpenOptions},
    path::Path,
};

/// What a journal that is not in use has pending.
pub fn pending(dir: &Path) -> Result<Summary> {
    Ok(inspect(&free(dir)?)?)
}

/// Writes the pending data and operations into a directory. Returns the number of files with data.
pub fn export(dir: &Path, target: &Path) -> Result<usize> {
    let summary = journal::export(&free(dir)?, target).with_context(|| format!("exporting {}", dir.display()))?;
    let carried =
        write_behind::export(&summary.write_behind, target).and_then(|()| write_behind::data::export(&summary, target));
    Ok(summary.files.len() + carried.with_context(|| format!("writing to {}", target.display()))?)
}

/// Gives up all that is pending.
pub fn discard(dir: &Path) -> Result<()> {
    journal::discard(lock(dir)?).with_context(|| format!("discarding {}", dir.display()))
}

/// Replays in the session of the dead mount, so that partitions recognise its commits; in a new session when the
/// cluster has ended the old one. Bytes that were written.
pub async fn replay(env: &Environment, dir: &Path, pending: &Summary, settings: ClientSettings) -> Result<u64> {
    if pending.header.session.0 == 0 {
        check_target(env, dir, pending, &settings).await?;
    }
    let journal = Journal::open(lock(dir)?)?;
    let session = journal.header().session;
    confirm_dead(&journal.header(), &settings, &env.world).await.context("nothing was written")?;
    let mut written = replay_in(journal, session, false, &settings, env.world.clone()).await;
    if let Err(ClientError::Master(refusal)) = &written
        && ends_session(refusal.error)
    {
        let gone = check_target(env, dir, pending, &settings).await?;
        env.notice(&format!("the mount's session is over ({}); writing in a new one", refusal.message));
        written = replay_in(Journal::open(lock(dir)?)?, SessionId(0), true, &settings, env.world.clone()).await;
        written = written.map(|bytes| bytes.saturating_sub(gone));
    }
    written.with_context(|| format!("replaying {}; it keeps what is not written", dir.display()))
}

/// Refuses the journal of another volume, unless this may be what that volume was restored as. Returns the pending
/// bytes that a replay drops, because their files are deleted.
async fn check_target(env: &Environment, dir: &Path, pending: &Summary, settings: &ClientSettings) -> Result<u64> {
    let (meta, _vfs) = connect(settings, env.world.clone()).await?;
    let mut replies = Vec::new();
    for file in &pending.files {
        replies.push((file, meta.read(Read::GetAttr { ino: file.ino }).await));
    }
    let (cluster, target, volume) = (meta.grant().cluster, meta.grant().volume.id, &settings.volume);
    let _ = meta.close(0).await; // else the masters end the session in time
    if ![0, volume_mark(cluster, target)].contains(&pending.header.volume) {
        let refusal = format!("nothing was written: this is the journal of another volume than {volume}");
        let masters = AdminClient::new(env.clone(), settings.masters.clone(), settings.credential.clone());
        // A token for one volume may not list the others.
        if let Ok(all) = masters.volumes().await
            && let Some(own) = all.iter().find(|other| volume_mark(cluster, other.id) == pending.header.volume)
        {
            bail!("{refusal}; replay it to {}", own.name);
        }
        // A file's version proves that a write belongs to it. Changes of names have no such proof.
        ensure!(
            pending.write_behind.is_empty() && replies.iter().all(|(_, reply)| reply.is_ok()),
            "{refusal}, or is newer than its restore point; `fusefs journal export` saves the data"
        );
        // A clone of the restored volume passes too.
        let copy = save(dir)?;
        env.notice(&format!(
            "{volume} may not be the journal's volume; check it before you remove the copy in {}",
            copy.display()
        ));
    } else if replies.iter().any(|(_, reply)| matches!(reply, Err(FsError::NotFound))) {
        env.notice(&format!(
            "files were deleted or replaced; check their writes before you remove {}",
            save(dir)?.display()
        ));
    }
    let mut gone = 0;
    for (FileSummary { ino, bytes, .. }, reply) in replies {
        match reply {
            Ok(_) => {}
            Err(FsError::NotFound) => {
                env.notice(&format!("{volume} has no inode {ino}; its {} are not written", units::about(*bytes)));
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
    journal::export(&files(dir, false)?, copy.path()).context("nothing was written: the data cannot be saved first")?;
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
pub enum JournalState {
    /// A process works in it.
    InUse(i32),
    /// What it has pending.
    Read(Summary),
    /// Its files have no header: their mount has never served.
    Unused(String),
    /// Why it cannot be read.
    Damaged(String),
}

impl JournalState {
    /// Whether a mount that has ended left something there.
    pub fn is_left(&self) -> bool {
        match self {
            JournalState::InUse(_) | JournalState::Unused(_) => false,
            JournalState::Read(summary) => !summary.is_clean(),
            JournalState::Damaged(_) => true,
        }
    }
}

/// Inspects a journal, unless it is in use.
pub fn look(dir: &Path) -> Result<JournalState> {
    let files = files(dir, false)?;
    Ok(match holder(&files[0])? {
        Some(pid) => JournalState::InUse(pid),
        None => match inspect(&files) {
            Ok(summary) => JournalState::Read(summary),
            Err(error @ JournalError::NoHeader) => JournalState::Unused(error.to_string()),
            Err(error) => JournalState::Damaged(error.to_string()),
        },
    })
}

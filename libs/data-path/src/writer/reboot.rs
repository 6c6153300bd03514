//! A journal that outlived its mount, so that other clients may have written its files since.
//!
//! If the machine kept running and the session lives, the journal is complete. Its writes are replayed unless they
//! could replace what another client has written. The inode's version alone cannot tell that: the mount's own renames,
//! links and changes of attributes raise it too, and the journal does not record them. So size and
//! mtime are compared too, by their [`Fingerprint`].
//! A commit that the dead mount had already sent is not checked, and can still replace another client's later write.
//!
//! After a power loss any of its pages may be missing, also those that say that a write was committed long ago and
//! overwritten since. Such a write must not be replayed. So a write counts only if the inode is still the version that
//! the journal knows: the newest that a writer had seen, or that a commit of the journal made.
//!
//! In a new session the partitions do not recognise the journal's commits. Without a power loss its writes count if
//! size and mtime show that neither those commits nor other clients have written the file.

use super::Replay;
use crate::{
    Deadline,
    journal::{Fingerprint, Pending, PendingWrite},
    metadata::FileMetadata,
    pace,
};
use fusefs_types::{Attr, FsError, FsResult, Hlc, Ino, Time, ops::CommitFile};

/// What becomes of the pending changes of a file.
enum ReplayVerdict {
    Replay,
    /// No acknowledged write is missing from the volume.
    Skip,
    /// They stay in the journal.
    Conflict,
}

impl Replay {
    /// Notes that a commit which was to give a file the version `from` was sent anew, and gave it the version `to`.
    pub fn rebase(&mut self, ino: Ino, from: Hlc, to: Hlc) {
        if let Some(pending) = self.recovered.pending.get_mut(&ino).filter(|pending| pending.known == from) {
            (pending.known, pending.fingerprint) = (to, Fingerprint::default());
        }
    }

    /// Takes out the inodes that others have changed: their bytes stay in the journal. Returns these inodes.
    /// `metadata` is the one that the data path gets. It must go by the journal's session and mount id, which are not
    /// in use yet.
    pub async fn screen(&mut self, metadata: &dyn FileMetadata) -> Vec<Ino> {
        let recovered = &mut self.recovered;
        let numbers: Vec<u64> = recovered.pending.values().flat_map(|p| p.intents.iter().map(|i| i.number)).collect();
        metadata.resume_commits(&numbers);
        let (is_complete, is_same_boot) = (self.is_complete, self.is_same_boot);
        let mut checks = Vec::new();
        for (ino, mut p) in std::mem::take(&mut recovered.pending) {
            checks.push(async move {
                let verdict = match is_complete {
                    true => attributes(metadata, ino).await.map(|attr| check_complete(&p, &attr)),
                    false => check_version(metadata, ino, &mut p, is_same_boot).await,
                };
                (ino, p, verdict)
            });
        }
        let mut left = Vec::new();
        for (ino, p, verdict) in futures::future::join_all(checks).await {
            match verdict {
                Ok(ReplayVerdict::Replay) => _ = recovered.pending.insert(ino, p),
                Ok(ReplayVerdict::Skip) => {}
                Ok(ReplayVerdict::Conflict) => {
                    tracing::warn!(%ino, "the file changed since: its uncommitted bytes stay in the journal");
                    left.push(ino);
                }
                // The commit finds that out again, and records it.
                Err(FsError::NotFound) if is_complete => _ = recovered.pending.insert(ino, p),
                Err(FsError::NotFound) => tracing::info!(%ino, "the file is gone"),
                Err(error) => {
                    tracing::warn!(%ino, %error, "the file cannot be asked for: its bytes stay in the journal");
                    left.push(ino);
                }
            }
        }
        left
    }
}

async fn attributes(metadata: &dyn FileMetadata, ino: Ino) -> FsResult<Attr> {
    pace::meta(&Deadline::never(), || metadata.extents(ino, 0, 0)).await.map(|map| map.attr)
}

/// The verdict for a journal that lacks no record.
fn check_complete(p: &Pending, attr: &Attr) -> ReplayVerdict {
    // Appends replace nothing, and the partition drops what a later truncation has cut off.
    let is_harmless = |w: &PendingWrite| w.append || (w.trunc_seq < attr.trunc_seq && w.offset >= attr.size);
    if !is_written_by_others(p, attr) {
        ReplayVerdict::Replay
    } else if p.writes.is_empty() && p.sets.is_empty() {
        ReplayVerdict::Skip // only a commit of fallocate or copy_file_range, whose caller got no reply
    } else if p.writes.iter().all(is_harmless) && p.intents.iter().all(|intent| intent.append) {
        ReplayVerdict::Replay
    } else {
        ReplayVerdict::Conflict
    }
}

/// The verdict for a journal that may lack records, or whose session has ended. Finishes its commits in flight.
async fn check_version(
    metadata: &dyn FileMetadata,
    ino: Ino,
    p: &mut Pending,
    is_same_boot: bool,
) -> FsResult<ReplayVerdict> {
    let never = Deadline::never();
    let is_foreign = !p.intents.is_empty() && is_written_by_others(p, &attributes(metadata, ino).await?);
    for intent in std::mem::take(&mut p.intents) {
        let (number, file) = (intent.number, &intent.file);
        let reply = match intent.append {
            true => pace::meta(&never, || metadata.commit_appended(number, file.clone())).await,
            false if is_foreign => continue, // if it never arrived, it would replace their bytes now
            false => pace::meta(&never, || metadata.commit(number, file.clone())).await,
        };
        match reply {
            Ok(attr) if attr.change > p.known => (p.known, p.fingerprint) = (attr.change, Fingerprint::of(&attr)),
            Ok(_) => {}
            Err(FsError::TooOld) => {} // executed; what it made of the file is not known
            Err(_) => continue,        // refused: its writes are as pending as the others
        }
        p.writes.retain(|w| w.lsn > intent.covers);
        p.sets.retain(|s| s.lsn > intent.covers);
    }
    if p.writes.is_empty() && p.sets.is_empty() {
        return Ok(ReplayVerdict::Skip);
    }
    if is_foreign || p.known == Hlc(0) {
        return Ok(ReplayVerdict::Conflict);
    }
    let attr = attributes(metadata, ino).await?;
    let is_unwritten = is_same_boot && p.fingerprint.is_known() && !is_written_by_others(p, &attr);
    let is_unchanged = attr.change == p.known || (attr.change > p.known && is_unwritten);
    Ok(if is_unchanged { ReplayVerdict::Replay } else { ReplayVerdict::Conflict })
}

/// Whether another client has written to the file since the version that the journal knows.
///
/// A commit dates the ctime back to its write, while every other change sets it to the new version. So if the last
/// change was a commit, that shows whatever the writer's clock says. Behind a later rename, chmod or utimens, the size
/// or the mtime shows it.
fn is_written_by_others(p: &Pending, attr: &Attr) -> bool {
    if attr.change <= p.known || p.intents.iter().any(|intent| is_last_write(&intent.file, p, attr)) {
        return false;
    }
    attr.ctime != Time::from(attr.change) || p.fingerprint.size_differs(attr) || !has_expected_mtime(p, attr)
}

/// Whether the mtime is that of the version that the journal knows, or one that its own mount has set since.
fn has_expected_mtime(p: &Pending, attr: &Attr) -> bool {
    let has_set_mtime = p.writes.iter().any(|w| w.mtime.is_none());
    if !p.fingerprint.is_known() {
        return has_set_mtime || !has_newer_mtime(attr, p.known);
    }
    let is_set =
        |to: &Fingerprint| if to.is_known() { to.has_mtime(attr.mtime) } else { has_newer_mtime(attr, p.known) };
    // A write that was copied to a newer segment outlives the record of the utimens.
    let is_forgotten = has_set_mtime && p.set_mtimes.is_empty();
    p.fingerprint.has_mtime(attr.mtime) || p.set_mtimes.iter().any(is_set) || is_forgotten
}

/// Whether the mtime is that of a write after `version`. A time in the future was set, not written.
fn has_newer_mtime(attr: &Attr, version: Hlc) -> bool {
    attr.mtime > Time::from(version) && attr.mtime <= Time::from(attr.change)
}

/// Whether the file has the mtime that this commit gives it.
fn is_last_write(commit: &CommitFile, p: &Pending, attr: &Attr) -> bool {
    match (commit.set.and_then(|set| set.mtime), commit.mtime) {
        (Some(explicit), _) => attr.mtime == explicit,
        // The partition limits the time of a write to its own clock.
        (None, Some(time)) => attr.mtime == time || (attr.mtime < time && attr.mtime == Time::from(attr.change)),
        (None, None) if p.fingerprint.is_known() => has_expected_mtime(p, attr),
        (None, None) => !has_newer_mtime(attr, p.known),
    }
}

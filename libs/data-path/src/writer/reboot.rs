//! A journal that outlived its machine.
//!
//! After a power loss any of its pages may be missing, also those that say that a write was committed long ago and
//! overwritten since. Such a write must not be replayed. So a write counts only if the inode is still the version that
//! the journal knows: the newest that a writer had seen, or that a commit of the journal made.

use super::Replay;
use crate::{Deadline, metadata::FileMetadata, pace};
use fusefs_types::{FsError, Hlc, Ino};

impl Replay {
    /// For a journal of an earlier boot, and when other mounts may have written since. Finishes the commits that were
    /// on their way, and takes out the inodes that have changed: their bytes stay in the journal. Returns these inodes.
    /// `metadata` is the one that the data path gets. It must go by the journal's session and mount id, which are not
    /// in use yet.
    pub async fn screen(&mut self, metadata: &dyn FileMetadata) -> Vec<Ino> {
        let recovered = &mut self.recovered;
        let numbers: Vec<u64> = recovered.pending.values().flat_map(|p| p.intents.iter().map(|i| i.number)).collect();
        metadata.resume_commits(&numbers);
        let (mut left, never) = (Vec::new(), Deadline::never());
        let pending = std::mem::take(&mut recovered.pending);
        for (ino, mut p) in pending {
            let mut known = p.known;
            for intent in std::mem::take(&mut p.intents) {
                let (number, file) = (intent.number, &intent.file);
                let answer = match intent.append {
                    true => pace::meta(&never, || metadata.commit_appended(number, file.clone())).await,
                    false => pace::meta(&never, || metadata.commit(number, file.clone())).await,
                };
                match answer {
                    Ok(attr) => known = known.max(attr.change),
                    Err(FsError::TooOld) => {} // executed; what it made of the file is not known
                    Err(_) => continue,        // refused: its writes are as pending as the others
                }
                p.writes.retain(|w| w.lsn > intent.covers);
                p.sets.retain(|s| s.lsn > intent.covers);
            }
            if p.writes.is_empty() && p.sets.is_empty() {
                continue;
            }
            match pace::meta(&never, || metadata.extents(ino, 0, 0)).await {
                Ok(map) if known != Hlc(0) && map.attr.change == known => _ = recovered.pending.insert(ino, p),
                Ok(_) => {
                    tracing::warn!(%ino, "the file changed since: its uncommitted bytes stay in the journal");
                    left.push(ino);
                }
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

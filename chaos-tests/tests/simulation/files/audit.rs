//! What must be true of file data when all faults are over: each byte is there, the partitions count exactly these, and
//! when the files go, so does everything else.

use super::{FileClient, trash::KEEP};
use crate::sim::env::pause_ms;
use fusefs_types::{
    Extent, Ino, ObjectId, Source,
    ops::{PartitionUsage, Read, ReadReply},
};
use std::{collections::BTreeSet, time::Duration};

/// Looks until leaders have done what is due, and the pause between two.
const LOOKS: u64 = 120;
const LOOK_MS: u64 = 400;
/// A time in the trash that does not end while it is counted.
const LONG: Duration = Duration::from_secs(3_600);

impl FileClient {
    /// Checks and removes everything. Other clients change nothing meanwhile.
    pub async fn audit(&mut self) -> Result<(), String> {
        let mut nameless = BTreeSet::new();
        if self.has_trash {
            self.keep_for(LONG, 2).await?;
            let kept = self.list_trash().await?;
            self.forget_expired(&kept)?;
            for ino in kept.iter().map(|id| id.ino) {
                match self.worker.client.read(Read::GetAttr { ino }).await {
                    Ok(ReadReply::Attr(attr)) => nameless.extend((attr.nlink == 0).then_some(ino)),
                    odd => return Err(format!("inode {ino} is in the trash, and getattr answered {odd:?}")),
                }
            }
        }
        let mut looks = 0..LOOKS;
        while let Some(why) = self.miscounted(&nameless).await? {
            looks.next().ok_or(why)?;
            pause_ms(LOOK_MS).await;
        }
        let empties = self.has_trash && self.rng.below(2) == 0;
        if self.has_trash && !empties {
            self.keep_for(KEEP, 3).await?;
        }
        while !self.files.is_empty() {
            self.remove(0).await?;
        }
        if empties {
            self.empty_trash().await?;
        }
        let mut looks = 0..LOOKS;
        while let Some(why) = self.left().await? {
            looks.next().ok_or(why)?;
            pause_ms(LOOK_MS).await;
        }
        // What the clients remove from now on is not kept.
        if self.has_trash { self.keep_for(Duration::ZERO, 4).await } else { Ok(()) }
    }

    async fn usage(&self) -> Result<PartitionUsage, String> {
        match self.worker.client.read(Read::StatFs).await {
            Ok(ReadReply::StatFs(usage)) => Ok(usage),
            odd => Err(format!("statfs answered {odd:?}")),
        }
    }

    /// Compares all files, and says what the partitions count otherwise; None = nothing. `nameless`: the inodes that
    /// only the trash keeps.
    async fn miscounted(&self, nameless: &BTreeSet<Ino>) -> Result<Option<String>, String> {
        let (mut all, mut in_trash) = (Vec::new(), 0);
        for file in self.files.iter().chain(self.removed.iter().map(|removed| &removed.file)) {
            let extents = self.check(file).await?.ok_or_else(|| format!("file {} is gone", file.ino))?;
            if nameless.contains(&file.ino) {
                in_trash += extents.iter().map(|e| e.len).sum::<u64>();
            }
            all.extend(extents);
        }
        let used = in_objects(&all)?;
        let bytes = all.iter().map(|e| e.len).sum::<u64>();
        let (usage, expected) = (self.usage().await?, (bytes, used, nameless.len() as u64, in_trash));
        let counted = (usage.bytes, usage.live_bytes, usage.trash_inodes, usage.trash_bytes);
        let what = "(bytes, bytes in objects, inodes in the trash, their bytes)";
        Ok((counted != expected).then(|| format!("{what} are {expected:?}, and the partitions count {counted:?}")))
    }

    /// What is still there of the files; None = nothing. A pack stays whose leader was lost before it was finished,
    /// until the next one begins: its partition knows it.
    async fn left(&self) -> Result<Option<String>, String> {
        let usage = self.usage().await?;
        if (usage.bytes, usage.inline_bytes, usage.objects, usage.stored_bytes, usage.trash_inodes) != (0, 0, 0, 0, 0) {
            return Ok(Some(format!("all files are removed, and the partitions count {usage:?}")));
        }
        let mut keys = self.store.keys();
        for group in self.store.net.nodes.all().iter().flat_map(|live| live.core.host().groups()) {
            let begun = group.read(|m| m.partition().map(|p| p.objects(None, 1)).unwrap_or_default());
            keys.retain(|key| !group.status().ready || begun.iter().all(|id| id.key() != *key));
        }
        Ok((!keys.is_empty()).then(|| format!("all files are removed, and the store has {keys:?}")))
    }
}

/// Bytes that extents have in objects. No file was copied, so none of them may belong to two extents.
fn in_objects(extents: &[Extent]) -> Result<u64, String> {
    let part = |e: &Extent| match e.source {
        Source::Object { id, skip, .. } => Some((id, skip, e.len)),
        Source::Inline { .. } | Source::External { .. } | Source::Zero => None,
    };
    let mut parts: Vec<(ObjectId, u64, u64)> = extents.iter().filter_map(part).collect();
    parts.sort_unstable();
    match parts.windows(2).find(|two| two[0].0 == two[1].0 && two[0].1 + two[0].2 > two[1].1) {
        Some(two) => Err(format!("two extents have the same bytes of an object: {two:?}")),
        None => Ok(parts.iter().map(|(.., len)| len).sum()),
    }
}

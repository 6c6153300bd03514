//! Capacity and quotas, which clients enforce (PROTOCOL 35).

use crate::request::{ImportError, ImportResult};
use fusefs_meta_client::MetaClient;
use fusefs_types::{
    FsError, FsResult,
    ops::{Read, ReadReply},
    quota::{Amount, FileOwner, Limited},
};
use std::collections::{BTreeMap, btree_map::Entry};
use tokio::sync::Mutex;

/// What is left of each limit, as it was last counted, less what was taken since.
#[derive(Default)]
pub(crate) struct Allowance(Mutex<BTreeMap<Limited, Amount>>);

async fn count(meta: &MetaClient, of: Limited) -> FsResult<Amount> {
    let space = meta.space();
    let read = match of {
        Limited::Volume => Read::StatFs,
        Limited::Tree(project) => Read::Quotas { project },
        Limited::Owner(owner) => Read::Owners { owners: vec![owner] },
    };
    let (limit, used) = match meta.read(read).await? {
        ReadReply::StatFs(u) => (
            Amount { bytes: space.capacity, inodes: space.inodes },
            Amount { bytes: u.space(), inodes: u.live_inodes() },
        ),
        ReadReply::Quotas(trees) => trees.first().map(|tree| (tree.limit, tree.used)).unwrap_or_default(),
        ReadReply::Owners(owners) => owners.first().and_then(|x| Some((x.limit?, x.used))).unwrap_or_default(),
        _ => return Err(FsError::Io),
    };
    let left = |limit: u64, used| if limit == 0 { u64::MAX } else { limit.saturating_sub(used) };
    Ok(Amount { bytes: left(limit.bytes, used.bytes), inodes: left(limit.inodes, used.inodes) })
}

impl Allowance {
    /// Others use the volume, too. Nothing that was taken may be in flight.
    pub async fn recount(&self) {
        self.0.lock().await.clear();
    }

    /// Takes room for an inode of this tree, user and group.
    pub async fn take(
        &self,
        meta: &MetaClient,
        (project, uid, gid): (u32, u32, u32),
        wanted: Amount,
    ) -> ImportResult<()> {
        let limits = [
            (true, Limited::Volume, "the volume is full"),
            (project != 0, Limited::Tree(project), "the directory's quota is reached"),
            (uid != 0, Limited::Owner(FileOwner::User(uid)), "the owner's quota is reached"),
            (gid != 0, Limited::Owner(FileOwner::Group(gid)), "the group's quota is reached"),
        ];
        let mut all = self.0.lock().await;
        for (applies, of, refusal) in limits {
            let left = match all.entry(of) {
                _ if !applies => continue,
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(count(meta, of).await?),
            };
            let rest = left.bytes.checked_sub(wanted.bytes).zip(left.inodes.checked_sub(wanted.inodes));
            (left.bytes, left.inodes) = rest.ok_or_else(|| ImportError::Full(refusal.into()))?;
        }
        Ok(())
    }
}

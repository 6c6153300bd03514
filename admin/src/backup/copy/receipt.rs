//! A receipt is an empty object in the source whose name the destination knows. A source that is reverted to a time
//! before the last copy loses it (PROTOCOL 97). A destination that was filled from another copy names no receipt in
//! this source, so it is refused once its newest point has expired there.

use crate::Environment;
use anyhow::Result;
use fusefs_data_path::{ObjectStore, PutMode, StoreError, object::list_all};
use fusefs_points::catalogs::Family;
use fusefs_types::{FamilyId, cluster::META_DIR};
use std::collections::BTreeSet;

/// The receipt of one family's copy.
pub(super) struct Receipt<'a> {
    pub from: &'a dyn ObjectStore,
    pub to: &'a dyn ObjectStore,
    pub family: FamilyId,
}

impl Receipt<'_> {
    /// The prefix of the tokens at the destination. Each is named after its catalog, and all count until a later
    /// catalog replaces them. So neither an overtaken run nor a killed one displaces a newer receipt.
    pub fn token_prefix(&self) -> String {
        format!("{META_DIR}/copied/{}", self.family)
    }

    /// Not in a directory: in a directory store, that would belong to the first caller.
    fn key(&self, token: u64) -> String {
        format!("{META_DIR}/receipt-{}-{token}", self.family)
    }

    async fn token_keys(&self) -> Result<BTreeSet<String>> {
        Ok(list_all(self.to, &self.token_prefix()).await?.into_iter().map(|(key, _)| key).collect())
    }

    /// A damaged token matches no receipt.
    async fn token_at(&self, key: &str) -> Result<Option<u64>> {
        match self.to.get(key, None).await {
            Err(StoreError::NotFound) => Ok(None),
            body => Ok(Some(String::from_utf8_lossy(&body?).parse().unwrap_or(0))),
        }
    }

    /// Whether the destination names a receipt that the source lacks.
    pub async fn is_lost(&self) -> Result<bool> {
        for key in self.token_keys().await? {
            let Some(receipt) = self.token_at(&key).await?.map(|token| self.key(token)) else { continue };
            // Listed, since another user's may be unreadable.
            let is_there = list_all(self.from, &receipt).await?.iter().any(|(found, _)| *found == receipt);
            // A concurrent run may have replaced it between the two reads.
            if !is_there && self.token_at(&key).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Leaves a new receipt in the source, and returns its token.
    pub async fn issue(&self, env: &Environment) -> Option<u64> {
        let token = env.world.rng.next_u64();
        let written = self.from.put(&self.key(token), Vec::new().into(), PutMode::Any).await;
        if let Err(error) = &written {
            let text = "warning: cannot leave a receipt in the source, so a revert of it can go unnoticed";
            env.notice(&format!("{text}: {error}"));
        }
        written.is_ok().then_some(token)
    }

    /// Has the destination name this receipt in place of those of earlier catalogs.
    pub async fn adopt(&self, token: u64, catalog: &Family) -> Result<()> {
        let place = format!("{}-{:016x}-{:016x}", self.token_prefix(), catalog.generation, catalog.sequence);
        self.to.put(&format!("{place}-{token}"), token.to_string().into(), PutMode::Any).await?;
        for key in self.token_keys().await?.into_iter().filter(|key| *key < place) {
            // A token that cannot be deleted needs its receipt.
            if let Some(old) = self.token_at(&key).await?
                && self.to.delete(&[key]).await.is_ok()
            {
                self.withdraw(old).await;
            }
        }
        Ok(())
    }

    /// Deletes a receipt that the destination does not name.
    pub async fn withdraw(&self, token: u64) {
        let _ = self.from.delete(&[self.key(token)]).await; // it only takes room
    }
}

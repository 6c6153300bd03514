//! A receipt is an empty object in the source whose name the destination knows. A source that is reverted to a time
//! before the last copy loses it (PROTOCOL 97).

use anyhow::Result;
use fusefs_data_path::{ObjectStore, PutMode, StoreError};
use fusefs_local_cluster::SystemRng;
use fusefs_types::{FamilyId, Rng, cluster::META_DIR};

/// The receipt of one family's copy.
pub(super) struct Receipt<'a> {
    pub from: &'a dyn ObjectStore,
    pub to: &'a dyn ObjectStore,
    pub family: FamilyId,
}

impl Receipt<'_> {
    /// The object at the destination that has the receipt's token.
    pub fn token_key(&self) -> String {
        format!("{META_DIR}/copied/{}", self.family)
    }

    /// Not in a directory: in a directory store, that would belong to the first caller.
    fn key(&self, token: u64) -> String {
        format!("{META_DIR}/receipt-{}-{token}", self.family)
    }

    /// A damaged token matches no receipt.
    async fn token(&self) -> Result<Option<u64>> {
        match self.to.get(&self.token_key(), None).await {
            Err(StoreError::NotFound) => Ok(None),
            body => Ok(Some(String::from_utf8_lossy(&body?).parse().unwrap_or(0))),
        }
    }

    /// Whether the destination names a receipt that the source lacks.
    pub async fn is_lost(&self) -> Result<bool> {
        let mut missed = None;
        // A concurrent run may replace it between the two reads.
        while let Some(token) = self.token().await? {
            if missed.replace(token) == Some(token) {
                return Ok(true);
            }
            match self.from.get(&self.key(token), None).await {
                Err(StoreError::NotFound) => {}
                found => return Ok(found.map(|_| false)?),
            }
        }
        Ok(false)
    }

    /// Call this before the destination gets a new catalog. `check` runs when the source has the new receipt, and must
    /// fail if that is no longer the source that was copied.
    pub async fn renew(&self, check: impl Future<Output = Result<()>>) -> Result<()> {
        let (old, new) = (self.token().await?, SystemRng.next_u64());
        if let Err(error) = self.from.put(&self.key(new), Vec::new().into(), PutMode::Any).await {
            eprintln!("warning: cannot leave a receipt in the source, so a revert of it can go unnoticed: {error}");
            return check.await;
        }
        let checked = check.await;
        if checked.is_ok() {
            self.to.put(&self.token_key(), new.to_string().into(), PutMode::Any).await?;
        }
        if let Some(unnamed) = if checked.is_ok() { old } else { Some(new) } {
            let _ = self.from.delete(&[self.key(unnamed)]).await; // it only takes room
        }
        checked
    }
}

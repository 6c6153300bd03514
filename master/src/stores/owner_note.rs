//! The object by which a cluster shows that it still runs (docs/reference/FORMATS.md). A restore reads it.

use fusefs_data_path::{ObjectStore, StoreError};
pub(crate) use fusefs_types::cluster::OWNER_NOTE as KEY;
use serde::{Deserialize, Serialize};

/// See the module.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct OwnerNote {
    /// When it was written (Unix ns).
    pub at_ns: u64,
    /// The store's volumes that have no restore point.
    pub unsaved: Vec<String>,
}

impl OwnerNote {
    /// One that is missing or damaged says nothing.
    pub async fn read(store: &dyn ObjectStore) -> Result<OwnerNote, StoreError> {
        match store.get(KEY, None).await {
            Err(StoreError::NotFound | StoreError::Damaged) => Ok(OwnerNote::default()),
            read => read.map(|bytes| serde_json::from_slice(&bytes).unwrap_or_default()),
        }
    }
}

//! Which object stores this master has open, and since when.

use fusefs_data_path::ObjectStore;
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::Instant;

/// See the module.
#[derive(Default)]
pub(crate) struct StoreUses(Mutex<Vec<(String, Instant, Weak<dyn ObjectStore>)>>);

impl StoreUses {
    /// The store of this name is in use until `objects` is dropped.
    pub fn begin(&self, name: &str, objects: &Arc<dyn ObjectStore>) {
        let mut all = self.0.lock();
        all.retain(|(_, _, objects)| objects.strong_count() > 0);
        all.push((name.to_owned(), Instant::now(), Arc::downgrade(objects)));
    }

    /// The stores that a piece of work has been using for so long.
    pub fn lasting(&self, least: Duration) -> BTreeSet<String> {
        let all = self.0.lock();
        let lasting = all.iter().filter(|(_, since, objects)| objects.strong_count() > 0 && since.elapsed() >= least);
        lasting.map(|(name, ..)| name.clone()).collect()
    }
}

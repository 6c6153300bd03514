//! Listing objects by id.

use crate::Partition;
use fusefs_types::{Ino, ObjectId, Source, backup::ObjectLife, limits};
use std::collections::BTreeSet;

impl Partition {
    /// Objects with a record here, living or dead, in order of their ids: those after `after`, at most `limit`. The
    /// last one may be a pack that is on its way: packs have the highest ids, the newest one that of all.
    pub fn objects(&self, after: Option<ObjectId>, limit: usize) -> Vec<ObjectId> {
        let first = ObjectId { session: Default::default(), incarnation: Default::default(), counter: 0 };
        self.t
            .objects
            .range(&after.unwrap_or(first))
            .map(|(id, _)| id)
            .chain(self.meta.packing)
            .filter(|id| after.is_none_or(|after| *id > after))
            .take(limit)
            .collect()
    }
    /// Whether bytes of an object are in use. The body of another one may be gone already.
    pub fn uses(&self, id: &ObjectId) -> bool {
        self.t.objects.get(id).is_some_and(|o| o.dead.is_none())
    }
    /// When an object was in use. A pack that is on its way counts as born after everything else.
    pub fn life_of(&self, id: ObjectId) -> Option<ObjectLife> {
        let recorded = self.t.objects.get(&id).map(|o| ObjectLife { id, birth: o.birth, death: o.dead, size: o.size });
        let unborn = ObjectLife { id, birth: fusefs_types::Hlc(u64::MAX), death: None, size: 0 };
        recorded.or((self.meta.packing == Some(id)).then_some(unborn))
    }
    /// Bytes of dead objects that still have a record.
    pub fn dead_bytes(&self) -> u64 {
        self.stored.dead
    }
    /// Files that use these objects, at most [`limits::FILES_OF_OBJECTS_MAX`]. Reads every extent.
    pub fn files_of(&self, objects: &BTreeSet<ObjectId>) -> Vec<(ObjectId, Ino)> {
        let mut found = BTreeSet::new();
        for (key, extent) in self.t.extents.iter() {
            if let Source::Object { id, .. } = extent.source
                && objects.contains(&id)
                && found.insert((id, key.ino))
                && found.len() == limits::FILES_OF_OBJECTS_MAX
            {
                break;
            }
        }
        found.into_iter().collect()
    }
}

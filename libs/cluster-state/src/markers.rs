//! Which directories of objects have a marker. Uploads require one only once it is recorded here.

use crate::{ClusterState, codec::pack_struct, family::ObjectPlace, record::Volume};
use fusefs_types::{StoreId, VolumeId, cluster::StoreKind};
use std::collections::BTreeSet;

/// Where a marker is: the store in this cluster, and the objects' place in it. Clones share that of their origin.
pub type MarkerPlace = (StoreId, ObjectPlace);

/// Markers of one store that were written or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkerChanges {
    /// The store.
    pub store: StoreId,
    /// Places that have a marker now.
    pub written: Vec<ObjectPlace>,
    /// Places that have none any more.
    pub deleted: Vec<ObjectPlace>,
}

pack_struct!(MarkerChanges { store, written, deleted });

impl ClusterState {
    /// The places that volumes and restore points use.
    pub fn places_to_mark(&self) -> BTreeSet<MarkerPlace> {
        let of_volumes = self.volumes().map(|v| (v.store, self.place_of(v.id, v.store)));
        let all = of_volumes.chain(self.families().map(|family| (family.store, family.place)));
        all.filter(|(store, _)| self.has_markers(*store)).collect()
    }

    /// The place of a volume whose marker is still to be written.
    pub fn unmarked_place(&self, v: &Volume) -> Option<MarkerPlace> {
        (self.has_markers(v.store) && !self.is_marked(v.id, v.store)).then(|| (v.store, self.place_of(v.id, v.store)))
    }

    /// A store in memory cannot be replaced.
    fn has_markers(&self, store: StoreId) -> bool {
        self.store(store).is_some_and(|store| store.kind != StoreKind::Memory)
    }

    /// The places whose marker was written.
    pub fn markers(&self) -> &BTreeSet<MarkerPlace> {
        &self.markers
    }

    pub(crate) fn is_marked(&self, volume: VolumeId, store: StoreId) -> bool {
        self.markers.contains(&(store, self.place_of(volume, store)))
    }
}

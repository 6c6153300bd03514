//! The objects that an image needs, and whether a store has them.

use anyhow::Result;
use fusefs_data_path::{ObjectStore, layout::encoded_len, object::list_all};
use fusefs_mount_host::memory;
use fusefs_types::{FamilyId, ObjectId, backup::PartitionImage};
use std::collections::BTreeMap;

/// Objects with their bytes in the store.
pub(super) type ObjectSizes = BTreeMap<ObjectId, u64>;

pub(super) async fn listed(data: &dyn ObjectStore) -> Result<ObjectSizes> {
    Ok(list_all(data, "").await?.into_iter().filter_map(|(key, size)| Some((ObjectId::parse(&key)?, size))).collect())
}

/// Each object with the least size that it must have. The error says why the image cannot be loaded.
pub(super) async fn needed(
    store: &dyn ObjectStore,
    family: FamilyId,
    image: PartitionImage,
) -> Result<ObjectSizes, String> {
    Ok(needed_with_memory(store, family, image).await?.0)
}

/// The same, and the memory that a replica of the image takes.
pub(super) async fn needed_with_memory(
    store: &dyn ObjectStore,
    family: FamilyId,
    image: PartitionImage,
) -> Result<(ObjectSizes, u64), String> {
    let partition = fusefs_metanode::read_image(store, family, image).await?;
    let used = partition.objects(None, usize::MAX).into_iter().filter(|id| partition.uses(id));
    let objects = used.filter_map(|id| Some((id, encoded_len(partition.life_of(id)?.size)))).collect();
    Ok((objects, partition.memory()))
}

pub(super) fn lacking(needed: &ObjectSizes, present: &ObjectSizes) -> Vec<(ObjectId, u64)> {
    let lacks = |(id, least): &(ObjectId, u64)| present.get(id).is_none_or(|size| size < least);
    needed.iter().map(|(id, least)| (*id, *least)).filter(lacks).collect()
}

/// [`lacking`] in words; None = nothing.
pub(super) fn shortage(needed: &ObjectSizes, present: &ObjectSizes) -> Option<String> {
    let all = lacking(needed, present);
    Some(format!("{} object(s) are missing, cut or archived, for example {}", all.len(), all.first()?.0.key()))
}

/// Memory that this process can get, if that is known.
pub(super) fn memory_left() -> Option<u64> {
    memory::limit().into_iter().chain(Some(memory::available()).filter(|bytes| *bytes > 0)).min()
}

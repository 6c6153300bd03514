//! Restore points, as the masters and the metanodes exchange them.

use super::common::{self, list, need};
use crate::metanode::v1::{self as pb, point_step::Step};
use fusefs_types::{
    FamilyId, FsError, FsResult, Hlc, Ino, ObjectId, PartitionId, VolumeId,
    backup::{ChainId, ImageRequest, ImageStore, ObjectLife, PartitionImage, PointStep, Rebirth, ReplicaSeed},
    limits,
};

/// Most ranges of one partition, far above real use.
const RANGES_MAX: usize = 1 << 16;

/// Image to the wire.
pub fn image(i: &PartitionImage) -> pb::PartitionImage {
    pb::PartitionImage {
        partition: i.partition.0,
        stamp: i.stamp.0,
        term: i.term,
        index: i.index,
        level: i.level,
        digest: i.digest,
        content: i.content,
        chain_generation: i.chain.generation,
        chain_point: i.chain.point,
        chain_nonce: i.chain.nonce,
        part: i.part,
        parts: i.parts,
        bytes: i.bytes,
    }
}

/// Image from the wire.
pub fn from_image(i: pb::PartitionImage) -> PartitionImage {
    PartitionImage {
        partition: PartitionId(i.partition),
        stamp: Hlc(i.stamp),
        term: i.term,
        index: i.index,
        level: i.level,
        digest: i.digest,
        content: i.content,
        chain: ChainId { generation: i.chain_generation, point: i.chain_point, nonce: i.chain_nonce },
        part: i.part,
        parts: i.parts,
        bytes: i.bytes,
    }
}

fn image_store(at: &ImageStore) -> pb::ImageStore {
    let (store, credentials) = (common::store_record(&at.store), common::store_credentials(&at.credentials));
    pb::ImageStore { store: Some(store), credentials: Some(credentials), family: at.family.0 }
}

fn from_image_store(at: pb::ImageStore) -> FsResult<ImageStore> {
    Ok(ImageStore {
        store: common::from_store_record(need(at.store)?)?,
        credentials: common::from_store_credentials(need(at.credentials)?)?,
        family: FamilyId(at.family),
    })
}

/// Step of a restore point to the wire.
pub fn point_step(partition: PartitionId, step: &PointStep) -> pb::PointStep {
    let step = match step {
        PointStep::Wake => Step::Wake(pb::Empty {}),
        PointStep::Hold => Step::Hold(pb::Empty {}),
        PointStep::Release(stamp) => Step::Release(stamp.0),
        PointStep::Upload(request) => Step::Upload(pb::ImageRequest {
            at: Some(image_store(&request.at)),
            generation: request.generation,
            point: request.point,
            stamp: request.stamp.0,
            previous: request.previous.as_ref().map(image),
        }),
    };
    pb::PointStep { partition: partition.0, step: Some(step) }
}

/// Step of a restore point from the wire.
pub fn from_point_step(step: Option<Step>) -> FsResult<PointStep> {
    Ok(match step.ok_or(FsError::UpgradeNeeded)? {
        Step::Wake(_) => PointStep::Wake,
        Step::Hold(_) => PointStep::Hold,
        Step::Release(stamp) => PointStep::Release(Hlc(stamp)),
        Step::Upload(request) => PointStep::Upload(Box::new(ImageRequest {
            at: from_image_store(need(request.at)?)?,
            generation: request.generation,
            point: request.point,
            stamp: Hlc(request.stamp),
            previous: request.previous.map(from_image),
        })),
    })
}

/// A replica and its seed to the wire.
pub fn seed(spec: pb::ReplicaSpec, seed: &ReplicaSeed) -> pb::SeedReplica {
    let rebirth = &seed.rebirth;
    pb::SeedReplica {
        spec: Some(spec),
        at: Some(image_store(&seed.at)),
        image: Some(image(&seed.image)),
        volume: rebirth.volume.0,
        partitions: rebirth.partitions.iter().map(|(old, new)| pb::Renumbered { old: old.0, new: new.0 }).collect(),
        ranges: rebirth.ranges.iter().map(common::key_range).collect(),
        generation: rebirth.generation,
        after: rebirth.after.0,
    }
}

/// A replica and its seed from the wire.
pub fn from_seed(s: pb::SeedReplica) -> FsResult<(pb::ReplicaSpec, Box<ReplicaSeed>)> {
    let renumbered = |r: pb::Renumbered| Ok((PartitionId(r.old), PartitionId(r.new)));
    let rebirth = Rebirth {
        volume: VolumeId(s.volume),
        partitions: list(s.partitions, limits::PARTITIONS_MAX as usize, renumbered)?,
        ranges: list(s.ranges, RANGES_MAX, common::from_key_range)?,
        generation: s.generation,
        after: Hlc(s.after),
    };
    let seed = ReplicaSeed { at: from_image_store(need(s.at)?)?, image: from_image(need(s.image)?), rebirth };
    Ok((need(s.spec)?, Box::new(seed)))
}

/// Objects with their stamps to the wire.
pub fn lives(all: &[ObjectLife]) -> pb::ObjectLives {
    let life = |o: &ObjectLife| pb::ObjectLife {
        id: Some(common::object_id(&o.id)),
        birth: o.birth.0,
        death: o.death.map(|death| death.0),
        size: o.size,
    };
    pb::ObjectLives { objects: all.iter().map(life).collect() }
}

/// Objects with their stamps from the wire.
pub fn from_lives(all: pb::ObjectLives) -> FsResult<Vec<ObjectLife>> {
    let life = |o: pb::ObjectLife| {
        let id = common::from_object_id(need(o.id)?);
        Ok(ObjectLife { id, birth: Hlc(o.birth), death: o.death.map(Hlc), size: o.size })
    };
    all.objects.into_iter().map(life).collect()
}

/// Objects and the files that use them to the wire.
pub fn files(all: &[(ObjectId, Ino)]) -> pb::ObjectFiles {
    let file = |(id, ino): &(ObjectId, Ino)| pb::ObjectFile { object: Some(common::object_id(id)), ino: ino.0 };
    pb::ObjectFiles { files: all.iter().map(file).collect() }
}

/// Objects and the files that use them from the wire.
pub fn from_files(all: pb::ObjectFiles) -> FsResult<Vec<(ObjectId, Ino)>> {
    list(all.files, limits::FILES_OF_OBJECTS_MAX, |f| Ok((common::from_object_id(need(f.object)?), Ino(f.ino))))
}

//! What a request names as the source of a snapshot or of a new volume.

use crate::{
    CsiResult,
    fault::Fault,
    valid::{VolumeHandle, VolumeName, present},
};
use fusefs_proto::csi::{VolumeContentSource, volume_content_source::Type};

/// The volume that a snapshot or a clone is to be made of.
pub(super) fn whole_volume(id: &str) -> CsiResult<VolumeName> {
    present("the source volume's id", id)?;
    let handle = VolumeHandle::parse(id).map_err(|_| Fault::not_found("there is no such source volume"))?;
    match handle.subdir {
        None => Ok(handle.volume),
        Some(_) => Err(Fault::invalid("a directory of a volume has no snapshots or clones of its own")),
    }
}

pub(super) fn no_snapshot() -> Fault {
    Fault::not_found("there is no such snapshot")
}

/// The source of a new volume, as its label has it.
pub(super) fn source_label(source: Option<&VolumeContentSource>) -> CsiResult<Option<String>> {
    let Some(source) = source else { return Ok(None) };
    Ok(Some(match source.r#type.as_ref().ok_or_else(|| Fault::invalid("volume_content_source names no source"))? {
        Type::Snapshot(s) => format!("@{}", VolumeName::parse(&s.snapshot_id).map_err(|_| no_snapshot())?.as_str()),
        Type::Volume(v) => format!("{}@now", whole_volume(&v.volume_id)?.as_str()),
    }))
}

//! Snapshots, and the sources of volumes that do not start empty. The id of a snapshot is its name in the cluster.

use super::{
    Controller,
    source::{no_snapshot, whole_volume},
    volume::{gone, signed},
};
use crate::{
    CsiResult,
    fault::Fault,
    valid::{CapacityRange, VolumeName, map_size, present},
};
use fusefs_proto::csi::{list_snapshots_response::Entry, volume_content_source::Type, *};
use fusefs_types::{
    backup::{PointStatus, VolumeBackups},
    units,
};

/// Most snapshots in one page, whatever is asked for: about 2 MiB.
const PAGE_MAX: usize = 8192;
/// What a token starts with; the name of the page's last snapshot follows.
const TOKEN: &str = "after-";
/// Parameters that the snapshotter adds by itself start with this.
const SIDECAR_PARAMETERS: &str = "csi.storage.k8s.io/";

/// The size that a volume restored from a point needs: the limit of its source, or else what the files take.
fn size_of(point: &PointStatus) -> u64 {
    if point.capacity == 0 { point.bytes } else { point.capacity }
}

/// The snapshots that are in the object store, in name order.
fn snapshots(volumes: &[VolumeBackups]) -> Vec<Snapshot> {
    let snapshot = |point: &PointStatus, name: &String| {
        let mut snapshot = Snapshot {
            size_bytes: signed(size_of(point)),
            snapshot_id: name.clone(),
            source_volume_id: point.volume.clone(),
            ready_to_use: true,
            ..Snapshot::default()
        };
        let time = snapshot.creation_time.insert(Default::default());
        (time.seconds, time.nanos) = (signed(point.at_ns / 1_000_000_000), (point.at_ns % 1_000_000_000) as i32);
        snapshot
    };
    let points = volumes.iter().flat_map(|v| &v.points);
    let mut all: Vec<Snapshot> = points.flat_map(|p| p.snapshots.iter().map(move |name| snapshot(p, name))).collect();
    all.sort_by(|a, b| a.snapshot_id.cmp(&b.snapshot_id));
    all
}

impl Controller {
    /// The capacity of a volume that starts from this source: never less than the source's.
    pub(super) async fn capacity_from(&self, source: &VolumeContentSource, range: CapacityRange) -> CsiResult<u64> {
        let size = match &source.r#type {
            Some(Type::Volume(v)) => {
                let v = self.masters.find(&whole_volume(&v.volume_id)?).await?.ok_or_else(gone)?;
                if v.capacity == 0 { v.usage.space() } else { v.capacity }
            }
            Some(Type::Snapshot(s)) => self.snapshot(&s.snapshot_id).await?.size_bytes.unsigned_abs(),
            None => 0,
        };
        match range.choose() {
            capacity if capacity != 0 && capacity < size => {
                Err(Fault::out_of_range(format!("the source needs a volume of at least {}", units::exact(size))))
            }
            capacity => Ok(capacity),
        }
    }

    async fn snapshot(&self, id: &str) -> CsiResult<Snapshot> {
        snapshots(&self.masters.backups().await?).into_iter().find(|s| s.snapshot_id == id).ok_or_else(no_snapshot)
    }

    pub(super) async fn take_snapshot(&self, r: &CreateSnapshotRequest) -> CsiResult<CreateSnapshotResponse> {
        let name = VolumeName::for_request(&r.name)?;
        let volume = whole_volume(&r.source_volume_id)?;
        map_size("secrets", &r.secrets)?;
        map_size("parameters", &r.parameters)?;
        if r.parameters.keys().any(|key| !key.starts_with(SIDECAR_PARAMETERS)) {
            return Err(Fault::invalid("a VolumeSnapshotClass of fusefs takes no parameters"));
        }
        let _busy = self.inflight.enter(&format!("@{}", name.as_str()))?;
        let made = snapshots(&self.masters.create_snapshot(&volume, &name).await?);
        let snapshot = made.into_iter().find(|s| s.snapshot_id == name.as_str());
        Ok(CreateSnapshotResponse {
            snapshot: Some(snapshot.ok_or_else(|| Fault::aborted("it was deleted meanwhile"))?),
        })
    }

    pub(super) async fn drop_snapshot(&self, r: &DeleteSnapshotRequest) -> CsiResult<DeleteSnapshotResponse> {
        present("snapshot_id", &r.snapshot_id)?;
        map_size("secrets", &r.secrets)?;
        // No snapshot has an invalid id, so there is nothing to delete.
        if let Ok(name) = VolumeName::parse(&r.snapshot_id) {
            let _busy = self.inflight.enter(&format!("@{}", name.as_str()))?;
            self.masters.delete_snapshot(&name).await?;
        }
        Ok(DeleteSnapshotResponse {})
    }

    pub(super) async fn find_snapshot(&self, r: &GetSnapshotRequest) -> CsiResult<GetSnapshotResponse> {
        present("snapshot_id", &r.snapshot_id)?;
        Ok(GetSnapshotResponse { snapshot: Some(self.snapshot(&r.snapshot_id).await?) })
    }

    pub(super) async fn page_of_snapshots(&self, r: &ListSnapshotsRequest) -> CsiResult<ListSnapshotsResponse> {
        let most = usize::try_from(r.max_entries).map_err(|_| Fault::invalid("max_entries is negative"))?;
        let most = if most == 0 { PAGE_MAX } else { most.min(PAGE_MAX) };
        let after = r.starting_token.strip_prefix(TOKEN).or(r.starting_token.is_empty().then_some(""));
        let after = after.ok_or_else(|| Fault::aborted("starting_token is none of ours; start again without one"))?;
        let matches = |wanted: &str, have: &str| wanted.is_empty() || wanted == have;
        let mut all = snapshots(&self.masters.backups().await?);
        all.retain(|s| matches(&r.snapshot_id, &s.snapshot_id) && matches(&r.source_volume_id, &s.source_volume_id));
        all.retain(|s| s.snapshot_id.as_str() > after);
        let last = all.get(most - 1).filter(|_| all.len() > most);
        let next_token = last.map(|last| format!("{TOKEN}{}", last.snapshot_id)).unwrap_or_default();
        let entries = all.into_iter().take(most).map(|snapshot| Entry { snapshot: Some(snapshot) }).collect();
        Ok(ListSnapshotsResponse { entries, next_token })
    }
}

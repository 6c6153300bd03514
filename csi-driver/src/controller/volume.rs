//! Create, delete, expand, validate.

use super::{
    Controller,
    replicas::{Redundancy, promised},
    source::source_label,
};
use crate::{
    CsiResult,
    fault::Fault,
    step::step,
    valid::{
        CLOSE, Capability, CapacityRange, LABEL_CLAIM, LABEL_CLAIM_NAMESPACE, LOCAL_LOCKS, Parameters, VolumeHandle,
        VolumeName, map_size, present,
    },
};
use fusefs_proto::csi::{validate_volume_capabilities_response::Confirmed, *};
use fusefs_types::{
    FsError,
    backup::FROM_LABEL,
    cluster::eviction::evict_label,
    cluster::{IMPORTED_LABEL, VolumeRecord, VolumeSpec, point_call::PURGE_LABEL},
    limits,
    quota::Amount,
    trash::TRASH_LABEL,
    units,
};
use tonic::Code;

/// Label with the name that the orchestrator asked for: also the sign that a volume is the driver's to delete.
const LABEL_NAME: &str = "csi.fusefs.io/name";
/// Label with [`Parameters::canonical`].
const LABEL_PARAMETERS: &str = "csi.fusefs.io/parameters";
/// Label with the memory limit in bytes of the volume's fuse pods, when it has one of its own.
const LABEL_MEMORY: &str = "csi.fusefs.io/memory";
/// Label with the bytes of the disk cache in each of them.
const LABEL_DISK_CACHE: &str = "csi.fusefs.io/disk-cache";
/// Label with the id of the Kubernetes cluster that the volume was made for ([`super::Installation`]).
const LABEL_INSTALLATION: &str = "csi.fusefs.io/installation";

fn label<'a>(v: &'a VolumeRecord, key: &str) -> Option<&'a str> {
    v.labels.iter().find(|(k, _)| k == key).map(|(_, value)| value.as_str())
}

/// Memory limit in bytes that the volume was made with.
pub fn memory_of(v: &VolumeRecord) -> Option<u64> {
    label(v, LABEL_MEMORY)?.parse().ok()
}

/// Bytes of the disk cache that the volume was made with.
pub fn disk_cache_of(v: &VolumeRecord) -> Option<u64> {
    label(v, LABEL_DISK_CACHE)?.parse().ok()
}

/// Replicas of each partition that the volume's StorageClass promised: `default` when it did not say, and never fewer
/// than the volume was made with.
pub fn promised_replicas(v: &VolumeRecord, default: u32) -> u32 {
    let words = label(v, LABEL_PARAMETERS).unwrap_or_default().split(' ');
    let given = words.filter_map(|word| word.strip_prefix("replicas=")).find_map(|n| n.parse().ok());
    promised(given.unwrap_or(0), default).max(v.replicas)
}

/// Namespace and name of the claim that the volume was made for.
pub fn claim_of(v: &VolumeRecord) -> Option<(String, String)> {
    Some((label(v, LABEL_CLAIM_NAMESPACE)?.to_owned(), label(v, LABEL_CLAIM)?.to_owned()))
}

/// The name by which the orchestrator asked for the volume; None = the driver did not make it.
pub fn requested_as(v: &VolumeRecord) -> Option<&str> {
    label(v, LABEL_NAME)
}

/// The Kubernetes cluster that the volume was made for.
pub fn installation_of(v: &VolumeRecord) -> Option<&str> {
    label(v, LABEL_INSTALLATION)
}

/// The volume in replies. The same volume always looks the same. Its context is for the nodes that mount it.
pub(super) fn shown(id: String, v: &VolumeRecord) -> Volume {
    let words = label(v, LABEL_PARAMETERS).unwrap_or_default().split(' ').filter_map(|word| word.split_once('='));
    let context = words
        .filter(|(key, _)| [CLOSE, LOCAL_LOCKS].contains(key))
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    let volume_context = context.collect();
    Volume { capacity_bytes: signed(v.capacity), volume_id: id, volume_context, ..Volume::default() }
}

pub(super) fn signed(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

pub(super) fn gone() -> Fault {
    Fault::not_found("there is no such volume")
}

impl Controller {
    pub(super) async fn create(&self, r: &CreateVolumeRequest) -> CsiResult<CreateVolumeResponse> {
        let name = VolumeName::for_request(&r.name)?;
        let capabilities = Capability::parse_all(&r.volume_capabilities)?;
        let range = CapacityRange::parse(r.capacity_range.as_ref())?;
        let parameters = Parameters::parse(&r.parameters, &r.mutable_parameters)?;
        capabilities.iter().try_for_each(|c| c.admit_local_locks(parameters.local_locks))?;
        if parameters.quick_close && capabilities.iter().any(|c| !c.mode.single_node() && !c.read_only()) {
            tracing::warn!(volume = name.as_str(), "close: journal gives up close-to-open consistency between nodes");
        }
        map_size("secrets", &r.secrets)?;
        let source = source_label(r.volume_content_source.as_ref())?;
        let _busy = self.inflight.enter(name.as_str())?;
        step("controller.create.entered");
        // A clone has the files of its origin.
        let import = parameters.import.as_deref().filter(|_| source.is_none());
        let found = match self.masters.find(&name).await? {
            Some(v) => v,
            None => {
                // Only for new volumes: the client of one that exists goes on with smaller caches.
                let memory = self.memory_for(&parameters)?;
                capabilities.iter().try_for_each(|c| c.options.fit(memory))?;
                if let Some(from) = import {
                    self.imports
                        .admit(name.as_str(), from, Amount { bytes: range.choose(), inodes: parameters.inodes })
                        .await?;
                }
                self.make(&name, r, range, parameters.clone()).await?
            }
        };
        step("controller.create.made");
        same(&found, &r.name, range, &parameters)?;
        if label(&found, FROM_LABEL) != source.as_deref() {
            return Err(Fault::exists("a volume of that name exists with another source"));
        }
        if let Some(from) = import.filter(|_| label(&found, IMPORTED_LABEL).is_none()) {
            self.imports.fill(&found, from).await?;
        }
        let content_source = r.volume_content_source.clone();
        Ok(CreateVolumeResponse { volume: Some(Volume { content_source, ..shown(found.name.clone(), &found) }) })
    }

    /// Memory limit in bytes of a new volume's fuse pods; None = there are no fuse pods.
    fn memory_for(&self, parameters: &Parameters) -> CsiResult<Option<u64>> {
        match (parameters.memory, self.settings.mount_memory) {
            (Some(_), None) => Err(Fault::invalid(
                "the parameter memory needs fuse pods (runtime: pod); without them volumes share it",
            )),
            (None, None) if parameters.disk_cache.is_some() => {
                Err(Fault::invalid("the parameter diskCache needs fuse pods (runtime: pod)"))
            }
            (own, all) => Ok(own.or(all)),
        }
    }

    async fn make(
        &self,
        name: &VolumeName,
        r: &CreateVolumeRequest,
        range: CapacityRange,
        parameters: Parameters,
    ) -> CsiResult<VolumeRecord> {
        let capacity = match &r.volume_content_source {
            Some(source) => self.capacity_from(source, range).await?,
            None => range.choose(),
        };
        if (1..limits::CAPACITY_MIN).contains(&capacity) {
            return Err(Fault::out_of_range(format!("a volume has at least {}", units::exact(limits::CAPACITY_MIN))));
        }
        let redundancy = Redundancy::of(&parameters, self.settings.replicas)?;
        let installation = match &self.installation {
            Some(installation) => installation.id().await,
            None => None,
        };
        let mut labels =
            vec![(LABEL_NAME.to_owned(), r.name.clone()), (LABEL_PARAMETERS.to_owned(), parameters.canonical())];
        labels.extend(parameters.memory.map(|bytes| (LABEL_MEMORY.to_owned(), bytes.to_string())));
        labels.extend(parameters.disk_cache.map(|bytes| (LABEL_DISK_CACHE.to_owned(), bytes.to_string())));
        labels.extend((parameters.trash > 0).then(|| (TRASH_LABEL.to_owned(), parameters.trash.to_string())));
        labels.extend(parameters.evict_after.map(evict_label));
        labels.extend(parameters.purge.then(|| (PURGE_LABEL.to_owned(), "true".to_owned())));
        labels.extend(installation.map(|id| (LABEL_INSTALLATION.to_owned(), id)));
        labels.extend(source_label(r.volume_content_source.as_ref())?.map(|source| (FROM_LABEL.to_owned(), source)));
        labels.extend(redundancy.label());
        labels.extend(parameters.claim);
        parameters.root.add_to(&mut labels);
        let spec = VolumeSpec {
            name: name.as_str().to_owned(),
            store: parameters.store,
            capacity,
            inodes: parameters.inodes,
            partitions: parameters.partitions,
            replicas: redundancy.wanted,
            labels,
        };
        match self.within_pool(name, capacity, 0, self.create_redundant(spec, redundancy)).await? {
            Ok(v) => Ok(v),
            // Another controller created it at the same moment. The caller compares it with the request.
            Err(refused) if refused.error == FsError::Exists => match self.masters.find(name).await? {
                Some(v) => {
                    self.promises.forget(name);
                    Ok(v)
                }
                None => Err(Fault::aborted("the volume is being created; try again")),
            },
            // NotFound means the object store here. The chart's Job may be about to add it, and after
            // INVALID_ARGUMENT the provisioner would wait 5 minutes.
            Err(refused) if refused.error == FsError::NotFound => Err(Fault::precondition(refused.message)),
            Err(refused) => Err(refused.into()),
        }
    }

    pub(super) async fn delete(&self, r: &DeleteVolumeRequest) -> CsiResult<DeleteVolumeResponse> {
        present("volume_id", &r.volume_id)?;
        map_size("secrets", &r.secrets)?;
        // No volume has an invalid id, so there is nothing to delete.
        let Ok(handle) = VolumeHandle::parse(&r.volume_id) else { return Ok(DeleteVolumeResponse {}) };
        if handle.subdir.is_some() {
            return Err(Fault::precondition(
                "this persistent volume is a directory of a volume, which is never deleted through it; set its reclaim \
                 policy to Retain",
            ));
        }
        let _busy = self.inflight.enter(handle.volume.as_str())?;
        let Some(v) = self.masters.find(&handle.volume).await? else { return Ok(DeleteVolumeResponse {}) };
        if label(&v, LABEL_NAME).is_none() {
            return Err(Fault::precondition(
                "this volume was not created through the driver; delete it with `fusefs volume delete`",
            ));
        }
        step("controller.delete.entered");
        self.masters.delete(&handle.volume).await?;
        self.promises.forget(&handle.volume);
        step("controller.delete.deleted");
        Ok(DeleteVolumeResponse {})
    }

    pub(super) async fn expand(&self, r: &ControllerExpandVolumeRequest) -> CsiResult<ControllerExpandVolumeResponse> {
        let handle = VolumeHandle::parse(&r.volume_id)?;
        if r.capacity_range.is_none() {
            return Err(Fault::invalid("capacity_range is required"));
        }
        let range = CapacityRange::parse(r.capacity_range.as_ref())?;
        map_size("secrets", &r.secrets)?;
        if r.volume_capability.is_some() {
            Capability::parse(r.volume_capability.as_ref())?;
        }
        if handle.subdir.is_some() {
            return Err(Fault::precondition("a directory of a volume has no size of its own; expand the volume"));
        }
        let _busy = self.inflight.enter(handle.volume.as_str())?;
        let v = self.masters.find(&handle.volume).await?.ok_or_else(gone)?;
        if range.contains(v.capacity) {
            return Ok(grown(v.capacity, range));
        }
        if v.capacity == 0 || v.capacity > range.limit {
            return Err(Fault::out_of_range("the volume is larger than the limit, and volumes cannot shrink"));
        }
        let expand = async {
            step("controller.expand.entered");
            self.masters.expand(&handle.volume, range.required, v.inodes).await
        };
        let expanded = self.within_pool(&handle.volume, range.required, v.capacity, expand).await;
        let v = expanded.map_err(|fault| match fault.code {
            // For an expansion this is the code that ends the orchestrator's tries.
            Code::ResourceExhausted => Fault { code: Code::OutOfRange, ..fault },
            _ => fault,
        })??;
        step("controller.expand.expanded");
        Ok(grown(v.capacity, range))
    }

    pub(super) async fn validate(
        &self,
        r: &ValidateVolumeCapabilitiesRequest,
    ) -> CsiResult<ValidateVolumeCapabilitiesResponse> {
        let handle = VolumeHandle::parse(&r.volume_id)?;
        if r.volume_capabilities.is_empty() {
            return Err(Fault::invalid("volume_capabilities are required"));
        }
        map_size("volume_context", &r.volume_context)?;
        map_size("secrets", &r.secrets)?;
        let v = self.masters.find(&handle.volume).await?.ok_or_else(gone)?;
        let no = |message: String| Ok(ValidateVolumeCapabilitiesResponse { confirmed: None, message });
        let admit = |all: Vec<Capability>| all.into_iter().try_for_each(|c| c.in_context(&r.volume_context).map(drop));
        if let Err(fault) = Capability::parse_all(&r.volume_capabilities).and_then(admit) {
            return no(fault.message);
        }
        let asked = match Parameters::parse(&r.parameters, &r.mutable_parameters) {
            Ok(p) => p,
            Err(fault) => return no(fault.message),
        };
        let given = !(r.parameters.is_empty() && r.mutable_parameters.is_empty());
        if given && label(&v, LABEL_PARAMETERS).is_some_and(|p| p != asked.canonical()) {
            return no("the volume was created with other parameters".to_owned());
        }
        let confirmed = Confirmed {
            volume_context: r.volume_context.clone(),
            volume_capabilities: r.volume_capabilities.clone(),
            parameters: r.parameters.clone(),
            mutable_parameters: r.mutable_parameters.clone(),
        };
        Ok(ValidateVolumeCapabilitiesResponse { confirmed: Some(confirmed), message: String::new() })
    }
}

/// The size after an expansion. A volume without a limit reports the size that was asked for.
fn grown(capacity: u64, range: CapacityRange) -> ControllerExpandVolumeResponse {
    let capacity = if capacity == 0 { range.required } else { capacity };
    ControllerExpandVolumeResponse { capacity_bytes: signed(capacity), node_expansion_required: false }
}

/// Whether an existing volume is the one that is asked for.
fn same(v: &VolumeRecord, name: &str, range: CapacityRange, parameters: &Parameters) -> CsiResult<()> {
    if label(v, LABEL_NAME) != Some(name) {
        return Err(Fault::exists("a volume of that name exists and was not made for this request"));
    }
    if label(v, LABEL_PARAMETERS) != Some(parameters.canonical().as_str()) {
        return Err(Fault::exists("a volume of that name exists with other parameters"));
    }
    if !range.contains(v.capacity) {
        return Err(Fault::exists(format!("a volume of that name exists with {}", units::exact(v.capacity))));
    }
    Ok(())
}

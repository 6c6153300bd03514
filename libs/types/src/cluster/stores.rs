//! Object stores.

use crate::{ClusterId, StoreId, VolumeId};

/// Check of a store whose mounts get keys that open only the objects of their volume. Other stores do not have it.
pub const VOLUME_KEYS_CHECK: &str = "volume-keys";

/// Entry in the probe of a request, with the [`MountKeys`] of a new store. No store has it.
const ASKED_KEYS: &str = "asked-keys";

/// Entry in the probe of a volume's record, with the cluster that the marker beside its objects names.
const VOLUME_MARKER: &str = "volume-marker";

/// Entry in the probe of a store with its [`MountAccess`]. Without it, that is undecided.
const MOUNT_ACCESS: &str = "mount-access";

/// Failed check in the reply to a change of a store's address. It names the mounts that have not followed.
pub const MOUNTS_FOLLOW_CHECK: &str = "mounts-follow";

/// Which credentials an operator asks for, for the mounts of a new store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MountKeys {
    /// Those of the whole store.
    Whole,
    /// Per-volume credentials from this STS.
    Sts(StoreSts),
}

/// How the mounts of a store without an STS reach their objects (PROTOCOL 108).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountAccess {
    /// With the keys of the whole store.
    Keys,
    /// By URLs that the metanodes sign.
    Signed,
    /// The same, but the metanodes make the uploads, since their URLs would not confine a mount.
    Relayed,
}

impl MountAccess {
    /// As the probe stores it.
    fn detail(self) -> &'static str {
        match self {
            MountAccess::Keys => "keys",
            MountAccess::Signed => "signed URLs",
            MountAccess::Relayed => "signed URLs, and uploads through the metanodes",
        }
    }
}

/// Kind of an object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// S3 API.
    S3,
    /// A directory (development).
    Dir,
    /// This process' memory (tests).
    Memory,
}

/// Object store record. The secret itself is never here (PROTOCOL 50): each master reads it from its own file,
/// environment or Kubernetes Secret under the credential's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreRecord {
    /// Number.
    pub id: StoreId,
    /// Unique human-readable name, in the same alphabet as volume names.
    pub name: String,
    /// Kind.
    pub kind: StoreKind,
    /// S3: endpoint URL, empty for AWS. Dir: absolute path.
    pub endpoint: String,
    /// S3: region.
    pub region: String,
    /// S3: bucket.
    pub bucket: String,
    /// Key prefix without slashes at the ends; objects are below `<prefix>/<id>/`.
    pub prefix: String,
    /// S3: path-style addressing.
    pub path_style: bool,
    /// Name of the credential, empty = the master's standard chain.
    pub credential: String,
    /// Result of the last probe, one line per check; empty = not probed yet.
    pub probe: Vec<ProbeCheck>,
}

/// How the last part of a volume's own prefix begins.
const OWN_PART: &str = "fusefs-volume-";
/// Directory below a store's prefix that holds catalogs and images.
pub const META_DIR: &str = "fusefs-meta";
/// Key of the object by which a cluster shows that it still runs, below a store's prefix.
pub const OWNER_NOTE: &str = "fusefs-meta/owner";

/// Last part of the prefix of a volume that has one of its own.
fn own_part(volume: VolumeId) -> String {
    format!("{OWN_PART}{volume}")
}

impl StoreRecord {
    /// The store as a volume with a prefix of its own has it: what is in this part belongs to this volume alone.
    /// The masters hand out this record, so clients and metanodes need no logic for such prefixes.
    pub fn part_of(&self, volume: VolumeId) -> StoreRecord {
        let part = own_part(volume);
        let prefix = if self.prefix.is_empty() { part } else { format!("{}/{part}", self.prefix) };
        StoreRecord { prefix, ..self.clone() }
    }

    /// Whether this record is that of [`StoreRecord::part_of`].
    pub fn is_part_of(&self, volume: VolumeId) -> bool {
        self.prefix.rsplit('/').next() == Some(own_part(volume).as_str())
    }

    /// Whether its prefix is in a place that belongs to volumes: a new store must not have such a one.
    pub fn is_in_volumes(&self) -> bool {
        self.prefix.split('/').any(|part| part.starts_with(OWN_PART) || part == META_DIR)
    }

    /// The volume whose part of the store this record is. Clones and restored volumes use the part of their origin.
    pub fn part(&self) -> Option<VolumeId> {
        self.prefix.rsplit('/').next()?.strip_prefix(OWN_PART)?.parse().ok()
    }

    /// The whole store, of which a volume has this record: there is the marker of the cluster.
    pub fn whole(&self, volume: VolumeId) -> StoreRecord {
        let above = self.prefix.rsplit_once('/').map_or("", |(above, _)| above);
        let prefix = if self.is_part_of(volume) { above } else { &self.prefix };
        StoreRecord { prefix: prefix.to_owned(), ..self.clone() }
    }

    /// The record of a volume whose marker this cluster has written.
    pub fn with_marker(mut self, cluster: ClusterId) -> StoreRecord {
        let detail = cluster.to_string();
        self.probe.push(ProbeCheck { name: VOLUME_MARKER.into(), ok: true, required: false, detail, fault: None });
        self
    }

    /// The cluster that the marker beside the volume's objects must name. None: it may have no marker.
    pub fn marker(&self) -> Option<ClusterId> {
        self.probe.iter().find(|check| check.name == VOLUME_MARKER)?.detail.parse().ok()
    }

    /// Changes when uploads must go to another address, be signed elsewhere or check another marker. It is never empty.
    pub fn upload_tag(&self) -> String {
        let marker = self.marker().map(|cluster| cluster.to_string()).unwrap_or_default();
        let signed = if self.signs_urls() { " signed" } else { "" };
        format!("{} {} {marker}{signed}", self.endpoint, self.path_style)
    }

    /// Changes when a store moves, or the name of a source is given to other objects.
    pub fn place_tag(&self) -> String {
        format!("{} {} {}/{}", self.endpoint, self.path_style, self.bucket, self.prefix)
    }

    /// Whether it is S3 of AWS: without an endpoint, or at a regional, FIPS, dual-stack or VPC address.
    pub fn is_aws(&self) -> bool {
        let authority = self.endpoint.split_once("://").map_or("", |(_, authority)| authority);
        let host = authority.split([':', '/']).next().unwrap_or_default().to_ascii_lowercase();
        // Load balancers and machines in front of other stores have names in these domains, too.
        let is_s3 = host.split('.').any(|label| label == "s3" || label.starts_with("s3-")) && !host.contains(".elb.");
        let is_amazon = [".amazonaws.com", ".amazonaws.com.cn"].iter().any(|domain| host.ends_with(domain));
        self.kind == StoreKind::S3 && (self.endpoint.is_empty() || is_s3 && is_amazon)
    }

    /// The record of a request. With None, the masters try the store's own STS.
    pub fn asking_for_keys(mut self, keys: Option<&MountKeys>) -> StoreRecord {
        self.probe.retain(|check| check.name != ASKED_KEYS);
        self.probe.extend(keys.map(|keys| {
            let detail = match keys {
                MountKeys::Whole => String::new(),
                MountKeys::Sts(sts) => format!("{} {}", sts.endpoint, sts.role),
            };
            ProbeCheck { name: ASKED_KEYS.into(), ok: true, required: false, detail, fault: None }
        }));
        self
    }

    /// What [`StoreRecord::asking_for_keys`] was given.
    pub fn asked_keys(&self) -> Option<MountKeys> {
        let asked = self.probe.iter().find(|check| check.name == ASKED_KEYS)?;
        Some(asked.detail.split_once(' ').map_or(MountKeys::Whole, |(endpoint, role)| {
            MountKeys::Sts(StoreSts { endpoint: endpoint.to_owned(), role: role.to_owned() })
        }))
    }

    /// Whether mounts get keys that open only the objects of their volume, as far as the last probe says.
    pub fn has_volume_keys(&self) -> bool {
        self.probe.iter().any(|c| c.name == VOLUME_KEYS_CHECK)
    }

    /// What mounts get without an STS. None: that has not been decided.
    pub fn signing(&self) -> Option<MountAccess> {
        let detail = &self.probe.iter().find(|check| check.name == MOUNT_ACCESS)?.detail;
        // A method of a later release withholds the keys too.
        let known = [MountAccess::Keys, MountAccess::Signed].into_iter().find(|access| access.detail() == detail);
        Some(known.unwrap_or(MountAccess::Relayed))
    }

    /// Whether mounts get signed URLs in the place of keys.
    pub fn signs_urls(&self) -> bool {
        self.signing().is_some_and(|access| access != MountAccess::Keys)
    }
}

/// A probe with this [`StoreRecord::signing`] in the place of its own.
pub fn with_signing(mut probe: Vec<ProbeCheck>, signing: Option<MountAccess>) -> Vec<ProbeCheck> {
    probe.retain(|check| check.name != MOUNT_ACCESS);
    probe.extend(signing.map(|access| {
        let detail = access.detail().into();
        ProbeCheck { name: MOUNT_ACCESS.into(), ok: true, required: false, detail, fault: None }
    }));
    probe
}

/// Where masters get keys for mounts that open only the objects of their volume: the AssumeRole of a security token
/// service (STS). The default is that of the store itself, without a role, as MinIO has it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StoreSts {
    /// URL; empty = the store's own, or that of AWS for the store's region.
    pub endpoint: String,
    /// ARN of the role whose keys these are; empty = those of the user whose keys the masters have.
    pub role: String,
}

/// How far a master tests its keys of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CheckDepth {
    /// It only loads them.
    Load = 0,
    /// It also reads the marker.
    Read = 1,
    /// It runs a probe, without claiming the store.
    Probe = 2,
}

/// Name of the check that all masters can use a store.
pub const ALL_MASTERS_CHECK: &str = "all-masters";
/// Name of the check that they have the same keys.
pub const SAME_KEYS_CHECK: &str = "same-keys";

/// One check of a store probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeCheck {
    /// write | read | range | list | delete | conditional-create | marker | volume-keys
    pub name: String,
    /// Passed.
    pub ok: bool,
    /// Required: a failed one refuses the store.
    pub required: bool,
    /// Detail or reason.
    pub detail: String,
    /// How the store has failed it. Only a fresh result has this: the masters do not store it.
    pub fault: Option<crate::StoreFault>,
}

/// Secret part of a store, sent in session grants only.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct StoreCredentials {
    /// Access key id.
    pub access_key: String,
    /// Secret key.
    pub secret_key: String,
    /// Session token or empty.
    pub session_token: String,
    /// Unix ns of expiry, 0 = never.
    pub expires_ns: u64,
    /// Certificates (PEM) that speak for the store's own, besides those that a machine trusts anyway. No secret.
    pub authorities: String,
    /// The key of an encrypted store.
    pub coding: Option<super::CodingKey>,
}

impl StoreCredentials {
    /// What a mount gets whose requests the metanodes sign. The ID of the access key is in each URL anyway.
    pub fn without_secret(self) -> StoreCredentials {
        StoreCredentials { secret_key: String::new(), session_token: String::new(), expires_ns: 0, ..self }
    }

    /// Whether these are such credentials.
    pub fn lacks_secret(&self) -> bool {
        !self.access_key.is_empty() && self.secret_key.is_empty()
    }
}

impl std::fmt::Debug for StoreCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StoreCredentials({}, secret hidden)", self.access_key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_store_leads_back_to_the_whole() {
        for prefix in ["", "a", "a/b"] {
            let store = StoreRecord {
                id: StoreId(1),
                name: "st".into(),
                kind: StoreKind::S3,
                endpoint: String::new(),
                region: String::new(),
                bucket: "b".into(),
                prefix: prefix.into(),
                path_style: true,
                credential: String::new(),
                probe: vec![],
            };
            let is_aws = |host: &str| StoreRecord { endpoint: format!("https://{host}"), ..store.clone() }.is_aws();
            assert!(store.is_aws() && is_aws("bucket.vpce-1.s3.cn-north-1.vpce.amazonaws.com.cn:443"));
            assert!(!is_aws("s3-minio-1.elb.amazonaws.com") && !is_aws("s3.amazonaws.com.example.org"));
            let part = store.part_of(VolumeId(12));
            assert!(part.prefix.ends_with("fusefs-volume-12") && part.prefix.starts_with(prefix), "{part:?}");
            assert!(part.is_part_of(VolumeId(12)) && !part.is_part_of(VolumeId(2)) && !store.is_part_of(VolumeId(12)));
            assert!(part.is_in_volumes() && !store.is_in_volumes());
            assert_eq!(part.whole(VolumeId(12)), store);
            assert_eq!(store.whole(VolumeId(12)), store, "an earlier volume has no part of its own");
        }
    }
}

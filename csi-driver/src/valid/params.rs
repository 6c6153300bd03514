//! Parameters of a StorageClass.

use super::{VolumeName, text::map_size};
use crate::Fault;
use fusefs_types::{
    Mode, RootDir,
    cluster::eviction::{EVICT_AFTER_RULE, parse_evict_after},
    cluster::point_call::CLAIM_LABELS,
    limits,
    quota::Amount,
    root::{parse_mode, parse_owner},
    trash::parse_time,
    units,
};
use std::collections::{BTreeMap, HashMap};

/// Keys of this prefix come from the orchestrator's provisioner. The three known ones become labels, others are ignored
/// so that a newer provisioner does not stop working.
const ORCHESTRATOR: &str = "csi.storage.k8s.io/";
/// Label of a volume: name of the claim that it was made for.
pub const LABEL_CLAIM: &str = CLAIM_LABELS[1];
/// Label of a volume: namespace of that claim.
pub const LABEL_CLAIM_NAMESPACE: &str = CLAIM_LABELS[0];
/// Known keys of the provisioner and the labels they become.
const CLAIM: &[(&str, &str)] = &[
    ("csi.storage.k8s.io/pvc/name", LABEL_CLAIM),
    ("csi.storage.k8s.io/pvc/namespace", LABEL_CLAIM_NAMESPACE),
    ("csi.storage.k8s.io/pv/name", "csi.fusefs.io/persistent-volume"),
];
/// Longest name of a claim, namespace or persistent volume.
const CLAIM_BYTES_MAX: usize = 253;
/// Parameter, and key of a volume's context: when close(2) returns in its mounts.
pub const CLOSE: &str = "close";
/// Parameter, and key of a volume's context: whether the node's kernel keeps its file locks.
pub const LOCAL_LOCKS: &str = "localLocks";
/// Longest parameter `import`. All parameters must fit a label.
const IMPORT_BYTES_MAX: usize = 512;
/// Most replicas per partition.
const REPLICAS_MAX: u32 = 7;
/// Most inodes of a volume.
const INODES_MAX: u64 = 1 << 48;
/// Longest key that an error repeats.
const KEY_BYTES_MAX: usize = 63;

/// Keys of a volume's context: bytes and inodes that its directory may have.
const QUOTA: [&str; 2] = ["quota", "quotaInodes"];

/// Largest memory limit and disk cache of a fuse pod in bytes.
const QUANTITY_MAX: u64 = 1 << 40;
/// Suffixes of quantities.
const UNITS: &[(&str, u64)] = &[
    ("", 1),
    ("k", 1_000),
    ("M", 1_000_000),
    ("G", 1_000_000_000),
    ("Ki", 1 << 10),
    ("Mi", 1 << 20),
    ("Gi", 1 << 30),
    ("Ti", 1 << 40),
];

/// What a volume is made with besides its name and size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parameters {
    /// Object store by name; empty = the only one.
    pub store: String,
    /// Inodes, 0 = unlimited.
    pub inodes: u64,
    /// Metadata partitions, 0 = default.
    pub partitions: u32,
    /// Replicas of each, 0 = default.
    pub replicas: u32,
    /// With so many replicas the volume is made, too, when there are not enough metanodes; 0 = with none fewer.
    pub min_replicas: u32,
    /// Owner and permission bits of the root directory. `fsGroup` of a pod changes them later.
    pub root: RootDir,
    /// Memory limit in bytes of the volume's fuse pods; None = that of all volumes.
    pub memory: Option<u64>,
    /// Bytes of the disk cache in each of them; None = as for all volumes.
    pub disk_cache: Option<u64>,
    /// For how many seconds the volume keeps what is removed; 0 = it does not.
    pub trash: u64,
    /// close(2) returns when the journal of the mount has a file, and not only when the cluster has it.
    pub quick_close: bool,
    /// File locks hold within its one mount, and cost no request.
    pub local_locks: bool,
    /// Its backups are dropped with the volume.
    pub purge: bool,
    /// Seconds after which a silent mount that others wait for is evicted; 0 = never, None = the default.
    pub evict_after: Option<u64>,
    /// `SOURCE[/PREFIX]` whose objects are its first files.
    pub import: Option<String>,
    /// The claim that the volume is for, for users to see: (label, value).
    pub claim: Vec<(String, String)>,
}

impl Parameters {
    /// Parses `parameters`, over which `mutable` wins. Unknown keys are refused: a typing error in a StorageClass must
    /// not give a volume other than the one that was meant.
    pub fn parse(parameters: &HashMap<String, String>, mutable: &HashMap<String, String>) -> Result<Parameters, Fault> {
        map_size("parameters", parameters)?;
        map_size("mutable_parameters", mutable)?;
        let merged: BTreeMap<&str, &str> =
            parameters.iter().chain(mutable).map(|(k, v)| (k.as_str(), v.as_str())).collect();
        let mut out = Parameters::default();
        for (key, value) in merged {
            match key {
                "store" => out.store = store(value)?,
                "inodes" => out.inodes = number(key, value, INODES_MAX)?,
                "partitions" => out.partitions = small(key, value, limits::PARTITIONS_MAX)?,
                "replicas" => out.replicas = small(key, value, REPLICAS_MAX)?,
                "minReplicas" => out.min_replicas = small(key, value, REPLICAS_MAX)?,
                "owner" => (out.root.uid, out.root.gid) = owner(value)?,
                "mode" => out.root.mode = mode(value)?,
                "memory" => out.memory = Some(quantity(key, value, 1)?),
                "diskCache" => out.disk_cache = Some(quantity(key, value, limits::DISK_CACHE_BYTES_MIN)?),
                "trash" => out.trash = trash(value)?,
                "evictAfter" => out.evict_after = Some(evict_after(value)?),
                "import" if mutable.contains_key(key) => {
                    return Err(Fault::invalid("only a StorageClass can have the parameter import"));
                }
                "import" => out.import = Some(import(value)?),
                "purge" => out.purge = switch(key, value)?,
                LOCAL_LOCKS => out.local_locks = switch(key, value)?,
                CLOSE => out.quick_close = quick_close(value)?,
                _ if key.starts_with(ORCHESTRATOR) => out.claim.extend(claim(key, value)?),
                _ => {
                    return Err(Fault::invalid(format!(
                        "unknown parameter{} in the StorageClass; known are store, inodes, partitions, replicas, \
                         minReplicas, owner, mode, memory, diskCache, trash, evictAfter, localLocks, purge, import \
                         and close",
                        shown(key)
                    )));
                }
            }
        }
        Ok(out)
    }

    /// What two requests for one volume must agree on, as one line. Never changes its form: it is kept with the volume.
    pub fn canonical(&self) -> String {
        let Parameters { store, inodes, partitions, replicas, min_replicas, root, memory, .. } = self;
        let root = if *root == RootDir::default() { String::new() } else { format!(" root={root}") };
        let memory = memory.map_or_else(String::new, |bytes| format!(" memory={bytes}"));
        let least = if *min_replicas == 0 { String::new() } else { format!(" minReplicas={min_replicas}") };
        let disk = self.disk_cache.map_or_else(String::new, |bytes| format!(" diskCache={bytes}"));
        let trash = if self.trash == 0 { String::new() } else { format!(" trash={}", self.trash) };
        let close = if self.quick_close { " close=journal" } else { "" };
        let purge = if self.purge { " purge=true" } else { "" };
        let evict = self.evict_after.filter(|s| *s > 0).map(|s| format!(" evictAfter={s}")).unwrap_or_default();
        let locks = if self.local_locks { " localLocks=true" } else { "" };
        // Spaces separate the parameters.
        let import = self.import.as_ref().map(|from| format!(" import={}", from.replace(' ', "+"))).unwrap_or_default();
        let own = format!("{root}{memory}{least}{disk}{trash}{close}{purge}{evict}{locks}{import}");
        format!("store={store} inodes={inodes} partitions={partitions} replicas={replicas}{own}")
    }
}

/// The key with a space before it, if it is a plain word. Anything else may be malicious.
pub(super) fn shown(key: &str) -> String {
    let plain = |c: u8| c.is_ascii_alphanumeric() || b"-_./".contains(&c);
    let harmless = !key.is_empty() && key.len() <= KEY_BYTES_MAX && key.bytes().all(plain);
    if harmless { format!(" {key}") } else { String::new() }
}

pub(super) fn switch(key: &str, value: &str) -> Result<bool, Fault> {
    value.parse().map_err(|_| Fault::invalid(format!("the parameter {key} must be true or false")))
}

fn owner(value: &str) -> Result<(u32, u32), Fault> {
    parse_owner(value).map_err(|_| Fault::invalid("the parameter owner must be numbers, UID or UID:GID"))
}

fn mode(value: &str) -> Result<Mode, Fault> {
    parse_mode(value).map_err(|_| Fault::invalid("the parameter mode must be octal permission bits such as \"0770\""))
}

/// Bytes as Kubernetes writes them: `512Mi`, `1Gi`, `2G`, `536870912`.
fn bytes(value: &str) -> Option<u64> {
    let digits = value.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = value.split_at(digits);
    let unit = UNITS.iter().find(|(name, _)| *name == unit).map(|(_, bytes)| *bytes);
    number.parse::<u64>().ok().zip(unit).and_then(|(n, unit)| n.checked_mul(unit))
}

fn quantity(key: &str, value: &str, least: u64) -> Result<u64, Fault> {
    bytes(value).filter(|n| (least..=QUANTITY_MAX).contains(n)).ok_or_else(|| {
        let least = if least > 1 { format!("at least {} and ", units::exact(least)) } else { String::new() };
        Fault::invalid(format!("the parameter {key} must be a quantity such as 512Mi or 2Gi, of {least}at most 1Ti"))
    })
}

/// The quota that the context of a volume asks for; None = it says nothing. What it does not name is not limited.
pub fn directory_quota(context: &HashMap<String, String>) -> Result<Option<Amount>, Fault> {
    let [size, inodes] = QUOTA.map(|key| context.get(key));
    if size.is_none() && inodes.is_none() {
        return Ok(None);
    }
    let refused = || Fault::invalid("the attribute quota must be a quantity such as 512Mi or 2Ti");
    let bytes = size.map_or(Ok(0), |value| bytes(value).ok_or_else(refused))?;
    let inodes = inodes.map_or(Ok(0), |value| number(QUOTA[1], value, INODES_MAX))?;
    Ok(Some(Amount { bytes, inodes }))
}

fn trash(value: &str) -> Result<u64, Fault> {
    let refused = || Fault::invalid("the parameter trash must be a time from 60s to 366d, such as 24h, or \"0\"");
    parse_time(value).ok_or_else(refused)
}

fn evict_after(value: &str) -> Result<u64, Fault> {
    parse_evict_after(value)
        .ok_or_else(|| Fault::invalid(format!("the parameter evictAfter must be {EVICT_AFTER_RULE}")))
}

/// Whether close(2) returns when the journal has a file.
pub fn quick_close(value: &str) -> Result<bool, Fault> {
    match value {
        "commit" => Ok(false),
        "journal" => Ok(true),
        _ => Err(Fault::invalid("the parameter close must be commit or journal")),
    }
}

fn import(value: &str) -> Result<String, Fault> {
    let source = value.split('/').next().unwrap_or_default();
    let is_sound =
        VolumeName::parse(source).is_ok() && value.len() <= IMPORT_BYTES_MAX && !value.contains(char::is_control);
    if is_sound {
        Ok(value.to_owned())
    } else {
        Err(Fault::invalid("the parameter import must be SOURCE or SOURCE/PREFIX"))
    }
}

fn store(value: &str) -> Result<String, Fault> {
    VolumeName::parse(value)
        .map(|n| n.as_str().to_owned())
        .map_err(|_| Fault::invalid("the parameter store must be the name of an object store"))
}

fn claim(key: &str, value: &str) -> Result<Option<(String, String)>, Fault> {
    let Some((_, label)) = CLAIM.iter().find(|(k, _)| *k == key) else { return Ok(None) };
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if value.is_empty() || value.len() > CLAIM_BYTES_MAX || !value.chars().all(plain) {
        return Err(Fault::invalid(format!("the parameter {key} is no name of an object")));
    }
    Ok(Some(((*label).to_owned(), value.to_owned())))
}

fn number(key: &str, value: &str, most: u64) -> Result<u64, Fault> {
    let digits = !value.is_empty() && value.len() <= 20 && value.bytes().all(|b| b.is_ascii_digit());
    value
        .parse::<u64>()
        .ok()
        .filter(|n| digits && *n <= most)
        .ok_or_else(|| Fault::invalid(format!("the parameter {key} must be a number of at most {most}")))
}

fn small(key: &str, value: &str, most: u32) -> Result<u32, Fault> {
    let n = number(key, value, u64::from(most))?;
    u32::try_from(n).map_err(|_| Fault::invalid(format!("the parameter {key} is too large")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> HashMap<String, String> {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn known_keys() {
        let p = Parameters::parse(
            &map(&[
                ("store", "main"),
                ("inodes", "1000"),
                ("replicas", "3"),
                ("csi.storage.k8s.io/pvc/name", "data"),
                ("csi.storage.k8s.io/tomorrow", "whatever"),
            ]),
            &map(&[("inodes", "2000")]),
        )
        .expect("known");
        assert_eq!(p.canonical(), "store=main inodes=2000 partitions=0 replicas=3");
        assert_eq!(p.claim, [("csi.fusefs.io/claim".to_owned(), "data".to_owned())]);
        let p = Parameters::parse(&map(&[("owner", "1000:100"), ("mode", "0770")]), &HashMap::new()).expect("known");
        assert_eq!(p.canonical(), "store= inodes=0 partitions=0 replicas=0 root=1000:100:0770");
        for (text, bytes) in [("512Mi", 512 << 20), ("2Gi", 2 << 30), ("1G", 1_000_000_000), ("1048576", 1 << 20)] {
            let p = Parameters::parse(&map(&[("memory", text)]), &HashMap::new()).expect(text);
            assert_eq!(p.memory, Some(bytes));
            assert_eq!(p.canonical(), format!("store= inodes=0 partitions=0 replicas=0 memory={bytes}"));
        }
        let p = Parameters::parse(&map(&[("diskCache", "10Gi")]), &HashMap::new()).expect("known");
        assert_eq!((p.disk_cache, p.memory), (Some(10 << 30), None));
        assert!(p.canonical().ends_with(" diskCache=10737418240"));
        let p = Parameters::parse(&map(&[("minReplicas", "1")]), &HashMap::new()).expect("known");
        assert_eq!(p.canonical(), "store= inodes=0 partitions=0 replicas=0 minReplicas=1");
        let p = Parameters::parse(&map(&[("trash", "24h")]), &HashMap::new()).expect("known");
        assert_eq!(p.canonical(), "store= inodes=0 partitions=0 replicas=0 trash=86400");
        let p = Parameters::parse(&map(&[("evictAfter", "1m")]), &HashMap::new()).expect("known");
        assert!(p.canonical().ends_with(" evictAfter=60"));
        let closes = |value| Parameters::parse(&map(&[("close", value)]), &HashMap::new()).expect("known").canonical();
        assert_eq!(closes("journal"), "store= inodes=0 partitions=0 replicas=0 close=journal");
        assert_eq!(closes("commit"), Parameters::default().canonical(), "it is the default");
    }

    #[test]
    fn an_unknown_key_is_named_when_it_is_harmless() {
        let said = |key: &str| Parameters::parse(&map(&[(key, "x")]), &HashMap::new()).expect_err(key).message;
        assert!(said("replica").starts_with("unknown parameter replica in the StorageClass; known are store"));
        for hostile in ["a\nERROR forged", "a b", &"x".repeat(64)] {
            assert!(said(hostile).starts_with("unknown parameter in the StorageClass"), "{hostile:?}");
        }
    }

    #[test]
    fn everything_else_is_refused() {
        for (key, value) in [
            ("Store", "main"),
            ("", ""),
            ("store", "../x"),
            ("store", ""),
            ("inodes", "-1"),
            ("inodes", "1e9"),
            ("inodes", ""),
            ("inodes", "99999999999999999999"),
            ("partitions", "1025"),
            ("replicas", "8"),
            ("minReplicas", "8"),
            ("owner", "jane"),
            ("owner", "1000:"),
            ("mode", "rwx"),
            ("mode", "77777"),
            ("memory", ""),
            ("memory", "0"),
            ("memory", "Mi"),
            ("memory", "1.5Gi"),
            ("memory", "-1Gi"),
            ("memory", "512MB"),
            ("memory", "2Ti"),
            ("memory", "99999999999Gi"),
            ("diskCache", "63Mi"),
            ("diskCache", "2Ti"),
            ("trash", "24"),
            ("evictAfter", "29s"),
            ("trash", "1s"),
            ("close", "never"),
            ("close", ""),
            ("password", "hunter2"),
            ("csi.storage.k8s.io/pvc/name", "../.."),
            ("csi.storage.k8s.io/pvc/name", "a\nb"),
        ] {
            let refused = Parameters::parse(&map(&[(key, value)]), &HashMap::new()).expect_err(key);
            assert_eq!(refused.code, tonic::Code::InvalidArgument, "{key}");
            assert!(!refused.message.contains("hunter2"));
        }
    }
}

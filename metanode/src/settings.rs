//! Settings of one metanode. The CLI resolves defaults < file < environment < flags into this struct.

use crate::identity::IdentityError;
use fusefs_raft_host::HostError;
use fusefs_types::{
    auth::{ClusterTokens, read_tokens},
    hooks::{ForTests, Injection},
    limits,
};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Settings of one metanode; every field has a default except `data_dir`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetanodeSettings {
    /// Address of the one port (gRPC, raft, /healthz, /readyz, /metrics).
    #[serde(default = "default_listen")]
    pub listen: String,
    /// `host:port` that others dial; empty = the bound address.
    #[serde(default)]
    pub advertise: String,
    /// Failure domain for anti-affinity; empty = the host part of the advertised address.
    #[serde(default)]
    pub host: String,
    /// Zone that it is in: the masters keep replicas of a partition in several zones, if all metanodes have one.
    #[serde(default)]
    pub zone: String,
    /// Masters, `host:port` each; at least one is required.
    #[serde(default)]
    pub masters: Vec<String>,
    /// Directory of the log, checkpoints, blobs and the node's identity.
    pub data_dir: PathBuf,
    /// File with the cluster token; required off loopback. It is read again when it changes.
    #[serde(default)]
    pub cluster_token_file: Option<PathBuf>,
    /// Accept plain text from other machines. Without certificate files, also use it with other servers.
    #[serde(default)]
    pub insecure: bool,
    /// File with a token that only reads the metrics.
    #[serde(default)]
    pub metrics_token_file: Option<PathBuf>,
    /// Disk size in bytes for `inline_bytes` and the estimate of `fusefs status`; 0 = the real size. It is not
    /// enforced.
    #[serde(default)]
    pub capacity: u64,
    /// Bytes of memory it may use; 0 = not limited. The default is not 0, but the limit of its cgroup, or else three
    /// quarters of the machine's memory.
    #[serde(default = "crate::memory_limit::detect")]
    pub memory: u64,
    /// Bytes of small files that all its replicas together keep with their metadata, but at most an eighth of its disk,
    /// and 512 MiB in one partition. The rest is packed into objects.
    #[serde(default = "default_inline_bytes")]
    pub inline_bytes: u64,
    /// Milliseconds between heartbeats to the master.
    #[serde(default = "default_heartbeat_ms")]
    pub heartbeat_ms: u64,
    /// Milliseconds between rounds of background work (recovery, orphans, dead objects) without a wake-up.
    #[serde(default = "default_background_ms")]
    pub background_ms: u64,
    /// Milliseconds that a dead object stays in the store (PROTOCOL 32), unless a restore point keeps it longer.
    #[serde(default = "default_object_grace_ms")]
    pub object_grace_ms: u64,
    /// Milliseconds for which a stopped client on a living machine is not evicted although others wait for it, at least
    /// 10000. A longer `--evict-after` of its volume takes precedence.
    #[serde(default = "default_delegation_timeout_ms")]
    pub delegation_timeout_ms: u64,
    /// Bytes of one log segment.
    #[serde(default = "default_log_segment_bytes")]
    pub log_segment_bytes: u64,
    /// A checkpoint is due when this many log bytes would have to be replayed. A large state or staged data makes
    /// it wait longer, and a node whose restart would be slow writes some earlier.
    #[serde(default = "default_checkpoint_bytes")]
    pub checkpoint_bytes: u64,
    /// Bytes of one blob segment.
    #[serde(default = "default_blob_segment_bytes")]
    pub blob_segment_bytes: u64,
    /// Total bytes per second that it sends to new replicas elsewhere; 0 = not limited.
    #[serde(default = "default_move_bytes_per_s")]
    pub move_bytes_per_s: u64,
    /// For tests of the tests.
    #[doc(hidden)]
    #[serde(skip)]
    pub injected: ForTests<Injected>,
}

/// Bugs that the simulation plants on purpose, to see that its oracles notice them. All off in production.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Injected {
    /// Partitions learn of a session when it changes something in them, not before.
    pub attaches_late: bool,
    /// In raft.
    pub raft: fusefs_raft_host::Injected,
    /// In the state machine.
    pub state: fusefs_meta_state::Faults,
    /// Levels that the node takes its binary to be ahead of its state machine, as beside older replicas.
    pub newer: u32,
    /// A request whose sender has seen a stamp of the future is refused.
    pub refuse_ahead: bool,
    /// A replica that joins does not ask the masters which sessions have ended.
    pub joins_unfenced: bool,
    /// A metanode that the masters have removed serves on when it returns.
    pub stays_removed: bool,
    /// Changes of names wait for no lease.
    pub ignores_leases: bool,
    /// Read leases need no time without changes by other sessions. That is safe, but slow for writers.
    pub eager_leases: bool,
    /// Read leases are granted while a command waits or is unapplied.
    pub leases_amid_changes: bool,
    /// Narrow read leases also cover what has just changed, and pause only briefly. That is safe, but slow for writers.
    pub eager_narrow_leases: bool,
    /// Instead of the usual size of their table.
    pub narrow_entries_max: Option<usize>,
    /// In that table.
    pub narrow_bug: Option<fusefs_meta_state::NarrowLeaseBug>,
    /// Instead of `limits::PACK_ABOVE_BYTES`.
    pub pack_above: Option<u64>,
    /// Dead bytes of a partition's objects that are worth looking for, instead of 64 MiB.
    pub waste_min: Option<u64>,
    /// Instead of `limits::STAGED_PER_PARTITION_BYTES`.
    pub staged_max: Option<u64>,
    /// No new inode but a directory's is in the partition of its name.
    pub files_apart: bool,
    /// The partition of such a file does not hear that its creator has it open.
    pub opens_no_spilled: bool,
    /// A full node refuses the commit steps of transactions.
    pub commits_need_room: bool,
}

impl Injection for Injected {
    const NONE: &'static Injected = &Injected {
        attaches_late: false,
        raft: *fusefs_raft_host::Injected::NONE,
        state: *fusefs_meta_state::Faults::NONE,
        newer: 0,
        refuse_ahead: false,
        joins_unfenced: false,
        stays_removed: false,
        ignores_leases: false,
        eager_leases: false,
        leases_amid_changes: false,
        eager_narrow_leases: false,
        narrow_entries_max: None,
        narrow_bug: None,
        pack_above: None,
        waste_min: None,
        staged_max: None,
        files_apart: false,
        opens_no_spilled: false,
        commits_need_room: false,
    };
}

fn default_listen() -> String {
    format!("127.0.0.1:{}", limits::METANODE_PORT)
}
fn default_inline_bytes() -> u64 {
    2 << 30
}
fn default_heartbeat_ms() -> u64 {
    1000
}
fn default_background_ms() -> u64 {
    250
}
fn default_object_grace_ms() -> u64 {
    limits::OBJECT_GRACE_MS
}
fn default_delegation_timeout_ms() -> u64 {
    limits::DELEGATION_TIMEOUT_MS
}
fn default_log_segment_bytes() -> u64 {
    limits::LOG_SEGMENT_BYTES
}
fn default_checkpoint_bytes() -> u64 {
    limits::CHECKPOINT_LOG_BYTES
}
pub(crate) fn default_blob_segment_bytes() -> u64 {
    limits::BLOB_SEGMENT_BYTES
}
fn default_move_bytes_per_s() -> u64 {
    limits::MOVE_BYTES_PER_S
}

impl MetanodeSettings {
    /// Defaults for a data directory.
    pub fn new(data_dir: impl Into<PathBuf>) -> MetanodeSettings {
        MetanodeSettings {
            listen: default_listen(),
            advertise: String::new(),
            host: String::new(),
            zone: String::new(),
            masters: Vec::new(),
            data_dir: data_dir.into(),
            cluster_token_file: None,
            insecure: false,
            metrics_token_file: None,
            capacity: 0,
            memory: 0,
            inline_bytes: default_inline_bytes(),
            heartbeat_ms: default_heartbeat_ms(),
            background_ms: default_background_ms(),
            object_grace_ms: default_object_grace_ms(),
            delegation_timeout_ms: default_delegation_timeout_ms(),
            log_segment_bytes: default_log_segment_bytes(),
            checkpoint_bytes: default_checkpoint_bytes(),
            blob_segment_bytes: default_blob_segment_bytes(),
            move_bytes_per_s: default_move_bytes_per_s(),
            injected: ForTests::default(),
        }
    }
}

/// Why a metanode does not start or ends. The text names the next step.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Contradictory settings.
    #[error("{0}")]
    Settings(String),
    /// The token file.
    #[error("cannot read the cluster token {0}: {1}")]
    Token(PathBuf, std::io::Error),
    /// The files for TLS.
    #[error(transparent)]
    Networking(#[from] fusefs_wire::TlsFault),
    /// The port.
    #[error("cannot bind {0}: {1}; choose another --listen address or stop what uses it")]
    Bind(String, std::io::Error),
    /// The data directory.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Log or checkpoints.
    #[error("data dir {0}: {1}")]
    Host(PathBuf, HostError),
    /// The masters refuse this node.
    #[error("the masters refuse this metanode: {0}")]
    Refused(String),
    /// The port failed while serving.
    #[error("serving failed: {0}")]
    Serve(String),
}

impl MetanodeSettings {
    /// The cluster token, if a file is configured.
    pub(crate) fn tokens(&self) -> Result<ClusterTokens, StartError> {
        let Some(file) = &self.cluster_token_file else { return Ok(ClusterTokens::default()) };
        let bytes = fusefs_wire::read_config(file).map_err(|e| StartError::Token(file.clone(), e))?;
        read_tokens(&bytes).map(ClusterTokens::from).map_err(|_| {
            StartError::Settings(format!(
                "the cluster token in {} must be 16 to 1024 printable ASCII characters",
                file.display()
            ))
        })
    }
}

/// Off loopback a metanode does not serve without a token (PROTOCOL 50).
pub(crate) fn token_needed(listen: &str) -> StartError {
    StartError::Settings(format!(
        "{listen} is not a loopback address: a cluster token is required there (--token-file, FUSEFS_TOKEN_FILE, or \
         cluster_token_file in the file of --config)"
    ))
}

//! What commands that change something print with `--json`. Scripts rely on these names: fields may come, and none may
//! go or change its type. docs/reference/CLI.md describes them.

use serde::Serialize;
use std::path::PathBuf;

/// What a command has done.
#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code))] // some commands are for Linux
pub enum Done {
    /// `context add`, `context use`.
    Context {
        /// Name.
        context: String,
        /// Whether commands use it that name no cluster.
        current: bool,
    },
    /// `context remove`.
    ContextRemoved {
        /// Name.
        context: String,
        /// True.
        removed: bool,
    },
    /// `store remove`.
    StoreRemoved {
        /// Name.
        store: String,
        /// True.
        removed: bool,
    },
    /// `store set-default`.
    DefaultStore {
        /// Name.
        store: String,
        /// True.
        default: bool,
    },
    /// `volume chown`.
    Root {
        /// Name.
        volume: String,
        /// `UID:GID` of the root directory.
        owner: String,
        /// Its permission bits, octal.
        mode: String,
    },
    /// `volume delete`.
    VolumeDeleted {
        /// Name.
        volume: String,
        /// True: the volume is gone for its users.
        deleted: bool,
        /// Whether its last object is removed, too.
        removed: bool,
    },
    /// `volume purge`.
    VolumePurged {
        /// Name.
        volume: String,
        /// Always true.
        purged: bool,
    },
    /// `volume set`: what was set.
    VolumeSet {
        /// Name.
        volume: String,
        /// Replicas that each partition is to have.
        #[serde(skip_serializing_if = "Option::is_none")]
        replicas: Option<u32>,
        /// Partitions that it is to have.
        #[serde(skip_serializing_if = "Option::is_none")]
        partitions: Option<u32>,
        /// For how many seconds it keeps what is removed.
        #[serde(skip_serializing_if = "Option::is_none")]
        trash_s: Option<u64>,
        /// Seconds between its backups; 0 = off.
        #[serde(skip_serializing_if = "Option::is_none")]
        backup_s: Option<u64>,
        /// For how many seconds backups are kept.
        #[serde(skip_serializing_if = "Option::is_none")]
        backup_keep_s: Option<u64>,
        /// After how many seconds it evicts; 0 = off.
        #[serde(skip_serializing_if = "Option::is_none")]
        evict_after_s: Option<u64>,
    },
    /// `snapshot delete`.
    SnapshotDeleted {
        /// Name.
        snapshot: String,
        /// True.
        deleted: bool,
    },
    /// `node drain`, `node undrain`.
    Drained {
        /// Id of the metanode.
        node: String,
        /// Whether its replicas are taken from it, and it gets no new ones.
        drained: bool,
        /// Whether it is known to have none any more.
        empty: bool,
    },
    /// `node remove`.
    NodeRemoved {
        /// Id of the metanode. The name that was given, if the masters do not know it.
        node: String,
        /// False: decided, and the masters forget it when its replicas are elsewhere.
        removed: bool,
    },
    /// `node replace`.
    NodeReplaced {
        /// Id of the metanode that lives at the address.
        node: String,
        /// Ids of those that had the address before.
        old: Vec<String>,
        /// False: decided, and the masters forget these when their replicas are made anew.
        removed: bool,
    },
    /// `partition move`.
    Moved {
        /// Partition.
        partition: u64,
        /// False: decided, and the masters carry it out.
        moved: bool,
    },
    /// `partition transfer-leader`.
    LeaderTransferred {
        /// Partition.
        partition: u64,
        /// True.
        transferred: bool,
    },
    /// `partition restart`.
    ReplicaRestarted {
        /// Partition.
        partition: u64,
        /// True.
        restarted: bool,
    },
    /// `partition recover`.
    Recovered {
        /// Partition.
        partition: u64,
        /// False: decided, and the masters carry it out.
        recovered: bool,
    },
    /// `session end`.
    SessionEnded {
        /// Session.
        session: String,
        /// Its client.
        client: String,
        /// False: decided, and partitions that are away carry it out when they return.
        ended: bool,
    },
    /// `quota remove`.
    QuotaRemoved {
        /// The directory.
        path: PathBuf,
        /// True.
        removed: bool,
    },
    /// `token create`, `node token`.
    TokenCreated {
        /// Id of the token.
        token: String,
        /// The token itself.
        secret: String,
        /// Its role.
        role: &'static str,
        /// End, in seconds since 1970.
        expires_s: u64,
    },
    /// `token revoke`.
    TokenRevoked {
        /// Id of the token.
        token: String,
        /// True.
        revoked: bool,
    },
    /// `mount`.
    Mounted {
        /// Name.
        volume: String,
        /// Where.
        mountpoint: PathBuf,
        /// Process that serves it: one in the background, or this one. Null = it was mounted already.
        pid: Option<u32>,
        /// Where a mount in the background writes its messages.
        log: Option<PathBuf>,
    },
    /// `umount`.
    Unmounted {
        /// Where.
        mountpoint: PathBuf,
        /// False: nothing was mounted, but the directory was still unwritable.
        unmounted: bool,
        /// Whether everything that was written is known to be in the object store. The rest is in the journal.
        flushed: bool,
        /// Processes with a copy of the mount, which is served until they end.
        copies: Vec<u32>,
    },
    /// `upgrade`.
    Upgraded {
        /// Where.
        mountpoint: PathBuf,
        /// Process id of the client that served before.
        before: Option<u32>,
        /// Process id of the client that serves now.
        client: Option<u32>,
        /// Its program.
        binary: PathBuf,
    },
    /// `journal export`.
    Exported {
        /// Directory with the journal.
        dir: PathBuf,
        /// Directory with the files.
        target: PathBuf,
        /// How many.
        files: usize,
    },
    /// `journal replay`.
    Replayed {
        /// Directory with the journal.
        dir: PathBuf,
        /// Name.
        volume: String,
        /// Written to it.
        bytes: u64,
    },
    /// `journal discard`.
    Discarded {
        /// Directory with the journal.
        dir: PathBuf,
        /// True.
        discarded: bool,
    },
    /// `dev`, when it is mounted.
    Dev {
        /// Name.
        volume: String,
        /// Where.
        mountpoint: PathBuf,
        /// What redundancy the volume has, in words.
        redundancy: String,
        /// Where everything lives.
        data_dir: PathBuf,
        /// Addresses of the masters.
        masters: Vec<String>,
        /// File with the cluster token.
        token_file: PathBuf,
        /// Whether `--context dev` means this cluster: the first `fusefs dev` of a user has the name.
        context: bool,
    },
}

//! Settings of one master. The CLI resolves defaults < file < environment < flags into this struct.

use fusefs_raft_host::JoinMode;
use fusefs_types::{
    auth::{ClusterTokens, read_tokens},
    limits,
};
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, path::PathBuf};

/// What an operator orders for an empty data directory when the other masters are a cluster already. A file of that
/// name in the data directory is the same order, also while the master waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Join {
    /// Nothing: the master waits and says so.
    #[default]
    No,
    /// The leader refills it; it takes part once it knows everything again. Loses nothing.
    Rejoin,
    /// It takes part without memory when no leader can refill it. Loses what only lost disks held: for a cluster that
    /// has lost a majority of its masters' disks for good.
    Bootstrap,
    /// It becomes one more master, when `fusefs master add` or `replace` names it.
    Member,
}

/// The order for an empty data directory, given at the start or by a file.
#[derive(Clone, Debug)]
pub struct JoinFlags {
    join: Join,
    dir: PathBuf,
}

const REJOIN: &str = "rejoin";
const BOOTSTRAP: &str = "bootstrap";
const JOIN: &str = "join";

impl JoinFlags {
    /// The order as it is now.
    pub fn ask(&self) -> JoinMode {
        let file = |name| self.dir.join(name).exists();
        match self.join {
            Join::Rejoin => JoinMode::Rejoin,
            Join::Bootstrap => JoinMode::Blank,
            Join::Member => JoinMode::Join,
            Join::No if file(JOIN) => JoinMode::Join,
            Join::No if file(REJOIN) => JoinMode::Rejoin,
            Join::No if file(BOOTSTRAP) => JoinMode::Blank,
            Join::No => JoinMode::None,
        }
    }

    /// Removes the file of an order that was carried out: the next empty disk needs an order of its own.
    pub fn carried_out(&self) {
        for name in [REJOIN, BOOTSTRAP, JOIN] {
            let _ = std::fs::remove_file(self.dir.join(name));
        }
    }
}

/// Settings of one master; every field has a default except `data_dir`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MasterSettings {
    /// Address of the one port (gRPC, HTTP/JSON, raft).
    #[serde(default = "default_listen")]
    pub listen: String,
    /// `host:port` that others dial. At the first start it must be one of `peers`. Empty = `listen`.
    #[serde(default)]
    pub advertise: String,
    /// At the first start all masters, this one included, in the same order everywhere; empty = this one alone. Later,
    /// any live masters are enough.
    #[serde(default)]
    pub peers: Vec<String>,
    /// Directory of the log and checkpoints.
    pub data_dir: PathBuf,
    /// What to do with an empty data directory: `no`, `rejoin`, `bootstrap`, or `member` for `--join`.
    #[serde(default)]
    pub join: Join,
    /// File with the cluster token; required off loopback. It is read again when it changes.
    #[serde(default)]
    pub cluster_token_file: Option<PathBuf>,
    /// Accept plain text from other machines. Without certificate files, also use it with other servers.
    #[serde(default)]
    pub insecure: bool,
    /// Object stores may have http:// addresses off loopback. Otherwise new ones are refused, and others reported.
    #[serde(default)]
    pub insecure_stores: bool,
    /// Directory with the keys of object stores: `NAME.toml` with access_key and secret_key, or a Secret of Kubernetes
    /// that is mounted at `NAME`.
    #[serde(default)]
    pub credentials_dir: Option<PathBuf>,
    /// File with a token that only reads the metrics.
    #[serde(default)]
    pub metrics_token_file: Option<PathBuf>,
    /// In Kubernetes the ServiceAccount of the node plugins, `NAMESPACE:NAME`: their pods get the right to mount what
    /// is published on their node. Empty = none do.
    #[serde(default)]
    pub node_account: String,
    /// In Kubernetes the ConfigMap of its namespace in which it publishes the token's CA. Empty = none.
    #[serde(default)]
    pub ca_config_map: String,
    /// Milliseconds of a session's lease.
    #[serde(default = "default_lease_ms")]
    pub lease_ms: u64,
    /// Milliseconds without a renewal after which the masters end a session.
    #[serde(default = "default_session_ttl_ms")]
    pub session_ttl_ms: u64,
    /// Lifetime in seconds of the token that the node plugin gives to a mount. It is replaced halfway through.
    #[serde(default = "default_mount_token_s")]
    pub mount_token_s: u64,
    /// Milliseconds from a session's end to the first look for unreferenced objects.
    #[serde(default = "default_sweep_grace_ms")]
    pub sweep_grace_ms: u64,
    /// Milliseconds from a session's end to the second look.
    #[serde(default = "default_second_sweep_ms")]
    pub second_sweep_ms: u64,
    /// Milliseconds between backups of a volume that changes, unless the volume has its own setting; 0 = none.
    #[serde(default = "default_backup_ms")]
    pub backup_ms: u64,
    /// Milliseconds for which backups are kept, unless the volume has its own setting.
    #[serde(default = "default_backup_keep_ms")]
    pub backup_keep_ms: u64,
    /// Milliseconds between rounds of background work without a wake-up.
    #[serde(default = "default_background_ms")]
    pub background_ms: u64,
    /// A metanode without a heartbeat for longer counts as down.
    #[serde(default = "default_node_silent_ms")]
    pub node_silent_ms: u64,
    /// A volume being created is placed again when a node has not answered for this long.
    #[serde(default = "default_replace_after_ms")]
    pub replace_after_ms: u64,
    /// A partition with fewer free inode numbers than this gets another range.
    #[serde(default = "default_range_low_water")]
    pub range_low_water: u64,
    /// Bytes of memory from which a partition puts new directories into other partitions, and its volume gains some.
    #[serde(default = "default_partition_bytes")]
    pub partition_bytes: u64,
    /// Milliseconds that a metanode may be down before its replicas are rebuilt elsewhere; 0 = only when it is
    /// drained or removed.
    #[serde(default = "default_heal_grace_ms")]
    pub heal_grace_ms: u64,
    /// Replicas that move at a time.
    #[serde(default = "default_moves_max")]
    pub moves_max: u32,
    /// Milliseconds without a fault after which healthy replicas may move: to other zones and hosts, or off crowded
    /// metanodes. 0 = never, even when memory is short.
    #[serde(default = "default_balance_after_ms")]
    pub balance_after_ms: u64,
    /// Transfer leadership so that no metanode leads clearly more partitions than others.
    #[serde(default = "default_balance_leaders")]
    pub balance_leaders: bool,
    /// Milliseconds that servers must have run a new version before its feature level is used. Until then they can go
    /// back.
    #[serde(default = "default_level_after_ms")]
    pub level_after_ms: u64,
}

fn default_listen() -> String {
    format!("127.0.0.1:{}", limits::MASTER_PORT)
}
fn default_lease_ms() -> u64 {
    limits::LEASE_MS
}
fn default_session_ttl_ms() -> u64 {
    limits::SESSION_TTL_MS
}
fn default_mount_token_s() -> u64 {
    limits::MOUNT_TOKEN_S
}
fn default_sweep_grace_ms() -> u64 {
    3600 * 1000
}
fn default_backup_ms() -> u64 {
    60_000
}
fn default_backup_keep_ms() -> u64 {
    24 * 3600 * 1000
}
fn default_second_sweep_ms() -> u64 {
    24 * 3600 * 1000
}
fn default_background_ms() -> u64 {
    500
}
// Three heartbeats of a metanode.
fn default_node_silent_ms() -> u64 {
    3000
}
fn default_replace_after_ms() -> u64 {
    8000
}
fn default_partition_bytes() -> u64 {
    256 << 20
}
fn default_range_low_water() -> u64 {
    limits::RANGE_INOS / 8
}

fn default_heal_grace_ms() -> u64 {
    limits::HEAL_GRACE_MS
}
fn default_moves_max() -> u32 {
    4
}
fn default_balance_after_ms() -> u64 {
    300_000
}
fn default_balance_leaders() -> bool {
    true
}
fn default_level_after_ms() -> u64 {
    600_000
}

/// Why a master does not start with its settings.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// Text for people.
    #[error("{0}")]
    Invalid(String),
    /// The token file.
    #[error("cannot read the cluster token {0}: {1}")]
    Token(PathBuf, std::io::Error),
}

impl MasterSettings {
    /// Defaults for a data directory.
    pub fn new(data_dir: impl Into<PathBuf>) -> MasterSettings {
        MasterSettings {
            listen: default_listen(),
            advertise: String::new(),
            peers: Vec::new(),
            data_dir: data_dir.into(),
            join: Join::default(),
            cluster_token_file: None,
            insecure: false,
            insecure_stores: false,
            credentials_dir: None,
            metrics_token_file: None,
            node_account: String::new(),
            ca_config_map: String::new(),
            lease_ms: default_lease_ms(),
            session_ttl_ms: default_session_ttl_ms(),
            mount_token_s: default_mount_token_s(),
            sweep_grace_ms: default_sweep_grace_ms(),
            second_sweep_ms: default_second_sweep_ms(),
            backup_ms: default_backup_ms(),
            backup_keep_ms: default_backup_keep_ms(),
            background_ms: default_background_ms(),
            node_silent_ms: default_node_silent_ms(),
            replace_after_ms: default_replace_after_ms(),
            range_low_water: default_range_low_water(),
            partition_bytes: default_partition_bytes(),
            heal_grace_ms: default_heal_grace_ms(),
            moves_max: default_moves_max(),
            balance_after_ms: default_balance_after_ms(),
            balance_leaders: default_balance_leaders(),
            level_after_ms: default_level_after_ms(),
        }
    }

    /// The backup schedule of volumes that have none of their own.
    pub fn backup(&self) -> fusefs_types::backup::BackupSchedule {
        fusefs_types::backup::BackupSchedule { every_ms: self.backup_ms, keep_ms: self.backup_keep_ms }
    }

    /// The order for an empty data directory.
    pub fn orders(&self) -> JoinFlags {
        JoinFlags { join: self.join, dir: self.data_dir.clone() }
    }

    /// The address that others dial.
    pub fn address(&self) -> &str {
        if self.advertise.is_empty() { &self.listen } else { &self.advertise }
    }

    /// The same, if others can dial it: with a wrong address they would call themselves instead of this master.
    pub fn dialled(&self) -> Result<&str, SettingsError> {
        let (own, joins) = (self.address(), self.orders().ask() == JoinMode::Join);
        let far = !self.peers.is_empty() && !self.peers.iter().any(|addr| loopback(addr));
        let wrong = (far && loopback(own)) || (is_any(own) && (joins || !self.peers.is_empty()));
        if wrong && self.peers.iter().all(|addr| addr != own) {
            let text = format!("other masters cannot dial {own}: give the address of this one with --advertise");
            return Err(SettingsError::Invalid(text));
        }
        Ok(own)
    }

    /// Whether this master would found a cluster with an empty data directory, all by itself: `peers` names no other
    /// one, and it is not to join.
    pub fn founds_alone(&self) -> bool {
        self.join != Join::Member && self.peers.iter().all(|addr| addr == self.address())
    }

    /// All masters in order, and which of them this one is.
    pub fn masters(&self) -> Result<(Vec<String>, usize), SettingsError> {
        let own = self.address().to_owned();
        if self.peers.is_empty() {
            return Ok((vec![own], 0));
        }
        let repeated = (1..self.peers.len()).any(|i| self.peers[..i].contains(&self.peers[i]));
        match self.peers.iter().position(|p| *p == own) {
            Some(index) if !repeated => Ok((self.peers.clone(), index)),
            Some(_) => Err(SettingsError::Invalid(format!("a master is listed twice in --peers: {:?}", self.peers))),
            None => Err(SettingsError::Invalid(format!(
                "this master's address {own} is not among the --peers {:?}; name the one that is this master with \
                 --advertise",
                self.peers
            ))),
        }
    }

    /// The cluster token, if a file is configured. Without one the master must listen on loopback only.
    pub fn tokens(&self) -> Result<ClusterTokens, SettingsError> {
        let Some(file) = &self.cluster_token_file else {
            return if loopback(&self.listen) { Ok(ClusterTokens::default()) } else { Err(token_needed(&self.listen)) };
        };
        let bytes = fusefs_wire::read_config(file).map_err(|e| SettingsError::Token(file.clone(), e))?;
        read_tokens(&bytes).map(ClusterTokens::from).map_err(|_| {
            SettingsError::Invalid(format!(
                "the cluster token in {} must be 16 to 1024 printable characters without spaces",
                file.display()
            ))
        })
    }
}

/// Off loopback a master does not serve without a token (PROTOCOL 50).
pub(crate) fn token_needed(listen: &str) -> SettingsError {
    SettingsError::Invalid(format!(
        "{listen} is not a loopback address: a cluster token is required there (--token-file, FUSEFS_TOKEN_FILE, or \
         cluster_token_file in the file of --config)"
    ))
}

/// Whether `host:port` stands for all addresses of a machine: others cannot dial it.
pub(crate) fn is_any(listen: &str) -> bool {
    listen.parse::<SocketAddr>().is_ok_and(|addr| addr.ip().is_unspecified())
}

/// Whether `host:port` is a loopback address (a name other than `localhost` is not).
pub fn loopback(listen: &str) -> bool {
    let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks: PROTOCOL 50.
    #[test]
    fn only_loopback_goes_without_a_token() {
        for (listen, ok) in [
            ("127.0.0.1:1", true),
            ("[::1]:1", true),
            ("localhost:1", true),
            ("0.0.0.0:1", false),
            ("10.0.0.1:1", false),
            ("master-0:1", false),
        ] {
            let s = MasterSettings { listen: listen.into(), ..MasterSettings::new("/nowhere") };
            assert_eq!(s.tokens().is_ok(), ok, "{listen}");
        }
    }

    #[test]
    fn a_file_orders_an_empty_directory_to_join() {
        let dir = std::env::temp_dir().join(format!("fusefs-master-orders-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let orders = MasterSettings::new(&dir).orders();
        assert_eq!(orders.ask(), JoinMode::None);
        std::fs::write(dir.join(JOIN), "").unwrap();
        assert_eq!(orders.ask(), JoinMode::Join);
        orders.carried_out();
        assert_eq!(orders.ask(), JoinMode::None, "the next empty disk needs an order of its own");
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn finds_itself_among_the_peers() {
        let mut s = MasterSettings { listen: "0.0.0.0:1".into(), ..MasterSettings::new("/nowhere") };
        s.peers = vec!["a:1".into(), "b:1".into()];
        assert!(s.masters().is_err());
        s.advertise = "b:1".into();
        assert_eq!(s.masters().unwrap().1, 1);
        assert!(!s.founds_alone());
        s.peers.push("b:1".into());
        assert!(s.masters().is_err());
        s.peers = vec!["b:1".into()];
        assert!(s.founds_alone());
        s.join = Join::Member;
        assert!(!s.founds_alone());
    }

    #[test]
    fn an_address_that_others_cannot_dial_is_refused() {
        for (listen, peers, ok) in [
            ("0.0.0.0:1", "", true), // it is alone
            ("0.0.0.0:1", "a:1", false),
            ("[::]:1", "a:1", false),
            ("127.0.0.1:1", "a:1", false),
            ("127.0.0.1:1", "127.0.0.1:2", true),
            ("10.0.0.1:1", "a:1", true),
        ] {
            let peers = peers.split_whitespace().map(str::to_owned).collect();
            let s = MasterSettings { listen: listen.into(), peers, ..MasterSettings::new("/nowhere") };
            assert_eq!(s.dialled().is_ok(), ok, "{listen}");
            let joins = MasterSettings { join: Join::Member, ..s };
            assert_eq!(joins.dialled().is_ok(), ok && !is_any(listen), "{listen}");
        }
    }
}

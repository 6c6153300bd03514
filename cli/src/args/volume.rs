//! Arguments of `fusefs volume`.

use super::{ClusterArgs, Output, backup, parse_mode, parse_owner, parse_size, quantity, trash};
use clap::Subcommand;
use fusefs_types::Mode;
use fusefs_types::cluster::eviction::{EVICT_AFTER_RULE, parse_evict_after};

/// `fusefs volume`.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Create a volume and wait until it is ready.
    Create {
        /// Name: a-z, 0-9 and -, 2 to 63 characters.
        name: String,
        /// Clone SNAPSHOT, VOLUME or VOLUME@POINT.
        ///
        /// The clone shares the source's objects and copies none. It has the source's store, partitions and root
        /// directory, and by default its limits. `fusefs backup list` shows the points. If a snapshot and a volume have
        /// the same name, use @SNAPSHOT or VOLUME@now.
        #[arg(long, value_name = "SOURCE", conflicts_with_all = ["partitions", "owner", "mode"])]
        from: Option<String>,
        /// Object store.
        ///
        /// Optional if there is only one store, or a default store (`fusefs store set-default`).
        #[arg(long, default_value = "")]
        store: String,
        /// Capacity, e.g. 100GiB; 0 = unlimited.
        ///
        /// At least 1MiB. GiB is in units of 1024, GB in units of 1000.
        #[arg(long, default_value = "0", value_parser = parse_size)]
        capacity: u64,
        /// Inode limit; 0 = unlimited.
        #[arg(long, default_value_t = 0, value_parser = quantity::count)]
        inodes: u64,
        /// Metadata partitions; 0 = 3.
        #[arg(long, default_value_t = 0)]
        partitions: u32,
        /// Replicas per partition; 0 = up to 3.
        ///
        /// 0 means 3, or the number of metanodes if there are fewer.
        #[arg(long, default_value_t = 0)]
        replicas: u32,
        /// Owner of the root directory.
        ///
        /// Local names or numeric IDs. GROUP defaults to the user's primary group.
        #[arg(long, default_value = "0:0", value_parser = parse_owner, value_name = "USER[:GROUP]")]
        owner: (u32, u32),
        /// Mode of the root directory, in octal.
        #[arg(long, default_value = "0755", value_parser = parse_mode)]
        mode: Mode,
        /// Trash retention, e.g. 24h, or off.
        ///
        /// Until it expires, `fusefs trash restore` can restore deleted files.
        #[arg(long, default_value = "0", value_parser = trash::keep, value_name = "TIME")]
        trash: u64,
        /// Evict a silent mount that blocks others after this time.
        ///
        /// It loses its locks and what it has not synced. At least 30s, or off. The default is 60s, and a clone
        /// inherits the setting of its source.
        #[arg(long, value_parser = evict_after, value_name = "TIME")]
        evict_after: Option<u64>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// List volumes.
    List {
        /// List only volumes without a Kubernetes PersistentVolume.
        ///
        /// Shows the reason for each. Queries the API server in KUBECONFIG or, inside a pod, that of the pod's cluster.
        #[cfg(all(target_os = "linux", feature = "csi"))]
        #[arg(long)]
        orphans: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Show a volume's state, redundancy, partitions and sessions.
    ///
    /// Includes the last probe of its object store.
    Show {
        /// Name.
        name: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Increase a volume's capacity.
    Expand {
        /// Name.
        name: String,
        /// New capacity, e.g. 200GiB; 0 = unlimited.
        ///
        /// GiB is in units of 1024, GB in units of 1000.
        #[arg(value_parser = parse_size)]
        capacity: u64,
        /// New inode limit; 0 = unlimited (default: unchanged).
        #[arg(long, value_parser = quantity::count)]
        inodes: Option<u64>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Change replicas, partitions, trash, eviction or backup.
    Set {
        /// Name.
        name: String,
        /// Replicas per partition.
        ///
        /// 3 replicas tolerate the loss of one metanode, 5 the loss of two. The masters add or remove replicas in the
        /// background.
        #[arg(long, value_name = "N")]
        replicas: Option<u32>,
        /// Partitions to have at least, ahead of a load.
        ///
        /// A volume also gains partitions by itself as it grows, and never loses one.
        #[arg(long, value_name = "N")]
        partitions: Option<u32>,
        /// Trash retention, e.g. 24h; off purges the trash now.
        ///
        /// Also applies to files that are already in the trash.
        #[arg(long, value_parser = trash::keep, value_name = "TIME")]
        trash: Option<u64>,
        /// Evict a silent mount that blocks others after this time.
        ///
        /// It loses its locks and what it has not synced. At least 30s, or off.
        #[arg(long, value_parser = evict_after, value_name = "TIME")]
        evict_after: Option<u64>,
        /// Backup interval, e.g. 1m; off drops all backups.
        #[arg(long, value_parser = backup::interval, value_name = "TIME")]
        backup: Option<u64>,
        /// How long backups are kept, e.g. 24h.
        ///
        /// Deleted data stays in the object store for as long.
        #[arg(long, value_parser = backup::retention, value_name = "TIME")]
        backup_keep: Option<u64>,
        /// Do not ask for confirmation.
        ///
        /// On a terminal, the command asks before it drops backups or purges the trash.
        #[arg(long)]
        yes: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Change the owner and mode of a volume's root directory.
    ///
    /// Needs neither a mount nor root privileges.
    Chown {
        /// Name.
        name: String,
        /// New owner, as local names or numeric IDs.
        ///
        /// GROUP defaults to the user's primary group.
        #[arg(value_parser = parse_owner, value_name = "USER[:GROUP]")]
        owner: (u32, u32),
        /// New mode, in octal (default: unchanged).
        #[arg(long, value_parser = parse_mode)]
        mode: Option<Mode>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Bring a deleted volume back.
    ///
    /// Works within its backup retention. The volume has all that was committed before the deletion, and its settings.
    Undelete(backup::UndeleteArgs),
    /// Drop the backups of all deleted volumes of a name.
    Purge {
        /// Name.
        name: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Delete a volume.
    ///
    /// Its name is free at once. Its backups stay for their retention, so `fusefs volume undelete` can bring it back.
    /// Snapshots and clones stay.
    Delete {
        /// Name.
        name: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        /// Delete the volume even if it is mounted.
        #[arg(long)]
        force: bool,
        /// Also drop its backups, which frees its space.
        #[arg(long)]
        purge: bool,
        /// As --purge, and wait until all objects are deleted.
        ///
        /// Ctrl-C only stops waiting; repeat the command to resume.
        #[arg(long)]
        wait: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

fn evict_after(text: &str) -> Result<u64, String> {
    parse_evict_after(text).ok_or_else(|| format!("`{text}` is not {EVICT_AFTER_RULE}"))
}

//! `fusefs store`.

use super::{ClusterArgs, Output};
use clap::{Args, Subcommand};
use fusefs_types::cluster::StoreSts;

/// Where mounts get keys that open only the objects of their volume.
#[derive(Debug, Args)]
pub struct VolumeKeysArgs {
    /// Role whose keys each mount gets, narrowed to the objects of its volume. AWS needs one; MinIO does not.
    #[arg(long, default_value = "", value_name = "ARN")]
    role: String,
    /// Address of the service that makes these keys (AssumeRole); empty = the store's own, or that of AWS.
    #[arg(long, default_value = "", value_name = "URL")]
    sts: String,
}

impl VolumeKeysArgs {
    /// None: nothing was said.
    pub fn given(&self) -> Option<StoreSts> {
        let sts = StoreSts { endpoint: self.sts.clone(), role: self.role.clone() };
        Some(sts).filter(|sts| *sts != StoreSts::default())
    }
}

/// `fusefs store`.
#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Add an object store; it is probed first and refused when unreachable or unsafe.
    Add {
        /// Name for people.
        name: String,
        /// S3: http(s)://HOST[:PORT]/BUCKET[/PREFIX], or s3://BUCKET[/PREFIX] for AWS. Dir: an absolute path.
        url: String,
        /// Region.
        #[arg(long, default_value = "us-east-1")]
        region: String,
        /// Name of the credential that each master reads from its credentials directory; empty = the masters' standard
        /// AWS chain.
        #[arg(long, default_value = "")]
        credential: String,
        /// Use virtual-hosted addressing instead of path style.
        #[arg(long)]
        virtual_hosted: bool,
        /// Keys of mounts.
        #[command(flatten)]
        keys: VolumeKeysArgs,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// List object stores.
    List {
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Show one store with its last probe.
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
    /// Probe a store again: write, read back, range read, delete, conditional create.
    Probe {
        /// Name.
        name: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Have mounts get keys that open only the objects of their volume. They are tried first: a store that cannot give
    /// them stays as it is. A store that gives them by itself, as MinIO does, needs no option.
    Keys {
        /// Name.
        name: String,
        /// Keys of mounts.
        #[command(flatten)]
        keys: VolumeKeysArgs,
        /// Mounts get the keys of the whole store again.
        #[arg(long, conflicts_with_all = ["role", "sts"])]
        whole: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Forget a store that no volume uses. Nothing in the bucket is deleted.
    Remove {
        /// Name.
        name: String,
        /// Also while objects that ended mounts have left may still be in it: the masters will not delete them.
        #[arg(long)]
        force: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Use this store for new volumes that name none.
    SetDefault {
        /// Name.
        name: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

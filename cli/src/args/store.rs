//! `fusefs store`.

use super::{ClusterArgs, Output};
use crate::misuse::Misuse;
use clap::{Args, Subcommand};
use fusefs_types::cluster::{MountKeys, StoreCoding, StoreRecord, StoreSse, StoreSts};

/// Where mounts get keys that open only the objects of their volume.
#[derive(Debug, Args)]
pub struct VolumeKeysArgs {
    /// Role for per-volume credentials.
    ///
    /// Each mount gets credentials of this role, restricted to the objects of its volume. AWS needs a role; MinIO does
    /// not.
    #[arg(long, default_value = "", value_name = "ARN")]
    role: String,
    /// STS endpoint for AssumeRole.
    ///
    /// Empty means the store's own endpoint, or that of AWS.
    #[arg(long, default_value = "", value_name = "URL")]
    sts: String,
    /// Give mounts credentials for the whole store.
    #[arg(long, conflicts_with_all = ["role", "sts"])]
    pub whole: bool,
}

impl VolumeKeysArgs {
    /// The record with what the options ask for.
    pub fn apply(&self, record: StoreRecord) -> StoreRecord {
        let keys = if self.whole { Some(MountKeys::Whole) } else { self.given().map(MountKeys::Sts) };
        record.asking_for_keys(keys.as_ref())
    }

    /// None: nothing was said.
    pub fn given(&self) -> Option<StoreSts> {
        let sts = StoreSts { endpoint: self.sts.clone(), role: self.role.clone() };
        Some(sts).filter(|sts| *sts != StoreSts::default())
    }
}

/// Server-side encryption of uploads.
#[derive(Debug, Args)]
pub struct SseArgs {
    /// Server-side encryption to request with each upload.
    ///
    /// AES256, aws:kms, aws:kms:dsse or none. Needed only if the bucket's policy demands the header, or its default
    /// encryption is not the wanted one.
    #[arg(long, value_name = "MODE")]
    sse: Option<String>,
    /// ID, alias or ARN of the KMS key; implies aws:kms.
    #[arg(long, value_name = "KEY")]
    sse_key: Option<String>,
}

impl SseArgs {
    /// Whether either option is there.
    pub fn is_given(&self) -> bool {
        self.sse.is_some() || self.sse_key.is_some()
    }

    /// The record with what the options ask for.
    pub fn apply(&self, record: StoreRecord) -> anyhow::Result<StoreRecord> {
        let sse = StoreSse::given(self.sse.as_deref(), self.sse_key.as_deref()).map_err(Misuse::error)?;
        let record = record.asking_for(sse.as_ref());
        record.asked_sse().map_err(Misuse::error)?;
        Ok(record)
    }
}

/// Encryption and compression by fusefs.
#[derive(Debug, Args)]
pub struct CodingArgs {
    /// Encrypt data and names with this master key.
    ///
    /// Each master reads NAME.key from its credentials directory; `fusefs key create` makes the file. It cannot be
    /// turned on or off later.
    #[arg(long, value_name = "NAME")]
    encrypt: Option<String>,
    /// Compress objects; cannot be changed later.
    #[arg(long, value_name = "METHOD", value_parser = ["zstd"])]
    compress: Option<String>,
    /// If the store exists, change its key to this one.
    #[arg(long, requires = "encrypt")]
    pub rekey: bool,
}

impl CodingArgs {
    /// What the options ask for.
    pub fn given(&self) -> anyhow::Result<StoreCoding> {
        StoreCoding::given(self.compress.as_deref(), self.encrypt.as_deref()).map_err(Misuse::error)
    }
}

/// `fusefs store`.
#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Add an object store.
    ///
    /// It is probed first, and rejected if it is unreachable or unsafe. For a store that exists, --sse and
    /// --sse-key change its server-side encryption.
    Add {
        /// Name of the store.
        name: String,
        /// Bucket URL, or absolute path of a directory.
        ///
        /// A bucket URL is http(s)://HOST[:PORT]/BUCKET[/PREFIX], or s3://BUCKET[/PREFIX] for AWS.
        url: String,
        /// Region; corrected if the store names another.
        #[arg(long, default_value = "us-east-1", env = "AWS_REGION")]
        region: String,
        /// Name of the credential on the masters.
        ///
        /// Each master reads it from its credentials directory. Empty means the masters' standard AWS credential chain.
        #[arg(long, default_value = "")]
        credential: String,
        /// Use virtual-hosted addressing instead of path style.
        #[arg(long)]
        virtual_hosted: bool,
        /// Encryption.
        #[command(flatten)]
        sse: SseArgs,
        /// Coding.
        #[command(flatten)]
        coding: CodingArgs,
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
    /// Test a store again.
    ///
    /// The probe tests write, read, range read, listing, delete and conditional create.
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
    /// Give mounts credentials restricted to their volume.
    ///
    /// The credentials are tested first; if the store cannot issue them, nothing changes. A store with built-in STS,
    /// such as MinIO, needs no options.
    Keys {
        /// Name.
        name: String,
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
    /// Change the master key of an encrypted store.
    ///
    /// All masters must run and have the new key. Mounts are not disturbed, and no data is rewritten, so this does not
    /// end a leak: the old key and an old copy of the bucket open all data, also what is written later.
    Rekey {
        /// Name.
        name: String,
        /// Name of the new key.
        key: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Correct the address of a store.
    ///
    /// The new address must lead to the same objects, which is checked by the store's marker. The command waits until
    /// running mounts have followed, and names those that have not.
    SetAddress {
        /// Name.
        name: String,
        /// Bucket URL with the same bucket and prefix.
        url: String,
        /// Use virtual-hosted addressing instead of path style.
        #[arg(long)]
        virtual_hosted: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Remove a store that no volume uses.
    ///
    /// Nothing in the bucket is deleted.
    Remove {
        /// Name.
        name: String,
        /// Remove it despite leftover objects or a lost key.
        ///
        /// The masters will then not delete the objects that ended mounts have left.
        #[arg(long)]
        force: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Set the default store for new volumes.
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

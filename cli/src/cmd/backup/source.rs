//! The buckets that the backup commands read.

use crate::{
    args::{BucketArgs, SseArgs},
    cluster::ClusterClient,
    cmd::store::{list, parse_url},
    show,
};
use anyhow::{Context, Result, bail, ensure};
use fusefs_data_path::{
    ObjectStore,
    coding::MasterKey,
    object::{self, probe::with_own_region, standard_credentials},
};
use fusefs_master::{
    catalogs::{self, Family, StoredFamily},
    keyrings,
};
use fusefs_types::{
    FamilyId, FsError,
    backup::VolumeBackups,
    cluster::{
        CodingKey, MasterCall, MasterReply, StoreCoding, StoreCredentials, StoreKind, StoreRecord,
        point_call::PointCall,
    },
    limits,
};
use std::{path::Path, sync::Arc, time::Duration};

/// How long the masters may take for a quick call.
pub(super) const PATIENCE: Duration = Duration::from_millis(limits::CLI_TIMEOUT_MS - 1000);

/// A store, opened at its prefix.
#[derive(Clone)]
pub(super) struct BackupBucket {
    pub record: StoreRecord,
    keys: StoreCredentials,
    pub whole: Arc<dyn ObjectStore>,
    /// See [`BucketArgs::generation`].
    pub generation: Option<u64>,
}

impl BackupBucket {
    async fn open(record: StoreRecord, mut keys: StoreCredentials, generation: Option<u64>) -> Result<BackupBucket> {
        let is_there = record.kind != StoreKind::Dir || Path::new(&record.endpoint).is_dir();
        ensure!(is_there, "{} is not a directory", record.endpoint);
        match fusefs_wire::aws_ca_bundle() {
            Ok(bundle) => keys.authorities.extend(bundle.map(|pem| format!("\n{pem}"))),
            Err(why) => eprintln!("warning: {why}"),
        }
        let record = with_own_region(record, &keys).await;
        Ok(BackupBucket { whole: object::open_whole(&record, &keys)?, record, keys, generation })
    }

    /// The store at a URL, opened with the key file if it needs one.
    pub async fn named(url: &str, a: &BucketArgs) -> Result<BackupBucket> {
        let master = a.key_file.as_deref().map(MasterKey::read).transpose()?;
        let raw = BackupBucket::raw(url, a, None).await?;
        let found = async { keyrings::unlock(&keyrings::sound(&*raw.whole).await?, master.as_ref(), "--key-file") };
        match found.await.with_context(|| show::place(&raw.record))? {
            Some((ring, key)) => raw.coded(&ring.coding("file"), key.map(CodingKey::Store)),
            None => Ok(raw),
        }
    }

    fn coded(&self, coding: &StoreCoding, key: Option<CodingKey>) -> Result<BackupBucket> {
        let (record, keys) = (self.record.with_coding(coding), StoreCredentials { coding: key, ..self.keys.clone() });
        Ok(BackupBucket { whole: object::open_whole(&record, &keys)?, record, keys, generation: self.generation })
    }

    /// The same bucket, for objects that are coded like those of another.
    pub fn coded_like(&self, other: &BackupBucket) -> Result<BackupBucket> {
        self.coded(&other.record.coding(), other.keys.coding.clone())
    }

    /// The objects at a URL, as they are stored. Without `keys`, they come from the environment. The certificates in
    /// `AWS_CA_BUNDLE` are trusted too.
    pub async fn raw(url: &str, a: &BucketArgs, keys: Option<StoreCredentials>) -> Result<BackupBucket> {
        let record = StoreRecord { region: a.region.clone(), path_style: !a.virtual_hosted, ..parse_url(url)? };
        let keys = match keys {
            None if record.kind == StoreKind::S3 => standard_credentials().await?,
            keys => Some(keys.unwrap_or_default()),
        };
        let keys = keys.context("no credentials for the bucket; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
        BackupBucket::open(record, keys, a.generation).await
    }

    /// The same bucket, for uploads with this encryption.
    pub fn encrypting(self, sse: &SseArgs) -> Result<BackupBucket> {
        let record = sse.apply(self.record)?;
        Ok(BackupBucket { whole: object::open_whole(&record, &self.keys)?, record, ..self })
    }

    /// A store with the masters' keys.
    pub async fn through(cluster: &ClusterClient, store: StoreRecord) -> Result<BackupBucket> {
        let reply = match cluster.ask(MasterCall::Points(PointCall::Access(store.clone())), PATIENCE).await {
            Err(refusal) if refusal.error == FsError::UpgradeNeeded => access_by_volume(cluster, &store).await?,
            Err(refusal) => bail!("{}", refusal.message),
            Ok(reply) => reply,
        };
        let MasterReply::StoreAccess(found, keys) = reply else { bail!("unexpected answer") };
        BackupBucket::open(StoreRecord { probe: found.probe, ..store }, keys, None).await
    }

    /// The stores of these volumes.
    pub async fn of_volumes(cluster: &ClusterClient, volumes: &[VolumeBackups]) -> Result<Vec<Result<BackupBucket>>> {
        let mut all = Vec::new();
        for store in list(cluster).await?.into_iter().filter(|store| volumes.iter().any(|v| v.store == store.id)) {
            let name = format!("store {}", store.name);
            all.push(BackupBucket::through(cluster, store).await.context(name));
        }
        Ok(all)
    }

    pub async fn families(&self, only: Option<FamilyId>) -> Result<Vec<StoredFamily>> {
        catalogs::read_chosen(&*self.whole, only, self.generation).await.with_context(|| show::place(&self.record))
    }

    /// The newest readable catalog of a family.
    pub async fn family(&self, id: FamilyId) -> Result<Option<Family>> {
        Ok(self.families(Some(id)).await?.pop().and_then(|stored| stored.family))
    }

    /// The file data of a family.
    pub fn data(&self, family: &Family) -> Result<Arc<dyn ObjectStore>> {
        Ok(object::open(&family.place.within(&self.record), &self.keys)?)
    }
}

/// Masters of an earlier version give keys only for a volume.
async fn access_by_volume(cluster: &ClusterClient, store: &StoreRecord) -> Result<MasterReply> {
    let MasterReply::Volumes(volumes) = cluster.call(MasterCall::ListVolumes).await? else {
        bail!("unexpected answer")
    };
    let volume = volumes.iter().find(|v| v.store == store.id).context("it has no volume; give its URL")?;
    cluster.call(MasterCall::StoreAccess(volume.id)).await
}

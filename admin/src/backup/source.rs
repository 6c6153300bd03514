//! The buckets that the backup commands read.

use crate::{
    AdminClient, Environment,
    client::{PATIENCE, UNEXPECTED},
    points::list_for,
    store_place,
};
use anyhow::{Context, Result, anyhow, bail, ensure};
use fusefs_data_path::{
    ObjectStore,
    coding::MasterKey,
    object::{probe::with_own_region, standard_credentials},
};
use fusefs_points::{
    catalogs::{self, Family, StoredFamily},
    keyrings,
};
use fusefs_types::{
    FamilyId,
    backup::{BackedVolume, VolumeBackups},
    cluster::{
        CodingKey, MasterCall, MasterReply, StoreCoding, StoreCredentials, StoreKind, StoreRecord,
        point_call::PointCall,
    },
};
use std::{path::Path, sync::Arc};

/// Where restore points are looked for.
pub enum PointSource {
    /// In all stores of a cluster, with the masters' keys.
    Cluster(AdminClient),
    /// In one bucket, without a cluster.
    Bucket(BackupBucket),
}

impl PointSource {
    pub(super) fn env(&self) -> &Environment {
        match self {
            PointSource::Cluster(cluster) => &cluster.env,
            PointSource::Bucket(bucket) => &bucket.env,
        }
    }

    pub(super) fn cluster(&self) -> Option<&AdminClient> {
        match self {
            PointSource::Cluster(cluster) => Some(cluster),
            PointSource::Bucket(_) => None,
        }
    }

    /// The points of one volume or of all, by name. A family whose catalog cannot be read may be any volume's.
    pub async fn list(&self, only: Option<&str>) -> Result<Vec<VolumeBackups>> {
        let mut volumes = match self {
            PointSource::Cluster(cluster) => list_for(cluster, only).await?,
            PointSource::Bucket(bucket) => bucket.families(None).await?.iter().flat_map(StoredFamily::status).collect(),
        };
        volumes.retain(|v| v.state == BackedVolume::Unreadable || only.is_none_or(|name| name == v.name));
        if let Some(name) = only.filter(|_| self.cluster().is_none() && volumes.is_empty()) {
            self.env().notice(&format!("warning: the store has no restore point of a volume named {name}"));
        }
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(volumes)
    }
}

/// A store, opened at its prefix.
#[derive(Clone)]
pub struct BackupBucket {
    pub(super) env: Environment,
    pub(super) record: StoreRecord,
    keys: StoreCredentials,
    pub(super) whole: Arc<dyn ObjectStore>,
    /// The history to use if two clusters have continued a volume.
    pub(super) generation: Option<u64>,
}

impl BackupBucket {
    async fn open(
        env: &Environment,
        record: StoreRecord,
        mut keys: StoreCredentials,
        generation: Option<u64>,
    ) -> Result<BackupBucket> {
        let is_there = record.kind != StoreKind::Dir || Path::new(&record.endpoint).is_dir();
        ensure!(is_there, "{} is not a directory", record.endpoint);
        match fusefs_wire::aws_ca_bundle() {
            Ok(bundle) => keys.authorities.extend(bundle.map(|pem| format!("\n{pem}"))),
            Err(why) => env.notice(&format!("warning: {why}")),
        }
        let record = with_own_region(record, &keys).await;
        Ok(BackupBucket { env: env.clone(), whole: env.stores.whole(&record, &keys)?, record, keys, generation })
    }

    /// The store at a place, opened with the master key if it needs one.
    pub async fn named(
        env: &Environment,
        place: StoreRecord,
        master: Option<&MasterKey>,
        generation: Option<u64>,
    ) -> Result<BackupBucket> {
        let raw = BackupBucket::raw(env, place, None, generation).await?;
        let found = async { keyrings::unlock(&keyrings::sound(&*raw.whole).await?, master, "--key-file") };
        match found.await.with_context(|| store_place(&raw.record))? {
            Some((ring, key)) => raw.coded(&ring.coding("file"), key.map(CodingKey::Store)),
            None => Ok(raw),
        }
    }

    fn coded(&self, coding: &StoreCoding, key: Option<CodingKey>) -> Result<BackupBucket> {
        let (record, keys) = (self.record.with_coding(coding), StoreCredentials { coding: key, ..self.keys.clone() });
        Ok(BackupBucket { whole: self.env.stores.whole(&record, &keys)?, record, keys, ..self.clone() })
    }

    /// The same bucket, for objects that are coded like those of another.
    pub(super) fn coded_like(&self, other: &BackupBucket) -> Result<BackupBucket> {
        self.coded(&other.record.coding(), other.keys.coding.clone())
    }

    /// The objects at a place, as they are stored. Without `keys`, they come from the environment. The certificates in
    /// `AWS_CA_BUNDLE` are trusted too.
    pub async fn raw(
        env: &Environment,
        record: StoreRecord,
        keys: Option<StoreCredentials>,
        generation: Option<u64>,
    ) -> Result<BackupBucket> {
        let keys = match keys {
            None if record.kind == StoreKind::S3 => standard_credentials().await?,
            keys => Some(keys.unwrap_or_default()),
        };
        let keys = keys.context("no credentials for the bucket; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
        BackupBucket::open(env, record, keys, generation).await
    }

    /// A store with the masters' keys.
    pub(super) async fn through(cluster: &AdminClient, store: StoreRecord) -> Result<BackupBucket> {
        let asked = cluster.ask(MasterCall::Points(PointCall::Access(store.clone())), PATIENCE).await;
        let reply = asked.map_err(|refusal| anyhow!("{}", refusal.message))?;
        let MasterReply::StoreAccess(found, keys) = reply else { bail!(UNEXPECTED) };
        BackupBucket::open(&cluster.env, StoreRecord { probe: found.probe, ..store }, keys, None).await
    }

    /// The stores of these volumes.
    pub(super) async fn of_volumes(
        cluster: &AdminClient,
        volumes: &[VolumeBackups],
    ) -> Result<Vec<Result<BackupBucket>>> {
        let mut all = Vec::new();
        for store in cluster.stores().await?.0.into_iter().filter(|store| volumes.iter().any(|v| v.store == store.id)) {
            let name = format!("store {}", store.name);
            all.push(BackupBucket::through(cluster, store).await.context(name));
        }
        Ok(all)
    }

    pub(super) async fn families(&self, only: Option<FamilyId>) -> Result<Vec<StoredFamily>> {
        catalogs::read_chosen(&*self.whole, only, self.generation).await.with_context(|| store_place(&self.record))
    }

    /// The newest readable catalog of a family.
    pub(super) async fn family(&self, id: FamilyId) -> Result<Option<Family>> {
        Ok(self.families(Some(id)).await?.pop().and_then(|stored| stored.family))
    }

    /// The file data of a family.
    pub(super) fn data(&self, family: &Family) -> Result<Arc<dyn ObjectStore>> {
        Ok(self.env.stores.data(&family.place.within(&self.record), &self.keys)?)
    }
}

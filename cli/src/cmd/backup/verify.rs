//! `fusefs backup verify`: loads the images of each restore point, and looks for every object that they need.

use super::named_store;
use crate::{
    args::BackupSourceArgs,
    cluster::ClusterClient,
    out::plain,
    progress::Progress,
    show::{self, json},
};
use anyhow::{Context, Result, bail, ensure};
use fusefs_data_path::{
    ObjectStore,
    object::{self, list_all},
};
use fusefs_master::catalogs::{self, Family, RestorePoint};
use fusefs_types::{
    ObjectId, VolumeId,
    backup::PartitionImage,
    cluster::{MasterCall, MasterReply, StoreCredentials, StoreRecord},
};
use serde_json::{Value, json as j};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    process::ExitCode,
};

/// Exit code when a point is damaged.
const DAMAGED: u8 = 4;

/// What a check has found of one point, or of a catalog that cannot be read.
#[derive(Debug)]
pub struct PointVerdict {
    /// Name of the volume; empty for a catalog.
    pub volume: String,
    /// Number of the point.
    pub point: Option<u64>,
    /// Empty = it can be restored.
    pub problems: Vec<String>,
    /// If it cannot: the newest earlier point that can.
    pub before: Option<u64>,
}

impl PointVerdict {
    /// As JSON.
    pub fn value(&self) -> Value {
        j!({"volume": self.volume, "point": self.point, "problems": self.problems, "sound_before": self.before})
    }

    fn line(&self) -> String {
        let Some(point) = self.point else { return self.problems.join("; ") };
        let verdict =
            if self.problems.is_empty() { "ok".into() } else { format!("DAMAGED: {}", self.problems.join("; ")) };
        let offer = self.before.map(|before| format!("; the point before it, {}@{before}, is sound", self.volume));
        format!("{}@{point}: {verdict}{}", self.volume, offer.unwrap_or_default())
    }
}

pub(super) async fn run(a: &BackupSourceArgs) -> Result<ExitCode> {
    let stores = match &a.url {
        Some(url) => vec![named_store(a, url).await?],
        None => stores_of(&ClusterClient::new(&a.cluster)?).await?,
    };
    let mut verdicts = Vec::new();
    for (record, credentials) in stores {
        let checked = check_store(&record, &credentials, a.volume.as_deref()).await;
        verdicts.extend(checked.with_context(|| show::place(&record))?);
    }
    ensure!(!verdicts.is_empty(), "there is no restore point to verify");
    let damaged = verdicts.iter().filter(|verdict| !verdict.problems.is_empty()).count();
    if a.output.json {
        json(&verdicts.iter().map(PointVerdict::value).collect::<Vec<_>>())?;
    } else {
        verdicts.iter().for_each(|verdict| println!("{}", plain(&verdict.line())));
        println!("{} checked, {damaged} damaged", verdicts.len());
    }
    Ok(if damaged == 0 { ExitCode::SUCCESS } else { ExitCode::from(DAMAGED) })
}

/// The stores that the cluster's volumes use, with their credentials.
async fn stores_of(cluster: &ClusterClient) -> Result<Vec<(StoreRecord, StoreCredentials)>> {
    let MasterReply::Volumes(volumes) = cluster.call(MasterCall::ListVolumes).await? else {
        bail!("unexpected answer")
    };
    let mut all = Vec::new();
    for store in crate::cmd::store::list(cluster).await? {
        let Some(volume): Option<VolumeId> = volumes.iter().find(|v| v.store == store.id).map(|v| v.id) else {
            eprintln!("store {} has no volume; to check its snapshots, give its URL", store.name);
            continue;
        };
        let MasterReply::StoreAccess(_, credentials) = cluster.call(MasterCall::StoreAccess(volume)).await? else {
            bail!("unexpected answer")
        };
        all.push((store, credentials));
    }
    Ok(all)
}

/// The points of a family by branch, with the volume's name; only those of `only`.
fn points<'a>(family: &'a Family, only: Option<&'a str>) -> impl Iterator<Item = (&'a str, u64, &'a RestorePoint)> {
    let branches = family.branches.values().filter(move |branch| only.is_none_or(|name| name == branch.spec.name));
    branches.flat_map(move |branch| {
        let numbers = branch.base.filter(|_| branch.points.is_empty()).into_iter().chain(branch.points.keys().copied());
        numbers.filter_map(move |number| Some((branch.spec.name.as_str(), number, family.point(number)?)))
    })
}

async fn check_store(record: &StoreRecord, keys: &StoreCredentials, only: Option<&str>) -> Result<Vec<PointVerdict>> {
    let whole = object::open_whole(record, keys)?;
    let stored = catalogs::read_all(&*whole).await?;
    let catalog = |trouble| PointVerdict { volume: String::new(), point: None, problems: vec![trouble], before: None };
    let mut verdicts: Vec<PointVerdict> = stored.iter().filter_map(|stored| stored.trouble()).map(catalog).collect();
    let families = || stored.iter().filter_map(|stored| stored.family.as_ref());
    let total = families().map(|family| points(family, only).count() as u64).sum();
    let (mut progress, mut done) = (Progress::begin(("verified", "restore points"), 0), 0);
    for family in families().filter(|family| points(family, only).next().is_some()) {
        let listed = list_all(&*object::open(&family.place.within(record), keys)?, "").await?;
        let present: BTreeSet<ObjectId> = listed.into_iter().filter_map(|(key, _)| ObjectId::parse(&key)).collect();
        let (mut checked, mut found) = (BTreeMap::new(), Vec::<PointVerdict>::new());
        for (volume, number, point) in points(family, only) {
            let mut problems = Vec::new();
            for image in &point.images {
                if let Entry::Vacant(new) = checked.entry((image.chain, image.part)) {
                    new.insert(check_image(&*whole, family, *image, &present).await);
                }
                problems.extend(checked.get(&(image.chain, image.part)).cloned().flatten());
            }
            let sound = found.iter().rfind(|other| other.volume == volume && other.problems.is_empty());
            let before = sound.and_then(|other| other.point).filter(|_| !problems.is_empty());
            found.push(PointVerdict { volume: volume.to_owned(), point: Some(number), problems, before });
            done += 1;
            progress.at(done, total);
        }
        if found.iter().any(|verdict| !verdict.problems.is_empty()) {
            // A cluster that runs drops points meanwhile, and deletes what they needed.
            let now = catalogs::read_all(&*whole).await?.into_iter().filter_map(|stored| stored.family);
            let now = now.into_iter().find(|other| other.id == family.id);
            let is_kept = |number| now.as_ref().is_some_and(|now| now.point(number).is_some());
            found.retain(|verdict| verdict.problems.is_empty() || verdict.point.is_some_and(is_kept));
        }
        verdicts.extend(found);
    }
    Ok(verdicts)
}

/// What is wrong with an image, or with the objects that it needs.
async fn check_image(
    store: &dyn ObjectStore,
    family: &Family,
    image: PartitionImage,
    present: &BTreeSet<ObjectId>,
) -> Option<String> {
    let partition = match fusefs_metanode::read_image(store, family.id, image).await {
        Ok(partition) => partition,
        Err(why) => return Some(why),
    };
    let objects = partition.objects(None, usize::MAX).into_iter();
    let missing: Vec<ObjectId> = objects.filter(|id| !present.contains(id) && partition.uses(id)).collect();
    Some(format!("{} object(s) are missing, for example {}", missing.len(), missing.first()?.key()))
}

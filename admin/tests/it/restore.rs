//! A new cluster restores a copy, and refuses one that lacks file data.

use crate::{
    copy,
    rig::{Faults, Rig, VOLUME, data_keys, ensure_files, faultless, place},
};
use anyhow::{Context, Result, ensure};
use fusefs_admin::{
    AdminClient,
    backup::{PointSource, RestorePlan},
    fsck::{FsckRequest, check_volume},
};
use fusefs_data_path::{
    StoreError,
    object::{FaultPlan, MemoryStore, read_marker},
};
use fusefs_types::{backup::RestoreRequest, cluster::point_call::RestoreChoice};

/// A new cluster, and a copy in `bucket` of another one's volume.
async fn new_cluster_and_copy(bucket: &str) -> Result<Rig> {
    let (old, new) = tokio::try_join!(async { Rig::filled(&format!("{bucket}-source")).await }, Rig::empty())?;
    copy::run(&old, faultless(), bucket).await?;
    Ok(new)
}

async fn plan<'a>(cluster: &'a AdminClient, bucket: &str, skip_damaged: bool) -> Result<RestorePlan<'a>> {
    let request = RestoreRequest { store: place(bucket), dry_run: true, force: true, skip_damaged, points: Vec::new() };
    RestorePlan::check(cluster, request, RestoreChoice::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_cannot_check_its_point_warns_and_restores_every_byte() -> Result<()> {
    let rig = new_cluster_and_copy("unreachable").await?;
    let faults =
        Faults::of(FaultPlan { outage: Some(StoreError::Unreachable("no route".into())), ..Default::default() });
    let cluster = rig.client(faults.env());
    let plan = plan(&cluster, "unreachable", false).await?;
    ensure!(faults.fired()[0] > 0 && faults.has_noticed("were not checked"));
    ensure!(Vec::from_iter(plan.starts().map(|(volume, _)| volume)) == [VOLUME]);
    let begun = plan.begin().await?;
    ensure!(begun.finish().await?.len() == 1 && begun.left_out.is_empty());
    rig.snapshot("restored").await?;
    ensure_files(&PointSource::Cluster(rig.client(faultless())), "restored", 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_point_that_lacks_data_is_restored_only_on_request_and_fsck_names_the_file() -> Result<()> {
    let (rig, store) = (new_cluster_and_copy("holed").await?, MemoryStore::named("holed"));
    store.tamper(data_keys("holed").first().context("no file data")?, Some("cut".into()));
    let observed = Faults::of(FaultPlan::default());
    let cluster = rig.client(observed.env());
    ensure!(plan(&cluster, "holed", false).await.is_err() && observed.has_noticed("--skip-damaged"));
    ensure!(read_marker(&*store).await?.is_none() && cluster.volumes().await?.is_empty(), "the plan changed something");
    plan(&cluster, "holed", true).await?.begin().await?.finish().await?;
    let found = check_volume(&cluster, VOLUME, &FsckRequest::default()).await?;
    ensure!(found.is_damaged() && found.bodies.damaged.len() == 1, "{:?}", found.bodies);
    ensure!(found.files.len() == 1 && found.files[0].path.is_some(), "{:?}", found.files);
    Ok(())
}

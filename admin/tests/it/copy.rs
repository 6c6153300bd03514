//! A copy to a second bucket is restorable at every moment, and a repetition completes it.

use crate::rig::{Faults, Rig, data_keys, ensure_files, faultless, open, place};
use anyhow::{Result, bail, ensure};
use fusefs_admin::{
    Environment,
    backup::{BackupBucket, CopyReport, CopyRequest, PointSource, copy, verify},
};
use fusefs_data_path::object::{FaultPlan, MemoryStore};
use fusefs_types::cluster::MasterCall;
use std::sync::Arc;

const SEEDS: u64 = 24;
const RUNS_MAX: usize = 300;

/// One run. It is an error unless all was copied.
pub async fn run(rig: &Rig, env: Environment, to: &str) -> Result<CopyReport> {
    let to = BackupBucket::raw(&env, place(to), None, None).await?;
    let mut reports = copy(&PointSource::Cluster(rig.client(env)), &to, &CopyRequest::default(), |_| {}).await?;
    ensure!(reports.len() == 1 && reports[0].problems.is_empty(), "{reports:?}");
    Ok(reports.remove(0))
}

/// The snapshots in a bucket, all of which must be sound.
async fn sound_snapshots(bucket: &str) -> Result<Vec<String>> {
    let source = open(&faultless(), bucket).await?;
    let points = source.list(None).await?.into_iter().flat_map(|volume| volume.points);
    let names = Vec::from_iter(points.flat_map(|point| point.snapshots));
    if !names.is_empty() {
        let verdicts = verify(&source, None).await?;
        ensure!(verdicts.iter().all(|verdict| verdict.problems.is_empty()), "{bucket}: {verdicts:?}");
    }
    Ok(names)
}

/// Repeats a copy until it succeeds. After each run the destination has the snapshots of `before`, or only `after`.
async fn converge(rig: &Rig, faults: &Arc<Faults>, to: &str, (before, after): (&[&str], &str)) -> Result<()> {
    for _ in 0..RUNS_MAX {
        let (ended, now) = (run(rig, faults.env(), to).await, sound_snapshots(to).await?);
        ensure!(now == [after] || (now == before && ended.is_err()), "{to} has {now:?} after {ended:?}");
        if ended.is_ok() {
            return Ok(());
        }
    }
    bail!("the copy to {to} never succeeds")
}

/// Checks: SEMANTICS backups.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_fails_anywhere_leaves_sound_points_and_a_repetition_completes_it() -> Result<()> {
    let rig = Rig::filled("faults").await?;
    // Every fourth store also corrupts what it returns.
    let corrupts = |seed: u64| seed.is_multiple_of(4);
    let copies = Vec::from_iter((0..SEEDS).map(|seed| {
        let wrong = if corrupts(seed) { 40 } else { 0 };
        let plan =
            FaultPlan { seed, busy: 20, lost_replies: 20, truncated: wrong, flipped: wrong, ..Default::default() };
        (seed, format!("faults-{seed}"), Faults::of(plan))
    }));
    for (_, to, faults) in &copies {
        converge(&rig, faults, to, (&[], "first")).await?;
        ensure_files(&open(&faultless(), to).await?, "first", 1).await?;
    }
    let expired = data_keys("faults");
    rig.write(2).await?;
    rig.snapshot("second").await?;
    rig.call(MasterCall::DeleteSnapshot("first".into())).await?;
    for (seed, to, faults) in &copies {
        converge(&rig, faults, to, (&["first"], "second")).await?;
        ensure_files(&open(&faultless(), to).await?, "second", 2).await?;
        // An image that arrives corrupted passes for a damaged one, whose objects are unknown.
        let left = Vec::from_iter(data_keys(to).into_iter().filter(|key| expired.contains(key)));
        ensure!(corrupts(*seed) || left.is_empty(), "{to} keeps {left:?}");
    }
    let fired = [0, 1, 2, 3].map(|kind| copies.iter().map(|(.., faults)| faults.fired()[kind]).sum::<u64>());
    ensure!(!expired.is_empty() && !fired.contains(&0), "{fired:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_point_that_lacks_data_does_not_replace_a_sound_one() -> Result<()> {
    let rig = Rig::filled("lacking").await?;
    let first = data_keys("lacking");
    run(&rig, faultless(), "lacking-copy").await?;
    ensure!(run(&rig, faultless(), "lacking-copy").await?.objects == 0, "a repetition sends objects again");
    rig.write(2).await?;
    rig.snapshot("second").await?;
    rig.call(MasterCall::DeleteSnapshot("first".into())).await?;
    for key in data_keys("lacking").iter().filter(|key| !first.contains(key)).take(1) {
        MemoryStore::named("lacking").tamper(key, None);
    }
    ensure!(run(&rig, faultless(), "lacking-copy").await.is_err());
    ensure!(sound_snapshots("lacking-copy").await? == ["first"]);
    ensure_files(&open(&faultless(), "lacking-copy").await?, "first", 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_of_a_cluster_is_no_destination() -> Result<()> {
    let rig = Rig::filled("owned").await?;
    let refused = run(&rig, faultless(), "owned").await.err().map(|error| error.to_string());
    ensure!(refused.as_ref().is_some_and(|why| why.contains("belongs to cluster")), "{refused:?}");
    Ok(())
}

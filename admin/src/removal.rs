//! The end of a volume: the masters remove its objects in the background, and users can see the progress.

use crate::{
    Meter,
    client::{AdminClient, PATIENCE},
};
use anyhow::{Context, Result, bail};
use fusefs_types::problems::DELETING;
use fusefs_types::{
    FsError,
    cluster::{
        ClusterInfo, MasterCall, MasterReply,
        point_call::{PURGE_LABEL, PointCall},
    },
};
use std::time::Duration;

/// Pause between two progress queries.
const LOOK: Duration = Duration::from_secs(1);

/// For how long the volume could come back if it were deleted now.
pub async fn retention_ms(cluster: &AdminClient, name: &str) -> Result<Option<u64>> {
    let v = match cluster.ask(MasterCall::GetVolume(name.to_owned()), PATIENCE).await {
        Ok(MasterReply::Volume(v)) => v,
        Err(refusal) if refusal.error == FsError::Unavailable => bail!("{}", refusal.message),
        _ => return Ok(None),
    };
    let is_kept = v.backup.schedule.every_ms > 0 && v.labels.iter().all(|(key, _)| key != PURGE_LABEL);
    Ok(is_kept.then_some(v.backup.schedule.keep_ms))
}

/// Deletes a volume. True = its last object is removed, too; only with `wait` this waits for that.
pub async fn delete(cluster: &AdminClient, name: &str, force: bool, (purge, wait): (bool, bool)) -> Result<bool> {
    let call = match purge {
        true => MasterCall::Points(PointCall::DeleteAndPurge(name.to_owned(), force)),
        false => MasterCall::DeleteVolume(name.to_owned(), force),
    };
    if let Err(refusal) = cluster.ask(call, PATIENCE).await {
        // An earlier command may have deleted it, and was interrupted while it waited.
        let going = refusal.error == FsError::NotFound && wait && removal(&cluster.info().await?, name).is_some();
        if !going {
            bail!("{}", refusal.message);
        }
    }
    if wait {
        follow(cluster, name).await?;
    }
    Ok(wait)
}

/// Returns when the masters name no objects of the volume any more.
async fn follow(cluster: &AdminClient, name: &str) -> Result<()> {
    let (mut every, mut told) = (tokio::time::interval(LOOK), String::new());
    let mut progress: Option<Box<dyn Meter>> = None;
    loop {
        every.tick().await;
        let info = cluster
            .info()
            .await
            .context("the volume is deleted, but the progress of deleting its objects is unavailable")?;
        let Some((objects, removed)) = removal(&info, name) else { return Ok(()) };
        let progress = progress.get_or_insert_with(|| cluster.env.begin(("removed", "objects"), removed));
        progress.at(removed, objects);
        let why = reason(&info, name).unwrap_or_default();
        if why != told {
            progress.say(why);
            told = why.to_owned();
        }
    }
}

/// Objects of deleted volumes with this name, and how many of them are gone.
fn removal(info: &ClusterInfo, name: &str) -> Option<(u64, u64)> {
    let all = info.removals.iter().filter(|r| r.name == name).map(|r| (r.objects, r.removed));
    all.reduce(|a, b| (a.0 + b.0, a.1 + b.1))
}

/// What the masters wait for, in their words.
fn reason<'a>(info: &'a ClusterInfo, name: &str) -> Option<&'a str> {
    info.problems.iter().find(|p| p.key == DELETING && p.subject == name).map(|p| p.text.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{ClusterId, VolumeId, cluster::VolumeRemoval};

    #[test]
    fn volumes_of_one_name_count_together() {
        let of = |volume, name: &str, objects, removed| VolumeRemoval {
            volume: VolumeId(volume),
            name: name.into(),
            objects,
            removed,
        };
        let info = ClusterInfo {
            cluster: ClusterId(1),
            masters: vec![],
            nodes: vec![],
            volumes: vec![],
            problems: vec![fusefs_types::problems::Problem::of_volume(DELETING, "a", " waits")],
            faults: vec![],
            removals: vec![of(1, "a", 10, 3), of(2, "b", 5, 5), of(3, "a", 1, 0)],
            moves: vec![],
        };
        assert_eq!((removal(&info, "a"), removal(&info, "c")), (Some((11, 3)), None));
        assert_eq!((reason(&info, "a"), reason(&info, "b")), (Some("volume a waits"), None));
    }
}

//! Calls that wait for a restore point.

use crate::{cluster::ClusterClient, out::plain};
use anyhow::{Result, anyhow, bail, ensure};
use fusefs_types::{
    FsError,
    backup::VolumeBackups,
    cluster::{MasterCall, MasterReply},
    limits,
};
use std::time::Duration;

/// How long the masters may work on one attempt of a call that is repeated.
const ATTEMPT: Duration = Duration::from_millis(limits::CLI_TIMEOUT_MS - 1000);

pub(super) fn expect_backups(reply: MasterReply) -> Result<Vec<VolumeBackups>> {
    match reply {
        MasterReply::Backups(volumes) => Ok(volumes),
        _ => bail!("unexpected answer"),
    }
}

/// Repeats a call that outlasts its deadline, as long as the masters list a volume that `is_busy` with it and report no
/// trouble.
pub(super) async fn await_call(
    cluster: &ClusterClient,
    call: MasterCall,
    is_busy: impl Fn(&VolumeBackups) -> bool,
) -> Result<MasterReply> {
    let mut has_ended = false;
    loop {
        let refusal = match cluster.ask(call.clone(), ATTEMPT).await {
            Err(refusal) if refusal.error == FsError::Unavailable => refusal,
            answer => return answer.map_err(|refusal| anyhow!("{}", refusal.message)),
        };
        let listed = cluster.call(MasterCall::ListBackups).await.and_then(expect_backups);
        let all = listed.map_err(|_| anyhow!("{}", refusal.message))?;
        match all.iter().find(|v| is_busy(v)) {
            Some(v) if all.iter().any(|other| other.family == v.family && !other.trouble.is_empty()) => {
                bail!("{}", refusal.message)
            }
            Some(_) => eprintln!("{}", plain(&refusal.message)),
            // It may have ended just now.
            None => ensure!(!std::mem::replace(&mut has_ended, true), "{}", refusal.message),
        }
    }
}

/// The restore points of all volumes. It is an error if `volume` neither exists nor has left any.
pub(super) async fn list_for(cluster: &ClusterClient, volume: Option<&str>) -> Result<Vec<VolumeBackups>> {
    let all = expect_backups(cluster.call(MasterCall::ListBackups).await?)?;
    let has = |v: &VolumeBackups, name: &str| v.name == name || v.points.iter().any(|point| point.volume == name);
    if let Some(name) = volume.filter(|name| !all.iter().any(|v| has(v, name))) {
        cluster.call(MasterCall::GetVolume(name.to_owned())).await?;
    }
    Ok(all)
}

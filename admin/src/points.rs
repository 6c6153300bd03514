//! Calls that wait for a restore point.

use crate::client::{AdminClient, PATIENCE, UNEXPECTED};
use anyhow::{Result, anyhow, bail, ensure};
use fusefs_types::{
    FsError,
    backup::VolumeBackups,
    cluster::{MasterCall, MasterReply},
};

pub use fusefs_points::catalogs::{SnapshotRow, backups_json, snapshot_rows};

/// The volumes in the reply to a call about restore points.
pub fn expect_backups(reply: MasterReply) -> Result<Vec<VolumeBackups>> {
    match reply {
        MasterReply::Backups(volumes) => Ok(volumes),
        _ => bail!(UNEXPECTED),
    }
}

/// Repeats a call that outlasts its deadline, as long as the masters list a volume that `is_busy` with it and report no
/// trouble.
pub async fn await_call(
    cluster: &AdminClient,
    call: MasterCall,
    is_busy: impl Fn(&VolumeBackups) -> bool,
) -> Result<MasterReply> {
    let mut has_ended = false;
    loop {
        let refusal = match cluster.ask(call.clone(), PATIENCE).await {
            Err(refusal) if refusal.error == FsError::Unavailable => refusal,
            reply => return reply.map_err(|refusal| anyhow!("{}", refusal.message)),
        };
        let listed = cluster.backups().await;
        let all = listed.map_err(|_| anyhow!("{}", refusal.message))?;
        match all.iter().find(|v| is_busy(v)) {
            Some(v) if all.iter().any(|other| other.family == v.family && !other.trouble.is_empty()) => {
                bail!("{}", refusal.message)
            }
            Some(_) => cluster.env.notice(&refusal.message),
            // It may have ended just now.
            None => ensure!(!std::mem::replace(&mut has_ended, true), "{}", refusal.message),
        }
    }
}

/// The restore points of all volumes. It is an error if `volume` neither exists nor has left any.
pub async fn list_for(cluster: &AdminClient, volume: Option<&str>) -> Result<Vec<VolumeBackups>> {
    let all = cluster.backups().await?;
    let has = |v: &VolumeBackups, name: &str| v.name == name || v.points.iter().any(|point| point.volume == name);
    if let Some(name) = volume.filter(|name| !all.iter().any(|v| has(v, name))) {
        cluster.volume(name).await?;
    }
    Ok(all)
}

//! The client of a cluster's administrative RPCs.

pub(crate) mod leaders;
mod masters;

pub use masters::volume_in;

use crate::environment::Environment;
use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use fusefs_import::Importer;
use fusefs_meta_client::{CallError, MasterClient, MetaSettings};
use fusefs_types::{
    FsError, FsResult, PartitionId,
    auth::CredentialSource,
    cluster::{MasterCall, MasterRefusal, MasterReply, NodeCall, NodeReply, PartitionInfo, SessionLoad, VolumeMap},
    limits,
    ops::{Envelope, PartitionUsage, Read, ReadReply, Reply},
};
use std::{fmt, sync::Arc, time::Duration};

/// How long the masters may take for a quick call.
pub const PATIENCE: Duration = Duration::from_millis(limits::CLI_TIMEOUT_MS - 1000);
/// The error for a reply of another kind than the request has.
pub(crate) const UNEXPECTED: &str = "unexpected answer";
/// How long the leader of a partition may work on a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a metanode may take for what it has in memory.
const NODE_MAX: Duration = Duration::from_secs(3);

/// Why a partition did not do what its leader was asked.
#[derive(Debug)]
pub struct LeaderError {
    /// What the leader says; None = no leader has replied.
    pub refused: Option<FsError>,
    text: String,
}

impl fmt::Display for LeaderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for LeaderError {}

/// A cluster by its master addresses.
#[derive(Clone)]
pub struct AdminClient {
    pub(crate) env: Environment,
    masters: Arc<MasterClient>,
    credential: CredentialSource,
    settings: MetaSettings,
}

impl AdminClient {
    /// Nothing is sent yet.
    pub fn new(env: Environment, masters: Vec<String>, credential: CredentialSource) -> AdminClient {
        let mut settings = MetaSettings::showing(masters, credential.clone());
        settings.master_timeout = PATIENCE;
        let masters = Arc::new(MasterClient::new(settings.clone(), env.world.transport.clone(), env.world.rng.clone()));
        AdminClient { env, masters, credential, settings }
    }

    /// For imports, and for what concerns their sources.
    pub fn importer(&self) -> Importer {
        Importer::new(self.settings.clone(), self.env.world.clone())
    }

    /// What its calls show now.
    pub fn token(&self) -> Bytes {
        self.credential.present()
    }

    /// One call; the error is the master's sentence.
    pub async fn call(&self, call: MasterCall) -> Result<MasterReply> {
        self.masters.call(call).await.map_err(|r| anyhow!("{}", r.message))
    }

    /// One call with a limit of its own, for callers that need the kind of the error.
    pub async fn ask(&self, call: MasterCall, limit: Duration) -> Result<MasterReply, MasterRefusal> {
        self.masters.call_within(call, limit).await
    }

    /// As [`AdminClient::ask`], but it ends some 2 s after the masters have lost their quorum.
    pub async fn ask_with_quorum(&self, call: MasterCall, limit: Duration) -> Result<MasterReply, MasterRefusal> {
        self.masters.call_with_quorum(call, limit).await
    }

    /// As [`AdminClient::call`] with a limit of its own.
    pub async fn call_within(&self, call: MasterCall, limit: Duration) -> Result<MasterReply> {
        self.ask(call, limit).await.map_err(|r| anyhow!("{}", r.message))
    }

    fn envelope(&self, map: &VolumeMap) -> Envelope {
        Envelope {
            volume: map.volume,
            credential: self.credential.present(),
            map_generation: map.generation,
            deadline_ms: 3000,
            feature_level: fusefs_meta_client::FEATURE_LEVEL,
            ..Envelope::default()
        }
    }

    /// Counters of each partition in the order of the map; None when no replica responds.
    pub async fn partition_usage(&self, map: &VolumeMap) -> Vec<Option<PartitionUsage>> {
        let mut out = Vec::new();
        for p in &map.partitions {
            let mut usage = None;
            for m in &p.members {
                let ask = self.env.world.transport.read(&m.addr, self.envelope(map), p.id, &Read::StatFs);
                if let Ok(Ok(reply)) = tokio::time::timeout(Duration::from_secs(3), ask).await
                    && let Ok(ReadReply::StatFs(u)) = reply.result
                {
                    usage = Some(u);
                    break;
                }
            }
            out.push(usage);
        }
        out
    }

    /// The load that each session has put on a metanode.
    pub async fn session_loads(&self, addr: &str) -> Result<Vec<SessionLoad>> {
        let ask = self.env.world.transport.node(addr, self.envelope(&VolumeMap::default()), &NodeCall::Loads);
        let reply = tokio::time::timeout(NODE_MAX, ask).await.with_context(|| format!("{addr} does not answer"))?;
        match reply.map_err(|e| anyhow!("{addr}: {e}"))?.result {
            Ok(NodeReply::Loads(loads)) => Ok(loads),
            Ok(_) => Err(anyhow!(UNEXPECTED)),
            Err(refusal) => Err(anyhow!("{addr}: {}", refusal.error)),
        }
    }

    /// Sends a read RPC about a file to the leader of its partition, as a client does. None = it has no leader now.
    pub(crate) async fn read(
        &self,
        map: &VolumeMap,
        partition: &PartitionInfo,
        read: &Read,
    ) -> Option<FsResult<ReadReply>> {
        let mut members: Vec<_> = partition.members.iter().collect();
        members.sort_by_key(|m| partition.leader != Some(m.replica)); // the one that led is asked first
        for m in members {
            let ask = self.env.world.transport.read(&m.addr, self.envelope(map), partition.id, read);
            match tokio::time::timeout(NODE_MAX, ask).await {
                Ok(Ok(Reply { result: Ok(reply), .. })) => return Some(Ok(reply)),
                Ok(Ok(Reply { result: Err(refusal), .. })) if is_final(refusal.error) => {
                    return Some(Err(refusal.error));
                }
                _ => {}
            }
        }
        None
    }

    /// Sends a query to the leader of a partition.
    pub(crate) async fn ask_leader(
        &self,
        map: &VolumeMap,
        partition: PartitionId,
        call: NodeCall,
    ) -> Result<NodeReply> {
        Ok(self.command_leader(map, partition, &call, REPLY_TIMEOUT).await?)
    }

    /// Sends the leader of a partition a command, or a query that needs a limit of its own.
    pub(crate) async fn command_leader(
        &self,
        map: &VolumeMap,
        partition: PartitionId,
        call: &NodeCall,
        limit: Duration,
    ) -> Result<NodeReply, LeaderError> {
        let info = map.partitions.iter().find(|p| p.id == partition);
        let mut members: Vec<_> = info.into_iter().flat_map(|p| &p.members).collect();
        members.sort_by_key(|m| info.is_some_and(|p| p.leader != Some(m.replica))); // the one that led is asked first
        let mut reasons = Vec::new();
        for m in members {
            let ask = self.env.world.transport.node(&m.addr, self.envelope(map), call);
            match tokio::time::timeout(limit, ask).await {
                Ok(Ok(reply)) => match reply.result {
                    Ok(r) => return Ok(r),
                    Err(refusal) if speaks_for_all(refusal.error) => {
                        let text = format!("partition {partition} refuses: {}", refusal.error);
                        return Err(LeaderError { refused: Some(refusal.error), text });
                    }
                    Err(refusal) => reasons.push(format!("{}: {}", m.addr, refusal.error)),
                },
                Ok(Err(e)) if is_outdated(&e) => reasons.push(format!("metanode {} must be upgraded first", m.addr)),
                Ok(Err(e)) => reasons.push(format!("{}: {e}", m.addr)),
                Err(_) => reasons.push(format!("{}: no answer", m.addr)),
            }
        }
        let text = format!("partition {partition} does not answer: {}", reasons.join("; "));
        Err(LeaderError { refused: None, text })
    }
}

/// Whether another replica would say the same of a file. NotFound is a final reply here: the query names an inode.
fn is_final(error: FsError) -> bool {
    error == FsError::NotFound || speaks_for_all(error)
}

/// Whether this is the leader's reply. Other replicas would only redirect the caller to it.
fn speaks_for_all(error: FsError) -> bool {
    !matches!(error, FsError::NotLeader | FsError::NotFound | FsError::Unavailable | FsError::Overloaded)
}

/// Whether the metanode does not know the query. It says so before it checks whether it leads the partition, so this is
/// not the leader's reply.
fn is_outdated(e: &CallError) -> bool {
    e.error == FsError::UpgradeNeeded || e.cause == Some(fusefs_types::Cause::UnknownRequest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metanode_that_does_not_know_a_query_must_be_upgraded() {
        // This is how metanodes reply to what they cannot read.
        assert!(is_outdated(&CallError { cause: Some(fusefs_types::Cause::UnknownRequest), ..CallError::lost("") }));
        assert!(!is_outdated(&CallError::lost(FsError::Invalid.text())));
    }
}

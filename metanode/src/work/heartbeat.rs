//! Registers with the masters, and sends them a heartbeat every second.

use crate::{
    identity::IdentityError,
    node::Metanode,
    settings::{MetanodeSettings, StartError},
};
use fusefs_types::{
    FsError, NodeId,
    cluster::{DiskSpace, Heartbeat, MasterCall, MasterReply, NodeRecord, ReplicaReport},
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Longest reason of a stopped replica in a heartbeat.
const FAILED_CHARS_MAX: usize = 200;
/// Commands that this metanode knows: those of moves, secrets with limits, and advice ([`Heartbeat::orders`]).
const ORDERS: u32 = 3;

/// To count the bytes on the disk takes some system calls for each replica. So a node with more replicas than this
/// does it only with each second heartbeat, with twice as many with each third, and so on.
const REPLICAS_PER_BEAT: usize = 50;

/// While its memory grows by this part of the limit per period, a node reports [`HURRY_TIMES`] as often. Otherwise a
/// small one would pass several marks between two measurements.
const HURRY_PART: u64 = 100;
const HURRY_TIMES: u32 = 5;

/// Bytes in the data directory, as counted so many heartbeats ago.
#[derive(Default)]
struct DiskUse {
    bytes: u64,
    beats: usize,
}

impl Metanode {
    /// Registers, then reports to the masters until shutdown; registers again when they do not know this node.
    ///
    /// # Errors
    /// The masters are another cluster's, or refuse the token: serving on would only confuse.
    pub async fn report(self: Arc<Self>, addr: String) -> Result<(), StartError> {
        let mut stopping = self.stopping();
        let period = Duration::from_millis(self.settings.heartbeat_ms.max(10));
        let (mut next, mut pause) = (Instant::now(), period);
        let (mut known, mut silent) = (false, false);
        let (mut addresses, mut disk) = (1, DiskUse::default());
        loop {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|s| *s) => return Ok(()),
                () = tokio::time::sleep_until(next) => {}
            }
            let (begun, before) = (Instant::now(), self.room.figures().memory);
            let call = if known {
                MasterCall::Heartbeat(self.beat(addresses, &mut disk).await)
            } else {
                MasterCall::Register(node_record(&self.settings, self.identity.node, &addr))
            };
            let grown = self.room.figures().memory.saturating_sub(before);
            let grown = if pause < period { grown.saturating_mul(HURRY_TIMES.into()) } else { grown };
            let is_fast = self.settings.memory > 0 && grown > self.settings.memory / HURRY_PART;
            pause = if is_fast { period / HURRY_TIMES } else { period };
            next = begun + pause;
            let result = self.master(call).await;
            match &result {
                Ok(MasterReply::Registered(cluster)) if *cluster != self.identity.cluster => {
                    return Err(StartError::Identity(IdentityError::OtherCluster {
                        dir: self.settings.data_dir.clone(),
                        theirs: self.identity.cluster,
                        ours: *cluster,
                    }));
                }
                Ok(MasterReply::Registered(_)) => {
                    known = true;
                    next = Instant::now();
                }
                Ok(MasterReply::Addresses(nodes, digest)) => {
                    self.moved(nodes);
                    addresses = *digest;
                }
                Ok(MasterReply::Suspended(all)) => self.sessions.set_suspended(all),
                Ok(MasterReply::PlainText(is_allowed)) => self.transition.follow(*is_allowed),
                Ok(MasterReply::Advice(advice)) => self.advice.take(advice),
                Err(e) if e.error == FsError::NotFound => known = false,
                Err(e)
                    if matches!(e.error, FsError::Unauthenticated | FsError::WrongCluster)
                        && !known
                        && !self.settings.injected.stays_removed =>
                {
                    return Err(StartError::Refused(e.message.clone()));
                }
                Err(e) if !silent => tracing::warn!(error = %e.error, message = %e.message, "heartbeat refused"),
                _ => {}
            }
            if silent && result.is_ok() {
                tracing::info!("the masters answer again");
            }
            silent = result.is_err();
            if !silent {
                self.takeovers.note_masters();
                super::blockers::report(&self).await;
            }
        }
    }

    /// Takes the new addresses of other metanodes: the groups that this one shares with them still have the old ones.
    fn moved(&self, nodes: &[(NodeId, String)]) {
        for (node, addr) in nodes.iter().filter(|(node, _)| *node != self.identity.node) {
            self.host.set_address(*node, addr.clone());
        }
        self.meet();
    }

    async fn beat(&self, addresses: u64, disk: &mut DiskUse) -> Heartbeat {
        self.images.drop_old_captures();
        let memory_used = self.measure();
        let mut replicas: Vec<ReplicaReport> = Vec::new();
        for replica in self.all() {
            replica.expire_narrow_leases();
            let status = replica.group.status();
            let figures = |p: &fusefs_meta_state::Partition| {
                (p.usage(), p.inos_left(), p.content_digest(), p.dead_bytes(), p.memory())
            };
            let (mut usage, inos_left, content, dead_bytes, memory) =
                replica.group.read(|m| m.partition().map(figures).unwrap_or_default());
            replica.with_unclaimed(|files| files.deduct_from_usage(&mut usage));
            let (received, expected) = replica.group.incoming();
            replicas.push(ReplicaReport {
                partition: replica.id,
                replica: replica.group.spec().replica,
                leader: status.is_leader,
                term: status.term,
                applied: status.applied,
                usage,
                inos_left,
                // A new replica without room for its group's state never comes: the masters choose another metanode.
                failed: short(status.stopped.or_else(|| replica.group.refused_copy()).unwrap_or_default()),
                orphan_ms: self.orphan_age(&replica).as_millis() as u64,
                bytes: replica.group.state_bytes(),
                received,
                expected,
                level: replica.shared.level(),
                log: replica.group.log_end(),
                delegations: if status.is_leader { replica.delegation_counts() } else { Default::default() },
                content,
                dead_bytes,
                memory,
            });
        }
        for (spec, failed) in self.host.failed_groups().into_iter().chain(self.host.loading_groups()) {
            replicas.push(ReplicaReport {
                partition: spec.group,
                replica: spec.replica,
                failed: short(failed),
                ..ReplicaReport::default()
            });
        }
        let dir = self.settings.data_dir.clone();
        let simulated = self.settings.data_dir.as_os_str().is_empty();
        disk.beats += 1;
        if !simulated && disk.beats > replicas.len() / REPLICAS_PER_BEAT {
            *disk = DiskUse { bytes: disk_used(dir).await, beats: 0 };
            self.room.note_used(disk.bytes);
        }
        let room = Some(self.room.figures()).filter(|room| room.disk_needed > 0);
        Heartbeat {
            node: self.identity.node,
            memory_used,
            disk_used: disk.bytes,
            disk: room.map(|room| DiskSpace { free: room.disk_free, needed: room.disk_needed }),
            replicas,
            faults: self.problems.list(),
            addresses,
            sessions: self.sessions.take_heard(),
            orders: ORDERS,
            zone: self.settings.zone.clone(),
            suspended: self.sessions.suspension_digest(),
            takes_plain_text: self.transition.takes_plain_text(),
        }
    }
}

impl Metanode {
    /// Looks how much memory is used, and whether there is room for more.
    pub fn measure(&self) -> u64 {
        let limit = self.settings.memory;
        if limit > 0 && memory_used(self.settings.data_dir.as_os_str().is_empty()) > limit / 2 {
            self.room.heap.trim();
        }
        let all = self.all();
        let bytes = |p: &fusefs_meta_state::Partition| p.memory();
        let state: u64 = all.iter().map(|r| r.group.read(|m| m.partition().map(bytes).unwrap_or_default())).sum();
        let resident = memory_used(self.settings.data_dir.as_os_str().is_empty());
        self.room.measure(resident, state, limit, &self.problems);
        self.room.figures().memory
    }
}

/// Record of a node.
pub(crate) fn node_record(settings: &MetanodeSettings, id: NodeId, addr: &str) -> NodeRecord {
    let host = if settings.host.is_empty() {
        addr.rsplit_once(':').map_or(addr, |(host, _)| host).to_string()
    } else {
        settings.host.clone()
    };
    NodeRecord {
        id,
        addr: addr.into(),
        host,
        capacity: settings.capacity,
        memory: settings.memory,
        feature_level: fusefs_meta_state::LEVEL,
    }
}

/// Cuts the reason of a stopped replica: one heartbeat may carry thousands of them.
fn short(mut why: String) -> String {
    if let Some((end, _)) = why.char_indices().nth(FAILED_CHARS_MAX) {
        why.truncate(end);
    }
    why
}

fn memory_used(simulated: bool) -> u64 {
    if simulated {
        return 0;
    }
    resident(&std::fs::read_to_string("/proc/self/status").unwrap_or_default())
}

/// Resident bytes, from the text of /proc/self/status. That counts KiB; statm counts pages, whose size differs.
fn resident(status: &str) -> u64 {
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).unwrap_or_default();
    line.split_whitespace().next().and_then(|kib| kib.parse().ok()).unwrap_or(0_u64) * 1024
}

/// Bytes below a directory.
async fn disk_used(dir: std::path::PathBuf) -> u64 {
    tokio::task::spawn_blocking(move || {
        let (mut sum, mut todo) = (0, vec![dir]);
        while let Some(dir) = todo.pop() {
            for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
                match entry.metadata() {
                    Ok(m) if m.is_dir() => todo.push(entry.path()),
                    Ok(m) => sum += m.len(),
                    Err(_) => {}
                }
            }
        }
        sum
    })
    .await
    .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_does_not_depend_on_the_size_of_pages() {
        assert_eq!(resident("VmHWM:\t   90000 kB\nVmRSS:\t   65536 kB\nRssAnon:\t 1 kB\n"), 64 << 20);
        assert_eq!(resident("Name:\tfusefs\n"), 0);
        assert!(memory_used(false) > 1 << 20 && memory_used(true) == 0);
    }
}

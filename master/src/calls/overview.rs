//! What the masters' page shows besides the cluster info.

use crate::{
    core::{HaltResult, Leading},
    memory::Memory,
};
use fusefs_cluster_state::{ClusterState, record::Session};
use fusefs_types::{
    SessionId,
    cluster::{Fault, MOUNT_FAULTS_SHOWN, MOUNTS_SHOWN, MasterReply, MountStatus, Overview, SessionStatus},
    problems::OPERATIONS_WAIT,
};
use std::collections::BTreeMap;

impl Leading<'_> {
    pub(super) async fn overview(&self) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let (before_ms, before) = memory.history.before(now);
        let (mounts, mounts_all) = self.view(|s| self.mounts(s, &memory, now));
        let history = memory.history.points(now);
        Ok(MasterReply::Overview(Overview { mounts, mounts_all, history, before_ms, before, jobs: self.jobs.list() }))
    }

    /// The mounts that are shown, and how many there are.
    fn mounts(&self, s: &ClusterState, memory: &Memory, now: u64) -> (Vec<MountStatus>, u64) {
        let mut faults: BTreeMap<SessionId, Vec<Fault>> = BTreeMap::new();
        for (session, fault) in self.client_faults(s, memory, now) {
            faults.entry(session.id).or_default().push(fault);
        }
        let mut all: Vec<&Session> = s.sessions().collect();
        let count = all.len() as u64;
        let place = |x: &&Session| (!faults.contains_key(&x.id), x.volume, x.id);
        all.sort_unstable_by_key(place);
        all.truncate(MOUNTS_SHOWN);
        let status = |x: &Session| {
            let mut faults = faults.remove(&x.id).unwrap_or_default();
            faults.sort_by_key(|fault| fault.key != OPERATIONS_WAIT);
            faults.truncate(MOUNT_FAULTS_SHOWN);
            let session = SessionStatus { attached: Vec::new(), ..self.session_status(s, x, memory, now) };
            MountStatus { session, faults }
        };
        (all.into_iter().map(status).collect(), count)
    }
}

//! Notices that name the servers and mounts whose build differs from the leading master's. Metanodes and mounts send
//! theirs in each request. Another master adds its own to the faults that it reports.

use crate::memory::clients::one_line;
use fusefs_cluster_state::ClusterState;
use fusefs_types::{
    NodeId, SessionId,
    build::Build,
    cluster::{Fault, NodeFault},
    ops::Envelope,
    problems::EARLIER_VERSION,
};
use std::collections::BTreeMap;

/// Most mounts that are listed by name.
const MOUNTS_MAX: usize = 32;

/// The builds that have been reported to the leading master.
#[derive(Debug, Default)]
pub(crate) struct Builds {
    pub nodes: BTreeMap<NodeId, Build>,
    /// With the client's feature level.
    sessions: BTreeMap<SessionId, (Build, u32)>,
}

impl Builds {
    pub fn note_session(&mut self, session: SessionId, client: &Envelope) {
        self.sessions.insert(session, (client.build, client.feature_level));
    }

    /// Whether the client of each session is known to have this feature level.
    pub fn have_all_clients(&self, s: &ClusterState, level: u32) -> bool {
        s.sessions().all(|x| x.ending.is_some() || self.sessions.get(&x.id).is_some_and(|(_, has)| *has >= level))
    }

    pub fn prune(&mut self, s: &ClusterState) {
        self.nodes.retain(|id, _| s.node(*id).is_some());
        self.sessions.retain(|id, _| s.session(*id).is_some());
    }

    /// One notice for each metanode and mount with another build.
    pub fn notices(&self, s: &ClusterState) -> Vec<NodeFault> {
        let nodes = s.nodes().filter_map(|node| {
            let fault = notice_if_other(*self.nodes.get(&node.id)?)?;
            Some(NodeFault { who: format!("metanode {}", node.addr), fault })
        });
        let mut mounts = s.sessions().filter(|session| session.ending.is_none()).filter_map(|session| {
            let fault = notice_if_other(self.sessions.get(&session.id)?.0)?;
            Some(NodeFault { who: format!("client {}", one_line(&session.client)), fault })
        });
        let mut all: Vec<NodeFault> = nodes.chain(mounts.by_ref().take(MOUNTS_MAX)).collect();
        if let more @ 1.. = mounts.count() {
            let fault = notice(Build::default(), "run another build than the leading master".into());
            all.push(NodeFault { who: format!("{more} more clients"), fault });
        }
        all
    }
}

/// The subject is the commit. Other notices with this key have none.
fn notice(build: Build, text: String) -> Fault {
    Fault { key: EARLIER_VERSION.into(), subject: format!("{:08x}", build.0), text, for_ms: 0, job: None }
}

fn notice_if_other(build: Build) -> Option<Fault> {
    (build != Build::own()).then(|| notice(build, format!("runs {build}; the leading master runs {}", Build::own())))
}

/// What a master adds to its own faults. A caller without a build may be of a release that takes it for a problem.
pub(crate) fn report_to(caller: &Envelope) -> Option<Fault> {
    caller.build.is_named().then(|| notice(Build::own(), format!("runs {}", Build::own())))
}

/// Replaces the report among another master's faults by a notice, if its build differs.
pub(crate) fn compare_report(faults: &mut Vec<Fault>) {
    let report = faults.iter().position(|fault| fault.key == EARLIER_VERSION && !fault.subject.is_empty());
    let build = report.map(|at| Build::of_commit(&faults.remove(at).subject));
    faults.extend(notice_if_other(build.unwrap_or_default()));
}

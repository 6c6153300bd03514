//! The calls around the eviction of silent sessions (`docs/design/eviction.md`).

use crate::core::{HaltResult, Leading};
use fusefs_cluster_state::ClusterCommand;
use fusefs_types::{
    MountId, SessionId,
    cluster::{Fault, MasterReply, SessionRequest, eviction::BlockerReport},
    limits::DELEGATION_TIMEOUT_MS,
    problems::EDGE_METANODE,
};

impl Leading<'_> {
    pub(super) async fn set_evict_after(&self, name: &str, seconds: u64) -> HaltResult<MasterReply> {
        let id = self.ready_id(name).await?;
        self.commit(ClusterCommand::SetEvictAfter((id, seconds))).await.map(|_| MasterReply::Ok)
    }

    pub(super) async fn take_blockers(&self, report: &BlockerReport) -> HaltResult<MasterReply> {
        self.barrier().await?;
        self.note_blockers(report);
        for session in report.outdated.iter().copied() {
            if self.view(|s| s.session(session).is_some_and(|x| x.ending.is_none())) {
                tracing::warn!(%session, "evicting a session whose acknowledged operations can no longer be applied");
                self.end_by(session, ClusterCommand::ExpireSession((session, self.now_ns()))).await?;
            }
        }
        // A partition attaches a session only after the masters have recorded it, so an unknown one has ended.
        let blockers = report.blockers.iter().map(|(session, _)| *session);
        let ended: Vec<SessionId> = self.view(|s| blockers.filter(|session| s.session(*session).is_none()).collect());
        Ok(if ended.is_empty() { MasterReply::Ok } else { MasterReply::Ended(ended) })
    }

    fn note_blockers(&self, report: &BlockerReport) {
        let spared_ms = if report.spared_ms == 0 { DELEGATION_TIMEOUT_MS } else { report.spared_ms };
        let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
        // A living client renews after a third of its lease.
        let renewal_ms = self.settings.lease_ms / 2;
        self.view(|s| {
            let is_open = |session: SessionId| s.session(session).is_some_and(|x| x.ending.is_none());
            for (session, what) in report.blockers.iter().copied().filter(|(session, _)| is_open(*session)) {
                memory.note_awaited(session, now);
                if memory.counted_silence_ms(session, now) > renewal_ms {
                    memory.note_blocker(session, what, spared_ms, now);
                }
            }
            for session in report.unreachable.iter().copied().filter(|session| is_open(*session)) {
                if memory.idle_ms(session, now) <= renewal_ms {
                    memory.note_unanswered_recall(session, spared_ms, now);
                }
            }
        });
    }

    /// Whether a mount reports that it reaches no living metanode of its volume, while others wait for it and the
    /// volume evicts. It cannot release anything, so its lease is not renewed: it is then evicted like a silent one.
    pub(super) fn is_stranded(&self, session: SessionId, faults: &[Fault]) -> bool {
        let is_cut = |addr: &str| faults.iter().any(|fault| fault.key == EDGE_METANODE && fault.subject == addr);
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        !faults.is_empty()
            && memory.is_awaited(session, now)
            && self.view(|s| {
                let volume = s.session(session).and_then(|x| s.volume(x.volume));
                let volume = volume.filter(|v| s.evict_after_s(v.id).is_some());
                let partitions = volume.into_iter().flat_map(|v| &v.partitions).filter_map(|p| s.partition(*p));
                let nodes = partitions.flat_map(|p| &p.members).filter_map(|(_, node)| s.node(*node));
                let mut living =
                    nodes.filter(|n| memory.silent_ms(n.id, now) <= self.settings.node_silent_ms).peekable();
                living.peek().is_some() && living.all(|node| is_cut(&node.addr))
            })
    }

    pub(super) async fn vouch(&self, mount: MountId, attach: u64) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
        self.view(|s| {
            let own = s.sessions().filter(|x| mount.0 != 0 && (x.mount, x.token.attach) == (mount, attach));
            own.for_each(|x| memory.note_vouched(x.id, now));
        });
        Ok(MasterReply::Ok)
    }

    pub(super) async fn may_return(&self, request: &SessionRequest) -> HaltResult<MasterReply> {
        self.barrier().await?;
        self.view(|s| s.may_return(request))?;
        Ok(MasterReply::Ok)
    }
}

//! The calls around the eviction of silent sessions (`docs/design/eviction.md`).

use crate::core::{HaltResult, Leading};
use fusefs_cluster_state::ClusterCommand;
use fusefs_types::{
    MountId, SessionId,
    cluster::{Fault, MasterReply, SessionRequest, SessionStatus, eviction::Blocker},
    problems::EDGE_METANODE,
};

impl Leading<'_> {
    pub(super) async fn set_evict_after(&self, name: &str, seconds: u64) -> HaltResult<MasterReply> {
        let id = self.ready_id(name).await?;
        self.commit(ClusterCommand::SetEvictAfter((id, seconds))).await.map(|_| MasterReply::Ok)
    }

    pub(super) async fn take_blockers(&self, blockers: &[Blocker]) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let mut silent = Vec::new();
        self.view(|s| {
            for (session, what) in blockers {
                // A living client renews after a third of its lease.
                let silent_ms = memory.counted_silence_ms(*session, now).saturating_sub(self.settings.lease_ms / 2);
                let Some(x) = s.session(*session).filter(|x| x.ending.is_none()) else { continue };
                memory.note_awaited(*session, now);
                if silent_ms > 0 {
                    memory.note_blocker(*session, *what, now);
                    silent.push(SessionStatus { silent_ms, ..self.session_status(x, &memory, now) });
                }
            }
        });
        Ok(MasterReply::Sessions(silent))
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

//! The calls around the eviction of silent sessions (`docs/design/eviction.md`).

use crate::core::{HaltResult, Leading};
use fusefs_cluster_state::ClusterCommand;
use fusefs_types::{
    MountId,
    cluster::{MasterReply, SessionRequest, SessionStatus, eviction::Blocker},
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
                if let Some(x) = s.session(*session).filter(|x| x.ending.is_none() && silent_ms > 0) {
                    memory.note_blocker(*session, *what, now);
                    silent.push(SessionStatus { silent_ms, ..self.session_status(x, &memory, now) });
                }
            }
        });
        Ok(MasterReply::Sessions(silent))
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

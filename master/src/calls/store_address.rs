//! Has the mounts of a store follow it to a new address. Each lease names the address, and a client that fetches the
//! store's record uses no older one.

use crate::{
    core::{Halt, HaltResult, Leading},
    memory::clients::one_line,
};
use fusefs_cluster_state::ClusterState;
use fusefs_types::{
    SessionId, StoreId,
    cluster::{MOUNTS_FOLLOW_CHECK, ProbeCheck},
    ops::Envelope,
};

/// Clients below this feature level fetch the record too, but take only its keys.
const FOLLOWS_FROM: u32 = 17;
/// Mounts that the reply names.
const NAMED_MAX: usize = 8;

impl Leading<'_> {
    /// Waits until the store's living sessions have followed, at most for 40 % of a lease: they renew after a third.
    /// Returns a failed check that names the writing mounts that have not.
    pub(super) async fn await_followers(&self, store: StoreId) -> HaltResult<Option<ProbeCheck>> {
        let writers = |s: &ClusterState| -> Vec<(SessionId, String)> {
            let writing = s.sessions().filter(|x| x.ending.is_none() && !x.read_only);
            let here = writing.filter(|x| s.volume(x.volume).is_some_and(|v| v.store == store));
            here.map(|x| (x.id, one_line(&x.client))).collect()
        };
        let (mut behind, lease_ms) = (self.view(writers), self.settings.lease_ms);
        self.memory.lock().at_old_address.extend(behind.iter().map(|(session, _)| *session));
        let until = self.clock.boot_ns().saturating_add(lease_ms.saturating_mul(400_000));
        loop {
            let is_over = {
                let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
                behind.retain(|(session, _)| memory.at_old_address.contains(session));
                now >= until || behind.iter().all(|(session, _)| memory.idle_ms(*session, now) >= lease_ms)
            };
            if !self.leads() {
                return Err(Halt::Again);
            }
            if is_over {
                break;
            }
            self.news().await;
        }
        let names = Vec::from_iter(behind.iter().take(NAMED_MAX).map(|(_, client)| client.as_str())).join(", ");
        let detail = format!(
            "{} mount(s) may still write to the old address ({names}). Keep the old server down until each responds \
             again or, if it runs an earlier version, has had `fusefs upgrade`",
            behind.len()
        );
        let check = ProbeCheck { name: MOUNTS_FOLLOW_CHECK.into(), ok: false, required: false, detail, fault: None };
        Ok((!behind.is_empty()).then_some(check))
    }

    /// A client is being sent its store's present record. Without a cluster token, only the envelope names its session.
    pub(super) fn note_store_access(&self, envelope: &Envelope) {
        if envelope.feature_level >= FOLLOWS_FROM {
            self.memory.lock().at_old_address.remove(&envelope.session);
        }
    }
}

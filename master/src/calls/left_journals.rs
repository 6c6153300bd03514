//! Whether the mount that wrote a journal is dead. A journal from another boot may be a copy, as in a disk image.

use crate::core::{HaltResult, Leading, halt};
use fusefs_types::{
    FsError,
    cluster::{MasterCall, MasterReply, SessionRequest},
    ops::Envelope,
};

impl Leading<'_> {
    pub(super) async fn confirm_dead(
        &self,
        envelope: &Envelope,
        call: &MasterCall,
        r: &SessionRequest,
        watched_ms: u64,
    ) -> HaltResult<MasterReply> {
        self.check_opener(envelope, call, r).await?;
        self.barrier().await?;
        let open = self.view(|s| {
            let volume = s.live_volume(&r.volume)?.id;
            s.session(r.session).filter(|x| x.ending.is_none() && x.volume == volume).map(|x| x.client.clone())
        });
        let Some(client) = open else { return Ok(MasterReply::Ok) };
        let (memory, now, lease_ms) = (self.memory.lock(), self.clock.boot_ns(), self.settings.lease_ms);
        // A new leader knows of no renewal yet, so the start of its term is no sign of life.
        let last = memory.renewed.get(&r.session).copied().max(memory.vouched_ns(r.session, now));
        let age_ms = last.map(|at| now.saturating_sub(at) / 1_000_000);
        if age_ms.is_some_and(|age| age < watched_ms) {
            return halt(FsError::InUse, format!("the mount of session {} is running ({client})", r.session));
        }
        if memory.counted_silence_ms(r.session, now) > lease_ms && age_ms.is_none_or(|age| age > lease_ms) {
            return Ok(MasterReply::Ok);
        }
        let text = "may still be running, as far as the masters know; see `fusefs status`, and try again";
        halt(FsError::Conflict, format!("the mount of session {} ({client}) {text}", r.session))
    }
}

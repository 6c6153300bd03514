//! Sessions that end for their silence, and whose mounts may therefore return (`docs/design/eviction.md`).

use crate::{ClusterState, command::*, record::Session};
use fusefs_types::{
    FsError, SessionId, VolumeId,
    cluster::{
        SessionRequest, VolumeState,
        eviction::{EVICT_AFTER_RULE, EVICT_AFTER_S, EVICT_SET_LABEL, evict_after_s},
    },
};

/// Such sessions that are remembered. The mount of an older one stays out.
const LAPSED_MAX: usize = 16_384;

impl ClusterState {
    pub(super) fn set_evict_after(&mut self, volume: VolumeId, seconds: u64) -> Applied {
        if seconds != 0 && !EVICT_AFTER_S.contains(&seconds) {
            return reject(FsError::Invalid, format!("evict-after must be {EVICT_AFTER_RULE}"));
        }
        let Some(v) = self.volumes.get_mut(&volume).filter(|v| v.state != VolumeState::Deleting) else {
            return reject(FsError::NotFound, format!("no volume number {volume}"));
        };
        v.spec.labels.retain(|(key, _)| key != EVICT_SET_LABEL);
        v.spec.labels.push((EVICT_SET_LABEL.to_owned(), seconds.to_string()));
        self.note_settings(volume);
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn lapse_session(&mut self, session: SessionId, at_ns: u64) -> Applied {
        let Some(volume) = self.sessions.get(&session).filter(|s| s.ending.is_none()).map(|s| s.volume) else {
            return Ok(ClusterOutcome::Ok);
        };
        self.end_session(&EndSession { session, token: None, leftovers: 0, at_ns })?;
        if self.lapsed.len() >= LAPSED_MAX {
            self.lapsed.remove(0);
        }
        self.lapsed.push((session, volume));
        Ok(ClusterOutcome::Ok)
    }

    /// After how many seconds a volume evicts; None = never.
    pub fn evict_after_s(&self, volume: VolumeId) -> Option<u64> {
        evict_after_s(&self.volumes.get(&volume)?.spec.labels)
    }

    /// Whether a session ended for its silence.
    pub fn has_lapsed(&self, session: SessionId) -> bool {
        self.lapsed.iter().rev().any(|(lapsed, _)| *lapsed == session)
    }

    /// Whether all partitions must fence this session before any of them ends it (PROTOCOL 98).
    pub fn is_fenced_first(&self, s: &Session) -> bool {
        let is_revoked = s.ending.as_ref().is_some_and(|ending| ending.revoked);
        is_revoked && (self.evict_after_s(s.volume).is_some() || self.has_lapsed(s.id))
    }

    /// Whether the mount of an ended session may open a new one.
    pub fn may_return(&self, r: &SessionRequest) -> Result<(), Reject> {
        let Some(volume) = self.live_volume(&r.volume).filter(|v| self.lapsed.contains(&(r.session, v.id))) else {
            return reject(FsError::Stale, "the session was not ended for its silence; mount again");
        };
        self.check_attach(volume.id, r.token)?;
        if self.sessions.contains_key(&r.session) {
            return reject(FsError::Conflict, "not all partitions have ended the session yet");
        }
        Ok(())
    }
}

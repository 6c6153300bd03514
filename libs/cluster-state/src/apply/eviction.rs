//! Sessions that end for their silence, and whose mounts may therefore return (`docs/design/eviction.md`).

use crate::{ClusterState, backups::CloneOrigin, command::*, level, record::Session};
use fusefs_types::{
    FsError, SessionId, VolumeId,
    cluster::{
        SessionRequest, VolumeState,
        eviction::{EVICT_AFTER_DEFAULT_S, EVICT_AFTER_RULE, EVICT_AFTER_S, EVICT_SET_LABEL, evict_setting},
    },
};

/// Such sessions that are remembered. The mount of an older one stays out.
const EXPIRED_MAX: usize = 16_384;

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

    pub(super) fn expire_session(&mut self, session: SessionId, at_ns: u64) -> Applied {
        let open = self.sessions.get(&session).filter(|s| s.ending.is_none());
        let Some((volume, mount)) = open.map(|s| (s.volume, s.mount)) else { return Ok(ClusterOutcome::Ok) };
        let token = self.token_of(session).filter(|token| *token != 0 && !self.suspended().contains(&session));
        self.end_session(&EndSession { session, token: None, leftovers: 0, at_ns })?;
        if self.expired.len() >= EXPIRED_MAX {
            let (oldest, _) = self.expired.remove(0);
            self.token_uses.returning.remove(&oldest);
        }
        self.token_uses.returning.extend(token.map(|token| (session, (token, mount))));
        self.expired.push((session, volume));
        Ok(ClusterOutcome::Ok)
    }

    /// After how many seconds a volume evicts; None = never.
    pub fn evict_after_s(&self, volume: VolumeId) -> Option<u64> {
        let default = (self.level >= level::DEFAULT_EVICTION).then_some(EVICT_AFTER_DEFAULT_S);
        evict_setting(&self.volumes.get(&volume)?.spec.labels).or(default).filter(|seconds| *seconds > 0)
    }

    /// The setting that a clone inherits: seconds, or 0 for off. None = its source has none.
    pub fn inherited_eviction(&self, origin: CloneOrigin) -> Option<u64> {
        let source = match origin {
            CloneOrigin::Next(volume) => &self.volume(volume)?.spec,
            CloneOrigin::Point(family, point) => {
                &self.family(family)?.branches.values().find(|branch| branch.points.contains_key(&point))?.spec
            }
        };
        evict_setting(&source.labels)
    }

    /// Whether a session ended for its silence.
    pub fn has_expired(&self, session: SessionId) -> bool {
        self.expired.iter().rev().any(|(expired, _)| *expired == session)
    }

    /// Whether all partitions must fence this session before any of them ends it (PROTOCOL 98).
    pub fn is_fenced_first(&self, s: &Session) -> bool {
        let is_revoked = s.ending.as_ref().is_some_and(|ending| ending.revoked);
        is_revoked && (self.evict_after_s(s.volume).is_some() || self.has_expired(s.id))
    }

    /// Whether the mount of an ended session may open a new one.
    pub fn may_return(&self, r: &SessionRequest) -> Result<(), Reject> {
        let Some(volume) = self.live_volume(&r.volume).filter(|v| self.expired.contains(&(r.session, v.id))) else {
            return reject(FsError::Stale, "the session was not ended for its silence; mount again");
        };
        self.check_attach(volume.id, r.token)?;
        if self.sessions.contains_key(&r.session) {
            return reject(FsError::Conflict, "not all partitions have ended the session yet");
        }
        Ok(())
    }
}

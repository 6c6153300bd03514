//! Reports of sessions that others wait for.

use crate::{
    convert::common::{id128, list, session},
    master::v1 as pb,
};
use fusefs_types::{
    FsResult, SessionId,
    cluster::eviction::{BLOCKERS_MAX, Blocker, BlockerReport, Contended},
};

pub(super) fn blockers(report: &BlockerReport) -> pb::Blockers {
    let one = |(session, what): &Blocker| pb::Blocker { session: id128(session.0), lock: *what == Contended::Lock };
    let ids = |all: &[SessionId]| all.iter().map(|session| id128(session.0).unwrap_or_default()).collect();
    pb::Blockers {
        sessions: report.blockers.iter().map(one).collect(),
        unreachable: ids(&report.unreachable),
        outdated: ids(&report.outdated),
        spared_ms: report.spared_ms,
    }
}

pub(super) fn from_blockers(all: pb::Blockers) -> FsResult<BlockerReport> {
    let one = |b: pb::Blocker| Ok((session(b.session), if b.lock { Contended::Lock } else { Contended::Directory }));
    Ok(BlockerReport {
        blockers: list(all.sessions, BLOCKERS_MAX, one)?,
        unreachable: list(all.unreachable, BLOCKERS_MAX, |id| Ok(session(Some(id))))?,
        outdated: list(all.outdated, BLOCKERS_MAX, |id| Ok(session(Some(id))))?,
        spared_ms: all.spared_ms,
    })
}

pub(super) fn session_ids(all: &[SessionId]) -> pb::SessionIds {
    pb::SessionIds { sessions: all.iter().map(|s| id128(s.0).unwrap_or_default()).collect() }
}

pub(super) fn from_session_ids(all: pb::SessionIds) -> FsResult<Vec<SessionId>> {
    list(all.sessions, super::LIST_MAX, |s| Ok(session(Some(s))))
}

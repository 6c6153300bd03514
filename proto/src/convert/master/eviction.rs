//! Reports of sessions that others wait for.

use crate::{
    convert::common::{id128, list, session},
    master::v1 as pb,
};
use fusefs_types::{
    FsResult,
    cluster::eviction::{BLOCKERS_MAX, Blocker, Contended},
};

pub(super) fn blockers(all: &[Blocker]) -> pb::Blockers {
    let one = |(session, what): &Blocker| pb::Blocker { session: id128(session.0), lock: *what == Contended::Lock };
    pb::Blockers { sessions: all.iter().map(one).collect() }
}

pub(super) fn from_blockers(all: pb::Blockers) -> FsResult<Vec<Blocker>> {
    let one = |b: pb::Blocker| Ok((session(b.session), if b.lock { Contended::Lock } else { Contended::Directory }));
    list(all.sessions, BLOCKERS_MAX, one)
}

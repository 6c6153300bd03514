//! The task that renews the session's lease (PROTOCOL 12, 13). A lease comes from a server that would know of the
//! session's end: a master, or the leader of a partition in which the session is known (docs/design/replication.md).

use crate::{reopen::Opener, state::SessionState};
use fusefs_types::{
    Cause, FsError, SessionId,
    cluster::{LeaseGrant, MasterCall, MasterRefusal, MasterReply, SessionGrant},
    ops::Read,
    problems::{EDGE_METANODE, Fault, MASTERS_UNREACHABLE},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// Partitions that are asked whether the session lives when no master can be.
const PROOFS: usize = 4;

/// How often the renewing task checks whether faults of the mount ([`SessionState::problems`]) have begun or ended, and
/// whether the leading master is lost. Then it renews the lease at once, so the masters learn of the faults. Code that
/// notes a fault has nothing else to do. Clients check at different moments, and [`apart`] parts them afterwards.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long a renewal looks for a master that leads: longer than a usual election. Then partitions are asked for proof.
const ELECTION: Duration = Duration::from_secs(4);

/// Key of the fault that the masters refuse this mount's credential.
const REFUSED: &str = "masters-refuse";
/// What a suspended mount reports.
const SUSPENSION: &str = "the access token of this mount was revoked; calls fail until its token file has a valid one, \
                          and unsent data is kept";
/// Keys of faults that are over as soon as the masters learn of them.
const UNTOLD: [&str; 2] = [MASTERS_UNREACHABLE, REFUSED];

/// Renews the lease until the session ends. `taken_over`: the masters have yet to learn that this process took the
/// session over.
pub(crate) async fn keep(inner: Arc<SessionState>, lease_ms: u64, mut opener: Opener, taken_over: bool) {
    let (mut third, mut told, mut begin) = (third_of(lease_ms), Vec::new(), Instant::now());
    let mut next = third;
    if taken_over {
        opener.begin(&inner);
        inner.without_masters(third, None).await;
    }
    loop {
        let lost = inner.renewal_due(next, &told, begin).await;
        begin = Instant::now();
        let (asked, who, faults) = (inner.lease.now_ns(), inner.identity.who(), inner.faults_to_tell());
        let renewal = MasterCall::RenewSession(who.session, who.token, faults.clone());
        let reply = match opener.open(third).await {
            Some(reply) => reply,
            None if inner.lease.masters_unreachable() => inner.master.call_within(renewal, third).await,
            // Partitions are asked as soon as it is known that no master can be.
            None => inner.master.call_briefly(renewal, third.min(ELECTION)).await,
        };
        let wants_token = matches!(&reply, Ok(MasterReply::Lease(lease)) if lease.wants_token);
        match reply {
            Ok(MasterReply::Session(grant)) => {
                inner.lease.extend(asked, grant.lease_ms);
                inner.regranted(*grant);
            }
            Ok(MasterReply::Lease(lease)) => {
                third = third_of(lease.ms);
                inner.renewed(asked, lease).await;
                told = faults;
            }
            Ok(_) => tracing::warn!("a master answered a renewal with something else"),
            Err(e) if matches!(e.error, FsError::Stale | FsError::Fenced | FsError::NotFound) => {
                tracing::error!(session = %who.session, "the cluster ended the session: {}", e.message);
                inner.lease.end();
                inner.masters_replied();
                return;
            }
            Err(e) if opener.turn(&inner, &e) => {
                inner.lease.poke();
                continue;
            }
            Err(e) => {
                let refused = e.error == FsError::Unauthenticated;
                inner.not_renewed(third, &e).await;
                // Again at once: operations that wait for a lease wait for that. But a refusal may take no time at all.
                tokio::time::sleep_until(begin + opener.pause(&inner, refused, third / 4)).await;
                inner.lease.poke();
                continue;
            }
        }
        opener.done();
        let together = lost || inner.lease.masters_unreachable();
        next = if together { apart(third, inner.identity.who().session) } else { third };
        inner.masters_replied();
        if opener.has_token_to_present(wants_token) {
            opener.begin(&inner);
            next = Duration::ZERO;
        }
    }
}

fn is_of_tls(refusal: &MasterRefusal) -> bool {
    refusal.cause.is_some_and(Cause::is_tls)
}

/// A lease is renewed after a third of it.
fn third_of(lease_ms: u64) -> Duration {
    Duration::from_millis(lease_ms / 3).max(Duration::from_millis(1))
}

/// When a session renews its lease next, after all clients have done so together because the masters had no leader.
/// Each session has a time of its own: otherwise all would renew together from then on.
fn apart(third: Duration, session: SessionId) -> Duration {
    const SLOTS: u32 = 1024;
    third * (session.0 % u128::from(SLOTS)) as u32 / SLOTS
}

/// Whether two lists name the same faults. Texts may differ: they change with every operation that waits.
fn same(a: &[Fault], b: &[Fault]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| (&a.key, &a.subject) == (&b.key, &b.subject))
}

impl SessionState {
    /// Waits until the lease is to be renewed: in time, when a task asks for it, when the leading master is lost, or
    /// when the masters were `told` of other faults than there are. `last`: when the last renewal began.
    /// Returns whether the leading master is lost.
    async fn renewal_due(&self, within: Duration, told: &[Fault], last: Instant) -> bool {
        let (end, mut look) = (Instant::now() + within, last + LOOK_EVERY);
        loop {
            let asked = tokio::time::timeout_at(end.min(look), self.lease.renew.notified()).await.is_ok();
            let lost = self.lease.leader_lost.swap(false, Ordering::Relaxed);
            let faults = self.faults_to_tell();
            self.look_for_lost(&faults);
            if asked || lost || Instant::now() >= end || !same(told, &faults) {
                return lost;
            }
            look = Instant::now() + LOOK_EVERY;
        }
    }

    /// Looks again for metanodes that could not be reached: an idle mount would report them for ever.
    fn look_for_lost(&self, faults: &[Fault]) {
        for lost in faults.iter().filter(|f| f.key == EDGE_METANODE) {
            let _ = self.edges.is_cut(&self.transport, &lost.subject); // starts a look now and then
        }
    }

    /// The faults that a renewal reports to the masters.
    fn faults_to_tell(&self) -> Vec<Fault> {
        self.problems.list().into_iter().filter(|f| !UNTOLD.contains(&&*f.key)).collect()
    }

    /// Neither the session's secret nor the mount's credential has got a lease from the masters.
    async fn not_renewed(&self, third: Duration, why: &MasterRefusal) {
        let refused = why.error == FsError::Unauthenticated;
        if refused && self.is_suspended_at_masters(third).await {
            if !self.lease.is_suspended() {
                tracing::error!("{SUSPENSION}");
            }
            self.lease.away.store(true, Ordering::Relaxed);
            self.lease.set_suspended(true);
            self.problems.clear(MASTERS_UNREACHABLE, "");
            self.problems.note(REFUSED, "", Some(SUSPENSION.to_owned()));
            return;
        }
        if !self.lease.masters_unreachable() {
            tracing::warn!("the masters are unreachable; the mount continues with metanodes: {}", why.message);
        }
        self.without_masters(third, (refused || is_of_tls(why)).then_some(why)).await;
    }

    /// A renewal is refused alike after a revocation and after a rotation of the cluster token, but the map is not.
    async fn is_suspended_at_masters(&self, limit: Duration) -> bool {
        let map = self.master.call_briefly(MasterCall::GetMap(self.grant.volume.id), limit).await;
        map.is_err_and(|refusal| refusal.error == FsError::AccessDenied)
    }

    /// No master responds, or this mount's credential or CA is `refused`: partitions are asked for proof, and the mount
    /// has a fault until a master responds.
    async fn without_masters(&self, third: Duration, refused: Option<&MasterRefusal>) {
        self.lease.away.store(true, Ordering::Relaxed);
        self.note_masters_unreachable(refused);
        self.prove(third).await;
        self.note_masters_unreachable(refused);
    }

    fn note_masters_unreachable(&self, refused: Option<&MasterRefusal>) {
        let follows = match self.lease.valid() {
            true => "the mount continues with its metanodes",
            false => "no metanode says that this mount's session lives, so applications wait",
        };
        let tls = refused.filter(|why| is_of_tls(why)).map(|why| &why.message);
        let refused = refused.filter(|why| !is_of_tls(why)).map(|why| &why.message);
        let away = match tls {
            Some(why) => format!("{why}; {follows}"),
            None => format!("no master answers; {follows}. Start the masters, or check the network to them"),
        };
        let other = |why| format!("the masters refuse the token file of the mount; {follows}: {why}");
        self.problems.note(MASTERS_UNREACHABLE, "", refused.is_none().then_some(away));
        self.problems.note(REFUSED, "", refused.map(other));
    }

    fn masters_replied(&self) {
        self.lease.set_suspended(false);
        if self.lease.away.swap(false, Ordering::Relaxed) {
            UNTOLD.into_iter().for_each(|key| self.problems.clear(key, ""));
            tracing::info!("the masters answer again");
        }
    }

    /// A master has renewed the lease that was asked for at `asked_ns`.
    async fn renewed(&self, asked_ns: u64, lease: LeaseGrant) {
        self.lease.extend(asked_ns, lease.ms);
        self.newer_map(lease.map_generation);
        if let Some(space) = lease.space {
            *self.space.lock() = space;
        }
        self.take_secret(lease.secret);
        self.follow_store(lease.upload_tag, lease.wants_store_access).await;
    }

    /// A master has granted the session anew.
    fn regranted(&self, grant: SessionGrant) {
        *self.space.lock() = grant.volume.space();
        self.put_map(grant.map);
        self.take_store(grant.store, grant.credentials);
        self.take_secret(grant.secret);
    }

    /// Without masters, partitions that know the session confirm that it lives, and their replies extend the lease.
    /// Several are queried at a time, until one has confirmed it.
    async fn prove(&self, limit: Duration) {
        let (begin, routes) = (self.lease.now_ns(), self.cache.routes());
        for some in routes.map.partitions.chunks(PROOFS) {
            let asked = some.iter().map(|p| self.ask_partition(p.id, &Read::StatFs));
            let _ = tokio::time::timeout(limit / 2, futures::future::join_all(asked)).await;
            if self.lease.lasts(begin + self.lease_ms() * 1_000_000) || self.lease.ended() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_part_after_they_have_renewed_together() {
        let third = third_of(20_000);
        let times: Vec<Duration> = (0..1024).map(|n| apart(third, SessionId((n << 64) | (n * 7919)))).collect();
        assert!(times.iter().all(|time| *time < third));
        let tenth = |n: u32| times.iter().filter(|time| (third * n / 10..third * (n + 1) / 10).contains(*time)).count();
        assert!((0..10).all(|n| (90..=115).contains(&tenth(n))), "{:?}", (0..10).map(tenth).collect::<Vec<_>>());
    }
}

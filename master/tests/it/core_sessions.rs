//! Sessions: attach, fence, revoke, expiry, leases over a leader change.

use crate::fake::*;
use bytes::Bytes;
use fusefs_data_path::{PutMode, object};
use fusefs_master::replication::log::Leadership;
use fusefs_types::{FsError, Incarnation, ObjectId, PartitionId, Token, cluster::*, limits};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

fn token(attach: u64, incarnation: u32) -> Token {
    Token { attach, incarnation: Incarnation(incarnation) }
}

async fn pass(d: Duration) {
    sleep_until(Instant::now() + d).await;
}

/// Checks: PROTOCOL 10.
#[tokio::test(start_paused = true)]
async fn a_repeated_open_is_one_session_and_newer_incarnations_take_over() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let first = rig.session("vol", 7).await;
    assert_eq!(rig.session("vol", 7).await.session, first.session, "the answer was lost; asked again");
    assert_ne!(rig.session("vol", 8).await.session, first.session);
    let resume = |incarnation, mount| {
        MasterCall::OpenSession(SessionRequest {
            session: first.session,
            token: token(0, incarnation),
            ..session_request("vol", mount)
        })
    };
    let MasterReply::Session(g) = rig.ok(resume(2, 9)).await else { panic!() };
    assert_eq!((g.session, g.token), (first.session, token(0, 2)));
    assert_eq!(rig.refused(resume(1, 7)).await.error, FsError::Fenced);
    assert_eq!(rig.refused(resume(2, 10)).await.error, FsError::Fenced, "the same incarnation on another connection");
    let p = g.map.partitions[0].id;
    assert_eq!(rig.refused(MasterCall::AttachSession(g.session, p, token(0, 1))).await.error, FsError::Fenced);
    let attached = MasterCall::AttachSession(g.session, p, token(1, 1));
    assert_eq!(rig.refused(attached.clone()).await.error, FsError::Fenced, "nobody has that right");
    rig.ok(MasterCall::AddMounter("node-a".into())).await;
    let (volume, part, node, mode) = ("vol".into(), String::new(), "node-a".into(), AccessMode::SingleNodeWriter);
    rig.ok(MasterCall::PublishVolume(PublishSpec { volume, part, node, mode, read_only: false })).await;
    assert_eq!(rig.ok(attached).await, MasterReply::Attached(token(1, 1)));
    assert_eq!(rig.refused(MasterCall::RenewSession(g.session, token(0, 2), vec![])).await.error, FsError::Fenced);
    assert_eq!(rig.refused(MasterCall::CloseSession(g.session, token(0, 2), 0)).await.error, FsError::Fenced);
    rig.ok(MasterCall::RenewSession(g.session, token(1, 1), vec![])).await;
}

/// Checks: PROTOCOL 11.
#[tokio::test(start_paused = true)]
async fn revoke_answers_when_every_attached_partition_knows() {
    let rig = Rig::start(&["a", "b", "c"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let g = rig.session("vol", 1).await;
    for p in &g.map.partitions[..2] {
        rig.ok(MasterCall::AttachSession(g.session, p.id, g.token)).await;
    }
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.down = true);
    let r = rig.refused(MasterCall::RevokeSession(g.session)).await;
    assert_eq!(r.error, FsError::Unavailable, "partitions could not be told, so it is not fenced: {r:?}");
    let p2 = g.map.partitions[2].id;
    assert_eq!(rig.refused(MasterCall::AttachSession(g.session, p2, g.token)).await.error, FsError::Stale);
    assert_eq!(rig.refused(MasterCall::RenewSession(g.session, g.token, vec![])).await.error, FsError::Stale);
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.down = false);
    rig.until("the end of the session", |r| r.view(|s| s.sessions().count() == 0)).await;
    let ended = rig.nodes.0.lock().ended.clone();
    for p in &g.map.partitions[..2] {
        assert!(ended.contains(&(p.id, g.session)));
    }
    assert!(!ended.contains(&(p2, g.session)));
}

/// Checks: PROTOCOL 12; SEMANTICS ended-sessions.
#[tokio::test(start_paused = true)]
async fn a_dead_clients_session_is_ended_by_hand_and_a_living_one_only_by_force() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let g = rig.session("vol", 1).await;
    let p = g.map.partitions[0].id;
    rig.ok(MasterCall::AttachSession(g.session, p, g.token)).await;
    let r = rig.refused(MasterCall::EndSession(g.session, false)).await;
    assert!(r.error == FsError::InUse && r.message.contains("is alive (test)"), "{r:?}");
    let delete = || MasterCall::DeleteVolume("vol".into(), false);
    let r = rig.refused(delete()).await;
    assert!(!r.message.contains("unresponsive"), "{r:?}");

    pass(Duration::from_secs(21)).await;
    let r = rig.refused(delete()).await;
    assert!(r.message.contains(&format!("fusefs session end {}", g.session)), "{r:?}");
    rig.ok(MasterCall::EndSession(g.session, false)).await;
    assert!(rig.nodes.0.lock().ended.contains(&(p, g.session)), "through the fence");
    assert_eq!(rig.refused(MasterCall::RenewSession(g.session, g.token, vec![])).await.error, FsError::Stale);
    assert_eq!(rig.refused(MasterCall::EndSession(g.session, true)).await.error, FsError::NotFound);
    let next = rig.session("vol", 2).await;
    rig.ok(MasterCall::EndSession(next.session, true)).await;
    rig.ok(delete()).await;
}

#[tokio::test(start_paused = true)]
async fn a_clean_close_leaves_nothing_to_sweep() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    for leftovers in [0, 3] {
        let g = rig.session("vol", 1).await;
        rig.ok(MasterCall::AttachSession(g.session, g.map.partitions[0].id, g.token)).await;
        rig.ok(MasterCall::CloseSession(g.session, g.token, leftovers)).await;
        rig.ok(MasterCall::CloseSession(g.session, g.token, leftovers)).await; // its reply may have been lost
        rig.until("the end of the session", |r| r.view(|s| s.sessions().count() == 0)).await;
        assert_eq!(rig.view(|s| s.sweeps().count() as u64), leftovers.min(1));
    }
}

/// Checks: PROTOCOL 12.
#[tokio::test(start_paused = true)]
async fn sessions_expire_and_a_new_leader_first_grants_everyone_a_full_lease() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    let v = rig.volume("vol").await;
    let g = rig.session("vol", 1).await;
    let leased = || async {
        let MasterReply::Sessions(s) = rig.ok(MasterCall::ListSessions(v.id)).await else { panic!() };
        s.first().map(|s| s.leased)
    };
    pass(Duration::from_secs(19)).await;
    assert_eq!(leased().await, Some(true));
    pass(Duration::from_secs(2)).await;
    assert_eq!(leased().await, Some(false), "the lease is over, the session is not");
    // Another term: leader memory is gone.
    rig.log.set_leadership(Leadership {
        ready: true,
        leader: Some("127.0.0.1:7300".into()),
        term: 2,
        ..Leadership::default()
    });
    assert_eq!(leased().await, Some(true));
    rig.ok(MasterCall::RenewSession(g.session, g.token, vec![])).await;
    pass(Duration::from_secs(50)).await;
    rig.ok(MasterCall::RenewSession(g.session, g.token, vec![])).await;
    pass(Duration::from_secs(50)).await;
    assert_eq!(leased().await, Some(false));
    rig.until("expiry", |r| r.view(|s| s.sessions().count() == 0)).await;
    assert_eq!(rig.refused(MasterCall::RenewSession(g.session, g.token, vec![])).await.error, FsError::Stale);
}

#[tokio::test(start_paused = true)]
async fn a_master_without_a_leader_says_so_in_time() {
    let rig = Rig::start(&[], quick_settings(), None).await;
    rig.log.set_leadership(Leadership { term: 1, ..Leadership::default() });
    let before = Instant::now();
    let r = rig.refused(MasterCall::ListVolumes).await;
    assert_eq!(r.error, FsError::Unavailable);
    assert!(r.message.contains("leader"), "{r:?}");
    assert!(before.elapsed() <= Duration::from_secs(15));
}

/// Checks: PROTOCOL 33.
#[tokio::test(start_paused = true)]
async fn what_a_killed_client_had_uploaded_is_swept_while_its_session_lives() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let g = rig.session("vol", 1).await;
    let p = g.map.partitions[0].id;
    rig.ok(MasterCall::AttachSession(g.session, p, g.token)).await;
    let space = object::open(&g.store, &g.credentials).unwrap();
    let mut kept = Vec::new();
    for (incarnation, counter) in [(1, 1), (1, 2), (2, 1), (3, 1)] {
        let id = ObjectId { session: g.session, incarnation: Incarnation(incarnation), counter };
        space.put(&id.key(), Bytes::from_static(b"x"), PutMode::Any).await.unwrap();
        if (incarnation, counter) == (1, 2) {
            rig.nodes.0.lock().objects.entry(p).or_default().insert(id);
        }
        if (incarnation, counter) != (1, 1) {
            kept.push(id.key());
        }
    }
    // The partition cannot be notified: nothing may be deleted, because the old client might still commit there.
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.down = true);
    let next = SessionRequest { session: g.session, token: token(0, 2), ..session_request("vol", 1) };
    rig.ok(MasterCall::OpenSession(next)).await;
    pass(Duration::from_secs(10)).await;
    let objects = || async { space.list("", None, 10).await.unwrap().into_iter().map(|(k, _)| k).collect::<Vec<_>>() };
    assert_eq!(objects().await.len(), 4);
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.down = false);
    rig.until("the fence", |r| r.nodes.0.lock().fenced.contains(&(p, g.session, token(0, 2)))).await;
    assert_eq!(objects().await.len(), 4, "uploads may be under way");
    for _ in 0..9 {
        rig.ok(MasterCall::RenewSession(g.session, token(0, 2), vec![])).await;
        pass(Duration::from_secs(1)).await;
    }
    kept.sort();
    assert_eq!(objects().await, kept, "the living client's, a later one's and what is referenced");
    assert_eq!(rig.nodes.0.lock().fenced.len(), 1, "once for each takeover");
}

/// A client that reaches metanodes and no master is alive; a fenced one is not, whatever was reported of it before.
#[tokio::test(start_paused = true)]
async fn what_metanodes_hear_of_a_session_renews_it() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    let v = rig.volume("vol").await;
    let g = rig.session("vol", 1).await;
    let leased = || async {
        let MasterReply::Sessions(s) = rig.ok(MasterCall::ListSessions(v.id)).await else { panic!() };
        s.first().map(|s| s.leased)
    };
    let hear = |token| {
        let beat = heartbeats(&rig.nodes).remove(0);
        rig.ok(MasterCall::Heartbeat(Heartbeat { sessions: vec![(g.session, token)], ..beat }))
    };
    pass(Duration::from_secs(21)).await;
    assert_eq!(leased().await, Some(false));
    hear(g.token).await;
    assert_eq!(leased().await, Some(true));
    let resume = SessionRequest { session: g.session, token: token(0, 2), ..session_request("vol", 1) };
    rig.ok(MasterCall::OpenSession(resume)).await;
    pass(Duration::from_secs(21)).await;
    hear(g.token).await;
    assert_eq!(leased().await, Some(false), "the word of an older client counts for nothing");
}

#[tokio::test(start_paused = true)]
async fn a_mount_token_opens_no_endless_number_of_sessions() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    rig.ok(MasterCall::AddMounter("node-a".into())).await;
    let (volume, part, node, mode) = ("vol".into(), String::new(), "node-a".into(), AccessMode::MultiNodeMultiWriter);
    let spec = PublishSpec { volume, part, node, mode, read_only: false };
    let MasterReply::Published(right) = rig.ok(MasterCall::PublishVolume(spec)).await else { panic!() };
    let open = |mount, attach| {
        MasterCall::OpenSession(SessionRequest { token: token(attach, 0), ..session_request("vol", mount) })
    };
    let most = limits::SESSIONS_PER_PUBLICATION_MAX as u128;
    for mount in 1..=most {
        rig.ok(open(mount, right.generation)).await;
    }
    let refusal = rig.refused(open(most + 1, right.generation)).await;
    assert!(refusal.error == FsError::Overloaded && refusal.message.contains("session list"), "{refusal:?}");
    rig.ok(open(most, right.generation)).await; // a retry after a lost reply
    rig.ok(open(most + 1, 0)).await; // another mount of the volume
}

/// A session that one partition knows. The masters end it after a minute of silence.
struct Attached {
    rig: Rig,
    grant: SessionGrant,
    partition: PartitionId,
    /// Metanodes with replicas of that partition, its leader first.
    members: Vec<String>,
}

impl Attached {
    async fn among(hosts: &[&str]) -> Attached {
        let rig = Rig::start(hosts, quick_settings(), None).await;
        rig.store("st").await;
        rig.ok(MasterCall::CreateVolume(VolumeSpec { partitions: 7, ..spec("vol") })).await;
        pass(Duration::from_secs(30)).await; // heartbeats have reported who leads
        let grant = rig.session("vol", 1).await;
        let first = &grant.map.partitions[0];
        let mut members = first.members.clone();
        members.sort_by_key(|m| Some(m.replica) != first.leader);
        let (partition, members) = (first.id, members.into_iter().map(|m| m.addr).collect());
        rig.ok(MasterCall::AttachSession(grant.session, partition, grant.token)).await;
        Attached { rig, grant, partition, members }
    }

    fn change(&self, which: impl Fn(&String) -> bool, how: impl Fn(&mut FakeNode)) {
        self.rig.nodes.0.lock().nodes.iter_mut().filter(|(addr, _)| which(addr)).for_each(|(_, node)| how(node));
    }

    async fn is_open_after(&self, seconds: u64) -> bool {
        pass(Duration::from_secs(seconds)).await;
        self.rig.view(|s| s.session(self.grant.session).is_some_and(|x| x.ending.is_none()))
    }

    /// What status says about its client.
    async fn line(&self) -> String {
        let MasterReply::Info(info) = self.rig.ok(MasterCall::Info).await else { panic!() };
        info.problem_lines().into_iter().find(|line| line.contains("unresponsive; its session")).unwrap_or_default()
    }
}

/// Checks: PROTOCOL 12.
#[tokio::test(start_paused = true)]
async fn silence_does_not_count_while_the_masters_hear_no_metanode() {
    let x = Attached::among(&["a", "b", "c"]).await;
    assert!(x.is_open_after(20).await);
    x.change(|_| true, |node| node.down = true);
    assert!(x.is_open_after(300).await, "its client may work with the metanodes");
    let line = x.line().await;
    assert!(line.contains("without a limit while the masters hear no majority of the metanodes"), "{line}");
    x.change(|_| true, |node| node.down = false);
    assert!(x.is_open_after(30).await, "50 s of silence are known");
    let line = x.line().await;
    assert!(line.contains("until it is back, at most"), "{line}");
    assert!(!x.is_open_after(15).await, "the silence before the outage counts");
}

/// Checks: PROTOCOL 12.
#[tokio::test(start_paused = true)]
async fn masters_that_hear_no_majority_of_the_metanodes_end_no_session() {
    let x = Attached::among(&["a", "b", "c", "d", "e", "f", "g"]).await;
    x.change(|addr| !x.members.contains(addr), |node| node.down = true);
    assert!(x.is_open_after(200).await);
    x.change(|_| true, |node| node.down = false);
    assert!(!x.is_open_after(65).await);
}

/// Checks: PROTOCOL 12.
#[tokio::test(start_paused = true)]
async fn a_session_stays_while_the_leader_of_one_of_its_partitions_is_not_heard() {
    let x = Attached::among(&["a", "b", "c", "d", "e"]).await;
    let other = x.rig.session("vol", 2).await;
    let safe = |p: &&PartitionInfo| p.members.iter().filter(|m| x.members[..2].contains(&m.addr)).count() < 2;
    let elsewhere = other.map.partitions.iter().find(safe).unwrap().id;
    x.rig.ok(MasterCall::AttachSession(other.session, elsewhere, other.token)).await;
    x.change(|addr| x.members[..2].contains(addr), |node| node.down = true);
    assert!(x.is_open_after(200).await);
    assert!(x.rig.view(|s| s.session(other.session).is_none()), "this partition knows nothing of the other session");
    let (line, session) = (x.line().await, x.grant.session);
    let why = format!("without a limit while the masters hear no leader of partition {}.", x.partition);
    assert!(line.contains(&why) && line.contains(&format!("fusefs session end {session}")), "{line}");
    x.change(|_| true, |node| node.down = false);
    assert!(!x.is_open_after(65).await);
}

#[tokio::test(start_paused = true)]
async fn the_heartbeats_of_a_deposed_leader_prove_no_silence() {
    let x = Attached::among(&["a", "b", "c"]).await;
    x.change(|addr| *addr != x.members[0], |node| node.later_terms = 1);
    assert!(x.is_open_after(200).await);
    x.change(|_| true, |node| node.later_terms = 1);
    assert!(!x.is_open_after(65).await);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_came_back_unheard_has_a_lease_to_be_heard_of() {
    let x = Attached::among(&["a", "b", "c"]).await;
    assert!(x.is_open_after(54).await);
    x.change(|_| true, |node| node.down = true);
    assert!(x.is_open_after(100).await);
    x.change(|_| true, |node| node.down = false);
    assert!(x.is_open_after(15).await);
    let beat = heartbeats(&x.rig.nodes).remove(0);
    x.rig.ok(MasterCall::Heartbeat(Heartbeat { sessions: vec![(x.grant.session, x.grant.token)], ..beat })).await;
    assert!(x.is_open_after(55).await, "its silence begins anew");
    assert!(!x.is_open_after(10).await);
}

#[tokio::test(start_paused = true)]
async fn a_master_that_stood_still_takes_that_for_no_silence() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let g = rig.session("vol", 1).await;
    tokio::time::advance(Duration::from_secs(300)).await;
    pass(Duration::from_secs(5)).await;
    rig.ok(MasterCall::RenewSession(g.session, g.token, vec![])).await;
}

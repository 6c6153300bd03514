//! What clients report with their renewals, and clients that report nothing, are in the cluster info.

use crate::fake::*;
use async_trait::async_trait;
use fusefs_cluster_state::{Applied, ClusterCommand, ClusterState};
use fusefs_master::{
    Core, MasterSettings,
    replication::log::{Leadership, Log, LogError, Solo},
};
use fusefs_types::{FsError, Incarnation, Token, cluster::*, limits, ops::Envelope};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// Lines about clients.
async fn lines(rig: &Rig) -> Vec<String> {
    match rig.ok(MasterCall::Info).await {
        MasterReply::Info(info) => info.problem_lines().into_iter().filter(|line| line.contains("client")).collect(),
        other => panic!("{other:?}"),
    }
}

fn waits(for_s: u64) -> Vec<Fault> {
    let (key, subject, text) = ("waits".into(), "partition 3".into(), format!("operations wait ({for_s})"));
    vec![Fault { key, subject, text, for_ms: for_s * 1000, job: None }]
}

async fn seconds(n: u64) {
    sleep_until(Instant::now() + Duration::from_secs(n)).await;
}

#[tokio::test(start_paused = true)]
async fn what_a_client_reports_is_shown_until_it_is_over() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let g = rig.session("vol", 1).await;
    let renew = |token, faults| MasterCall::RenewSession(g.session, token, faults);
    seconds(30).await;
    rig.ok(renew(g.token, waits(20))).await;
    seconds(2).await;
    assert_eq!(lines(&rig).await, ["client test: partition 3: operations wait (20) (for 22 s)"]);
    rig.ok(renew(g.token, vec![])).await;
    assert_eq!(lines(&rig).await, [""; 0]);

    // An older process of the mount has no say any more.
    let next = Token { attach: 0, incarnation: Incarnation(2) };
    let resume = SessionRequest { session: g.session, token: next, ..session_request("vol", 1) };
    rig.ok(MasterCall::OpenSession(resume)).await;
    assert_eq!(rig.refused(renew(g.token, waits(20))).await.error, FsError::Fenced);
    assert_eq!(lines(&rig).await, [""; 0]);

    let mut store = waits(5);
    (store[0].key, store[0].subject) = ("store".into(), "errors".into());
    rig.ok(renew(next, store)).await;
    assert_eq!(lines(&rig).await, ["client test: store st, errors: operations wait (5) (for 5 s)"]);
    rig.ok(MasterCall::CloseSession(g.session, next, 0)).await;
    assert_eq!(rig.refused(renew(next, waits(20))).await.error, FsError::Stale);
    assert_eq!(lines(&rig).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn many_clients_with_one_fault_are_one_line() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let open = async |n: u128| {
        let request = SessionRequest { client: format!("host-{n}"), ..session_request("vol", n) };
        let MasterReply::Session(g) = rig.ok(MasterCall::OpenSession(request)).await else { panic!() };
        g
    };
    let mut all = Vec::new();
    for n in 1..=40 {
        all.push(open(n).await);
    }
    seconds(45).await;
    for (g, n) in all.iter().zip(1..) {
        rig.ok(MasterCall::RenewSession(g.session, g.token, waits(n))).await;
    }
    // A client that has just come cannot have waited for longest.
    let new = open(41).await;
    let boast = Fault { for_ms: u64::MAX, ..waits(99).remove(0) };
    rig.ok(MasterCall::RenewSession(new.session, new.token, vec![boast])).await;
    let expected = "41 clients, first host-40: partition 3: operations wait (40) (for 40 s)";
    assert_eq!(lines(&rig).await, [expected]);
    seconds(21).await;
    let silent = lines(&rig).await;
    assert!(silent.len() == 1 && silent[0].starts_with("41 clients, first host-"), "{silent:?}");
    assert!(silent[0].contains("unresponsive; its session"), "what they said may be over: {silent:?}");
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_is_named_but_not_by_a_leader_that_has_just_begun() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let g = rig.session("vol", 1).await;
    seconds(19).await;
    assert_eq!(lines(&rig).await, [""; 0]);
    seconds(2).await;
    let text = lines(&rig).await.concat();
    assert!(
        text.starts_with("client test: unresponsive; its session") && text.contains(&g.session.to_string()),
        "{text}"
    );
    let leader = Some("127.0.0.1:7300".into());
    rig.log.set_leadership(Leadership { ready: true, leader, term: 2, ..Leadership::default() });
    assert_eq!(lines(&rig).await, [""; 0]);
    seconds(21).await;
    assert_eq!(lines(&rig).await.len(), 1);
    rig.ok(MasterCall::RenewSession(g.session, g.token, vec![])).await;
    assert_eq!(lines(&rig).await, [""; 0]);
}

/// Like raft: a command takes its time, is applied even if its proposer has given up, and other calls see its effect
/// before the proposer gets the reply.
struct Late(Arc<Solo>);

#[async_trait]
impl Log for Late {
    async fn propose(&self, command: ClusterCommand) -> Result<Applied, LogError> {
        let log = self.0.clone();
        let applied = tokio::spawn(async move {
            seconds(2).await;
            log.propose(command).await
        });
        let applied = applied.await.unwrap();
        seconds(2).await;
        applied
    }
    async fn barrier(&self) -> Result<(), LogError> {
        self.0.barrier().await
    }
    fn read(&self, f: &mut dyn FnMut(&ClusterState)) {
        self.0.read(f);
    }
    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership()
    }
    fn masters(&self) -> Vec<(String, bool, bool)> {
        self.0.masters()
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_mounts_is_not_silent_however_long_its_master_has_led() {
    let rig = Rig::start(&["a"], MasterSettings::new("/nowhere"), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    // Another master of the same state: its background work ends sessions that have been silent for a minute.
    let log = Arc::new(Late(rig.log.clone()));
    let (clock, rng) = (TestClock::new(), TestRng::new(7));
    let core = Core::new(quick_settings(), Default::default(), log, rig.nodes.clone(), clock, rng);
    let background = tokio::spawn(core.clone().reconcile());
    seconds(70).await;
    let (asked, open) = (core.clone(), MasterCall::OpenSession(session_request("vol", 1)));
    let opening = tokio::spawn(async move { asked.call(envelope(None), open, 0).await });
    rig.until("the session's record", |rig| rig.view(|s| s.sessions().count() == 1)).await;
    assert!(!opening.is_finished());
    let MasterReply::Info(info) = core.call(envelope(None), MasterCall::Info, 0).await.unwrap() else { panic!() };
    assert!(
        !info.problem_lines().iter().any(|line| line.contains("unresponsive; its session")),
        "{:?}",
        info.problem_lines()
    );
    let MasterReply::Session(g) = opening.await.unwrap().unwrap() else { panic!() };
    let renewed = core.call(envelope(None), MasterCall::RenewSession(g.session, g.token, vec![]), 0).await;
    assert!(matches!(renewed, Ok(MasterReply::Lease(_))), "{renewed:?}");
    background.abort();
}

/// A master with a late log, and the attach generation of its volume.
async fn published() -> (Rig, Arc<Core>, u64) {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    rig.ok(MasterCall::AddMounter("node-a".into())).await;
    let (volume, part, node, mode) = ("vol".into(), String::new(), "node-a".into(), AccessMode::MultiNodeMultiWriter);
    let spec = PublishSpec { volume, part, node, mode, read_only: false };
    let MasterReply::Published(right) = rig.ok(MasterCall::PublishVolume(spec)).await else { panic!() };
    let (log, clock, rng) = (Arc::new(Late(rig.log.clone())), TestClock::new(), TestRng::new(7));
    let core = Core::new(quick_settings(), Default::default(), log, rig.nodes.clone(), clock, rng);
    (rig, core, right.generation)
}

async fn opens(core: &Core, attach: u64, mount: usize, deadline_ms: u32) -> bool {
    let token = Token { attach, incarnation: Incarnation(0) };
    let request = SessionRequest { token, ..session_request("vol", mount as u128) };
    core.call(Envelope { deadline_ms, ..envelope(None) }, MasterCall::OpenSession(request), 0).await.is_ok()
}

/// Who has stolen a mount token may ask for all sessions at once.
#[tokio::test(start_paused = true)]
async fn sessions_that_are_being_opened_count_already() {
    let (_rig, core, attach) = published().await;
    let most = limits::SESSIONS_PER_PUBLICATION_MAX;
    let replies = futures::future::join_all((1..=most + 10).map(|mount| opens(&core, attach, mount, 0))).await;
    assert_eq!(replies.iter().filter(|opened| **opened).count(), most);
}

#[tokio::test(start_paused = true)]
async fn sessions_whose_callers_have_timed_out_count_too() {
    let (rig, core, attach) = published().await;
    let most = limits::SESSIONS_PER_PUBLICATION_MAX;
    // The tries of one mount take one place.
    for mount in std::iter::repeat_n(1, 10).chain(2..=most + 10) {
        assert!(!opens(&core, attach, mount, 2).await);
    }
    seconds(10).await;
    assert_eq!(rig.view(|s| s.sessions().count()), most);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_open_that_times_out_takes_no_second_place() {
    let (rig, core, attach) = published().await;
    let most = limits::SESSIONS_PER_PUBLICATION_MAX;
    assert!(opens(&core, attach, 1, 0).await);
    assert!(!opens(&core, attach, 1, 2).await);
    futures::future::join_all((2..=most).map(|mount| opens(&core, attach, mount, 0))).await;
    assert_eq!(rig.view(|s| s.sessions().count()), most);
}

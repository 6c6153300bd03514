//! What a mount waits for: its own list, and what it reports to the masters.

use crate::fake::*;
use fusefs_meta_client::MetaClient;
use fusefs_types::{FsError, problems::EDGE_METANODE};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Longest wait for a condition; the lease is renewed every 6.7 s without any reason.
const SOON: Duration = Duration::from_secs(3);

async fn until(what: &str, limit: Duration, mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + limit;
    while !holds() {
        assert!(Instant::now() < end, "still waiting for: {what}");
        tokio::time::sleep_until(Instant::now() + Duration::from_millis(50)).await;
    }
}

fn down(fake: &Fake, addrs: &[&str]) {
    fake.with(|s| s.down = addrs.iter().map(|a| ((*a).to_owned(), "no route".to_owned())).collect());
}

/// Text of a fault in the mount's own list.
fn own(client: &MetaClient, key: &str) -> Option<String> {
    client.problems().list().into_iter().find(|f| f.key == key).map(|f| format!("{}: {}", f.subject, f.text))
}

#[tokio::test(start_paused = true)]
async fn an_operation_that_waits_is_told_while_it_lasts() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let told = |key: &str| fake.with(|s| s.told.iter().any(|f| f.key == key));
    down(&fake, &NODES);
    let writes: Vec<_> = (1..=2)
        .map(|n| {
            let asked = Arc::clone(&client);
            tokio::spawn(async move { asked.write(asked.fuse_op(n * 2), chmod(2)).await })
        })
        .collect();
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(4)).await;
    assert_eq!(own(&client, "waits"), None, "an election takes that long");
    until("the fault", Duration::from_secs(6), || own(&client, "waits").is_some_and(|t| t.contains("(2)"))).await;
    assert!(own(&client, "waits").is_some_and(|t| t.starts_with("partition 1: ")), "{:?}", own(&client, "waits"));
    until("a renewal that tells it", SOON, || told("waits")).await;
    // From here on the next renewal in time is far away.
    down(&fake, &[]);
    for write in writes {
        write.await.unwrap().unwrap();
    }
    assert_eq!(own(&client, "waits"), None);
    until("a renewal that takes it back", SOON, || !told("waits")).await;
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_nobody_uses_notices_that_a_metanode_is_back() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    fake.script(NODES[0], Act::Hang);
    let asked = Arc::clone(&client);
    let write = tokio::spawn(async move { asked.write(asked.fuse_op(2), chmod(2)).await });
    until("the request", SOON, || fake.with(|s| !s.seen.is_empty())).await;
    down(&fake, &NODES[..1]);
    until("the fault", Duration::from_secs(10), || own(&client, EDGE_METANODE).is_some()).await;
    write.abort();
    assert!(write.await.is_err_and(|e| e.is_cancelled()), "nobody can have answered it");
    down(&fake, &[]);
    until("the end of the fault", SOON, || own(&client, EDGE_METANODE).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn masters_that_are_away_are_a_fault_of_the_mount_that_they_never_hear_of() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let away = |text: &str| own(&client, "masters-away").is_some_and(|t| t.contains(text));
    down(&fake, &MASTERS);
    until("the fault", Duration::from_secs(15), || away("continues with its metanodes")).await;
    until("the end of the lease", Duration::from_secs(25), || away("applications wait")).await;
    down(&fake, &[]);
    until("the end of the fault", Duration::from_secs(8), || own(&client, "masters-away").is_none()).await;
    assert_eq!(fake.with(|s| s.told.len()), 0, "who hears anything is not away");
}

/// Two of three masters are dead, and the third one cannot lead.
#[tokio::test(start_paused = true)]
async fn an_idle_mount_soon_notices_that_no_master_leads() {
    let fake = Fake::new();
    fake.with(|s| s.watched = Some(Vec::new()));
    let client = connect(&fake).await;
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(1)).await;
    fake.with(|s| (s.master_leader, s.watched) = (None, None));
    down(&fake, &MASTERS[1..]);
    // It looks once a second. For another leader it would wait 4 s, but there can be none.
    until("the fault", SOON, || own(&client, "masters-away").is_some()).await;
}

/// The mount calls a master that does not lead and forwards calls, so the replies do not show who leads.
#[tokio::test(start_paused = true)]
async fn a_mount_follows_the_leading_master_although_others_answer_it() {
    let fake = Fake::new();
    fake.with(|s| (s.forwards, s.watched) = (true, Some(Vec::new())));
    let _client = connect(&fake).await;
    let follows = || fake.with(|s| s.watched.as_ref().is_some_and(|streams| !streams.is_empty()));
    until("maps from the leading master", SOON, follows).await;
}

#[tokio::test(start_paused = true)]
async fn an_election_of_masters_is_no_fault() {
    let fake = Fake::new();
    fake.with(|s| s.watched = Some(Vec::new()));
    let client = connect(&fake).await;
    // A mount that follows no leader does not notice that it is gone.
    tokio::time::sleep_until(Instant::now() + Duration::from_millis(1500)).await;
    let follows = fake.with(|s| s.watched.replace(Vec::new()).is_some_and(|streams| !streams.is_empty()));
    assert!(follows, "no master gives the mount its maps");
    fake.with(|s| (s.master_leader, s.asked) = (None, 0));
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(5) {
        if begin.elapsed() >= Duration::from_secs(3) {
            let leader = Some(MASTERS[0].to_owned());
            fake.with(|s| (s.master_leader, s.master_hint) = (leader.clone(), leader));
        } else if begin.elapsed() >= Duration::from_secs(2) {
            assert!(fake.with(|s| s.asked) > 0, "the mount looks for no leader");
        }
        assert_eq!(own(&client, "masters-away"), None, "after {:?}", begin.elapsed());
        tokio::time::sleep_until(Instant::now() + Duration::from_millis(50)).await;
    }
    // Its lease would want that only later.
    assert!(fake.with(|s| s.renewals) > 0, "the new leader has heard nothing");
}

/// A cluster whose token is being changed refuses mounts here and there.
/// Checks: SEMANTICS rotation.
#[tokio::test(start_paused = true)]
async fn a_refused_mount_waits_and_asks_once_a_second() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    (0..10).for_each(|_| fake.script(NODES[0], Act::Refuse(FsError::Unauthenticated.into())));
    let (begin, before) = (Instant::now(), fake.with(|s| s.seen.len()));
    let asked = Arc::clone(&client);
    let write = tokio::spawn(async move { asked.write(asked.fuse_op(2), chmod(2)).await });
    until("the fault", Duration::from_secs(8), || own(&client, "waits").is_some_and(|t| t.contains("same token file")))
        .await;
    write.await.unwrap().expect("no error for the application");
    let calls = fake.with(|s| s.seen.len()) - before;
    assert!(begin.elapsed() >= Duration::from_secs(9) && calls <= 40, "{calls} calls in {:?}", begin.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_master_that_refuses_the_token_does_not_hide_the_others() {
    let fake = Fake::new();
    let refuse = |masters: &[&str]| fake.with(|s| s.refusing = masters.iter().map(|m| (*m).to_owned()).collect());
    refuse(&MASTERS[..2]);
    let client = connect(&fake).await;
    assert!(client.lease_valid());

    let again = async || {
        let begin = Instant::now();
        let c = components(&fake, &TestClock::new());
        let refusal = MetaClient::connect(settings(), c, request("v")).await.err().unwrap();
        assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
        assert_eq!(refusal.error, FsError::Unauthenticated);
        refusal.message
    };
    refuse(&MASTERS);
    assert_eq!(again().await, "refused");
    down(&fake, &MASTERS[1..]);
    let message = again().await;
    assert!(message.starts_with("refused. The others: m2:1: no route"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn a_map_that_the_masters_refuse_is_not_asked_for_at_the_speed_of_answers() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    fake.with(|s| {
        s.refusing = MASTERS.iter().map(|m| (*m).to_owned()).collect();
        (s.named, s.asked) = (9, 0);
    });
    let begin = Instant::now();
    for n in 1.. {
        client.write(client.fuse_op(n * 2), chmod(2)).await.unwrap();
        if begin.elapsed() >= Duration::from_secs(3) {
            break;
        }
    }
    let asked = fake.with(|s| s.asked);
    assert!((3..=30).contains(&asked), "{asked} calls");
}

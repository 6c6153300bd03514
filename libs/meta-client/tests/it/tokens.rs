//! The cluster's token and the session's secret change while a mount works.

use crate::{advance, fake::*};
use bytes::Bytes;
use fusefs_meta_client::{MasterClient, MetaClient, MetaSettings};
use fusefs_types::{auth::CredentialSource, cluster::MasterCall};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

const FIRST: Bytes = Bytes::from_static(b"first token");
const SECOND: Bytes = Bytes::from_static(b"second token");
const SECRET: Bytes = Bytes::from_static(b"session secret");
const NEXT: Bytes = Bytes::from_static(b"next secret");

/// A token file with the tokens in it, newest first.
type TokenFile = Arc<Mutex<Vec<Bytes>>>;

fn from_file() -> (TokenFile, MetaSettings) {
    let file: TokenFile = Arc::new(Mutex::new(vec![FIRST]));
    let read = file.clone();
    let source = CredentialSource::new(move |refused| {
        let tokens = read.lock();
        tokens.iter().find(|token| *token != refused).unwrap_or(&tokens[0]).clone()
    });
    (file, MetaSettings { credential: source, ..settings() })
}

fn takes(fake: &Fake, credentials: &[Bytes]) {
    fake.with(|s| s.good = Some(credentials.to_vec()));
}

#[tokio::test(start_paused = true)]
async fn a_new_secret_comes_with_the_lease() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let mut changes = client.secrets();
    fake.with(|s| s.secret = NEXT);
    advance(Duration::from_secs(8)).await;
    client.write(client.fuse_op(2), chmod(2)).await.unwrap();
    let shown = fake.with(|s| s.seen.last().map(|(_, envelope, _)| envelope.credential.clone()));
    assert_eq!(shown, Some(NEXT));
    assert!(changes.has_changed().unwrap());
    changes.mark_unchanged();
    assert!(client.keepsake().windows(NEXT.len()).any(|bytes| bytes == NEXT), "a successor gets the new one");
    assert_eq!(client.grant().secret, SECRET, "as it was at first");
}

#[tokio::test(start_paused = true)]
async fn a_session_whose_secret_is_refused_is_opened_again_with_the_token_read_anew() {
    let (fake, (file, settings)) = (Fake::new(), from_file());
    takes(&fake, &[FIRST, SECRET]);
    let client = MetaClient::connect(settings, components(&fake, &TestClock::new()), request("v")).await.unwrap();
    // Two changes at once: the masters know neither the first token nor what was made with it.
    takes(&fake, &[SECOND, NEXT]);
    fake.with(|s| s.secret = NEXT);
    *file.lock() = vec![SECOND];
    for _ in 0..12 {
        advance(Duration::from_secs(5)).await;
        assert!(client.lease_valid());
    }
    let opened = fake.with(|s| s.master_calls.iter().filter(|call| *call == "OpenSession").count());
    assert_eq!(opened, 2);
    assert!(client.problems().list().is_empty(), "{:?}", client.problems());
}

/// Checks: SEMANTICS rotation.
#[tokio::test(start_paused = true)]
async fn masters_that_refuse_all_of_it_are_asked_less_and_less() {
    let (fake, (file, settings)) = (Fake::new(), from_file());
    let client = MetaClient::connect(settings, components(&fake, &TestClock::new()), request("v")).await.unwrap();
    takes(&fake, &[SECOND]);
    fake.with(|s| s.asked = 0);
    advance(Duration::from_secs(60)).await;
    let asked = fake.with(|s| s.asked);
    assert!((12..=120).contains(&asked), "{asked} calls in a minute");
    assert!(!client.lease_valid() && !client.ended());
    let fault = client.problems().list().into_iter().find(|f| f.key == "masters-refuse").unwrap();
    assert!(fault.text.contains("token file"), "{fault:?}");
    *file.lock() = vec![SECOND];
    takes(&fake, &[SECOND, SECRET]);
    advance(Duration::from_secs(10)).await;
    assert!(client.lease_valid(), "it waits for people, and goes on");
}

/// Not all masters have read the new token file; the client has.
#[tokio::test(start_paused = true)]
async fn a_master_that_does_not_know_the_new_token_gets_the_one_before() {
    let (fake, (file, settings)) = (Fake::new(), from_file());
    let masters = MasterClient::new(settings, fake.clone(), components(&fake, &TestClock::new()).rng);
    takes(&fake, &[FIRST]);
    *file.lock() = vec![SECOND, FIRST];
    masters.call(MasterCall::GetMap(fusefs_types::VolumeId(5))).await.unwrap();
    takes(&fake, &[SECOND]);
    masters.call(MasterCall::GetMap(fusefs_types::VolumeId(5))).await.unwrap();
    takes(&fake, &[]);
    assert!(masters.call(MasterCall::GetMap(fusefs_types::VolumeId(5))).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn masters_that_want_the_token_of_a_session_get_it_once() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    fake.with(|s| s.wants_token = true);
    advance(Duration::from_secs(60)).await;
    assert_eq!(fake.with(|s| s.master_calls.iter().filter(|call| *call == "OpenSession").count()), 2);
    assert!(client.lease_valid());
}

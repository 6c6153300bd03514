//! When a client asks for read leases, and how it reports the files that it has released.

use crate::{advance, fake::*};
use fusefs_meta_client::{MetaClient, SessionListener};
use fusefs_types::{Ino, SessionId};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

fn has_seen(fake: &Fake, read: &str) -> bool {
    fake.with(|s| s.seen.iter().any(|(.., name)| *name == read))
}

#[tokio::test(start_paused = true)]
async fn a_restarted_client_asks_for_no_lease_until_its_replay_has_ended() {
    let (fake, mut request) = (Fake::new(), request("v"));
    request.session = SessionId(1);
    let client = MetaClient::connect(settings(), components(&fake, &TestClock::new()), request).await.unwrap();
    client.use_read_leases(1 << 20);
    for has_resumed in [false, true] {
        for _ in 0..40 {
            client.read(lookup(1)).await.unwrap();
        }
        assert_eq!(has_seen(&fake, "leased"), has_resumed);
        client.resumed();
    }
}

struct ClosedFiles(Mutex<Vec<Ino>>);

impl SessionListener for ClosedFiles {
    fn holds(&self, _: Ino) -> bool {
        false
    }
    fn closed(&self) -> Vec<Ino> {
        std::mem::take(&mut self.0.lock())
    }
    fn released(&self, inos: &[Ino]) {
        self.0.lock().extend(inos);
    }
}

#[tokio::test(start_paused = true)]
async fn closes_are_reported_after_an_outage() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    fake.with(|s| s.down.extend(NODES.map(|node| (node.to_owned(), "refused".to_owned()))));
    client.use_read_leases(1 << 20);
    client.set_listener(Arc::new(ClosedFiles(Mutex::new(vec![Ino(7)]))));
    advance(Duration::from_secs(30)).await;
    assert!(!has_seen(&fake, "close"));
    fake.with(|s| s.down.clear());
    advance(Duration::from_secs(30)).await;
    assert!(has_seen(&fake, "close"));
}

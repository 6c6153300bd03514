//! What the node plugin shows to the masters: what its token file has, or if that is the token of the pod's
//! ServiceAccount, an access token of the node that the masters give for it.

use crate::{
    args::{CsiArgs, CsiMode},
    cluster::{components, proof, token_source},
};
use anyhow::Result;
use bytes::Bytes;
use fusefs_meta_client::{MasterClient, MetaSettings};
use fusefs_types::{
    auth::CredentialSource,
    cluster::{MasterCall, MasterReply},
    limits::NODE_TOKEN_S,
};
use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout},
};

/// The shortest pause between two requests to the masters, and the longest pause while they return nothing.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MOST: Duration = Duration::from_secs(15);

/// What the driver shows. It is read anew for each use.
pub fn source(a: &CsiArgs) -> Result<CredentialSource> {
    match a.cluster.token_file.as_deref() {
        Some(file) if a.mode == CsiMode::Node && proof(file).is_some() => {
            let held = Arc::<Held>::default();
            tokio::spawn(keep(a.cluster.master.clone(), file.to_owned(), held.clone()));
            Ok(CredentialSource::new(move |refused| held.show(refused)))
        }
        file => token_source(file),
    }
}

/// The access token of this node; empty = there is none yet.
#[derive(Default)]
struct Held {
    token: Mutex<Bytes>,
    refused: Notify,
}

impl Held {
    fn show(&self, refused: &[u8]) -> Bytes {
        let token = self.token.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if !refused.is_empty() && token == refused {
            self.refused.notify_one();
        }
        token
    }
}

/// Gets a token, and another one after half of its time or when the masters refuse it. Never returns.
async fn keep(masters: Vec<String>, file: PathBuf, held: Arc<Held>) {
    let world = components();
    let settings = MetaSettings::showing(masters, Bytes::new().into());
    let masters = MasterClient::new(settings, world.transport, world.rng);
    let mut pause = RETRY_FIRST;
    loop {
        let reply = match proof(&file) {
            Some(proof) => masters.call(MasterCall::ProveNode(proof)).await.map_err(|refusal| refusal.message),
            None => Err(format!("{} has no token of a ServiceAccount any more", file.display())),
        };
        match reply {
            Ok(MasterReply::Token(token)) => {
                *held.token.lock().unwrap_or_else(PoisonError::into_inner) = token;
                pause = RETRY_FIRST;
                sleep_until(Instant::now() + RETRY_FIRST).await; // a refusal of each new one must not end in a storm
                let _ = timeout(Duration::from_secs(NODE_TOKEN_S / 2), held.refused.notified()).await;
            }
            other => {
                let why = other.err().unwrap_or_else(|| "their reply has no token".into());
                tracing::warn!("the masters do not give this node its right yet: {why}");
                sleep_until(Instant::now() + pause).await;
                pause = (pause * 2).min(RETRY_MOST);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_token_of_a_service_account_is_a_proof() {
        let file = std::env::temp_dir().join(format!("fusefs-proof-{}", std::process::id()));
        assert_eq!(proof(&file), None);
        for (text, is_proof) in [("eyJhbGciOiJ.eyJhdWQi.c2ln\n", true), ("fusefs-access-1.node", false), ("eyJ", false)]
        {
            std::fs::write(&file, text).unwrap();
            assert_eq!(proof(&file).as_deref(), is_proof.then_some(text.trim()));
        }
        std::fs::remove_file(file).unwrap();
    }

    #[tokio::test]
    async fn a_refused_token_is_replaced_and_an_older_one_changes_nothing() {
        let held = Held::default();
        *held.token.lock().unwrap() = Bytes::from_static(b"new");
        assert_eq!((held.show(b""), held.show(b"old")), ("new".into(), "new".into()));
        assert!(timeout(Duration::ZERO, held.refused.notified()).await.is_err());
        held.show(b"new");
        held.refused.notified().await;
    }
}

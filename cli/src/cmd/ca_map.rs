//! Keeps the CA of the cluster token in a ConfigMap.

use super::tls::authority_of;
use fusefs_csi_driver::kube::{CaMap, connect};
use fusefs_wire::Transition;
use std::{path::PathBuf, time::Duration};
use tokio::time::{Instant, sleep_until};

const EVERY: Duration = Duration::from_secs(10);

/// Runs until the process ends, unless `name` is empty.
pub async fn keep(name: String, token_file: Option<PathBuf>, transition: Transition) {
    let Some(file) = token_file.filter(|_| !name.is_empty()) else { return };
    let map = match connect().await {
        Ok(client) => CaMap::new(client, &name),
        Err(error) => return tracing::error!(%error, name, "there is no API server, so the CA is not published"),
    };
    loop {
        let file = file.clone();
        let published = async {
            let own = tokio::task::spawn_blocking(move || authority_of(&file)).await??;
            anyhow::Ok(map.publish(&own, transition.is_open()).await?)
        };
        if let Err(error) = published.await {
            tracing::warn!(name, "the ConfigMap may lack the CA, without which node plugins wait: {error:#}");
        }
        sleep_until(Instant::now() + EVERY).await;
    }
}

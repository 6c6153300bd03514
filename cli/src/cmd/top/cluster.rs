//! What a cluster is doing: asks its metanodes for their metrics, and for what sessions have them do.

use super::{
    Order, View,
    loads::{self, LoadNames},
};
use crate::{args::ClusterArgs, cluster::ClusterClient, networking::spoken};
use anyhow::Result;
use fusefs_admin::{
    loads::{ClusterLoads, LastLoads},
    scrape::{self, Sample},
};
use fusefs_types::cluster::{ClusterInfo, SessionLoad};
use futures::{StreamExt, stream};
use serde_json::Value;
use std::time::Duration;
use tokio::{
    runtime::Handle,
    time::{Instant, timeout},
};

/// Metanodes that are asked at the same time.
const ASKED_AT_ONCE: usize = 64;
/// Pause between two queries to the masters, which know the names.
const NAMES_EVERY: Duration = Duration::from_secs(10);
/// How long each of them may take once the tables are shown: until then no key has an effect.
const NAMES_MAX: Duration = Duration::from_secs(3);
/// Volumes whose sessions get the names of their clients. Others are shown by number.
const VOLUMES_MAX: usize = 256;

/// A cluster at its last two looks.
pub struct ClusterView {
    cluster: ClusterClient,
    runtime: Handle,
    /// Addresses of the metanodes.
    nodes: Vec<String>,
    names: LoadNames,
    named: Option<Instant>,
    last: LastLoads,
    looked: Instant,
    new: ClusterLoads,
    over: Duration,
}

impl ClusterView {
    /// Nothing is asked yet.
    pub fn new(args: &ClusterArgs, runtime: Handle) -> Result<ClusterView> {
        let _inside = runtime.enter();
        Ok(ClusterView {
            cluster: ClusterClient::new(args)?,
            runtime: runtime.clone(),
            nodes: Vec::new(),
            names: LoadNames::default(),
            named: None,
            last: LastLoads::default(),
            looked: Instant::now(),
            new: ClusterLoads::default(),
            over: Duration::ZERO,
        })
    }

    /// Learns the metanodes, and the names of volumes and sessions. While no master responds, the known ones are kept.
    async fn learn(&mut self) -> Result<()> {
        if self.named.is_some_and(|named| named.elapsed() < NAMES_EVERY) {
            return Ok(());
        }
        let info = match self.named {
            None => self.cluster.info().await,
            Some(_) => timeout(NAMES_MAX, self.cluster.info()).await.unwrap_or_else(|late| Err(late.into())),
        };
        match info {
            Ok(info) => {
                self.nodes = info.nodes.iter().map(|node| node.record.addr.clone()).collect();
                self.names = names(&self.cluster, &info).await;
            }
            Err(e) if self.named.is_none() => return Err(e),
            Err(_) => {}
        }
        self.named = Some(Instant::now());
        Ok(())
    }

    /// What each metanode counts; None = it does not respond.
    async fn ask(&self) -> Vec<(String, Option<Vec<Sample>>, Option<Vec<SessionLoad>>)> {
        let (cluster, token) = (&self.cluster, &self.cluster.token());
        let ask = |addr: String| async move {
            let networking = spoken();
            let (samples, sessions) =
                tokio::join!(scrape::metrics(&networking, &addr, token), cluster.session_loads(&addr));
            (addr, samples.ok(), sessions.ok())
        };
        stream::iter(self.nodes.clone()).map(ask).buffered(ASKED_AT_ONCE).collect().await
    }
}

impl View for ClusterView {
    fn look(&mut self) -> Result<()> {
        let runtime = self.runtime.clone();
        runtime.block_on(async {
            self.learn().await?;
            let mut new = ClusterLoads::default();
            for (addr, samples, sessions) in self.ask().await {
                new.add(self.last.news(&addr, samples.as_deref(), sessions.as_deref()));
            }
            (self.new, self.over) = (new, self.looked.elapsed());
            self.looked = Instant::now();
            Ok(())
        })
    }

    fn text(&self, order: Order) -> String {
        loads::text(&self.new, &self.names, self.over, order)
    }

    fn value(&self) -> Value {
        loads::value(&self.new, &self.names, self.over)
    }
}

async fn names(cluster: &ClusterClient, info: &ClusterInfo) -> LoadNames {
    let mut names = LoadNames::default();
    for v in &info.volumes {
        names.volumes.insert(v.id.to_string(), v.name.clone());
    }
    let clients = async {
        for v in info.volumes.iter().take(VOLUMES_MAX) {
            if let Ok(sessions) = cluster.sessions(v.id).await {
                names.sessions.extend(sessions.into_iter().map(|s| (s.session, (s.client, v.name.clone()))));
            }
        }
    };
    let _ = timeout(NAMES_MAX, clients).await; // the others are shown by number
    names
}

//! The node half of `fusefs csi`: the service, and what runs beside it.

use super::{
    super::csi_processes::{Maker, Tokens},
    orchestrator::Orchestrator,
};
use crate::{
    args::{ClusterArgs, NodeArgs, RuntimeArg},
    cluster::components,
    misuse::Misuse,
};
use anyhow::{Context, Result};
use fusefs_csi_driver::{
    Masters, Metrics,
    node::{
        NodeEngine, NodeService, NodeSettings,
        announce::keep_announced,
        attachments::{Attachments, FirstOf},
        helper::Helpers,
        room::most_volumes,
    },
    runtime::{
        MountTokens, Mounts, ProcessRuntime, ProcessSettings, Runtime,
        mountd::HostDirs,
        pod::{HostFinder, NodeCaches, NodeKeeper, PodRuntime, PodSettings},
    },
    valid::NodeName,
};
use fusefs_meta_client::MasterClient;
use fusefs_mount_host::dirs::HostedLinks;
use fusefs_types::auth::CredentialSource;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, task::JoinSet};

/// How long a mount may take to serve; kubelet gives up after 120 s and comes again.
const START_TIMEOUT: Duration = Duration::from_secs(100);

impl NodeArgs {
    /// `most_pods` = most pods of this node, if each volume takes some of them.
    fn settings(
        &self,
        name: &NodeName,
        fuse_memory_request: u64,
        most_pods: Option<watch::Receiver<Option<u64>>>,
    ) -> NodeSettings {
        let mut settings = NodeSettings::new(name.as_str(), self.state_dir.join("records"));
        match (self.max_volumes, most_pods) {
            (0, Some(most_pods)) => {
                settings.max_volumes = most_volumes(fuse_memory_request).unwrap_or(0);
                settings.most_pods = most_pods;
            }
            (most, _) => settings.max_volumes = most.into(),
        }
        settings.topology = self.topology.iter().cloned().collect();
        settings.unstage_timeout = Duration::from_secs(self.unstage_timeout);
        settings
    }

    fn runtime(
        &self,
        cluster: &ClusterArgs,
        tokens: MountTokens,
        finder: Option<Arc<dyn HostFinder>>,
    ) -> Result<Arc<dyn Runtime>> {
        match self.runtime {
            RuntimeArg::Process if self.node_cache.is_some() => {
                Err(Misuse::error("--node-cache needs --runtime pod or --runtime mountd"))
            }
            RuntimeArg::Process => self.process(cluster, tokens),
            RuntimeArg::Mountd => self.mountd(cluster, tokens),
            RuntimeArg::Pod => {
                let finder = finder.context("--runtime pod needs an API server")?;
                self.hosted(cluster, tokens, self.kubelet_dir.clone(), finder)
            }
        }
    }

    /// The driver makes the mounts, and processes in pods or of `fusefs mountd` serve them.
    fn hosted(
        &self,
        cluster: &ClusterArgs,
        tokens: MountTokens,
        base: PathBuf,
        finder: Arc<dyn HostFinder>,
    ) -> Result<Arc<dyn Runtime>> {
        let (file, insecure) = (cluster.token_file.clone(), cluster.insecure);
        let dir = self.node_cache_dir.as_ref().unwrap_or(&self.state_dir);
        let caches = NodeCaches::start(dir, self.node_cache, tokens.clone(), Duration::from_secs(self.repair_interval));
        let maker = Maker {
            masters: cluster.master.clone(),
            journal_mib: self.journal_mib,
            credentials: Box::new(Tokens { mount: tokens, cluster: file, insecure }),
        };
        if let Some(dir) = self.keeper_socket.as_deref().and_then(Path::parent) {
            give(dir, self.host_user).with_context(|| format!("directory of the node keeper {}", dir.display()))?;
        }
        let settings = PodSettings {
            base,
            state_dir: self.state_dir.join("mounts"),
            start_timeout: START_TIMEOUT,
            binary: std::env::current_exe()?,
            links: HostedLinks::usual(),
            caches,
        };
        let keeper = NodeKeeper::new(self.keeper_socket.as_deref());
        let runtime = PodRuntime::new(settings, Arc::new(maker), finder, keeper);
        Ok(runtime.with_context(|| format!("state directory {}", self.state_dir.display()))?)
    }

    fn mountd(&self, cluster: &ClusterArgs, tokens: MountTokens) -> Result<Arc<dyn Runtime>> {
        let hosts = self.hosts_dir.clone().unwrap_or_else(|| self.state_dir.join("hosts"));
        let finder = HostDirs::new(&hosts, self.host_user).with_context(|| hosts.display().to_string())?;
        self.hosted(cluster, tokens, hosts, Arc::new(finder))
    }

    fn process(&self, cluster: &ClusterArgs, tokens: MountTokens) -> Result<Arc<dyn Runtime>> {
        let settings = ProcessSettings {
            binary: std::env::current_exe()?,
            masters: cluster.master.clone(),
            token_file: cluster.token_file.as_deref().map(std::path::absolute).transpose()?,
            insecure: cluster.insecure,
            state_dir: self.state_dir.join("mounts"),
            start_timeout: START_TIMEOUT,
            journal_mib: self.journal_mib,
        };
        let runtime = ProcessRuntime::new(settings);
        let runtime = runtime.with_context(|| format!("state directory {}", self.state_dir.display()))?;
        Ok(Arc::new(runtime.with_tokens(tokens)))
    }
}

/// The service; `own` = what the plugin shows to the masters. `work` gets what goes on beside it: announcing the node,
/// recovery now and repair from time to time.
pub fn start(
    a: &NodeArgs,
    cluster: &ClusterArgs,
    (masters, own): (Arc<MasterClient>, CredentialSource),
    orchestrator: Orchestrator,
    metrics: &Metrics,
    work: &mut JoinSet<()>,
) -> Result<NodeService> {
    let name = a.name()?;
    let helpers = Helpers::own().context("finding this program")?;
    let masters = Masters::new(masters);
    let tokens = MountTokens::new(masters.clone(), name.clone(), own, components().clock);
    let runtime = a.runtime(cluster, tokens, orchestrator.finder)?;
    metrics.add(Arc::new(Mounts(runtime.clone())));
    let settings = a.settings(&name, orchestrator.fuse_memory_request, orchestrator.most_pods);
    let node = NodeEngine::open(settings, runtime, helpers, orchestrator.events)
        .with_context(|| format!("records in {}", a.state_dir.display()))?;
    let (known, announced) = watch::channel(false);
    work.spawn(keep_announced(masters.clone(), name, known));
    let masters: Arc<dyn Attachments> = Arc::new(masters);
    let attachments = FirstOf([masters.clone()].into_iter().chain(orchestrator.attachments).collect());
    let period = Duration::from_secs(a.repair_interval);
    work.spawn(node.clone().keep_reconciled(masters, Arc::new(attachments), period));
    Ok(NodeService::new(node).announced(announced))
}

/// Makes a directory for sockets that belongs to another user (0700).
fn give(dir: &Path, owner: (u32, u32)) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    std::os::unix::fs::chown(dir, Some(owner.0), Some(owner.1))
}

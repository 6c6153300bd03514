//! `fusefs csi`.

#[cfg(target_os = "linux")]
mod identity;
#[cfg(target_os = "linux")]
mod imports;
#[cfg(target_os = "linux")]
mod node;
#[cfg(target_os = "linux")]
mod orchestrator;
#[cfg(target_os = "linux")]
mod partitions;

use super::serve::shutdown;
use crate::{
    args::{CsiArgs, CsiMode},
    cluster::components,
};
use anyhow::Result;
use fusefs_csi_driver::{Controller, CsiEndpoint, Metrics, Plugin, PluginIdentity, controller::ControllerSettings};
use fusefs_meta_client::MasterClient;
use fusefs_wire::Networking;
use std::{sync::Arc, time::Duration};

/// How long CreateVolume waits for metanodes before it says so. The provisioner gives up after 120 s, and comes again.
const METANODES_PATIENCE: Duration = Duration::from_secs(20);

/// Serves until told to end. Mounts go on without the driver.
pub async fn run(a: CsiArgs) -> Result<()> {
    crate::process::raise_descriptors();
    let endpoint = CsiEndpoint::parse(&a.endpoint)?;
    let endpoint = if a.group_socket { endpoint.for_group() } else { endpoint };
    let world = components();
    #[cfg(target_os = "linux")]
    let token = identity::source(&a)?;
    #[cfg(not(target_os = "linux"))]
    let token = crate::cluster::token_source(a.cluster.token_file.as_deref())?;
    let settings = fusefs_meta_client::MetaSettings::showing(a.cluster.master.clone(), token.clone());
    let masters = Arc::new(MasterClient::new(settings, world.transport, world.rng));
    let metrics = Arc::new(Metrics::default());
    let mut plugin = Plugin::new(PluginIdentity::new()).counted(metrics.clone());
    #[cfg(target_os = "linux")]
    let attending = if a.mode == CsiMode::Node { None } else { orchestrator::attend(&a, masters.clone()).await? };
    if a.mode != CsiMode::Node {
        #[cfg(target_os = "linux")]
        let mount_memory = (a.node.runtime == crate::args::RuntimeArg::Pod).then_some(a.pods.fuse_memory);
        #[cfg(not(target_os = "linux"))]
        let mount_memory = None;
        let (capacity_pool, replicas, patience) = (a.capacity_pool, a.replicas, METANODES_PATIENCE);
        let controller =
            Controller::new(masters.clone(), ControllerSettings { capacity_pool, mount_memory, replicas, patience });
        #[cfg(target_os = "linux")]
        let controller = controller.with_quotas(Arc::new(partitions::Leaders::of(&a.cluster)?));
        #[cfg(target_os = "linux")]
        let controller = match &attending {
            Some(attending) => attending.join(&a, controller, &metrics)?,
            None => controller,
        };
        #[cfg(target_os = "linux")]
        let controller = controller
            .with_importer(imports::ClaimImporter::of(&a.cluster, attending.as_ref().map(|a| a.client.clone()))?);
        plugin = plugin.controller(controller);
    }
    #[cfg(target_os = "linux")]
    let mut work = tokio::task::JoinSet::new();
    #[cfg(target_os = "linux")]
    if a.mode != CsiMode::Controller {
        let orchestrator = orchestrator::of_node(&a, &metrics).await?;
        let own = (masters, token);
        plugin = plugin.node(node::start(&a.node, &a.cluster, own, orchestrator, &metrics, &mut work)?);
    }
    #[cfg(not(target_os = "linux"))]
    anyhow::ensure!(a.mode == CsiMode::Controller, "the node service needs Linux; use --mode controller");
    if let Some(port) = a.metrics_port {
        tokio::spawn(show(metrics, port, Networking::self_made()?));
    }
    #[cfg(target_os = "linux")]
    if let Some(name) = a.ca_config_map.clone() {
        tokio::spawn(super::ca_map::keep(name, a.cluster.token_file.clone(), fusefs_wire::Transition::default()));
    }
    let served = plugin.serve(&endpoint, shutdown(false)).await;
    #[cfg(target_os = "linux")]
    if let Some(attending) = attending {
        attending.resign().await;
    }
    Ok(served?)
}

/// Mounts must not depend on metrics, so an error is only logged.
async fn show(metrics: Arc<Metrics>, port: u16, networking: Networking) {
    if let Err(error) = metrics.serve(port, networking).await {
        tracing::warn!(%error, port, "there are no metrics");
    }
}

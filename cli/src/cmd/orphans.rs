//! `fusefs volume list --orphans`: volumes that no persistent volume of a Kubernetes cluster names.

use crate::{
    cluster::ClusterClient,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result};
use fusefs_csi_driver::{
    controller::claim_of,
    kube::{Inventory, Origin, connect},
};
use fusefs_types::{cluster::VolumeRecord, units};

/// Prints each of them with the reason why it is there.
pub async fn list(cluster: &ClusterClient, as_json: bool) -> Result<()> {
    // In this order: a persistent volume that is made meanwhile is found.
    let volumes = cluster.volumes().await?;
    let publications = cluster.publications().await?;
    let client = connect().await.context("finding the API server (in a pod, or KUBECONFIG)")?;
    let inventory = Inventory::read(&client).await.context("reading claims and persistent volumes")?;
    let origin = |v: VolumeRecord| inventory.origin(&v, &publications).map(|origin| (v, origin));
    let orphans: Vec<(VolumeRecord, Origin)> = volumes.into_iter().filter_map(origin).collect();
    if as_json {
        return json(&orphans.iter().map(value).collect::<Vec<_>>());
    }
    let mut table = Table::new(&["NAME", ">USED", ">INODES", "MADE FOR", "WHY"]);
    for (v, origin) in &orphans {
        table.row([&v.name, &units::about(v.usage.space()), &v.usage.inodes, &claim(v), &origin.words()]);
    }
    table.print();
    Ok(())
}

fn claim(v: &VolumeRecord) -> String {
    claim_of(v).map_or_else(|| "-".into(), |(namespace, name)| format!("{namespace}/{name}"))
}

fn value((v, origin): &(VolumeRecord, Origin)) -> serde_json::Value {
    let mut value = show::volume(v);
    value["claim"] = claim(v).into();
    value["why"] = origin.words().into();
    value["forgotten"] = (*origin == Origin::Forgotten).into();
    value
}

//! `fusefs backup restore`.

use super::age;
use crate::{
    args::RestoreArgs,
    cluster::ClusterClient,
    cmd::{
        store::{self, parse_url},
        volume::ask_for,
    },
    misuse::Misuse,
    out::plain,
    show::{self, json},
    table::Table,
};
use anyhow::{Result, ensure};
use fusefs_admin::{backup::RestorePlan, externals, points::backups_json};
use fusefs_types::{
    backup::{BackedVolume, RestoreRequest, VolumeBackups},
    cluster::{StoreCoding, StoreRecord, point_call::RestoreChoice},
};

pub(super) async fn run(a: RestoreArgs) -> Result<()> {
    let RestoreArgs { name, region, credential, force, skip_damaged, point: points, .. } = a;
    let store = StoreRecord { name, region, credential, path_style: !a.virtual_hosted, ..parse_url(&a.url)? };
    let coding = StoreCoding::given(None, a.encrypt.as_deref()).map_err(Misuse::error)?;
    let store = a.keys.apply(a.sse.apply(store)?.with_coding(&coding));
    let cluster = ClusterClient::new(&a.cluster)?;
    let request = RestoreRequest { store: store.clone(), dry_run: true, force, skip_damaged, points };
    let choice = RestoreChoice { volumes: a.volume, except: Vec::new(), generation: a.generation };
    let plan = RestorePlan::check(&cluster, request, choice).await?;
    let mut table = Table::new(&["VOLUME", ">POINT", ">AGE", ">USED"]);
    for (volume, point) in plan.starts() {
        table.row([&volume, &point.number, &age(point), &show::bytes(point.bytes)]);
    }
    eprint!("{table}");
    if !a.yes {
        ask_for(&store.name, "Take the store over? The cluster that has used it can no longer do so.")?;
    }
    let begun = plan.begin().await?;
    if a.keys.given().is_some() || a.sse.is_given() {
        let coding = store::coding::known(&cluster, &store.name).await?.unwrap_or(coding);
        store::add(&cluster, store.with_coding(&coding), a.keys.given()).await?;
    }
    let restored = begun.finish().await?;
    tell(&restored, a.output.json)?;
    externals::warn_of_access(&cluster).await;
    for v in restored.iter().filter(|v| v.state == BackedVolume::Live) {
        if externals::warn_of(&cluster, &v.name).await {
            eprintln!("the source was not asked; `fusefs fsck {}` names files whose objects are lost", plain(&v.name));
        }
    }
    ensure!(begun.left_out.is_empty(), "not restored: {}; the warnings above say why", begun.left_out.join(", "));
    Ok(())
}

fn tell(restored: &[VolumeBackups], as_json: bool) -> Result<()> {
    if as_json {
        return json(&restored.iter().map(backups_json).collect::<Vec<_>>());
    }
    let volumes = restored.iter().filter(|v| v.state == BackedVolume::Live).count();
    let snapshots: usize = restored.iter().flat_map(|v| &v.points).map(|point| point.snapshots.len()).sum();
    println!("{volumes} volume(s) and {snapshots} snapshot(s) are restored");
    for v in restored.iter().filter(|v| v.state == BackedVolume::Deleted && v.points.iter().any(|p| p.is_backup)) {
        eprintln!("volume {0} was deleted; `fusefs volume undelete {0}` brings it back", plain(&v.name));
    }
    Ok(())
}

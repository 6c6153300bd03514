//! What an operator should know before refreshing from a source, or emptying its bucket.

use crate::{
    cluster::ClusterClient,
    cmd::{backup::unrestored, externals},
    out::plain,
    show,
};
use anyhow::{Result, bail};
use fusefs_master::path_below_alias;
use fusefs_types::{backup::BackedVolume, cluster::SourceStatus};
use futures::{StreamExt, TryStreamExt, future::ready, stream};

/// Imported objects of each volume that are looked for at a new endpoint.
const SAMPLES: usize = 32;

/// Names the other sources and the stores that have objects in the same place, and backups that are not restored.
pub(super) async fn of_neighbours(cluster: &ClusterClient, source: &SourceStatus) -> Result<()> {
    let own = &source.record.place;
    for other in cluster.importer().list().await? {
        let other = other.record.place;
        if other.name != own.name && path_below_alias(own, &other).or(path_below_alias(&other, own)).is_some() {
            eprintln!(
                "warning: source {0} may have the same objects; before you delete any: fusefs source show {0}",
                other.name
            );
        }
    }
    for prefix in &source.stores {
        eprintln!("warning: a store of this cluster may lie below {prefix:?} in it; do not delete that");
    }
    match unrestored(cluster, source).await {
        Ok(all) => all.iter().for_each(|volume| {
            eprintln!("warning: volume {} is not restored, and its backups may need the source", plain(volume));
        }),
        Err(error) => eprintln!("warning: backups that are not restored may need the source: {error:#}"),
    }
    Ok(())
}

/// Says so if a source that has just moved lacks imported objects. It may be another bucket of the same name.
pub(super) async fn of_move(cluster: &ClusterClient, before: &SourceStatus) {
    if let Err(error) = sample(cluster, before).await {
        eprintln!("warning: {error:#}");
        eprintln!(
            "check the new endpoint before the next refresh, which follows it; it was {}",
            show::place(&before.record.place)
        );
    }
}

async fn sample(cluster: &ClusterClient, source: &SourceStatus) -> Result<()> {
    let (importer, volumes) = (cluster.importer(), cluster.backups().await?);
    for v in volumes.iter().filter(|v| v.state == BackedVolume::Live && source.families.contains(&v.family)) {
        let session = importer.session(&v.name, true).await?;
        let all = session.externals().map_ok(|page| stream::iter(page).map(|x| anyhow::Ok(x.object))).try_flatten();
        let own = all.try_filter(|object| ready(object.source == source.record.place.name));
        let some: Result<Vec<_>> = own.take(SAMPLES).try_collect().await;
        session.close().await;
        if let Some((object, why)) = externals::unreadable(importer.sources(), some?.into_iter()).await?.pop() {
            bail!("volume {} cannot read {object}: {why}", v.name);
        }
    }
    Ok(())
}

//! Imported files whose sources no longer have their objects.

use super::{
    FINDINGS_MAX,
    paths::{HurtFile, with_paths},
};
use crate::{AdminClient, client::leaders::VolumeLeaders, externals};
use anyhow::{Result, ensure};
use fusefs_types::{Ino, cluster::VolumeRecord};
use futures::TryStreamExt;
use std::{collections::BTreeMap, pin::pin};

/// Denied keys that are named. A wrong credential is denied all of them.
const DENIED_NAMED_MAX: u64 = 20;

/// Returns the files, and adds a line for each object to `missing` or `unchecked`.
pub async fn check(
    cluster: &AdminClient,
    volume: &VolumeRecord,
    missing: &mut Vec<String>,
    unchecked: &mut Vec<String>,
) -> Result<Vec<HurtFile>> {
    if volume.usage.external_bytes == 0 && externals::sources(cluster).await?.is_empty() {
        return Ok(Vec::new());
    }
    let (importer, mut files) = (cluster.importer(), BTreeMap::<Ino, Vec<String>>::new());
    let session = importer.session(&volume.name, true).await?;
    let mut denied = 0;
    let walk = async {
        let (mut pages, mut done) = (pin!(session.externals()), 0_u64);
        let mut progress = cluster.env.begin(("found in sources", "MiB"), 0);
        while let Some(mut page) = pages.try_next().await? {
            done = page.iter().fold(done, |sum, x| sum.saturating_add(x.bytes));
            page.dedup_by(|a, b| (a.ino, &a.object) == (b.ino, &b.object));
            let objects = BTreeMap::from_iter(page.iter().map(|x| (x.object.id(), x.object.clone())));
            for (object, why) in externals::unreadable(importer.sources(), objects.into_values()).await? {
                if !why.is_loss() {
                    denied += 1;
                    unchecked.extend((denied <= DENIED_NAMED_MAX).then(|| format!("cannot read {object}: {why}")));
                    continue;
                }
                for x in page.iter().filter(|x| x.object == object) {
                    files.entry(x.ino).or_default().push(format!("{}/{}", object.source, object.key));
                }
                missing.push(format!("{object}: {why}"));
            }
            ensure!(files.len() < FINDINGS_MAX, "there are too many findings");
            progress.at(done >> 20, volume.usage.external_bytes >> 20);
        }
        Ok(())
    };
    let walked = walk.await;
    session.close().await;
    unchecked
        .extend((denied > DENIED_NAMED_MAX).then(|| format!("{} more keys are denied", denied - DENIED_NAMED_MAX)));
    walked?;
    with_paths(&mut VolumeLeaders::of(cluster, volume.id).await?, files).await
}

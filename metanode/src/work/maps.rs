//! Keeps the partition maps of the volumes that have a replica here: in memory, and on this node's disk.

use crate::{
    node::Metanode,
    outside::map_files::{Written, store},
    replica::machine::Label,
};
use fusefs_jobs::{Attempts, JobKind};
use fusefs_types::{VolumeId, cluster::VolumeMap};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// Maps that have changed are written this often.
const WRITE_EVERY: Duration = Duration::from_secs(2);
/// A volume's map is asked for again at most this often, while requests name another generation.
const ASK_EVERY: Duration = Duration::from_secs(10);

fn same(a: &[Arc<VolumeMap>], b: &[Arc<VolumeMap>]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| Arc::ptr_eq(a, b))
}

/// Keeps the newest map of every volume that has a replica here, in memory and in `dir`, until the node stops.
pub(super) async fn keep_maps(node: Arc<Metanode>, dir: PathBuf, mut written: Written) {
    let (mut stopping, mut asked, mut next) = (node.stopping(), BTreeMap::new(), Instant::now());
    // The maps as they were written last; None = not all of them are on the disk.
    let mut before: Option<Vec<Arc<VolumeMap>>> = None;
    let attempts = Attempts::new(&node.jobs, JobKind::new("save-maps"), "".into());
    loop {
        let newest = async {
            tokio::time::sleep_until(next).await;
            maps_here(&node, &mut asked).await
        };
        let maps = tokio::select! {
            biased;
            _ = stopping.wait_for(|s| *s) => return,
            maps = newest => maps,
        };
        let save = async {
            if before.take().is_none_or(|before| !same(&before, &maps)) {
                let saved = write_maps(&node, &dir, &maps, &mut written).await;
                saved.map_err(|error| format!("cannot write to {}: {error}", dir.display()))?;
            }
            before = Some(maps);
            Ok(())
        };
        // Not cancelled when the node stops: the thread would go on, and replace what the next process writes.
        attempts.step(save).await;
        next = Instant::now() + WRITE_EVERY;
    }
}

async fn write_maps(node: &Metanode, dir: &Path, maps: &[Arc<VolumeMap>], written: &mut Written) -> io::Result<()> {
    let (dir, maps, mut disk) = (dir.to_owned(), maps.to_owned(), written.clone());
    let stored = node.aside(move || (store(&dir, &maps, &mut disk), disk)).await;
    let (result, disk) = stored.map_err(|e| io::Error::other(e.text()))?;
    *written = disk;
    result
}

/// The newest maps of all volumes that have a replica here. `asked`: when the masters last replied for each.
async fn maps_here(node: &Metanode, asked: &mut BTreeMap<VolumeId, Instant>) -> Vec<Arc<VolumeMap>> {
    let here = volumes(node);
    asked.retain(|volume, _| here.contains(volume));
    for volume in &here {
        // Once in any case: what was on the disk may be old.
        let replied = |at: &Instant| at.elapsed() < ASK_EVERY || !node.maps.in_doubt(*volume);
        if asked.get(volume).is_some_and(replied) {
            continue;
        }
        match node.refresh_map(*volume).await {
            Err(error) if error.is_retryable() => break, // no master replies for the other volumes either
            Ok(()) | Err(_) => drop(asked.insert(*volume, Instant::now())),
        }
    }
    // Looked up anew: while the masters replied, a replica of another volume may have come, and its map.
    let here = volumes(node);
    node.maps.keep(&here);
    here.iter().filter_map(|volume| node.maps.get(*volume)).collect()
}

/// Volumes that have a replica here, also one that could not be opened.
fn volumes(node: &Metanode) -> BTreeSet<VolumeId> {
    let failed = [node.host.failed_groups(), node.host.loading_groups()].concat();
    let labels = failed.iter().filter_map(|(spec, _)| Label::decode(&spec.label));
    node.all().iter().map(|r| r.volume).chain(labels.map(|label| label.volume())).collect()
}

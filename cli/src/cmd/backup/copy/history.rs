//! Whether the source continues what the destination has. Otherwise a copy would take the points that only the
//! destination has for expired ones (PROTOCOL 97).

use super::super::source::BackupBucket;
use anyhow::{Result, bail, ensure};
use fusefs_data_path::{PutMode, object::list_all};
use fusefs_master::catalogs::{self, CatalogName, Family};
use fusefs_types::cluster::META_DIR;

/// `last`: the destination's newest catalog. `chosen`: the generation with which the caller overrides older ones.
pub(super) async fn check(to: &BackupBucket, source: &Family, last: CatalogName, chosen: Option<u64>) -> Result<()> {
    const ELSEWHERE: &str = "copy to another bucket or prefix";
    let (generation, copy) = (source.generation, to.family(source.id).await?);
    if let Some(copy) = copy.as_ref().filter(|copy| copy.generation == generation) {
        // The evidence expires with the source's backups, so a note keeps it.
        let note = format!("{META_DIR}/diverged/{}-{generation}", source.id);
        let is_noted = list_all(&*to.whole, &note).await?.iter().any(|(key, _)| *key == note);
        match continuity(source, copy) {
            Some(true) if is_noted => to.whole.delete(&[note]).await?,
            Some(true) => {}
            None if !is_noted => {}
            _ => {
                to.whole.put(&note, "the source went back in time\n".into(), PutMode::Any).await?;
                bail!(
                    "the destination has newer points than the source, or had when the source was reverted to an \
                     earlier state; {ELSEWHERE}. If an earlier run only named the wrong source, delete {note} there"
                );
            }
        }
    }
    ensure!(last <= source.catalog_name(), "the destination has newer points than the source; {ELSEWHERE}");
    ensure!(
        [Some(last.generation), chosen].contains(&Some(generation))
            || copy.is_some_and(|copy| copy.catalog_name() == last && catalogs::continues(source, &copy)),
        "the source was restored, and the destination may have later points than it was restored from; export what \
         you need of them, then replace them with --generation {generation}"
    );
    Ok(())
}

/// Of two catalogs of one generation. None: the points that would tell have expired.
fn continuity(source: &Family, copy: &Family) -> Option<bool> {
    let points = |family: &Family| -> Vec<(u64, u64, u64)> {
        let all = family.branches.values().flat_map(|branch| &branch.points);
        all.map(|(number, point)| (*number, point.made_in, point.at_ns)).collect()
    };
    let (own, copied) = (points(source), points(copy));
    if copied.iter().max().is_none_or(|newest| own.contains(newest)) {
        return Some(true);
    }
    let is_unknown = |point @ (_, made_in, _): &(u64, u64, u64)| *made_in <= copy.sequence && !copied.contains(point);
    (source.sequence <= copy.sequence || own.iter().any(is_unknown)).then_some(false)
}

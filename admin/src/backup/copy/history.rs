//! Whether the source continues what the destination has. Otherwise a copy would take the points that only the
//! destination has for expired ones (PROTOCOL 97).

use super::{super::source::BackupBucket, receipt::Receipt};
use anyhow::{Result, ensure};
use fusefs_points::catalogs::{self, CatalogName, Family};

/// `last`: the destination's newest catalog. `chosen`: the generation with which the caller overrides older ones.
pub(super) async fn check(
    (to, last): (&BackupBucket, CatalogName),
    source: &Family,
    receipt: &Receipt<'_>,
    chosen: Option<u64>,
) -> Result<()> {
    const ELSEWHERE: &str = "copy to another bucket or prefix";
    let (generation, copy) = (source.generation, to.family(source.id).await?);
    ensure!(
        last <= source.catalog_name(),
        "the destination has newer points than the source; unless a concurrent run has brought them, {ELSEWHERE}"
    );
    if last.generation != generation && chosen == Some(generation) {
        return Ok(());
    }
    let verdict = copy.as_ref().and_then(|copy| continuity(source, copy));
    let is_unproven = verdict.is_none() && receipt.is_lost().await?;
    let follows = copy.is_some_and(|copy| copy.catalog_name() == last && catalogs::continues(source, &copy));
    ensure!(
        last.generation == generation || (follows && !is_unproven),
        "the source was restored, and the destination may have later points than it was restored from; export what \
         you need of them, then replace them with --generation {generation}"
    );
    ensure!(
        verdict != Some(false),
        "the destination has newer points than the source, which was reverted; {ELSEWHERE}"
    );
    ensure!(
        !is_unproven,
        "the source lacks the newest point and the receipt of the last copy, as if it was reverted; {ELSEWHERE}. To \
         give up the points that only the destination has, delete {}* there",
        receipt.token_prefix()
    );
    Ok(())
}

/// Whether the source still continues the catalog with which this run began.
pub(super) async fn recheck(from: &BackupBucket, copied: &Family, receipt: &Receipt<'_>) -> Result<()> {
    let continues = match from.family(copied.id).await?.and_then(|now| continuity(&now, copied)) {
        Some(continues) => continues,
        None => !receipt.is_lost().await?,
    };
    ensure!(continues, "the source was reverted during the copy; the destination keeps its earlier points");
    Ok(())
}

/// None: the points that would tell have expired.
fn continuity(source: &Family, copy: &Family) -> Option<bool> {
    let points = |family: &Family| -> Vec<(u64, u64, u64)> {
        let all = family.branches.values().flat_map(|branch| &branch.points);
        all.map(|(number, point)| (*number, point.at_ns, point.made_in)).collect()
    };
    let (own, copied) = (points(source), points(copy));
    let Some(&(newest, taken_ns, _)) = copied.iter().max() else { return Some(true) };
    if own.iter().any(|(number, at_ns, _)| (*number, *at_ns) == (newest, taken_ns)) {
        return Some(true);
    }
    let is_unknown = |point @ (number, _, made_in): &(u64, u64, u64)| {
        (*number == newest || *made_in <= copy.sequence) && !copied.contains(point)
    };
    let went_back = source.sequence <= copy.sequence || own.iter().any(is_unknown);
    (source.generation == copy.generation && went_back).then_some(false)
}

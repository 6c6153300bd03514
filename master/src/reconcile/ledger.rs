//! A deleted volume whose snapshots or clones remain is retired: its object records go into a ledger in the store, and
//! its replicas are destroyed. Whenever one of its points goes, a pass over the ledger deletes what no point needs.

use super::{
    catalog::{delete_partial_uploads, failed, open_checked},
    context::JobContext,
    family::{begin_point, log_backup},
    objects::{PAGE, lives_of},
    sweep::sweep_now,
};
use fusefs_cluster_state::{
    BranchId,
    command::backup::{BackupCommand, Reaped, RetireVolume, needs_digest},
    family::catalog::{decode_page, encode_page, page_key},
    record::Volume,
};
use fusefs_data_path::{ObjectStore, StoreError, object::PutMode};
use fusefs_types::{
    Failure,
    backup::{ChainId, ObjectLife, PointNeeds},
};

/// Objects on one page of a ledger: under 1 MB.
const PAGE_OBJECTS: u32 = 16_384;

pub(super) async fn retire(cx: &JobContext<'_>, v: &Volume) -> Result<(), Failure> {
    let ledger = if v.served { write_ledger(cx, v).await.map(Some) } else { Ok(None) };
    if ledger.is_err() {
        delete_partial_uploads(cx, v.id).await;
    }
    let ledger = ledger?;
    Ok(log_backup(cx, BackupCommand::Retire(RetireVolume { volume: v.id, ledger })).await?)
}

async fn write_ledger(cx: &JobContext<'_>, v: &Volume) -> Result<(ChainId, Vec<u32>), Failure> {
    let found = cx.view(|s| s.branch_of(v.id).map(|(family, _)| (family.id, family.generation)));
    let (family, generation) = found.ok_or("its restore points are unknown")?;
    let store = open_checked(cx, family).await?;
    sweep_now(cx, v.id).await?;
    let chain = ChainId { generation, point: begin_point(cx, v.id).await?, nonce: cx.rng.next_u64() };
    let mut all = Vec::new();
    for (position, partition) in v.partitions.iter().enumerate() {
        let (mut after, mut pages) = (None, 0);
        loop {
            let objects = lives_of(cx, *partition, after, PAGE_OBJECTS).await?;
            let Some(last) = objects.last() else { break };
            after = Some(last.id);
            let key = page_key(family, chain, position, pages);
            let put = store.objects.put(&key, encode_page(objects).into(), PutMode::Any).await;
            put.map_err(|e| failed(&store, "write the list of its objects", &e))?;
            pages += 1;
        }
        all.push(pages);
    }
    Ok((chain, all))
}

pub(super) async fn reap(cx: &JobContext<'_>, id: BranchId) -> Result<(), Failure> {
    let store = open_checked(cx, id.0).await?;
    let found = cx.view(|s| {
        let family = s.family(id.0)?;
        let branch = family.branches.get(&id.1)?;
        Some((family.place, branch.ledger.clone()?, family.to_reap(branch)?))
    });
    let Some((place, ledger, needs)) = found else { return Ok(()) };
    let objects = cx.stores.open(&place.within(&store.record)).await?;
    let mut held_bytes = 0;
    for (position, (pages, now)) in ledger.pages.iter().zip(&needs).enumerate() {
        for key in (0..*pages).map(|page| page_key(id.0, ledger.chain, position, page)) {
            let page = match store.objects.get(&key, None).await {
                Ok(bytes) => decode_page(&bytes).map_err(|e| format!("the ledger page {key} {e}"))?,
                Err(e) => return Err(failed(&store, &format!("read {key}"), &e)),
            };
            held_bytes += page.iter().filter(|o| o.birth > now.floor && now.keeps(o)).map(|o| o.size).sum::<u64>();
            let deleted = delete_unneeded(&*objects, &page, ledger.reaped.get(position), now).await;
            deleted.map_err(|e| failed(&store, "delete objects", &e))?;
        }
    }
    Ok(log_backup(cx, BackupCommand::Reaped(Reaped { branch: id, needs: needs_digest(&needs), held_bytes })).await?)
}

/// Deletes the objects that the pass before has kept, and that nothing needs now.
async fn delete_unneeded(
    store: &dyn ObjectStore,
    page: &[ObjectLife],
    before: Option<&PointNeeds>,
    now: &PointNeeds,
) -> Result<(), StoreError> {
    let unneeded = page.iter().filter(|o| !now.keeps(o) && before.is_none_or(|before| before.keeps(o)));
    for keys in unneeded.map(|o| o.id.key()).collect::<Vec<_>>().chunks(PAGE as usize) {
        store.delete(keys).await?;
    }
    Ok(())
}

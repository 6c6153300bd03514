//! No fault of the store makes a damaged restore point pass.

use crate::{
    copy,
    rig::{Faults, Rig, faultless, open},
};
use anyhow::{Result, ensure};
use fusefs_admin::{Environment, backup::verify};
use fusefs_data_path::{
    ObjectStore,
    object::{FaultPlan, MemoryStore},
};

const SEEDS: u64 = 10;

async fn passes(env: &Environment) -> Result<bool> {
    let verdicts = verify(&open(env, "verified-copy").await?, None).await?;
    Ok(verdicts.iter().all(|verdict| verdict.problems.is_empty()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_point_never_passes_while_one_of_its_objects_is_missing_or_cut() -> Result<()> {
    let rig = Rig::filled("verified").await?;
    // No server writes to the copy, and it has nothing but the point and the name of its receipt.
    copy::run(&rig, faultless(), "verified-copy").await?;
    let (store, mut fired) = (MemoryStore::named("verified-copy"), [0; 4]);
    let keys = Vec::from_iter(store.keys().into_iter().filter(|key| !key.contains("/copied/")));
    ensure!(keys.len() >= 5, "a catalog, an image and three files: {keys:?}");
    for (n, key) in (0..).zip(&keys) {
        let body = store.get(key, None).await?;
        for damage in [None, Some(body.slice(..body.len() - 1))] {
            store.tamper(key, damage);
            ensure!(!matches!(passes(&faultless()).await, Ok(true)), "{key}");
            for seed in n * SEEDS..(n + 1) * SEEDS {
                let plan =
                    FaultPlan { seed, busy: 60, lost_replies: 60, truncated: 100, flipped: 100, ..Default::default() };
                let faults = Faults::of(plan);
                ensure!(!matches!(passes(&faults.env()).await, Ok(true)), "{key}, seed {seed}");
                fired.iter_mut().zip(faults.fired()).for_each(|(sum, more)| *sum += more);
            }
        }
        store.tamper(key, Some(body));
        ensure!(passes(&faultless()).await?, "{key} is back");
    }
    ensure!(!fired.contains(&0), "{fired:?}");
    Ok(())
}

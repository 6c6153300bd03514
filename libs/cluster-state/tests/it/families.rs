//! Random histories of a family: snapshots, clones, deletions in any order, expiry, and restores from the catalog.
//! The oracle knows the objects of each point by name, and nothing about stamps.

mod retention;
mod rules;
mod world;

use fusefs_cluster_state::family::{Family, catalog::CatalogError};
use world::{Bug, World};

const SEEDS: u64 = 300;
const STEPS: u32 = 400;

fn run(seed: u64, bug: Option<Bug>) -> Result<World, String> {
    let mut world = World::new(seed, bug);
    (0..STEPS).try_for_each(|_| world.step())?;
    world.delete_everything().map(|()| world)
}

/// Checks: PROTOCOL 88, 89, 92, 93; SEMANTICS clones.
#[test]
fn no_needed_object_is_deleted_and_none_is_left() {
    let mut seen = std::collections::BTreeMap::<&str, u64>::new();
    for seed in 0..SEEDS {
        let world = run(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        world.counts.into_iter().for_each(|(what, count)| *seen.entry(what).or_default() += count);
    }
    for what in ["point", "snapshot", "clone", "retire", "reap", "restore", "collect", "retain", "undelete"] {
        assert!(seen.get(what).is_some_and(|count| *count > SEEDS / 2), "too little of {what}: {seen:?}");
    }
}

#[test]
fn injected_bugs_are_caught() {
    for bug in [Bug::NoFloor, Bug::NoHorizon, Bug::DropBeforeCatalog, Bug::OldStamps, Bug::ReapAll, Bug::NoReap] {
        assert!((0..SEEDS).any(|seed| run(seed, Some(bug)).is_err()), "{bug:?} went unnoticed");
    }
}

#[test]
fn a_catalog_that_is_cut_changed_or_newer_is_refused() {
    let mut world = World::new(1, None);
    while world.catalog.is_none() {
        world.step().unwrap();
    }
    let sound = world.catalog.unwrap();
    assert_eq!(Family::decode_catalog(&sound).unwrap().encode_catalog(), sound);
    for at in 0..sound.len() {
        let mut changed = sound.clone();
        changed[at] ^= 0x10;
        assert_eq!(Family::decode_catalog(&changed), Err(CatalogError::Damaged), "byte {at}");
        assert_eq!(Family::decode_catalog(&sound[..at]), Err(CatalogError::Damaged), "cut at {at}");
    }
    let mut newer = sound[..sound.len() - 4].to_vec();
    newer[4] = 3;
    newer.extend(crc32c::crc32c(&newer).to_le_bytes());
    assert_eq!(Family::decode_catalog(&newer), Err(CatalogError::Newer(3)));
}

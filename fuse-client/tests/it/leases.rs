//! Leases on names, over one real partition.

use crate::{
    cluster::{Cluster, LEASE_MS, ends},
    rng::{Random, seeds},
};
use fusefs_fuse_client::vfs::Lookup;
use fusefs_types::{Clock, Ino, ops::RenameMode};
use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

/// Checks: PROTOCOL 53.
#[tokio::test(start_paused = true)]
async fn under_a_lease_names_cost_no_query_and_the_kernel_keeps_none() {
    let cluster = Cluster::new();
    let (maker, a) = (cluster.client(), cluster.client());
    maker.put("f", b"").await.unwrap();
    for _ in 0..100 {
        let entry = a.look(Ino::ROOT, "f").await.unwrap().unwrap();
        assert!(entry.entry_ttl.is_zero() && !entry.attr_ttl.is_zero());
        assert_eq!(a.vfs.lookup(&a.rq(), Ino::ROOT, "g".into()).await, Ok(Lookup::Absent(Duration::ZERO)));
    }
    assert_eq!(a.rpcs(), 3, "the second lookup of a name takes the lease");
    cluster.clock.advance_ms(LEASE_MS);
    assert!(a.exists("f").await && !a.exists("g").await);
    assert_eq!(a.rpcs(), 1, "one question renews all names of a directory that has not changed");
    assert_eq!(a.list("").await.unwrap(), ["f"]);
    a.rpcs();
    assert!(!a.exists("never asked for").await);
    assert_eq!(a.rpcs(), 0, "it knows all names");
}

/// Checks: PROTOCOL 57.
#[tokio::test(start_paused = true)]
async fn creates_on_a_busy_path_cost_its_reader_nothing_and_wait_for_nothing() {
    const STEPS: u64 = 300;
    const STEP_MS: u64 = 10;
    for exact_names in [false, true] {
        let cluster = Cluster::new();
        cluster.raise();
        let (writer, reader) = (cluster.client(), cluster.client_with(|s| s.exact_names = exact_names));
        for dir in ["a", "a/b", "a/b/c"] {
            writer.mkdir(dir).await.unwrap();
        }
        let (began, mut trusted_until, mut requests) = (cluster.clock.boot_ns(), [(Ino::ROOT, 0); 3], 0);
        for step in 0..STEPS {
            writer.create(&format!("a/{step}")).await.unwrap();
            let mut dir = Ino::ROOT;
            for (name, dentry) in ["a", "b", "c"].into_iter().zip(&mut trusted_until) {
                if cluster.clock.boot_ns() >= dentry.1 {
                    let entry = reader.look(dir, name).await.unwrap().unwrap();
                    *dentry = (entry.attr.ino, cluster.clock.boot_ns() + entry.entry_ttl.as_nanos() as u64);
                    requests += 1;
                }
                dir = dentry.0;
            }
            cluster.clock.advance_ms(STEP_MS);
        }
        let (counts, ms) = (reader.meta.take_counts(), (cluster.clock.boot_ns() - began) / 1_000_000);
        assert!(ms < STEPS * STEP_MS + LEASE_MS / 2, "a create has waited: {ms} ms");
        assert!(counts["lookup"] <= 20 && counts.values().sum::<u64>() <= 50, "{counts:?}");
        assert!(
            if exact_names { requests == 3 * STEPS } else { requests <= 3 * STEPS / 8 },
            "{requests} FUSE requests"
        );
    }
}

/// Three mounts change and look at few names. Returns how many replies were outdated, and how many cost no query.
async fn outdated(seed: u64, ignores_leases: bool) -> (u64, u64) {
    let cluster = Cluster::new();
    cluster.ignores_leases.store(ignores_leases, Ordering::Relaxed);
    let _journal = cluster.delegate();
    let clients = [cluster.client(), cluster.client(), cluster.client()];
    for dir in ["d", "d/e", "d/e/0", "d/e/1", "d/e/2"] {
        clients[1].mkdir(dir).await.unwrap();
    }
    let (mut rng, mut truth, mut counts) = (Random::new(seed), BTreeMap::<String, Ino>::new(), (0, 0));
    for _ in 0..600 {
        let client = &clients[rng.below(3)];
        let [x, y] = [(); 2].map(|()| format!("d/e/{}/{}", rng.below(3), rng.below(3)));
        match rng.below(40) {
            0 | 1 => drop(client.put(&x, b"").await.map(|ino| truth.insert(x, ino))),
            2 if client.unlink(&x).await.is_ok() => drop(truth.remove(&x)),
            3 if client.rename(&x, &y, RenameMode::Replace).await.is_ok() => {
                let moved = truth.remove(&x);
                truth.extend(moved.map(|ino| (y, ino)));
            }
            4 => drop(client.list(&x[..5]).await),
            5 => cluster.clock.advance_ms(rng.next() % (2 * LEASE_MS)),
            6 => cluster.clock.advance_ms(rng.next() % 20_000),
            _ => {
                client.rpcs();
                let found = client.walk(&x).await.ok().map(|attr| attr.ino);
                counts.0 += u64::from(found != truth.get(&x).copied());
                counts.1 += u64::from(client.rpcs() == 0);
            }
        }
    }
    counts
}

/// Checks: PROTOCOL 53; SEMANTICS exact-names.
#[tokio::test(start_paused = true)]
async fn mounts_never_show_an_outdated_name() {
    let (mut free, mut injected) = (0, 0);
    for seed in seeds(20) {
        let (wrong, unasked) = ends(outdated(seed, false)).await;
        assert_eq!(
            wrong, 0,
            "seed {seed}; replay: FUSEFS_SEED={seed} cargo test -p fusefs-fuse-client --test it outdated_name"
        );
        free += unasked;
        injected += ends(outdated(seed, true)).await.0;
    }
    assert!(free > 20, "only {free} paths were found without a question");
    assert!(injected > 0, "changes that wait for no lease are not noticed");
}

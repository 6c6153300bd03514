//! Mounts end in every way and are made again at once, here or elsewhere, with and without the store.

use super::seed;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    remount::{Remounts, compare},
    replay::{Rng, nemesis::pause, proxy::GateMode},
    stack::eventually,
};
use fusefs_mount_host::{dirs, point::Unmounter};
use std::{collections::BTreeMap, time::Duration};

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const SOON: Duration = Duration::from_secs(20);

/// Rounds: `FUSEFS_REPLAY_REMOUNTS`.
fn rounds() -> u8 {
    std::env::var("FUSEFS_REPLAY_REMOUNTS").ok().and_then(|v| v.parse().ok()).unwrap_or(6)
}

/// How a round ends (0 = killed, 1 = unmounted, 2 = unmounted and killed meanwhile), whether the store is back before
/// that, and whether the next mount has another place. Six rounds have each end with and without the store, and twelve
/// have all combinations. The fifth is the everyday one: an unmount with the store, then a mount at the same place.
fn way(round: u8) -> (usize, bool, bool) {
    let n = usize::from(round) - 1;
    (n % 3, n / 3 % 2 == 1, (n + n / 6) % 2 == 1)
}

/// Checks: SEMANTICS journal-replay.
pub fn remounts_at_once_lose_nothing() -> Result<()> {
    let seed = seed(301);
    println!("seed {seed}");
    let mut rng = Rng::new(seed, 1);
    let mut all = Remounts::start(&["work"])?;
    let points = [all.point("one")?, all.point("two")?];
    let moved = all.stack.tmp().join("moved").display().to_string();
    let mut want = BTreeMap::<&str, u8>::new();
    let mut place = rng.below(4); // one bit for the mount point, one for the state directory
    for round in 1..=rounds() {
        let (end, with_store, moves) = way(round);
        let point = &points[(place & 1) as usize];
        let state: &[&str] = if place > 1 { &["--state-dir", &moved] } else { &[] };
        let options = [&["--close-timeout", "1"], state].concat();
        // The store comes back while the mount waits for it, or was there all the time.
        let said = std::thread::scope(|scope| {
            let mounting = scope.spawn(|| all.mount("work", point, &options));
            pause(Duration::from_millis(rng.below(400)));
            all.gate.set(GateMode::Open);
            mounting.join().unwrap_or_else(|_| Err(anyhow::anyhow!("a panic")))
        });
        let said = said.with_context(|| format!("round {round}"))?;
        for (name, of) in &want {
            compare(point, &[name], *of).with_context(|| format!("seed {seed}, round {round}, since {of}: {said}"))?;
        }
        let first = rng.below(4) as usize;
        let names = &NAMES[first..first + 3];
        let files = all.write_open(point, names, round)?;
        want.extend(names.iter().map(|n| (*n, round)));
        if with_store {
            all.gate.set(GateMode::Open);
        }
        println!("round {round}: {} {state:?}, end {end}, with the store: {with_store}", point.display());
        if end > 0 {
            drop(files); // closes fail after a second without the store, and their data stays
            eventually(SOON, || Ok(Unmounter::new(point).unmount().is_ok()))?;
        }
        if end != 1 {
            all.kill(point)?; // while it serves, or while it ends
        }
        if moves {
            place ^= rng.between(1, 4); // another mount point, another state directory, or both
        }
    }
    all.gate.set(GateMode::Open);
    all.mount("work", &points[0], &[])?;
    for (name, of) in &want {
        compare(&points[0], &[name], *of).with_context(|| format!("seed {seed}, at the end, since {of}"))?;
    }
    ensure!(dirs::find(&points[0]).len() == 1);
    Ok(())
}

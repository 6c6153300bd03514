//! Breaks one random network link after the other while a test does something else.

use super::{Rng, nemesis::pause, now_ns};
use crate::{
    stack::Stack,
    wires::{End, Network, Wire, Wires, server},
};
use anyhow::{Context, Result, anyhow, ensure};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread::JoinHandle,
    time::Duration,
};

/// How long a cut lasts: shorter than the 30 s after which a close fails. Without the only metanode no new client can
/// serve, either.
const CUT_MS: (u64, u64) = (1_000, 6_000);
/// Time between two cuts: calls that waited for the first get on, so that none waits for many, and kills go on.
const WHOLE_MS: (u64, u64) = (4_000, 8_000);
/// Time between two looks whether the storm is over.
const LOOK: Duration = Duration::from_millis(50);
/// The end of a run waits for at most this long until a cut has lost a packet.
const FELT: Duration = Duration::from_secs(60);
/// Stream of the seed's numbers.
const STREAM: u64 = 0x5707;

#[derive(Default)]
struct StormCounts {
    over: AtomicBool,
    cuts: AtomicU64,
    /// Cuts that lost packets.
    felt: AtomicU64,
    packets: AtomicU64,
}

/// Breaks links until it is ended or dropped.
pub struct Storm(Option<(JoinHandle<Result<()>>, Arc<StormCounts>)>);

impl Storm {
    /// Blocks what mounts, or all processes, send to any server of the deployment, and that server's replies.
    /// Without a network of the test's own it blocks nothing, and prints that.
    pub fn start(stack: &Stack, seed: u64) -> Result<Storm> {
        let Some(network) = Network::here() else {
            println!("no wires are cut: a network of the test's own needs root");
            return Ok(Storm(None));
        };
        let (wires, counts) = (Wires::new(network, &stack.dir, &stack.store)?, Arc::<StormCounts>::default());
        let of = |s: End| [(End::Everybody, s), (End::Clients, s), (s, End::Everybody)];
        let all: Vec<Wire> = wires.servers().into_iter().flat_map(of).collect();
        let shared = counts.clone();
        let thread = std::thread::spawn(move || cut(&wires, &all, Rng::new(seed, STREAM), &shared));
        Ok(Storm(Some((thread, counts))))
    }

    /// Ends the storm and prints what it did. A run in which no cut lost a packet proves nothing and fails.
    pub fn end(mut self) -> Result<()> {
        let Some((_, counts)) = &self.0 else { return Ok(()) };
        let (start, counts) = (now_ns(), counts.clone());
        while counts.felt.load(SeqCst) == 0 && self.works() && now_ns() - start < FELT.as_nanos() as u64 {
            pause(LOOK);
        }
        self.stop()?;
        let [cuts, felt, packets] = [&counts.cuts, &counts.felt, &counts.packets].map(|n| n.load(SeqCst));
        println!("{cuts} wires cut one after the other; {felt} of the cuts lost packets, {packets} in all");
        ensure!(felt > 0, "no cut lost a packet: this run proves nothing about wires");
        Ok(())
    }

    fn works(&self) -> bool {
        self.0.as_ref().is_some_and(|(thread, _)| !thread.is_finished())
    }

    fn stop(&mut self) -> Result<()> {
        let Some((thread, counts)) = self.0.take() else { return Ok(()) };
        counts.over.store(true, SeqCst);
        thread.join().map_err(|_| anyhow!("a panic"))?.context("cutting wires")
    }
}

impl Drop for Storm {
    fn drop(&mut self) {
        if let Err(e) = self.stop() {
            println!("{e:#}");
        }
    }
}

fn cut(wires: &Wires, all: &[Wire], mut rng: Rng, counts: &StormCounts) -> Result<()> {
    let wait = |ms: u64| {
        let end = now_ns() + ms * 1_000_000;
        while now_ns() < end && !counts.over.load(SeqCst) {
            pause(LOOK);
        }
    };
    let mut last: Option<End> = None;
    while !counts.over.load(SeqCst) {
        // Never the same server twice in a row: TCP may wait for longer than the pause before it tries again.
        let others: Vec<Wire> = all.iter().copied().filter(|wire| Some(server(*wire)) != last).collect();
        let wire = others[rng.below(others.len() as u64) as usize];
        last = Some(server(wire));
        let (cut, ms) = (wires.cut(&[wire])?, rng.between(CUT_MS.0, CUT_MS.1));
        wait(ms);
        let lost = cut.lost()?;
        drop(cut);
        counts.cuts.fetch_add(1, SeqCst);
        counts.felt.fetch_add(u64::from(lost > 0), SeqCst);
        counts.packets.fetch_add(lost, SeqCst);
        wait(rng.between(WHOLE_MS.0, WHOLE_MS.1));
    }
    Ok(())
}

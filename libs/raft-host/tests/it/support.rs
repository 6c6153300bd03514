//! A machine that keeps its commands, a clock and random numbers for the tests.

use bytes::Bytes;
use fusefs_raft_host::{Changes, Frozen, LogPos, Machine, Stop};
use fusefs_types::{Clock, Rng};
use std::{
    io::{self, Read, Write},
    sync::atomic::{AtomicU64, Ordering},
};

/// While it is set, a checkpoint with the command "large" does not finish loading.
pub static LARGE_LOADS_WAIT: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);

/// Keeps every command in order: enough to see loss, repetition and order.
#[derive(Clone, Default)]
pub struct Journal {
    pub entries: Vec<(LogPos, Vec<u8>)>,
}

impl Journal {
    fn behind(&self, index: u64) -> impl Iterator<Item = &(LogPos, Vec<u8>)> {
        self.entries.iter().filter(move |(at, _)| at.index > index)
    }
}

impl Machine for Journal {
    type Reply = u64;

    fn apply(&mut self, at: LogPos, payload: &Bytes) -> Result<u64, Stop> {
        if payload == "stop" {
            return Err(Stop("asked to".into()));
        }
        if payload == "slow" {
            std::thread::park_timeout(std::time::Duration::from_millis(5));
        }
        self.entries.push((at, payload.to_vec()));
        Ok(self.entries.len() as u64)
    }

    fn transient_bytes(&self) -> u64 {
        let payloads = self.entries.iter().rev().map(|(_, payload)| payload);
        payloads.take_while(|payload| payload.starts_with(b"transient")).map(|payload| payload.len() as u64).sum()
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(self.clone())
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut all = Vec::new();
        from.read_to_end(&mut all)?;
        self.entries.clear();
        let mut rest = &all[..];
        while !rest.is_empty() {
            let word = |i: usize| u64::from_le_bytes(rest[i * 8..i * 8 + 8].try_into().unwrap());
            let (term, index, n, len) = (word(0), word(1), word(2) as u32, word(3) as usize);
            self.entries.push((LogPos { term, index, n }, rest[32..32 + len].to_vec()));
            rest = &rest[32 + len..];
        }
        let is_large = self.entries.iter().any(|(_, payload)| payload == b"large");
        while is_large && LARGE_LOADS_WAIT.load(Ordering::Relaxed) {
            std::thread::park_timeout(std::time::Duration::from_millis(5));
        }
        Ok(())
    }
}

impl Frozen for Journal {
    fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        self.write_changes(0, out)
    }

    fn changes(&self) -> Option<&dyn Changes> {
        Some(self)
    }
}

impl Changes for Journal {
    fn bytes(&self, since: u64) -> (u64, u64) {
        let behind = |index| self.behind(index).map(|(_, payload)| 32 + payload.len() as u64).sum();
        (behind(since), behind(0))
    }

    fn write_changes(&self, since: u64, out: &mut dyn Write) -> io::Result<()> {
        for (at, payload) in self.behind(since) {
            for word in [at.term, at.index, u64::from(at.n), payload.len() as u64] {
                out.write_all(&word.to_le_bytes())?;
            }
            out.write_all(payload)?;
        }
        Ok(())
    }
}

/// Follows tokio's clock, which the simulated tests pause.
pub struct TestClock(tokio::time::Instant);

impl TestClock {
    pub fn new() -> Self {
        TestClock(tokio::time::Instant::now())
    }
}

impl Clock for TestClock {
    fn wall_ns(&self) -> u64 {
        1_700_000_000_000_000_000
    }
    fn boot_ns(&self) -> u64 {
        1 + self.0.elapsed().as_nanos() as u64
    }
}

/// splitmix64.
pub struct TestRng(AtomicU64);

impl TestRng {
    pub fn new(seed: u64) -> Self {
        TestRng(AtomicU64::new(seed))
    }
}

impl Rng for TestRng {
    fn next_u64(&self) -> u64 {
        let mut z = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

//! The first line of `fusefs status` and of the masters' page: is the data safe, what happens to it, and until when?
//! Its tests are beside the command: `cli/src/cmd/verdict_tests.rs`.

use super::{ClusterInfo, VolumeRecord};
use crate::problems::{LEADERLESS, OPERATIONS_WAIT, lasting};

/// Volumes that the sentence names; the others are counted.
const NAMES_MAX: usize = 3;

/// How the cluster is, in a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// There is nothing to do.
    Well,
    /// Applications go on, and operators should read why this is not [`Condition::Well`].
    Weaker,
    /// Applications wait.
    Waiting,
}

/// The verdict on the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// In a word, for programs.
    pub condition: Condition,
    /// In one sentence.
    pub sentence: String,
}

impl ClusterInfo {
    /// Judges what the masters know.
    pub fn verdict(&self) -> Verdict {
        let volumes = |wanted: fn(&VolumeRecord) -> bool| -> Vec<&str> {
            self.volumes.iter().filter(|v| wanted(v)).map(|v| v.name.as_str()).collect()
        };
        // A partition works as long as a majority of its replicas is up.
        let stopped = volumes(|v| v.missing > 0 && v.replicas.saturating_sub(v.missing) <= v.replicas / 2);
        let weaker = volumes(|v| v.missing > 0);
        let single = volumes(|v| v.replicas == 1);
        let waits = |v: &&VolumeRecord| self.problems.iter().any(|p| p.key == LEADERLESS && p.subject == v.name);
        let unled: Vec<&str> = self.volumes.iter().filter(waits).map(|v| v.name.as_str()).collect();
        let (condition, data) = if !stopped.is_empty() {
            (
                Condition::Waiting,
                format!("I/O is blocked in {}: start the metanodes that are DOWN", some_names(&stopped)),
            )
        } else if !unled.is_empty() {
            (Condition::Waiting, format!("I/O is blocked in {}: a partition has no leader", some_names(&unled)))
        } else if self.faults.iter().any(|f| f.fault.key == OPERATIONS_WAIT) {
            (Condition::Waiting, format!("Applications wait (problems: {})", self.problems.len()))
        } else if !weaker.is_empty() {
            let repair = if self.moves.is_empty() { "; no rebuild has begun yet" } else { "" };
            let text =
                format!("Data is safe, with fewer replicas than it should have in {}{repair}", some_names(&weaker));
            (Condition::Weaker, text)
        } else if !self.problems.is_empty() {
            let text = format!("All replicas are up, but not all is well (problems: {})", self.problems.len());
            (Condition::Weaker, text)
        } else if !single.is_empty() {
            let only = some_names(&single);
            let text = format!("All is well, but a lost disk would lose data: there is only one replica of {only}");
            (Condition::Weaker, text)
        } else if self.volumes.is_empty() {
            (Condition::Well, "All is well, and there is no volume yet".to_owned())
        } else {
            (Condition::Well, "Data is safe: all replicas are up".to_owned())
        };
        Verdict { condition, sentence: format!("{data}{}.", happens(self)) }
    }
}

/// The first few of these names, and the number of the others.
pub fn some_names(volumes: &[&str]) -> String {
    let named = volumes.iter().take(NAMES_MAX).copied().collect::<Vec<_>>().join(", ");
    match volumes.len().saturating_sub(NAMES_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// What is under way, and for how long; empty = nothing.
fn happens(info: &ClusterInfo) -> String {
    if info.moves.is_empty() {
        return match info.removals.len() {
            0 => String::new(),
            n => format!("; the objects of deleted volumes are being removed ({n})"),
        };
    }
    let moving = match info.moves.len() {
        1 => "1 replica is".to_owned(),
        n => format!("{n} replicas are"),
    };
    // Those that have not begun to be copied do not say how long they take.
    let left = match info.moves.iter().map(|m| m.left_s).max() {
        None | Some(0) => "for a time that is not known yet".to_owned(),
        Some(seconds) => format!("for about {}", lasting(seconds.saturating_mul(1000))),
    };
    let drained = info.nodes.iter().filter(|n| n.duty.is_some());
    let waiting = drained.map(|n| {
        let begun = info.moves.iter().filter(|m| m.from == n.record.addr).count() as u64;
        u64::from(n.replicas).saturating_sub(begun)
    });
    let follow = match waiting.sum::<u64>() {
        0 => String::new(),
        n => format!(", and {n} more will follow"),
    };
    format!("; {moving} being rebuilt or moved, {left}{follow}")
}

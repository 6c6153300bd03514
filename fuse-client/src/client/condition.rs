//! Stores what the mount waits for with keeper and supervisor, for `fusefs status` while no master responds.

use super::connections::ProcessConnections;
use fusefs_mount_host::{condition::encode, items::names};
use fusefs_types::problems::{Fault, Problems};
use nix::poll::PollTimeout;
use std::sync::Arc;

/// Between two looks; the client leaves the list when it has changed since the last one.
const LOOK_MS: u16 = 1_000;

/// In a thread of its own, because keeper and supervisor may be stopped. It lives as long as the process.
pub(super) fn report(processes: Arc<ProcessConnections>, problems: Problems) {
    let started = std::thread::Builder::new().name("condition".into()).spawn(move || {
        let mut left: Option<Vec<Fault>> = None;
        loop {
            let faults = problems.list();
            let changed = left.as_deref().is_none_or(|left| !same(left, &faults));
            if changed && processes.leave(names::CONDITION, encode(&faults)) {
                left = Some(faults);
            }
            let _ = nix::poll::poll(&mut [], PollTimeout::from(LOOK_MS)); // a pause: nothing tells of a fault
        }
    });
    if let Err(error) = started {
        tracing::warn!(%error, "`fusefs status` will not know what this mount waits for while no master answers");
    }
}

/// Whether both lists say the same, apart from the ages.
fn same(a: &[Fault], b: &[Fault]) -> bool {
    let says = |(a, b): (&Fault, &Fault)| (&a.key, &a.subject, &a.text) == (&b.key, &b.subject, &b.text);
    a.len() == b.len() && a.iter().zip(b).all(says)
}

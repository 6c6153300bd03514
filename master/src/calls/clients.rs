//! What is wrong with clients, for `fusefs status` and the metrics: the faults that they report, and silent clients.

use crate::{
    core::Leading,
    memory::{
        Memory, Unheard,
        clients::{MORE, OTHERS, SILENT, one_line},
    },
};
use fusefs_cluster_state::{ClusterState, record::Session};
use fusefs_types::{
    cluster::{Fault, NodeFault, eviction::Contended},
    problems::{EDGE_METANODE, SHARED_MEMORY, lasting},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
};

/// Most lines about clients in the cluster info.
const LINES_MAX: usize = 64;
/// Most kinds of faults in the metrics: clients choose the names.
const KINDS_MAX: usize = 32;
/// Kind: faults of the object store that the client's volume uses. Clients do not say which one that is.
const STORE: &str = "store";

/// A fault and the client that has it, by its name.
type ClientFault = (String, Fault);

impl Leading<'_> {
    /// Faults of all clients now. A new leading master has not heard from any client yet: it waits for a lease before
    /// it calls one silent.
    pub(super) fn client_faults<'s>(
        &self,
        s: &'s ClusterState,
        memory: &Memory,
        now: u64,
    ) -> Vec<(&'s Session, Fault)> {
        let lease_ms = self.settings.lease_ms;
        let silent = |id| memory.silent_ms(id, now) > self.settings.node_silent_ms;
        let dead: BTreeSet<&str> = s.nodes().filter(|n| silent(n.id)).map(|n| n.addr.as_str()).collect();
        let of = |x: &Session| match memory.idle_ms(x.id, now) {
            idle if s.suspended().contains(&x.id) => vec![suspension(x, idle)],
            idle if idle > lease_ms => {
                vec![blocking(s, x, memory, now).unwrap_or_else(|| self.silence(x, memory, now))]
            }
            _ => {
                // The client with the oldest fault speaks for all, so no fault may be older than its session.
                let age_ms = self.now_ns().saturating_sub(x.opened_ns) / 1_000_000;
                let mut faults = memory.clients.of(x.id, now, lease_ms);
                faults.iter_mut().for_each(|f| f.for_ms = f.for_ms.min(age_ms));
                faults
            }
        };
        let mut all = Vec::new();
        for x in s.sessions().filter(|x| x.ending.is_none()) {
            for mut fault in of(x) {
                if fault.key == EDGE_METANODE && dead.contains(fault.subject.as_str()) {
                    continue; // a dead metanode cannot be reached: the info says that once
                }
                if fault.key == STORE
                    && let Some(store) = s.volume(x.volume).and_then(|v| s.store(v.store))
                {
                    fault.subject = format!("store {}, {}", store.name, fault.subject);
                }
                if fault.key == SHARED_MEMORY
                    && let Some(holder) = fault.subject.parse().ok().and_then(|id| s.session(id))
                {
                    fault.text = format!("is locked out by {}: it {}", one_line(&holder.client), fault.text);
                }
                all.push((x, fault));
            }
        }
        all
    }

    fn silence(&self, x: &Session, memory: &Memory, now: u64) -> Fault {
        let left = lasting(self.settings.session_ttl_ms.saturating_sub(memory.counted_silence_ms(x.id, now)));
        let stays = match memory.unheard(x.id) {
            None => format!("until it is back, at most {left} more"),
            Some(Unheard::Metanodes) => "without a limit while the masters hear no majority of the metanodes".into(),
            Some(Unheard::Partition(p)) => format!("without a limit while the masters hear no leader of partition {p}"),
        };
        let text = format!(
            "unresponsive; its session, with locks and open files, stays {stays}. If it is gone permanently: fusefs \
             session end {}",
            x.id
        );
        Fault { key: SILENT.into(), subject: String::new(), text, for_ms: memory.idle_ms(x.id, now), job: None }
    }

    /// For the cluster info: what many clients have is one line.
    pub(super) fn client_lines(&self, s: &ClusterState, memory: &Memory, now: u64) -> Vec<NodeFault> {
        joined(self.client_faults(s, memory, now).into_iter().map(|(x, fault)| (one_line(&x.client), fault)).collect())
    }

    /// Number of faults by kind, for metrics.
    pub(crate) fn client_fault_counts(&self) -> BTreeMap<String, u64> {
        let memory = self.memory.lock();
        let now = self.clock.boot_ns();
        let mut counts = BTreeMap::new();
        self.view(|s| {
            for (_, fault) in self.client_faults(s, &memory, now) {
                let fits = counts.len() < KINDS_MAX || counts.contains_key(&fault.key);
                *counts.entry(if fits { fault.key } else { OTHERS.into() }).or_default() += 1;
            }
        });
        counts
    }
}

fn suspension(x: &Session, for_ms: u64) -> Fault {
    let text = format!(
        "suspended, because its access token was revoked. Put a valid token into its token file, or free its locks: \
         fusefs session end {} --force",
        x.id
    );
    Fault { key: "suspended".into(), subject: String::new(), text, for_ms, job: None }
}

/// The fault of a silent session that others wait for.
fn blocking(s: &ClusterState, x: &Session, memory: &Memory, now: u64) -> Option<Fault> {
    let what = match memory.contended(x.id, now)? {
        Contended::Directory => "directory",
        Contended::Lock => "lock or imported file",
    };
    let outlook = match s.evict_after_s(x.volume).map(|seconds| seconds * 1000) {
        None => format!("`fusefs volume set {} --evict-after 60s` ends such waits", s.volume(x.volume)?.spec.name),
        Some(ms) => match memory.spared_ms(x.id, ms, now) {
            Some(spared_ms) => format!("its machine is alive, which delays --evict-after to {}", lasting(spared_ms)),
            None => format!("--evict-after ends its session after {}", lasting(ms)),
        },
    };
    let (id, for_ms) = (x.id, memory.idle_ms(x.id, now));
    let text = format!(
        "unresponsive, and another mount waits for its {what}; {outlook}. If it is gone permanently: fusefs \
         session end {id}"
    );
    Some(Fault { key: SILENT.into(), subject: format!("session {id}"), text, for_ms, job: None })
}

/// Joins faults of the same kind and subject, however each client puts them. Without a subject their texts must be the
/// same, except for [`SILENT`], whose text this master writes. The client with the oldest fault speaks for all. The
/// faults of most clients come first.
fn joined(all: Vec<ClientFault>) -> Vec<NodeFault> {
    let mut matters: BTreeMap<(String, String, String), (usize, ClientFault)> = BTreeMap::new();
    for (name, fault) in all {
        let named = !fault.subject.is_empty() || fault.key == SILENT;
        let text = if named { String::new() } else { fault.text.clone() };
        match matters.entry((fault.key.clone(), fault.subject.clone(), text)) {
            Entry::Vacant(matter) => {
                matter.insert((1, (name, fault)));
            }
            Entry::Occupied(mut matter) => {
                let (count, first) = matter.get_mut();
                *count += 1;
                if fault.for_ms > first.1.for_ms {
                    *first = (name, fault);
                }
            }
        }
    }
    let mut matters: Vec<_> = matters.into_values().collect();
    matters.sort_by_key(|(count, _)| Reverse(*count));
    let rest = matters.split_off(matters.len().min(LINES_MAX));
    let named = |(count, (name, fault)): (usize, ClientFault)| match count {
        1 => NodeFault { who: format!("client {name}"), fault },
        n => NodeFault { who: format!("{n} clients, first {name}"), fault },
    };
    let mut lines: Vec<NodeFault> = matters.into_iter().map(named).collect();
    if let Some(for_ms) = rest.iter().map(|(_, (_, fault))| fault.for_ms).max() {
        let text = format!("{} more faults of clients", rest.len());
        let fault = Fault { key: MORE.into(), subject: String::new(), text, for_ms, job: None };
        lines.push(NodeFault { who: "clients".into(), fault });
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_a_few_lines() {
        let fault = |n: u32| {
            let subject = format!("partition {}", n % 500);
            Fault { key: "waits".into(), subject, text: "it waits".into(), for_ms: 0, job: None }
        };
        let lines = joined((0..10_000).map(|n| (format!("c{n}"), fault(n))).collect());
        assert_eq!(lines.len(), LINES_MAX + 1);
        assert_eq!(lines[0].who, "20 clients, first c0");
        assert_eq!(lines[LINES_MAX].fault.text, "436 more faults of clients");
    }
}

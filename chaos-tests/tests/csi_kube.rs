//! The CSI driver on a real Kubernetes cluster: volumes, verified I/O in pods, and kills of every part under them.
//!
//! `scripts/kube-smoke` runs it; `chaos-tests/src/kube/mod.rs` describes the environment. Without a cluster it says
//! what is missing and fails.

// The processes of a real cluster run in real time, and no event tells what they do.
#![allow(clippy::disallowed_methods)]

#[path = "kube/around.rs"]
mod around;
#[path = "kube/crowd.rs"]
mod crowd;
#[path = "kube/drain.rs"]
mod drain;
#[path = "kube/foreign.rs"]
mod foreign;
#[path = "kube/full.rs"]
mod full;
#[path = "kube/growth.rs"]
mod growth;
#[path = "kube/heavy.rs"]
mod heavy;
#[path = "kube/nodes.rs"]
mod nodes;
#[path = "kube/secrets.rs"]
mod secrets;
#[path = "kube/series.rs"]
mod series;
#[path = "kube/servers.rs"]
mod servers;
#[path = "kube/smoke.rs"]
mod smoke;
#[path = "kube/suite.rs"]
mod suite;

fn main() -> std::process::ExitCode {
    suite::main()
}

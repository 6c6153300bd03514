//! The CSI driver: volumes of fusefs for orchestrators such as Kubernetes.
//!
//! [`Identity`](fusefs_proto::csi::identity_server::Identity) and
//! [`Controller`](fusefs_proto::csi::controller_server::Controller) run anywhere and speak to the masters through the
//! trait [`Cluster`]; the node service runs on each node and mounts through a runtime. Everything that arrives over the
//! socket is treated as malicious until it was parsed into a type of [`valid`].

pub mod cluster;
pub mod controller;
pub mod fault;
pub mod identity;
pub mod inflight;
#[cfg(all(feature = "kube", target_os = "linux"))]
pub mod kube;
mod limits;
pub mod metrics;
#[cfg(target_os = "linux")]
pub mod node;
mod panics;
mod reply;
#[cfg(target_os = "linux")]
pub mod runtime;
pub mod server;
pub mod step;
pub mod valid;

pub use cluster::{Cluster, Masters};
pub use controller::Controller;
pub use fault::{CsiResult, Fault};
pub use identity::PluginIdentity;
pub use inflight::{Busy, Inflight};
pub use metrics::{Metrics, Source};
pub use reply::reply;
pub use server::{CsiEndpoint, Plugin, ServeError};

/// Name of the driver: that of the CSIDriver object, and the provisioner of StorageClasses.
pub const DRIVER_NAME: &str = "csi.fusefs.io";

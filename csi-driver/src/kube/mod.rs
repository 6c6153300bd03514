//! Kubernetes: a pod for each publication, events, and what the API server knows about attached volumes.
//!
//! [`pod`] says what a fuse pod is, [`plan`] what has to happen (pure functions over publications and pods),
//! [`reconcile`] does it in the one controller that [`election`] chooses, [`finder`] tells the node plugin where a pod
//! is, [`collect`] finds volumes whose claims are gone, [`shortage`] tells claims that replicas are missing. I/O needs
//! nothing of this: while the API server is away, running mounts go on.

pub mod api;
pub mod attachments;
mod ca_map;
pub mod cache;
pub mod collect;
mod counts;
pub mod election;
pub mod events;
pub mod exits;
pub mod finder;
pub mod names;
pub mod orphans;
pub mod pacing;
pub mod plan;
pub mod pod;
pub mod reconcile;
pub mod review;
pub mod shortage;
pub mod skipped;
mod world;

pub use ::kube::Client;
pub use api::{ApiError, ApiResult, KubePods, Pods, connect, connect_with, most_pods};
pub use attachments::{Attachment, Attachments};
pub use ca_map::CaMap;
pub use collect::Collector;
pub use counts::PodCounts;
pub use election::Election;
pub use events::KubeEvents;
pub use finder::{FoundPod, KubePodFinder};
pub use names::pod_name;
pub use orphans::{Inventory, KubeInstallation, Origin};
pub use pod::{PodSettings, PodUser, Seat, fuse_pod};
pub use reconcile::FusePods;
pub use review::TokenReviews;
pub use shortage::ShortageWatch;

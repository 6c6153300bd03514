//! Tests on a real Kubernetes cluster, of which they know KUBECONFIG and image references only. They apply the chart,
//! let pods write verified data, and kill processes on the nodes through an agent pod per node.
//!
//! | environment | |
//! |---|---|
//! | `KUBECONFIG` | the cluster; two or more Ready nodes |
//! | `FUSEFS_KUBE_IMAGE` | image with `fusefs`, `chown` and `touch`, which the nodes have or can pull |
//! | `FUSEFS_KUBE_IMAGE_NEXT` | another such image, for rolling upgrades; default: the same with tag `TAG-next` |
//! | `FUSEFS_KUBE_TOOLBOX` | image with bash, coreutils, sed, ps and nsenter |
//! | `FUSEFS_KUBE_S3_IMAGE` | image whose entry point is versitygw |
//! | `FUSEFS_KUBECTL`, `FUSEFS_HELM` | programs; default: from PATH, helm also from target/tools/bin |
//! | `FUSEFS_KUBE_CHART`, `FUSEFS_KUBE_VALUES` | chart to render; one more file with values |
//! | `FUSEFS_KUBE_CHART_NEXT` | chart after an upgrade; default: the same |
//! | `FUSEFS_KUBE_RUNTIME` | `pod` (default) or `mountd` |
//! | `FUSEFS_KUBE_FULL=1`, `FUSEFS_KUBE_KEEP=1` | everything instead of the smoke; leave the release for the next run |
//! | `FUSEFS_KUBE_ONLY` | only faults with this text in their names: `deletion of metanode`, `drain\|cordoned` |
//! | `FUSEFS_KUBE_TLS=1` | TLS with certificate files; not with `FUSEFS_KUBE_KEEP`, as each run has its own authority |
//! | `FUSEFS_KUBE_BACK_SECONDS` | take an upgrade back, too; masters allow that for so long (`level_after_ms`) |
//!
//! How much the larger steps do:
//!
//! | environment | default | |
//! |---|--:|---|
//! | `FUSEFS_KUBE_ROUNDS` | 1 | how often each server is deleted |
//! | `FUSEFS_KUBE_CLAIMS` | 40 | claims at once |
//! | `FUSEFS_KUBE_MORE_CLAIMS` | 0 | the same again with so many, such as 200; with everything only |
//! | `FUSEFS_KUBE_CHURN_SECONDS` | 600 | create and unlink after a power cut of everything |
//! | `FUSEFS_KUBE_LARGE_MIB`, `FUSEFS_KUBE_SMALL_FILES` | 8192, 200000 | one large file, many small ones |
//!
//! Commands for what nothing inside the cluster can do to it. `{node}` is the name of a node. A step without its
//! command is left out, and says so.
//!
//! | environment | |
//! |---|---|
//! | `FUSEFS_KUBE_NODE_REBOOT` | cuts a node's power and starts it again |
//! | `FUSEFS_KUBE_NODE_OFF`, `FUSEFS_KUBE_NODE_ON` | cuts a node's power; starts it again |
//! | `FUSEFS_KUBE_BLACKOUT` | cuts the power of all nodes and of the control plane at once, and starts them again |
//! | `FUSEFS_KUBE_API_OFF`, `FUSEFS_KUBE_API_ON` | stops the API server; starts it again |
//! | `FUSEFS_KUBE_ETCD_OFF`, `FUSEFS_KUBE_ETCD_ON` | the same for etcd; without them the API server is away alone |
//! | `FUSEFS_KUBE_NODE_SHELL` | runs the script on its standard input on a node, as root: `ssh {node} sudo bash` |

// A real cluster runs in real time, and only polling shows when it has done something.
#![allow(clippy::disallowed_methods)]

pub mod agent;
pub mod apps;
pub mod autoscaler;
pub mod cluster;
pub mod deploy;
pub mod moving;
pub mod outside;
pub mod table;

pub use agent::{Agent, NodePart, NodeProcess};
pub use apps::{App, AppJob, Mark, Use};
pub use cluster::{KubeCluster, KubeSettings};
pub use deploy::Release;
pub use moving::MovingSet;
pub use outside::OutsideCommand;
pub use table::Table;

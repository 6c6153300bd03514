//! The single port of a master or metanode: accepting connections, admission control, `/healthz`, the audit log, the
//! mode of the data directory, and watching the token and TLS files.
//!
//! [`connections`] accepts and [`Admission::serve`] serves. The handlers are passed in ([`CallServices`]), so this
//! crate does not depend on raft and compiles in parallel with it.

mod admission;
mod audit;
mod data_dir;
mod health;
mod listen;
mod networking_files;
mod peer_auth;
mod token_file;
mod unknown;

pub use admission::{Admission, CONNECTION_WINDOW, CallServices, Operations, Peers, STREAM_WINDOW};
pub use audit::{Audit, AuditEntry, AuditedCall, is_by_hand};
pub use data_dir::{is_unused, make_private};
pub use health::{gets_on, progress};
pub use listen::{Connections, connections};
pub use networking_files::watch_networking;
pub use peer_auth::{CREDENTIAL_METADATA, admit_peer, may_log_refusal};
pub use token_file::{follow_token_file, is_token_of};
pub use unknown::unknown_route;

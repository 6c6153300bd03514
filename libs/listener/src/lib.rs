//! The single port of a master or metanode: accepting connections, admission control, `/healthz`, the audit log, and
//! watching the token and TLS files.
//!
//! [`connections`] accepts and [`Door::serve`] serves. The handlers are passed in ([`CallServices`]), so this crate
//! does not depend on raft and compiles in parallel with it.

mod audit;
mod door;
mod health;
mod listen;
mod peer_auth;
mod token_file;
mod unknown;
mod wires_file;

pub use audit::{Audit, AuditEntry, AuditedCall, is_by_hand};
pub use door::{CONNECTION_WINDOW, CallServices, Door, Operations, Peers, STREAM_WINDOW, admitted};
pub use health::{gets_on, progress};
pub use listen::{Connections, connections};
pub use peer_auth::{CREDENTIAL_METADATA, admit_peer, may_log_refusal};
pub use token_file::{follow_token_file, is_token_of};
pub use unknown::unknown_route;
pub use wires_file::watch_wires;

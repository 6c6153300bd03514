//! Directories of a mount: one for its journal, which survives reboots, and one for its sockets, which do not.

mod claim;
pub mod copied;
mod hosted;
pub(crate) mod journal;
mod paths;
pub mod places;
pub(crate) mod protect;
pub mod retention;
mod sizes;
mod sockets;

pub(crate) use claim::claim;
pub use claim::{claim_alone, connect_client, find, left_journals, lies_in, must_wait};
pub use hosted::HostedLinks;
pub use journal::is_empty as is_journal_empty;
pub use paths::{Claim, client_socket, default_state, keeper_socket, state_root, supervisor_socket};
pub(crate) use paths::{Dirs, LOCK, lock, make};
pub use protect::release_point;
pub use sizes::JournalSizes;
pub(crate) use sockets::runtime_roots;

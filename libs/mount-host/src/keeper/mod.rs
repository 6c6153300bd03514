//! The keeper: a tiny process that holds the fds and a few bytes of a mount, so that any other process of the mount may
//! die (PROTOCOL 42). It knows no flags, no policy and no network.

mod channel;
mod heartbeat;
pub mod protocol;
pub mod server;
mod shrink;
mod store;

pub use channel::{Channel, REPLY_MS};
pub use heartbeat::Heartbeat;
pub use store::{KeptItem, Store};

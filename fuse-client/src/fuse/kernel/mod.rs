//! Our own /dev/fuse layer (Linux): every opcode up to ABI 7.45, notifications, and the recovery of requests that a
//! client had read when it died (PROTOCOL 16, 43, 44, 46).
//!
//! A few threads block in read(2) ([`reader`]); each request is decoded ([`decode`]), registered with the vfs, and
//! polled once where it was read ([`run`]): replies from memory go out right there. What has to wait goes on in the
//! runtime and holds a [`reply`] that is sent exactly once.
//!
//! The device may be a duplicate, and the keeper and the supervisor may hold more: so the connection survives the
//! client. Never clone it with FUSE_DEV_IOC_CLONE: requests read through a clone die with it.

mod abi;
mod buffers;
pub mod decode;
mod dispatch;
pub mod dropper;
mod encode;
mod in_flight;
mod init;
mod live;
mod locks;
mod notify;
mod paths;
mod poison;
mod reader;
mod reply;
mod run;
mod server;
mod session;
mod slots;
mod stale;
mod standby;
mod stats;
mod trace;
mod vfs_locks;
mod withheld;

pub use init::{InitOptions, InitRecord, handshake, handshake_in_slots, handshake_with};
pub(crate) use live::Counter;
pub use live::LiveServer;
pub use locks::{KernelLock, Locks};
pub use notify::{Notification, Notifier};
pub use poison::poison;
pub use session::{ServeSettings, Serving, serve};
pub use slots::Recovery;
pub(crate) use stale::drain;
pub use stats::ServeStats;

//! The state of a served connection, which its readers, handlers and waiting tasks share.

use super::abi;
use super::decode::Header;
use super::encode::Root;
use super::in_flight::InFlight;
use super::init::Negotiated;
use super::locks::Locks;
use super::reply::KernelLink;
use super::slots::Slots;
use super::standby::ReaderStandby;
use crate::vfs::Vfs;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// What all threads and tasks of a connection share.
pub(super) struct KernelServer {
    pub vfs: Arc<Vfs>,
    pub runtime: Handle,
    pub root: Root,
    pub generations: super::encode::Generations,
    pub link: Arc<KernelLink>,
    pub negotiated: Negotiated,
    pub slots: Option<Arc<Slots>>,
    pub locks: Option<Arc<dyn Locks>>,
    pub io_timeout: Option<Duration>,
    pub close_timeout: Duration,
    pub interrupt_patience: Duration,
    pub foreign_pids: bool,
    pub in_flight: Arc<InFlight>,
    pub poisoned: CancellationToken,
    pub is_poisoned: AtomicBool,
    /// Requests of the earlier process are still to come: one thread at a time reads and registers.
    pub resuming: AtomicBool,
    pub resume: Mutex<()>,
    pub standby: ReaderStandby,
    /// Threads that still read.
    pub readers_left: AtomicUsize,
    /// Cancelled when the last of them has ended.
    pub ended: CancellationToken,
}

impl KernelServer {
    /// A reader has ended.
    pub(crate) fn reader_ended(&self) {
        if self.readers_left.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.ended.cancel();
        }
    }

    /// The connection has ended (unmounted).
    pub(crate) fn connection_ended(&self) {
        self.link.ended.store(true, Ordering::Release);
    }

    /// Counts a request and tells whether the marker of PROTOCOL 16 was reached with it: everything that an earlier
    /// process left has been read. The caller holds `resume` while `resuming` is set.
    pub(crate) fn count(&self, header: &Header) -> bool {
        if header.unanswered() {
            return false;
        }
        self.link.stats.add(&self.link.stats.requests);
        if header.resent() {
            self.link.stats.add(&self.link.stats.resent);
            return false;
        }
        self.resuming.load(Ordering::Acquire) && header.opcode != abi::op::INIT
    }
}

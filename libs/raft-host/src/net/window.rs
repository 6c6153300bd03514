//! Bounds the log bytes in flight to each peer, over all groups of this node (`docs/design/replication.md`).
//!
//! All groups share one connection to a peer. Without a bound, the groups that are catching up would queue so much on a
//! slow link that no heartbeat gets its reply in time.

use fusefs_types::NodeId;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes of large appends in flight to one peer: 0.2 s at 40 Mbit/s.
const WINDOW_BYTES: usize = 1 << 20;
/// Appends up to this size bypass the window, so that metadata operations do not queue behind file data.
const SMALL_BYTES: usize = 32 << 10;
/// With more windows, the unused ones are dropped: peers come and go.
const IDLE_WINDOWS_MAX: usize = 1024;
/// A link that is slower than this counts as broken.
const SLOWEST_BYTES_PER_S: u64 = 64 << 10;

/// Time that so many bytes take on the slowest supported link.
fn transfer_time(bytes: usize) -> Duration {
    Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / SLOWEST_BYTES_PER_S)
}

struct SendWindow {
    room: Arc<Semaphore>,
    /// All bytes in flight, also those that took no room.
    in_flight: AtomicUsize,
}

/// The send windows of one node.
#[derive(Default)]
pub(crate) struct SendWindows(Mutex<BTreeMap<NodeId, Arc<SendWindow>>>);

/// A message that is in flight, until this is dropped.
pub(super) struct WindowShare {
    /// What the link may need for the message and all that is queued before it.
    pub(super) transfer_time: Duration,
    window: Arc<SendWindow>,
    bytes: usize,
    _room: Option<OwnedSemaphorePermit>,
}

impl WindowShare {
    fn new(window: Arc<SendWindow>, bytes: usize, room: Option<OwnedSemaphorePermit>) -> WindowShare {
        let queued = window.in_flight.fetch_add(bytes, Ordering::Relaxed) + bytes;
        WindowShare { transfer_time: transfer_time(queued), window, bytes, _room: room }
    }
}

impl Drop for WindowShare {
    fn drop(&mut self) {
        self.window.in_flight.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl SendWindows {
    /// Waits until an append of this size may leave. Appends get their turns in the order in which they asked.
    pub(super) async fn reserve(&self, peer: NodeId, bytes: usize) -> WindowShare {
        if bytes <= SMALL_BYTES {
            return self.bypass(peer, bytes);
        }
        let window = self.of(peer);
        let room = Arc::clone(&window.room).acquire_many_owned(bytes.min(WINDOW_BYTES) as u32).await.ok();
        WindowShare::new(window, bytes, room)
    }

    /// Counts a message that leaves at once.
    pub(super) fn bypass(&self, peer: NodeId, bytes: usize) -> WindowShare {
        WindowShare::new(self.of(peer), bytes, None)
    }

    fn of(&self, peer: NodeId) -> Arc<SendWindow> {
        let mut windows = self.0.lock();
        if windows.len() >= IDLE_WINDOWS_MAX && !windows.contains_key(&peer) {
            windows.retain(|_, window| Arc::strong_count(window) > 1);
        }
        let new = || SendWindow { room: Arc::new(Semaphore::new(WINDOW_BYTES)), in_flight: AtomicUsize::new(0) };
        Arc::clone(windows.entry(peer).or_insert_with(|| Arc::new(new())))
    }
}

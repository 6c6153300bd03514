//! Memory for what passes through a mount and is in no cache.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Bytes of one permit.
const UNIT: u64 = 4096;
/// What the body of a request or a response costs while it is in flight, per byte: itself and one copy (what the HTTP
/// client has buffered, the frames that are cut out of a joined body, or the same body when a late read is sent again).
pub(crate) const COPIES: u64 = 2;

/// Room for a number of bytes. Callers that wait for it are served in order.
pub(crate) struct Room {
    free: Semaphore,
    units: u32,
}

impl Room {
    pub fn new(bytes: u64) -> Room {
        let units = u32::try_from(bytes / UNIT).unwrap_or(u32::MAX).max(1);
        Room { free: Semaphore::new(units as usize), units }
    }

    /// Waits until so many bytes are free and takes them until the permit is dropped. More than there is altogether
    /// waits for all of it. (Always Some: the semaphore is never closed.)
    pub async fn take(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        let units = u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX).clamp(1, self.units);
        self.free.acquire_many(units).await.ok()
    }
}

/// Returns the heap's free pages to the kernel. That locks the heap for a while.
#[cfg_attr(all(target_os = "linux", target_env = "gnu"), allow(unsafe_code))]
pub fn release_free_pages() {
    // Other allocators do it by themselves.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: it takes no pointer, is thread-safe, and touches only memory that is free.
    unsafe {
        libc::malloc_trim(0)
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn what_does_not_fit_waits_and_what_never_fits_goes_alone() {
        let room = Room::new(10 * UNIT);
        let first = room.take(6 * UNIT).now_or_never().expect("room");
        assert!(room.take(5 * UNIT).now_or_never().is_none());
        let second = room.take(4 * UNIT - 1).now_or_never().expect("the rest");
        drop((first, second));
        let all = room.take(u64::MAX).now_or_never().expect("alone");
        assert!(room.take(0).now_or_never().is_none());
        drop(all);
        assert!(Room::new(0).take(1).now_or_never().is_some());
    }
}

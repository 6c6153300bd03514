//! Keeps what the kernel's page cache does to reads and writes out of the stored file.
//!
//! No message lowers the kernel's size of a file. After another mount's truncation it stays too large until the kernel
//! asks for attributes or gets a short read, and appends, `sendfile` and mappings ask for none.

use super::{Request, Vfs, handle::Handle};
use bytes::Bytes;
use fusefs_data_path::AppendPart;
use fusefs_types::Ino;
use std::{ops::Range, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};

/// The smallest page of Linux.
const PAGE: u64 = 4096;
/// How long a read beyond the end waits for others that the kernel has sent with it to be seen.
const READ_SPREAD: Duration = Duration::from_millis(20);
/// How long a write waits for its pages to be dropped. One of them may be locked by a read that waits for the write,
/// or until the answer by a kernel that is old or has larger pages.
const DROP_WAIT: Duration = Duration::from_secs(1);

/// Whether Linux has put this write into its pages, at the end of the file as it knows it.
pub(super) fn is_cached_append(rq: &Request, fh: u64, flags: i32) -> bool {
    #[cfg(target_os = "linux")]
    let is_cached = flags & libc::O_DIRECT == 0;
    #[cfg(not(target_os = "linux"))]
    let is_cached = false;
    is_cached && flags & libc::O_APPEND != 0 && !rq.by_handle && Handle::unpack(fh).is_some_and(|h| !h.is_direct())
}

/// Pages of a mapping without the zeroes that lie behind the end of the file.
pub(super) fn without_padding(mut pages: Bytes, offset: u64, size: u64) -> Bytes {
    let inside = usize::try_from(size.saturating_sub(offset)).unwrap_or(usize::MAX);
    if cfg!(target_os = "linux") && pages.get(inside..).is_some_and(|beyond| beyond.iter().all(|byte| *byte == 0)) {
        pages.truncate(inside);
    }
    pages
}

/// The pages from the real `end` of a file to those of a write that the kernel has cached behind it. A partly written
/// last one is left out: it may be locked, and is not valid then.
fn misplaced_pages(end: u64, written: &Range<u64>) -> Range<u64> {
    let first = written.start / PAGE * PAGE;
    let is_part_of_one = written.start > first && written.end <= first + PAGE;
    end / PAGE * PAGE..if is_part_of_one { first } else { written.end / PAGE * PAGE }
}

impl Vfs {
    /// A read was taken from the kernel. Its request must be dropped after the reply. 0 RPCs.
    pub fn read_came(&self, rq: &Request, ino: Ino, offset: u64) {
        rq.set_under_way(self.reads.enter(ino, offset..offset.saturating_add(1)));
    }

    /// Holds back the empty answer to a read beyond the end. Of short reads that are under way together, the kernel
    /// takes its size from the first to be answered, and shows zeroes up to there.
    pub(super) async fn await_lower_reads(&self, ino: Ino, offset: u64) {
        sleep_until(Instant::now() + READ_SPREAD).await;
        self.reads.landed(ino, 0..offset).await;
    }

    /// What a cached append of this range in the kernel may be of the application's write.
    pub(super) fn append_part(&self, ino: Ino, fh: u64, written: &Range<u64>) -> AppendPart {
        match (written.start.is_multiple_of(PAGE), written.end.is_multiple_of(PAGE)) {
            (false, true) => AppendPart::First(fh),
            (true, _) if self.data.awaits_rest(ino) => AppendPart::Rest,
            _ => AppendPart::Whole,
        }
    }

    /// For an append that will land before the place where the kernel has cached it. Once it has landed, its answer
    /// must not wait: the journal could forget it first, and a restarted client would repeat it.
    pub(super) async fn drop_misplaced(&self, ino: Ino, written: &Range<u64>, end: u64) {
        let pages = misplaced_pages(end, written);
        if let Some(kernel) = self.locks.kernel().await.filter(|_| !pages.is_empty()) {
            let _ = timeout(DROP_WAIT, kernel.inval_pages(ino, pages)).await; // the drop goes on
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_may_be_locked_is_not_dropped() {
        for (written, end) in [(100..4096, 0), (5000..6000, 4096), (4096..8192, 8192), (5000..20_000, 16_384)] {
            assert_eq!(misplaced_pages(50, &written), 0..end, "{written:?}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn only_zeroes_behind_the_end_are_padding() {
        let kept = |pages: &'static [u8], size| without_padding(Bytes::from_static(pages), 10, size).len();
        assert_eq!([12, 13, 14, 99].map(|size| kept(b"ab\0\0", size)), [2, 3, 4, 4]);
        assert_eq!([kept(b"ab\0c", 12), kept(b"\0\0", 5)], [4, 0]);
    }
}

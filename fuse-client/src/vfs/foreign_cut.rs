//! A truncation by another mount, until the kernel has the smaller size.
//!
//! The kernel disregards a size if the inode was invalidated since it asked, and goes on with its old one. A lock
//! handover invalidates all open files. It can spare one whose attributes the kernel does not keep, so it keeps none.

/// So long after the first answer, the kernel has applied it. In nanoseconds.
const SETTLED: u64 = 1_000_000_000;

#[derive(Default)]
pub(super) struct ForeignCut {
    /// The kernel's attributes were invalidated, and it has got none to keep since.
    pub is_uncached: bool,
    /// When it first asked for them after that.
    asked: Option<u64>,
}

impl ForeignCut {
    /// The kernel's attributes were invalidated.
    pub fn invalidated(&mut self) {
        *self = ForeignCut { is_uncached: true, asked: None };
    }

    /// The kernel asks for attributes. Returns whether it may keep them again.
    pub fn is_settled(&mut self, now: u64) -> bool {
        now.saturating_sub(*self.asked.get_or_insert(now)) > SETTLED
    }
}

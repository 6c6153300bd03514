//! Whether the kernel keeps the attributes of an inode.
//!
//! The kernel disregards a size if the inode was invalidated since it asked, and goes on with its old one. So a lock
//! handover invalidates only attributes that the kernel keeps, and it gets none to keep while it may lack a size that
//! another mount has set.

/// So long after the first answer, the kernel has applied it.
const SETTLED: u64 = 1_000_000_000;
const UNKNOWN: u64 = u64::MAX;

/// Times are CLOCK_BOOTTIME nanoseconds.
pub(super) struct KernelAttrs {
    /// What it keeps expires by this time. An evicted cache entry or an earlier process may have given it anything.
    kept_until: u64,
    /// It may lack the size before this time, which is unknown until it has asked.
    unsettled_until: u64,
}

impl Default for KernelAttrs {
    fn default() -> KernelAttrs {
        KernelAttrs { kept_until: UNKNOWN, unsettled_until: 0 }
    }
}

impl KernelAttrs {
    /// Another mount has changed the size.
    pub fn resized(&mut self) {
        self.unsettled_until = UNKNOWN;
    }

    fn is_unsettled(&self, now: u64) -> bool {
        now < self.unsettled_until
    }

    /// An open or a lock invalidates the attributes, so that the kernel asks for a new size.
    pub fn renewed(&mut self, now: u64) {
        if self.is_unsettled(now) {
            *self = KernelAttrs { kept_until: 0, unsettled_until: UNKNOWN };
        }
    }

    /// The kernel gets attributes that are valid `until` then. Returns whether it may keep them.
    pub fn give(&mut self, until: u64, is_open: bool, now: u64) -> bool {
        if is_open && self.is_unsettled(now) {
            self.unsettled_until = self.unsettled_until.min(now.saturating_add(SETTLED));
            return false;
        }
        self.kept_until = if self.kept_until == UNKNOWN { until } else { self.kept_until.max(until) };
        true
    }

    /// Returns whether the kernel may keep attributes beyond `time`. The caller must invalidate them then.
    pub fn revoke(&mut self, time: u64) -> bool {
        time < std::mem::take(&mut self.kept_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_revoked_once_and_only_while_they_are_kept() {
        let mut attrs = KernelAttrs::default();
        assert_eq!([attrs.revoke(5), attrs.revoke(5)], [true, false]);
        assert!(attrs.give(20, true, 10) && attrs.give(15, true, 11));
        assert_eq!([attrs.revoke(19), attrs.revoke(19)], [true, false]);
        assert!(attrs.give(30, true, 20) && !attrs.revoke(30));
    }

    #[test]
    fn a_new_size_of_an_open_file_is_not_kept_until_it_has_settled() {
        let (mut attrs, asked) = (KernelAttrs::default(), 9 * SETTLED);
        attrs.resized();
        assert!(attrs.give(asked + 5, false, 1));
        attrs.renewed(asked);
        assert!(!attrs.give(asked + 5, true, asked) && !attrs.revoke(asked));
        assert_eq!([SETTLED - 1, SETTLED].map(|later| attrs.give(20 * SETTLED, true, asked + later)), [false, true]);
    }
}

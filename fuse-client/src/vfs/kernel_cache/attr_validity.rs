//! Whether the kernel keeps the attributes of an inode.
//!
//! The kernel disregards a size if the inode was invalidated since it asked, and goes on with its old one. So a lock
//! handover invalidates only attributes that the kernel keeps. While locks pass between mounts, it gets none to keep
//! of an open file whose size it may lack.

/// So long after the first answer, the kernel has applied it.
const SETTLED: u64 = 1_000_000_000;
const UNKNOWN: u64 = u64::MAX;

/// Times are CLOCK_BOOTTIME nanoseconds.
pub(crate) struct AttrValidity {
    /// What it keeps expires by this time. An evicted cache entry or an earlier process may have given it anything.
    kept_until: u64,
    /// It may lack the size before this time, which is unknown until it has asked.
    unsettled_until: u64,
}

impl Default for AttrValidity {
    fn default() -> AttrValidity {
        AttrValidity { kept_until: UNKNOWN, unsettled_until: 0 }
    }
}

impl AttrValidity {
    /// Another mount has changed the size.
    pub(crate) fn resized(&mut self) {
        self.unsettled_until = UNKNOWN;
    }

    fn is_unsettled(&self, now: u64) -> bool {
        now < self.unsettled_until
    }

    /// An open or a lock invalidates the attributes, so that the kernel asks for a new size.
    pub(crate) fn renewed(&mut self, now: u64) {
        if self.is_unsettled(now) {
            *self = AttrValidity { kept_until: 0, unsettled_until: UNKNOWN };
        }
    }

    /// The kernel gets attributes of an open file. Returns whether it may lack their size.
    pub(crate) fn settle(&mut self, now: u64) -> bool {
        self.unsettled_until = self.unsettled_until.min(now.saturating_add(SETTLED));
        self.is_unsettled(now)
    }

    /// The kernel gets attributes to keep `until` then.
    pub(crate) fn keep(&mut self, until: u64) {
        self.kept_until = if self.kept_until == UNKNOWN { until } else { self.kept_until.max(until) };
    }

    /// Whether attributes to keep, with a new size, may be on their way to the kernel.
    pub(crate) fn may_be_landing(&self, now: u64) -> bool {
        self.is_unsettled(now) && self.unsettled_until != UNKNOWN && now < self.kept_until
    }

    /// Returns whether the kernel may keep attributes beyond `time`. The caller must invalidate them then.
    pub(crate) fn revoke(&mut self, time: u64) -> bool {
        time < std::mem::take(&mut self.kept_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_revoked_once_and_only_while_they_are_kept() {
        let mut attrs = AttrValidity::default();
        assert_eq!([attrs.revoke(5), attrs.revoke(5)], [true, false]);
        attrs.keep(20);
        attrs.keep(15);
        assert_eq!([attrs.revoke(19), attrs.revoke(19)], [true, false]);
        attrs.keep(30);
        assert!(!attrs.revoke(30));
    }

    #[test]
    fn a_new_size_settles_after_the_first_answer() {
        let (mut attrs, asked) = (AttrValidity::default(), 9 * SETTLED);
        assert!(!attrs.settle(1));
        attrs.resized();
        attrs.renewed(asked);
        assert!(attrs.settle(asked) && !attrs.may_be_landing(asked));
        attrs.keep(20 * SETTLED);
        for (later, is_unsettled) in [(SETTLED - 1, true), (SETTLED, false)] {
            assert_eq!([attrs.settle(asked + later), attrs.may_be_landing(asked + later)], [is_unsettled; 2]);
        }
    }
}

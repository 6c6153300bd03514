//! Revalidates the cached names of a directory that is only partly known.
//!
//! A name that was true at some version of its directory is still true if all later versions are this client's own,
//! since those update the cache. One reply with the directory's attributes then renews all such names.

/// The newest versions of a directory between which only this client changed it.
#[derive(Debug, Default)]
pub(super) struct OwnRun {
    first: u64,
    last: u64,
    /// End of the validity of `last`, in boot-clock nanoseconds.
    until: u64,
}

impl OwnRun {
    /// A reply showed `version`, and is valid until then.
    pub(super) fn observe(&mut self, version: u64, until: u64) {
        if version > self.last {
            *self = OwnRun { first: version, last: version, until };
        } else if version == self.last {
            self.until = self.until.max(until);
        }
    }

    /// An own mutation produced `version`.
    pub(super) fn extend(&mut self, version: u64, until: u64) {
        if version.checked_sub(1) == Some(self.last) {
            self.last = version;
        }
        self.observe(version, until);
    }

    /// An own mutation ended without a version, so the names that are cached by now may be outdated.
    pub(super) fn end(&mut self) {
        self.first = self.last.saturating_add(1);
    }

    /// Until when a name holds that was true at `version`.
    pub(super) fn covers(&self, version: u64) -> Option<u64> {
        (self.first..=self.last).contains(&version).then_some(self.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn five_to_six() -> OwnRun {
        let mut run = OwnRun::default();
        run.observe(5, 100);
        run.extend(6, 200);
        run
    }

    #[test]
    fn only_the_newest_version_renews_a_run() {
        let mut run = five_to_six();
        run.observe(6, 300);
        run.observe(5, 400);
        assert_eq!([4, 5, 6, 7].map(|version| run.covers(version)), [None, Some(300), Some(300), None]);
    }

    #[test]
    fn a_version_that_may_be_foreign_ends_a_run() {
        let ends: [fn(&mut OwnRun); 3] = [|run| run.observe(7, 300), |run| run.extend(8, 300), OwnRun::end];
        for end in ends {
            let mut run = five_to_six();
            end(&mut run);
            run.observe(6, 400);
            assert_eq!([5, 6].map(|version| run.covers(version)), [None, None]);
        }
    }
}

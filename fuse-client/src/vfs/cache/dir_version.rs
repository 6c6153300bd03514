//! Has any other client changed a directory since this one listed it?
//!
//! A directory counts the commands that changed its entries ([`fusefs_types::Attr::entry_version`]). This client knows
//! which versions its own mutations produced. While every version above the listed one is its own, its list of names is
//! complete and an absent name needs no query; a gap means that another client has changed the directory.

mod run;

use fusefs_types::hooks::injected;
use run::OwnRun;
use std::collections::BTreeSet;

/// Out-of-order own versions remembered per directory; beyond it completeness is given up.
const OWN_MAX: usize = 4096;

/// See [`DirVersion::ticket`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseTicket(u64, u64);

/// What is known about one directory. Times are boot-clock nanoseconds.
#[derive(Debug, Default)]
pub(super) struct DirVersion {
    /// Changes whenever a name of the directory was dropped (given by the cache).
    pub epoch: u64,
    /// All names are in the dentry cache.
    complete: bool,
    /// Version as of which it became complete; what was learned about names before that is void.
    base: u64,
    /// Every change up to this version is in the dentry cache.
    seen: u64,
    /// Own versions above `seen`.
    own: BTreeSet<u64>,
    /// Own mutations that ended well without telling their version.
    unnumbered: u64,
    /// Own mutations on their way.
    in_flight: u64,
    /// Absent names may be served until then.
    until: u64,
    /// Highest version seen in any reply: replies with a lower one are outdated.
    latest: u64,
    /// End of the validity of the last reply that showed a change by another client.
    pub news_until: u64,
    /// No other client changes the directory from this version on, until this time (PROTOCOL 53).
    lease: (u64, u64),
    /// Own mutations that have ended without a version. A reply from before one of them looks current.
    blind_ends: u64,
    /// Independent of `complete`.
    run: OwnRun,
}

impl DirVersion {
    /// Nothing known; `epoch` is the cache's.
    pub(crate) fn with_epoch(epoch: u64) -> DirVersion {
        DirVersion { epoch, ..DirVersion::default() }
    }

    /// Whether the whole directory is known and checked recently enough.
    pub(crate) fn is_usable(&self, now: u64) -> bool {
        self.complete && now < self.until
    }

    /// End of the validity of a complete directory.
    pub(crate) fn until(&self) -> u64 {
        if self.complete { self.until } else { 0 }
    }

    /// Version as of which the directory became complete, if it is and was checked recently enough.
    pub(crate) fn base(&self, now: u64) -> Option<u64> {
        self.is_usable(now).then_some(self.base)
    }

    /// Until when a name holds that was true at `version`, if no other client has changed the directory since.
    pub(crate) fn unchanged_since(&self, version: u64) -> Option<u64> {
        self.run.covers(version)
    }

    /// To be taken before a query that may bring a lease.
    pub(crate) fn ticket(&self) -> LeaseTicket {
        LeaseTicket(self.epoch, self.blind_ends)
    }

    /// The partition has granted a lease with a reply of this version. It is of no use if an own mutation, which does
    /// not wait for it, may have overtaken the reply.
    pub(crate) fn lease(&mut self, ticket: LeaseTicket, version: u64, until: u64) {
        if ticket == self.ticket() && until > self.lease.1 {
            self.lease = (version, until);
        }
    }

    fn end_blind(&mut self) {
        self.lease = (0, 0);
        self.blind_ends += 1;
        self.run.end();
    }

    /// While a lease holds: the version from which on what was learned about names is still true, and whether there are
    /// no other names. Not while an own mutation is on its way: other clients may see its effect already.
    pub(crate) fn leased(&self, now: u64) -> Option<(u64, bool)> {
        let (version, until) = self.lease;
        let has_all = self.complete && self.seen >= version;
        (now < until && self.in_flight == 0).then_some((if has_all { self.base } else { version }, has_all))
    }

    /// Whether only this client has changed the directory between this version and that of the lease.
    pub(crate) fn is_leased_since(&self, version: u64) -> bool {
        self.run.covers(version).and(self.run.covers(self.lease.0)).is_some()
    }

    /// Whether all names are known, checked recently or not.
    pub(crate) fn is_complete(&self) -> bool {
        self.complete
    }

    /// A reply with this version is not older than what was seen already, so its names may be cached.
    pub(crate) fn is_current(&self, version: u64) -> bool {
        version >= self.latest
    }

    /// All names are known as of `version`.
    pub(crate) fn set_complete(&mut self, version: u64, until: u64) {
        let behind = version < self.latest || self.unnumbered > 0;
        self.complete = !behind;
        self.base = version;
        self.seen = version;
        self.latest = self.latest.max(version);
        self.until = until;
        self.unnumbered = 0;
        self.own = self.own.split_off(&(version + 1));
    }

    /// The cache has dropped a name that may exist. Listings of an earlier epoch cannot complete the directory.
    pub(crate) fn note_gap(&mut self, epoch: u64) {
        if !injected("listings-hide-gaps") {
            self.epoch = epoch;
        }
        self.give_up();
    }

    /// Names may be missing from now on.
    fn give_up(&mut self) {
        self.complete = false;
        self.own.clear();
        self.unnumbered = 0;
    }

    /// An own mutation starts. Returns the highest version seen so far, for [`DirVersion::end_changed`].
    pub(crate) fn begin(&mut self) -> u64 {
        self.in_flight += 1;
        self.latest
    }

    /// An own mutation that began at `began` changed the directory to `version` (None: the reply did not say).
    pub(crate) fn end_changed(&mut self, began: u64, version: Option<u64>, until: u64) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if version > Some(self.latest + 1) {
            self.news_until = self.news_until.max(until);
        }
        self.latest = self.latest.max(version.unwrap_or(began + 1));
        match version {
            Some(version) => self.run.extend(version, until),
            None => self.end_blind(),
        }
        if !self.complete {
            return;
        }
        match version {
            Some(v) if v > self.seen => {
                self.own.insert(v);
                self.advance(until);
                if self.own.len() > OWN_MAX {
                    self.give_up();
                }
            }
            Some(_) => {}
            None => self.unnumbered += 1,
        }
    }

    /// An own mutation changed nothing here.
    pub(crate) fn end_unchanged(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    /// The outcome of an own mutation is unknown.
    pub(crate) fn end_unknown(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.end_blind();
        self.give_up();
    }

    /// A reply showed `version`, true at some moment not before `until - validity`.
    pub(crate) fn observe(&mut self, version: u64, until: u64) {
        if version > self.latest {
            (self.latest, self.news_until) = (version, self.news_until.max(until));
        }
        self.run.observe(version, until);
        if !self.complete || version < self.seen {
            return;
        }
        if version == self.seen {
            if self.unnumbered == 0 {
                self.until = self.until.max(until);
            }
            return;
        }
        let known = self.own.range(..=version).count() as u64;
        let gap = version - self.seen;
        if gap > known + self.unnumbered + self.in_flight {
            self.give_up();
        } else if self.in_flight == 0 && gap == known + self.unnumbered {
            self.seen = version;
            self.unnumbered = 0;
            self.own = self.own.split_off(&(version + 1));
            self.until = self.until.max(until);
        }
    }

    fn advance(&mut self, until: u64) {
        let before = self.seen;
        while self.own.first() == Some(&(self.seen + 1)) {
            self.own.pop_first();
            self.seen += 1;
        }
        if self.seen > before {
            self.until = self.until.max(until);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete() -> DirVersion {
        let mut d = DirVersion::default();
        d.set_complete(10, 100);
        d
    }

    #[test]
    fn own_changes_extend_the_validity_and_foreign_ones_end_it() {
        let mut d = complete();
        d.begin();
        d.end_changed(10, Some(11), 150);
        assert!(d.is_usable(149) && !d.is_usable(150));
        d.begin();
        d.end_changed(10, Some(13), 190); // 12 is not ours, or not here yet
        assert!(!d.is_usable(150));
        d.observe(13, 200);
        assert!(!d.is_usable(0), "12 was somebody else's");
    }

    #[test]
    fn parallel_own_changes_may_arrive_out_of_order() {
        let mut d = complete();
        d.begin();
        d.begin();
        d.end_changed(10, Some(12), 160);
        assert!(d.is_usable(99) && !d.is_usable(120), "11 is still under way: not proven beyond the old validity");
        d.observe(12, 170);
        assert!(d.is_usable(99), "the gap may be ours");
        d.end_changed(10, Some(11), 150);
        assert!(d.is_usable(149));
    }

    #[test]
    fn a_rename_without_a_version_is_checked_by_the_next_reply() {
        let mut d = complete();
        d.begin();
        d.end_changed(10, None, 0);
        assert!(d.is_usable(99), "still inside the old validity");
        d.observe(11, 180);
        assert!(d.is_usable(179));
        d.begin();
        d.end_changed(10, None, 0);
        d.observe(13, 250);
        assert!(!d.is_usable(0), "two changes, one of them ours");
    }

    #[test]
    fn old_replies_are_recognised_and_do_not_verify() {
        let mut d = complete();
        d.begin();
        d.end_changed(10, Some(11), 150);
        assert!(!d.is_current(10) && d.is_current(11));
        d.observe(10, 500);
        assert!(!d.is_usable(400));
        d.set_complete(10, 300);
        assert!(!d.is_usable(200), "a listing older than our own change is not complete");
    }

    #[test]
    fn an_unknown_outcome_gives_up() {
        let mut d = complete();
        d.begin();
        d.end_unknown();
        assert!(!d.is_usable(0));
    }

    /// Checks: PROTOCOL 53.
    #[test]
    fn a_lease_counts_only_where_no_own_change_may_have_overtaken_it() {
        let renames: [fn(&mut DirVersion); 2] = [|d| d.end_changed(5, None, 0), DirVersion::end_unknown];
        for end in renames {
            let mut d = DirVersion::default();
            d.lease(d.ticket(), 5, 100);
            assert_eq!((d.leased(99), d.leased(100)), (Some((5, false)), None));
            let before = d.ticket();
            d.begin();
            assert_eq!(d.leased(0), None, "others may have seen the change");
            end(&mut d);
            d.lease(before, 6, 200);
            assert_eq!(d.leased(0), None);
            d.lease(d.ticket(), 7, 200);
            assert_eq!(d.leased(0), Some((7, false)));
        }
    }
}

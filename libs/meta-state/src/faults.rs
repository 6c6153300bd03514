//! What tests change in a partition, see `fusefs_types::hooks`.

use fusefs_types::hooks::Injection;

/// Bugs injected on purpose, so that tests can show that they are found, and limits made small. All off outside tests.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Stored replies and participants' rows are not looked at.
    pub no_dedupe: bool,
    /// Commands of older tokens are taken.
    pub no_fence: bool,
    /// Bytes that were written before a truncation are not clipped when they are committed after it.
    pub no_clip: bool,
    /// Messages below the coordinator's floor are taken.
    pub ignore_floor: bool,
    /// Prepare does not look at locks.
    pub no_locks: bool,
    /// Directory moves are not checked for cycles.
    pub no_ancestry: bool,
    /// Readers look through locks.
    pub no_block: bool,
    /// Orphans are freed on the confirmation of a leader of another term.
    pub any_term: bool,
    /// What only the trash keeps is freed as orphans are.
    pub free_kept: bool,
    /// A new leader takes the files that it does not know to be open for closed.
    pub forgetful: bool,
    /// A close counts although the session has opened the file again.
    pub late_closes: bool,
    /// A session that rests opens files without an entry in the log.
    pub no_stir: bool,
    /// The leader proposes that a session rests which is not attached yet.
    pub rests_unattached: bool,
    /// Bytes of an object that a file loses are counted as dead twice.
    pub released_twice: bool,
    /// Packs take the place of whatever lies where their bytes were read, if it has the same length.
    pub blind_packs: bool,
    /// A pack counts although it was given up, and its body may be deleted.
    pub late_packs: bool,
    /// Delegated directories block no command and no query.
    pub no_guard: bool,
    /// A directory is delegated although a transaction works in it.
    pub rash_grants: bool,
    /// A session that asks for empty directories gets those with names, too.
    pub gives_full: bool,
    /// Write-behind operations are executed even after a gap.
    pub takes_gaps: bool,
    /// The record of a delegation keeps the watermark that it had before a batch.
    pub forgets_watermark: bool,
    /// What stands behind a refused operation counts.
    pub past_refusals: bool,
    /// A revoked delegate changes directories that others have changed since, and removes such files.
    pub late_changes: bool,
    /// Records use the client's time to say when a write-behind operation happened.
    pub told_order: bool,
    /// An external object gets a record among those that the partition deletes.
    pub owns_externals: bool,
    /// A refresh takes a file for pristine if it begins with external data.
    pub supersedes_written: bool,
    /// Instead of `limits::CUT_BATCH`; must be the same on all replicas, and at least 2.
    pub cut_batch: Option<usize>,
}

impl Injection for Faults {
    const NONE: &'static Faults = &Faults {
        no_dedupe: false,
        no_fence: false,
        no_clip: false,
        ignore_floor: false,
        no_locks: false,
        no_ancestry: false,
        no_block: false,
        any_term: false,
        free_kept: false,
        forgetful: false,
        late_closes: false,
        no_stir: false,
        rests_unattached: false,
        released_twice: false,
        blind_packs: false,
        late_packs: false,
        no_guard: false,
        rash_grants: false,
        gives_full: false,
        takes_gaps: false,
        forgets_watermark: false,
        past_refusals: false,
        late_changes: false,
        told_order: false,
        owns_externals: false,
        supersedes_written: false,
        cut_batch: None,
    };
}

//! Sources: buckets whose objects are imported as files.

use super::stores::{StoreRecord, StoreSts};
use crate::{FamilyId, VolumeId};

/// Label of a volume whose first import is complete, with the name of the source.
pub const IMPORTED_LABEL: &str = "fusefs.io/imported";
/// The client of an importer's session. It has no open files and no journal, so the session expires early.
pub const IMPORTER: &str = "fusefs import";
/// Sources of a cluster.
pub const SOURCES_MAX: usize = 256;

/// A source, without secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceRecord {
    /// Name, address and credential. It has no number and no probe.
    pub place: StoreRecord,
    /// Where its readers get read-only credentials; None = they get the masters'.
    pub sts: Option<StoreSts>,
    /// Requests are not signed.
    pub is_anonymous: bool,
}

impl SourceRecord {
    /// Whether both can be one source, at different addresses or with different credentials.
    pub fn is_like(&self, other: &SourceRecord) -> bool {
        let (a, b) = (&self.place, &other.place);
        (&a.name, &a.bucket, &a.prefix) == (&b.name, &b.bucket, &b.prefix)
    }
}

/// A source in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceStatus {
    /// The source.
    pub record: SourceRecord,
    /// Those that have imported from it.
    pub families: Vec<FamilyId>,
    /// Prefixes below it that are stores of this cluster.
    pub stores: Vec<String>,
    /// Restore points of those families whose content is fixed, but that are in no catalog yet.
    pub unsaved: Vec<String>,
}

/// An admin's request about sources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceCall {
    /// Adds one that can be listed, or changes its address and credentials.
    Add(SourceRecord),
    /// Reply: Sources.
    List,
    /// Forgets one. InUse: others than these families, which the caller has found free of it, are linked to it.
    Remove(String, Vec<FamilyId>),
    /// Its credentials. Reply: StoreAccess.
    Access(String),
    /// Lets a volume and its family read a source. UpgradeNeeded: a mount or a metanode could not.
    Link(String, VolumeId),
    /// Sets [`IMPORTED_LABEL`], and ends the sessions of the volume's importers.
    Finish(String, VolumeId),
}

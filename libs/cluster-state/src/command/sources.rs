//! Commands about sources.

use crate::codec::pack_enum;
use fusefs_types::{FamilyId, VolumeId, cluster::SourceRecord};

/// One command. [`fusefs_types::cluster::SourceCall`] has their contracts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceCommand {
    /// Adds or changes a source.
    Add(SourceRecord),
    /// Forgets one, also in these families.
    Remove((String, Vec<FamilyId>)),
    /// Copies one into a volume's family.
    Link((String, VolumeId)),
    /// Labels a volume as imported.
    Finish((String, VolumeId)),
}

pack_enum!(SourceCommand { ;
    1 => Add(SourceRecord),
    2 => Remove((String, Vec<FamilyId>)),
    3 => Link((String, VolumeId)),
    4 => Finish((String, VolumeId)),
});

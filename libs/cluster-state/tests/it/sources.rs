//! Sources in checkpoints and catalogs.

use crate::fixture::{VOLUME, cluster, log};
use fusefs_cluster_state::{ClusterCommand, ClusterState, LEVEL, command::sources::SourceCommand, family::Family};
use fusefs_types::{FsError, StoreId, cluster::*};

#[test]
fn a_linked_source_is_in_checkpoint_and_catalog_until_it_is_removed() {
    let mut s = cluster(1, 1, 1);
    let memory = s.store(StoreId(1)).unwrap().clone();
    let place = StoreRecord { name: "lake".into(), kind: StoreKind::S3, bucket: "b".into(), ..memory };
    let add = ClusterCommand::Source(SourceCommand::Add(SourceRecord { place, sts: None, is_anonymous: true }));
    log(&mut s, ClusterCommand::SetLevel(LEVEL));
    log(&mut s, add);
    log(&mut s, ClusterCommand::Source(SourceCommand::Link(("lake".into(), VOLUME))));

    let mut checkpoint = Vec::new();
    s.write_to(&mut checkpoint).unwrap();
    assert_eq!(ClusterState::read_from(&mut &checkpoint[..]).unwrap(), s);
    let family = s.branch_of(VOLUME).unwrap().0.clone();
    let catalog = family.encode_catalog();
    assert_eq!((catalog[4], Family::decode_catalog(&catalog).unwrap().sources), (2, family.sources));

    let remove = |free| ClusterCommand::Source(SourceCommand::Remove(("lake".into(), free)));
    assert_eq!(s.apply(&remove(Vec::new())).unwrap_err().error, FsError::InUse);
    log(&mut s, remove(vec![family.id]));
    assert_eq!(s.branch_of(VOLUME).unwrap().0.encode_catalog()[4], 1);
}

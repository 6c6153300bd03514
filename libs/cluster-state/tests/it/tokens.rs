//! Access tokens: the table is bounded, and its formats are pinned.

use crate::fixture::{VOLUME, cluster, log, node};
use fusefs_cluster_state::{ClusterCommand, ClusterState, command::OpenSession, level, record::AccessRecord};
use fusefs_types::{
    FsError, MountId, SessionId, Token, VolumeId,
    auth::{AccessClaim, AccessRole},
    limits::{ACCESS_TOKEN_S_MAX, ACCESS_TOKENS_MAX},
};

/// An operator's token that was made at second 100.
fn record(id: u64, expires_s: u64) -> AccessRecord {
    let (role, volume, node) = (AccessRole::Operator, VolumeId(0), String::new());
    let claim = AccessClaim { id, role, volume, read_only: false, node, expires_s };
    AccessRecord { claim, note: "ab".into(), signer: "c".into(), made_s: 100, revoked: false }
}

fn refused(s: &mut ClusterState, record: AccessRecord) -> Option<FsError> {
    s.apply(&ClusterCommand::AddToken(record)).err().map(|r| r.error)
}

#[test]
fn access_tokens_are_checked_and_revoked_ones_make_room() {
    let mut s = cluster(1, 1, 1);
    log(&mut s, ClusterCommand::SetLevel(5));
    let mut odd = record(1, 200);
    (odd.claim.role, odd.claim.volume) = (AccessRole::Volume, VolumeId(99));
    assert_eq!(refused(&mut s, odd.clone()), Some(FsError::NotFound));
    odd.claim.volume = VOLUME;
    assert_eq!(refused(&mut s, odd.clone()), None);
    assert_eq!(refused(&mut s, odd), Some(FsError::Exists));
    let ahead = AccessRecord { made_s: 1_000_000, ..record(2, 1_000_001) };
    let mut wrong = s.clone();
    assert_eq!((refused(&mut wrong, ahead), wrong.tokens().count()), (None, 2), "a wrong clock ends no token for good");
    let mut nameless = record(2, 200);
    nameless.claim.role = AccessRole::Node;
    let lines = AccessRecord { note: "a\nb".into(), ..record(2, 200) };
    for bad in [nameless, lines, record(2, 100), record(2, 101 + ACCESS_TOKEN_S_MAX)] {
        assert_eq!(refused(&mut s, bad), Some(FsError::Invalid));
    }
    for id in 2..=ACCESS_TOKENS_MAX as u64 {
        assert_eq!(refused(&mut s, record(id, 1000 + id)), None);
    }
    assert_eq!(refused(&mut s, record(9999, 2000)), Some(FsError::NoSpace));
    log(&mut s, ClusterCommand::RevokeToken(7));
    log(&mut s, ClusterCommand::RevokeToken(7));
    assert!(s.token(7).unwrap().revoked);
    assert_eq!(refused(&mut s, record(9999, 2000)), None);
    assert_eq!((s.token(7), s.tokens().count()), (None, ACCESS_TOKENS_MAX));
    assert_eq!(s.apply(&ClusterCommand::RevokeToken(7)).unwrap_err().error, FsError::NotFound);
    let later = AccessRecord { made_s: 1_000_000, ..record(10_000, 1_000_001) };
    assert_eq!((refused(&mut s, later), s.tokens().count()), (None, 1), "the others have expired");
}

/// A change here is a new version, not an edit.
#[test]
fn the_formats_of_access_tokens_are_pinned() {
    let mut packed = 9u64.to_le_bytes().to_vec();
    packed.push(2);
    packed.extend(0u64.to_le_bytes());
    packed.push(0);
    packed.extend([0, 0, 0, 0]); // no node
    packed.extend(200u64.to_le_bytes());
    packed.extend([2, 0, 0, 0, b'a', b'b', 1, 0, 0, 0, b'c']);
    packed.extend(100u64.to_le_bytes());
    packed.push(0);
    let add = ClusterCommand::AddToken(record(9, 200));
    assert_eq!(add.encode(), [&[1u8, 80][..], &packed[..]].concat());
    let revoke = ClusterCommand::RevokeToken(9);
    assert_eq!(revoke.encode(), [&[1u8, 81][..], &9u64.to_le_bytes()[..]].concat());

    let written = |s: &ClusterState| {
        let mut bytes = Vec::new();
        s.write_to(&mut bytes).unwrap();
        bytes
    };
    let mut s = ClusterState::new();
    log(&mut s, ClusterCommand::RegisterNode(node(1)));
    log(&mut s, add);
    let after = written(&s);
    let tail = [&[1u8, 0, 0, 0][..], &9u64.to_le_bytes()[..], &packed[..]].concat();
    assert!(after.windows(tail.len()).any(|bytes| bytes == tail));
    assert_eq!(ClusterState::read_from(&mut &after[..]).unwrap(), s);
}

#[test]
fn the_token_of_a_session_is_in_checkpoints_and_outlasts_its_expiry_in_a_full_table() {
    let (mut s, session) = (cluster(1, 1, 1), SessionId(5));
    let (volume, mount, token, client) = ("vol".into(), MountId(6), Token::default(), String::new());
    let open = OpenSession { volume, session, resume: false, mount, token, client, read_only: false, at_ns: 1 };
    let open = ClusterCommand::OpenSessionWith((open, 1));
    let reread = |s: &ClusterState| {
        let mut bytes = Vec::new();
        s.write_to(&mut bytes).unwrap();
        assert_eq!(&ClusterState::read_from(&mut &bytes[..]).unwrap(), s);
        bytes[4]
    };
    log(&mut s, ClusterCommand::SetLevel(level::TOKEN_USES - 1));
    (1..=ACCESS_TOKENS_MAX as u64).for_each(|id| assert_eq!(refused(&mut s, record(id, 200)), None));
    assert_eq!((s.apply(&open).unwrap_err().error, reread(&s)), (FsError::UpgradeNeeded, 12));
    log(&mut s, ClusterCommand::SetLevel(level::TOKEN_USES));
    log(&mut s, open.clone());
    let later = AccessRecord { made_s: 1_000, ..record(10_000, 1_001) };
    assert_eq!((refused(&mut s, later), s.tokens().count()), (None, 2));
    log(&mut s, ClusterCommand::RevokeToken(1));
    assert_eq!((s.suspended().contains(&session), reread(&s)), (true, 14));
    assert_eq!(s.apply(&open).unwrap_err().error, FsError::Unauthenticated, "it was admitted before the revocation");
    log(&mut s, ClusterCommand::ExpireSession((session, 2)));
    assert!(s.suspended().is_empty() && s.tokens_in_use().is_empty());
}

/// Checks: PROTOCOL 110.
#[test]
fn a_refusal_of_plain_text_is_final_and_in_the_snapshot() {
    let mut s = ClusterState::new();
    assert!(s.apply(&ClusterCommand::AllowPlainText(true)).is_err(), "an earlier master would stop at it");
    s.apply(&ClusterCommand::SetLevel(fusefs_cluster_state::level::PLAIN_TEXT)).unwrap();
    for (asked, expected) in [(true, true), (false, false), (true, false)] {
        s.apply(&ClusterCommand::decode(&ClusterCommand::AllowPlainText(asked).encode()).unwrap()).unwrap();
        let mut snapshot = Vec::new();
        s.write_to(&mut snapshot).unwrap();
        assert_eq!(ClusterState::read_from(&mut &snapshot[..]).unwrap().plain_text(), Some(expected));
    }
}

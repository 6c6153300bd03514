//! The way from plain text to TLS alone.

use super::*;

const WEEK_S: u64 = 7 * 86_400;
const MOUNT: PlainCaller = (std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 9)), "a mount");

fn start(data_dir: &Path, is_new: bool, insecure: bool) -> Networking {
    let (bound, token) = ("0.0.0.0:1".parse().unwrap(), data_dir.join("token"));
    let tokens = &ClusterTokens::from(ClusterToken::new(&[b'a'; 44]).ok());
    Networking::of_server(&ServerPort { bound, token_file: Some(&token), tokens, insecure, data_dir, is_new }).unwrap()
}

/// Whether it accepts plain text from another machine, and falls back to it with one.
fn is_open(networking: &Networking) -> bool {
    let (state, peer) = (&networking.0, (MOUNT.0, 1).into());
    assert_eq!(state.allows(state.takes_plain, peer), state.allows(state.dials_plain, peer));
    state.allows(state.takes_plain, peer)
}

/// Checks: PROTOCOL 110; SEMANTICS authentication.
#[test]
fn only_a_server_that_has_run_in_plain_text_or_joins_such_a_cluster_allows_it_and_a_refusal_is_final() {
    let [new, upgraded, insecure] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    assert!(!is_open(&start(new.path(), true, false)) && !is_open(&start(new.path(), false, false)));
    assert!(is_open(&start(insecure.path(), true, true)) && is_open(&start(insecure.path(), false, false)));
    for dir in [&new, &upgraded] {
        let server = start(dir.path(), false, false);
        for (is_allowed, expected) in [(true, true), (false, false), (true, false)] {
            server.transition().follow(is_allowed);
            server.save().unwrap();
            assert_eq!((is_open(&server), is_open(&start(dir.path(), false, false))), (expected, expected));
        }
        assert!(server.transition().end().is_cancelled());
    }
    fs::write(upgraded.path().join("plain-text"), [0xff]).unwrap();
    assert!(!is_open(&start(upgraded.path(), false, false)), "a damaged file allows plain text");
}

/// Checks: PROTOCOL 110.
#[test]
fn the_week_begins_after_the_last_caller_and_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), false, false);
    let connection = server.transition().note(MOUNT);
    assert!((0..WEEK_S + 1).all(|_| server.transition().tick() == Some(vec![MOUNT])));
    drop(connection);
    assert_eq!((0..).take_while(|_| server.transition().tick() == Some(vec![MOUNT])).count(), 300);
    assert!((0..86_400).all(|_| server.transition().tick() == Some(Vec::new())));
    server.save().unwrap();
    let server = start(dir.path(), false, false);
    assert_eq!(std::iter::from_fn(|| server.transition().tick()).count() as u64, WEEK_S - 86_400 - 1);
    drop(server.transition().note(MOUNT));
    assert_eq!(server.transition().tick(), Some(vec![MOUNT]));
}

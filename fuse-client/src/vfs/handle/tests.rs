//! Tests of the table of open files.

use super::*;

/// Checks: PROTOCOL 45.
#[test]
fn handles_survive_packing() {
    for flags in [0, libc::O_RDWR | libc::O_APPEND, libc::O_WRONLY | libc::O_DIRECT | libc::O_SYNC, i32::MIN, -1] {
        for kind in [HandleKind::File, HandleKind::Directory] {
            let h = Handle { flags, kind, number: 0xab_cdef };
            assert_eq!(Handle::unpack(h.pack()), Some(h));
        }
    }
    assert_eq!(Handle::unpack(0), None);
    assert_eq!(Handle::unpack(u64::MAX), None);
}

#[test]
fn an_inode_is_held_from_first_open_to_last_close() {
    let t = OpenTable::default();
    t.opening(Ino(5));
    assert!(t.holds(Ino(5)) && !t.holds(Ino(6)));
    let (a, b) = (t.opened(Ino(5), 0, 2, true), t.opened(Ino(5), 0, 4, false));
    assert!(!t.release(Ino(5), a));
    assert!(!t.release(Ino(5), a), "releasing again is nothing");
    assert!(t.release(Ino(5), b), "the cluster was told and wants to hear of the last close");
    assert!(!t.holds(Ino(5)));
    let c = t.opened(Ino(5), 0, 6, false);
    assert!(!t.release(Ino(5), c), "nobody asked");
}

/// Checks: SEMANTICS following-a-file.
#[test]
fn what_bypasses_the_page_cache_never_makes_a_file_longer_that_is_read_through_it() {
    const READ: i32 = libc::O_RDONLY;
    const WRITE: i32 = libc::O_WRONLY;
    const BOTH: i32 = libc::O_RDWR;
    const APPEND: i32 = libc::O_WRONLY | libc::O_APPEND;
    let is_direct = |fh| Handle::unpack(fh).is_some_and(Handle::is_direct);
    for (opens, direct) in [
        (&[READ, WRITE, BOTH][..], &[false, false, false][..]),
        (&[APPEND, APPEND, READ, WRITE, BOTH], &[true, true, true, false, true]),
        (&[READ, APPEND, READ], &[false, false, false]),
        (&[WRITE, APPEND, BOTH | libc::O_APPEND], &[false, true, true]),
        (&[BOTH, BOTH | libc::O_APPEND], &[false, false]),
    ] {
        // Each time another client process makes the next handle.
        let file = tempfile::tempfile().unwrap();
        let open = |(flags, n): (&i32, u64)| {
            let t = OpenTable::restore(file.try_clone().unwrap()).unwrap();
            is_direct(t.opened(Ino(5), *flags, 2 * n, false))
        };
        let made: Vec<bool> = opens.iter().zip(1..).map(open).collect();
        assert_eq!(made, direct, "{opens:?}");
    }
    let t = OpenTable::default();
    let (reader, _) = (t.opened(Ino(5), READ, 2, false), t.opened(Ino(5), APPEND, 4, false));
    t.release(Ino(5), reader);
    assert!(is_direct(t.opened(Ino(5), APPEND, 6, false)), "the cached reader is gone");
}

#[test]
fn while_creating_every_inode_may_be_ours_and_that_is_corrected() {
    let t = Arc::new(OpenTable::default());
    let g = t.creating();
    assert!(t.holds(Ino(6)) && t.holds(Ino(7)));
    let fh = t.opened(Ino(7), 0, 2, false);
    assert!(t.mistaken().is_empty());
    drop(g);
    assert_eq!(t.mistaken(), [Ino(6)]);
    assert!(t.mistaken().is_empty());
    assert!(!t.holds(Ino(6)) && t.holds(Ino(7)));
    assert!(t.release(Ino(7), fh));
}

#[test]
fn a_list_waits_only_for_the_files_that_were_being_made() {
    let t = Arc::new(OpenTable::default());
    t.opened(Ino(5), 0, 2, false);
    assert_eq!(t.open_files(0), Ok(vec![Ino(5)]));
    let first = t.creating();
    let moment = t.open_files(0).unwrap_err();
    let second = t.creating();
    assert_eq!(t.open_files(moment), Err(moment));
    t.opened(Ino(7), 0, 4, false);
    drop(first);
    let mut all = t.open_files(moment).unwrap();
    all.sort_unstable();
    assert_eq!(all, [Ino(5), Ino(7)], "what the other makes began after the question");
    assert!(t.open_files(0).is_err() && t.open_files(99).is_err(), "a moment of an earlier process is none");
    drop(second);
    assert!(t.open_files(99).is_ok());
}

#[test]
fn last_closes_are_told_once_unless_it_is_open_again() {
    let t = OpenTable::default();
    let (a, b) = (t.opened(Ino(5), 0, 2, false), t.opened(Ino(6), 0, 4, false));
    t.release(Ino(5), a);
    t.release(Ino(6), b);
    t.opening(Ino(6));
    assert_eq!(t.take_closed(), [Ino(5)]);
    t.abandon(Ino(6));
    assert_eq!(t.take_closed(), [Ino(6)]);
    assert_eq!(t.take_closed(), []);
}

#[test]
fn a_failed_open_of_which_the_cluster_heard_is_corrected() {
    let t = OpenTable::default();
    t.opening(Ino(8));
    assert!(t.holds(Ino(8)));
    t.abandon(Ino(8));
    assert!(t.is_empty());
    assert_eq!(t.mistaken(), [Ino(8)]);
}

#[test]
fn the_handle_of_a_resent_open_that_fails_goes() {
    let file = tempfile::tempfile().unwrap();
    let t = OpenTable::restore(file.try_clone().unwrap()).unwrap();
    t.opened(Ino(5), 0, 10, false);
    let kept = t.opened(Ino(6), 0, 12, false);
    drop(t);
    let t = OpenTable::restore(file.try_clone().unwrap()).unwrap();
    t.disown(14);
    assert_eq!(t.len(), 2, "of a request that was never here");
    t.opening(Ino(5));
    t.disown(10);
    assert!(t.holds(Ino(5)), "the open is still under way");
    t.abandon(Ino(5));
    assert_eq!(t.mistaken(), [Ino(5)]);
    drop(t);
    let t = OpenTable::restore(file).unwrap();
    assert_eq!(t.len(), 1, "it does not come back");
    assert!(t.release(Ino(6), kept));
}

#[test]
fn a_removed_directory_is_known_to_the_next_process_until_it_is_forgotten() {
    let file = tempfile::tempfile().unwrap();
    let next = || OpenTable::restore(file.try_clone().unwrap()).unwrap();
    let dir = |ino| RemovedDir { ino: Ino(ino), mode: 0o1755, uid: u32::MAX, gid: 7 };
    let t = next();
    let fh = t.opened(Ino(5), 2, 10, false);
    t.keep_removed(dir(8));
    t.keep_removed(dir(8));
    t.keep_removed(dir(9));
    let t = next();
    assert_eq!((t.take_removed(), t.take_removed()), (vec![dir(8), dir(9)], vec![]));
    assert_eq!(t.len(), 1, "they are no open files");
    t.forget_removed(Ino(8));
    t.forget_removed(Ino(5));
    let t = next();
    assert_eq!(t.take_removed(), [dir(9)]);
    assert!(t.release(Ino(5), fh));
}

/// Checks: PROTOCOL 45; SEMANTICS client-kills.
#[test]
fn handles_survive_the_process_and_a_resent_open_is_one_open() {
    let file = tempfile::tempfile().unwrap();
    let t = OpenTable::restore(file.try_clone().unwrap()).unwrap();
    let (a, b) = (t.opened(Ino(5), 2, 10, false), t.opened(Ino(5), 2, 10 + (2 << 24), false));
    let c = t.opened(Ino(6), 2, 12, false);
    assert_ne!(a, b, "numbers that wrapped around are told apart");
    t.release(Ino(6), c);
    drop(t);
    let t = OpenTable::restore(file.try_clone().unwrap()).unwrap();
    assert_eq!(t.opened(Ino(5), 2, 10, false), a, "the resent request");
    assert_eq!(t.opened(Ino(5), 2, 10 + (2 << 24), false), b);
    assert_eq!(t.len(), 1);
    assert!(!t.release(Ino(6), c), "a resent release");
    assert!(!t.release(Ino(5), a));
    drop(t);
    let t = OpenTable::restore(file).unwrap();
    assert!(!t.release(Ino(5), a));
    assert!(t.release(Ino(5), b), "whether the cluster was told is not known, so it is told");
}

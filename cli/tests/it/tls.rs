//! `fusefs tls`, in the order in which the pages in `docs/security` give its commands.

use crate::Home;
use std::fs;

const FILES: [&str; 4] = ["ca.crt", "ca.key", "tls.crt", "tls.key"];

#[test]
fn each_command_changes_the_files_that_it_tells_people_to_copy() {
    let home = Home::new();
    let dir = home.path().join("secrets");
    fs::create_dir(&dir).unwrap();
    let read = |file: &str| fs::read_to_string(dir.join(file)).unwrap_or_default();
    let changed_by = |args: &[&str]| {
        let before = FILES.map(read);
        let ended = home.fusefs([&["tls"], args, &["secrets"]].concat());
        let changed: Vec<&str> =
            FILES.into_iter().zip(before).filter(|(f, old)| read(f) != *old).map(|c| c.0).collect();
        assert!(changed.iter().all(|file| *file == "ca.key" || ended.stdout.contains(file)), "{ended:?}");
        assert_eq!(ended.code == 0, !changed.is_empty(), "{ended:?}");
        changed
    };
    assert_eq!(changed_by(&["renew"]), [""; 0], "there is no authority yet");
    assert_eq!(changed_by(&["init"]), FILES);
    assert_eq!(changed_by(&["init"]), [""; 0], "an authority is not overwritten");
    assert_eq!(changed_by(&["renew"]), ["tls.crt", "tls.key"]);
    let first = read("ca.crt");
    for is_trusted in [true, false] {
        assert_eq!(changed_by(&["renew", "--ca"]), ["ca.crt", "ca.key"]);
        assert_eq!(read("ca.crt").contains(first.trim()), is_trusted);
        assert_eq!(changed_by(&["renew"]), ["tls.crt", "tls.key"]);
    }
}

//! Every command with missing, odd and malicious arguments: no panic, one line that steers no terminal, and the right
//! exit code. The commands and flags are those of `--help`, so a new one takes part by itself.

use crate::{Ended, Home};
use std::{
    ffi::OsString,
    os::unix::ffi::OsStringExt,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

/// Commands that are not in `--help`. A test of the crate compares the list with the definitions.
const HIDDEN: &str = include_str!("hidden.txt");
/// What keeps a command from serving, mounting, measuring or changing this machine, whatever else it is given.
const HARMLESS: &[(&str, &str)] = &[
    ("dev", "--masters=0"),
    ("master", "--listen=a:b:c"),
    ("bench", "--files=x"),
    ("mountd", "--nothing"),
    ("tls", "--nothing"), // without a directory it works in /etc/fusefs
];
/// The exit code of a command line that cannot be executed.
const MISUSE: i32 = 64;
/// Values that each flag is given.
const VALUES_OF_A_FLAG: usize = 2;

/// Arguments that no program should trip over.
fn odd() -> Vec<OsString> {
    let mut all: Vec<OsString> =
        ["", " ", "-", "-1", "99999999999999999999999999", "%s%n", "..\n\n\u{1b}[31m", "=", "ä\u{202e},,:"]
            .map(OsString::from)
            .into();
    all.push(OsString::from_vec(vec![0xff, 0xfe, b'/']));
    all.push("x".repeat(100_000).into());
    all
}

/// A command with its flags that take values.
struct Known {
    words: Vec<String>,
    flags: Vec<String>,
}

/// Reads the help of a command, and of those below it.
fn read_help(home: &Home, words: &[String], out: &mut Vec<Known>) {
    let help = home.fusefs(words.iter().map(String::as_str).chain(["--help"]));
    assert_eq!((help.code, help.stderr.as_str()), (0, ""), "{words:?} --help");
    // The top level has several groups of commands, between the usage and the options.
    let (begin, end) = if words.is_empty() { ("\nUsage: ", "\nOptions:\n") } else { ("\nCommands:\n", "\n\n") };
    let (_, below) = help.stdout.split_once(begin).unwrap_or_default();
    let below = below.split(end).next().unwrap_or_default();
    let name =
        |line: &str| line.strip_prefix("  ").filter(|l| !l.starts_with(' '))?.split(' ').next().map(str::to_owned);
    let names: Vec<String> = below.lines().filter_map(name).collect();
    for next in names.iter().filter(|name| *name != "help") {
        read_help(home, &[words, std::slice::from_ref(next)].concat(), out);
    }
    if names.is_empty() {
        let flag = |line: &str| {
            let (name, value) = line.trim_start().split_once(' ')?;
            (name.starts_with("--") && value.starts_with('<')).then(|| name.to_owned())
        };
        out.push(Known { words: words.to_vec(), flags: help.stdout.lines().filter_map(flag).collect() });
    }
}

fn check(args: &[OsString], ended: &Ended) {
    let Ended { code, stderr, .. } = ended;
    let what: Vec<String> = args.iter().map(|a| a.to_string_lossy().chars().take(40).collect()).collect();
    assert!(!stderr.contains("panicked"), "{what:?}: {stderr}");
    assert!([0, 1, MISUSE].contains(code), "{what:?} ends with {code}: {stderr}");
    if *code != 0 {
        let line = stderr.strip_suffix('\n').unwrap_or_default();
        assert!(line.starts_with("fusefs: ") && line.len() < 20_000, "{what:?}: {stderr:?}");
        assert!(!line.contains(char::is_control) && !line.contains('\u{202e}'), "{what:?}: {stderr:?}");
    }
}

/// Command lines that must be refused (true), or may do something harmless.
fn lines(known: &Known) -> Vec<(bool, Vec<OsString>)> {
    let harmless = HARMLESS.iter().find(|(name, _)| *name == known.words[0]).map(|(_, flag)| OsString::from(flag));
    let begin: Vec<OsString> = known.words.iter().map(OsString::from).chain(harmless).collect();
    let line = |more: &[OsString]| [&begin[..], more].concat();
    let mut all = vec![(false, line(&[])), (true, line(&[OsString::from("--no-such-flag")]))];
    for value in odd() {
        for count in [1, 3] {
            all.push((false, line(&vec![value.clone(); count])));
        }
        all.push((false, line(&[OsString::from("--"), value.clone(), value])));
    }
    for (n, flag) in known.flags.iter().enumerate() {
        all.push((true, line(&[OsString::from(flag)])));
        for value in odd().into_iter().cycle().skip(n).take(VALUES_OF_A_FLAG) {
            all.push((false, line(&[OsString::from(flag), value])));
        }
    }
    all
}

#[test]
#[ignore = "full: starts the program for thousands of command lines"]
fn no_command_line_makes_the_program_panic_or_babble() {
    let home = Home::new();
    let mut known = Vec::new();
    read_help(&home, &[], &mut known);
    assert!(known.len() > 30 && known.iter().any(|k| k.words == ["volume", "delete"]), "{}", known.len());
    // They serve what their flags name, so these are left alone.
    known.extend(HIDDEN.lines().map(|name| Known { words: vec![name.into()], flags: Vec::new() }));
    let lines: Vec<(bool, Vec<OsString>)> = known.iter().flat_map(lines).collect();
    let next = AtomicUsize::new(0);
    std::thread::scope(|threads| {
        for _ in 0..4 {
            threads.spawn(|| {
                while let Some((refused, args)) = lines.get(next.fetch_add(1, Relaxed)) {
                    let ended = home.fusefs(args);
                    check(args, &ended);
                    assert!(!refused || ended.code == MISUSE, "{args:?}: {ended:?}");
                }
            });
        }
    });
    println!("{} command lines of {} commands", lines.len(), known.len());
}

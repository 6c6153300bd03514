//! Test: messages name only what can be typed. Every flag and every command in a text of the product exists.

use super::Cli;
use clap::{Command, CommandFactory};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// Folders whose texts people read.
const PRODUCT: &[&str] = &["libs", "master", "metanode", "fuse-client", "csi-driver", "admin", "cli"];
/// Flags of other programs in messages: docker's, cargo's, git's and mount's.
const FOREIGN: &[&str] = &["device", "cap-add", "features", "release", "error-unmatch", "git-path", "short", "options"];
/// What stands before a command that people are to type.
const BEFORE: &[&str] = &["`fusefs ", ": fusefs "];

fn flags(command: &Command, all: &mut BTreeSet<String>) {
    all.extend(command.get_arguments().filter_map(|a| a.get_long()).map(str::to_owned));
    command.get_subcommands().for_each(|c| flags(c, all));
}

fn sources(dir: &Path, out: &mut Vec<PathBuf>) {
    for path in fs::read_dir(dir).unwrap().map(|e| e.unwrap().path()) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() && !["tests", "examples", "target"].contains(&name.as_str()) {
            sources(&path, out);
        } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
            out.push(path);
        }
    }
}

/// The word at the beginning of a text.
fn word(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_ascii_lowercase() && !c.is_ascii_digit() && c != '-');
    &text[..end.unwrap_or(text.len())]
}

/// Whether `fusefs TEXT` begins with a command, and with one of its own commands if it has any.
fn is_command(text: &str) -> bool {
    let cli = Cli::command();
    let first = word(text);
    let Some(command) = cli.find_subcommand(first) else { return false };
    let second = word(text[first.len()..].trim_start());
    second.is_empty() || !command.has_subcommands() || command.find_subcommand(second).is_some()
}

/// Words that look like flags but are no flag of ours, and commands that do not exist.
fn unknown(line: &str, flags: &BTreeSet<String>) -> Vec<String> {
    let after = |mark: &'static str| line.match_indices(mark).map(move |(at, _)| (at, &line[at + mark.len()..]));
    let alone = |at: usize| !line[..at].ends_with(|c: char| c.is_ascii_alphanumeric() || c == '-');
    let named = after("--").filter(|(at, _)| alone(*at)).map(|(_, rest)| word(rest).trim_end_matches('-'));
    let wrong = named.filter(|f| !f.is_empty() && !flags.contains(*f) && !FOREIGN.contains(f));
    let commands = BEFORE.iter().copied().flat_map(after).map(|(_, rest)| rest);
    let missing = commands.filter(|rest| !word(rest).is_empty() && !is_command(rest));
    wrong.map(|f| format!("--{f}")).chain(missing.map(|rest| format!("fusefs {rest}"))).collect()
}

#[test]
fn messages_name_flags_and_commands_that_exist() {
    let mut known = BTreeSet::new();
    flags(&Cli::command(), &mut known);
    known.insert("help".into()); // clap adds it
    let found = unknown("set --advertis; see `fusefs volume lst`, or: fusefs status --json", &known);
    assert_eq!(found, ["--advertis", "fusefs volume lst`, or: fusefs status --json"], "the test finds what is wrong");

    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let (mut files, mut wrong) = (Vec::new(), Vec::new());
    PRODUCT.iter().for_each(|folder| sources(&root.join(folder), &mut files));
    assert!(files.len() > 100, "{} files", files.len());
    for path in &files {
        let text = fs::read_to_string(path).unwrap();
        for (line, number) in text.lines().zip(1..).filter(|(l, _)| !l.trim_start().starts_with("//")) {
            let place = path.strip_prefix(root).unwrap().display();
            wrong.extend(unknown(line, &known).into_iter().map(|what| format!("{place}:{number}: {what}")));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

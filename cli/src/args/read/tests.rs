//! The one line that a wrong command line gets.

use super::*;
use crate::out::one_line;
use clap::Parser;

fn refused(line: &str) -> String {
    let e = read(&line.split(' ').map(OsString::from).collect::<Vec<_>>()).unwrap_err();
    assert!(e.is::<Misuse>(), "{line}: {e}");
    one_line(&e.to_string())
}

#[test]
fn typing_errors_get_one_line_that_helps() {
    for (line, says) in [
        ("fusefs statuss", "unrecognized subcommand 'statuss'; did you mean `status`?; see: fusefs --help"),
        ("fusefs status --jsn", "unexpected argument '--jsn' found; did you mean `--json`?; see: fusefs status --help"),
        ("fusefs fsck", "`fusefs fsck` needs <VOLUME>; see: fusefs fsck --help"),
        ("fusefs volume expand a 1x", "'1x' for '<CAPACITY>': `1x` is no size; try 10GiB"),
        ("fusefs status --master http://a:1", "no address; give HOST or HOST:PORT, for example 10.0.0.1:7000"),
        ("fusefs completions x", "invalid value 'x' for '<SHELL>' [possible values: bash, "),
        ("fusefs context", "`fusefs context` needs one of these commands: add, use, list, remove; see: fusefs context"),
        ("fusefs context add x", "needs --master <ADDR,...> (or FUSEFS_MASTER); see: fusefs context add --help"),
    ] {
        assert!(refused(line).contains(says), "{line}: {}", refused(line));
    }
}

#[test]
fn hidden_commands_and_flags_are_never_suggested() {
    let mut hidden = Vec::new();
    for command in Cli::command().get_subcommands().filter(|c| c.is_hide_set()) {
        let name = command.get_name();
        let said = refused(&format!("fusefs {}", &name[..name.len() - 1]));
        assert!(!said.contains(&format!("`{name}`")), "{said}");
        hidden.push(name.to_owned());
    }
    let mut listed: Vec<&str> = include_str!("../../../tests/it/hidden.txt").lines().collect();
    listed.retain(|name| cfg!(feature = "csi") || !["node-keeper", "fuse-pod", "mountd"].contains(name));
    assert_eq!(hidden, listed, "the fuzz of the command line takes them from there");
    assert!(!refused("fusefs mount v d --attach-generatio 3").contains("--attach-generation"));
}

/// Command lines of all commands below `at` that can have a context, with what they need besides.
fn lines_with_a_cluster(at: &Command, words: &[String], out: &mut Vec<Vec<String>>) {
    at.get_subcommands().for_each(|next| {
        lines_with_a_cluster(next, &[words, &[next.get_name().to_owned()]].concat(), out);
    });
    if !at.get_arguments().any(|a| a.get_id() == "context") {
        return;
    }
    let value = |a: &clap::Arg| match a.get_id().as_str() {
        "capacity" | "bytes" => "1GiB".to_owned(),
        "owner" => "0:0".to_owned(),
        "session" => "0".repeat(32),
        "token" => "0".repeat(16),
        "partition" | "replicas" => "3".to_owned(),
        "role" => "operator".to_owned(),
        other => other.to_owned(),
    };
    // `quota set` needs one of two limits.
    let needed = at.get_arguments().filter(|a| a.is_required_set() || a.get_id() == "bytes");
    let least = |a: &clap::Arg| a.get_num_args().map_or(1, |n| n.min_values().max(1));
    let needed = needed.flat_map(|a| std::iter::repeat_n(a, if a.get_id() == "words" { 2 } else { least(a) }));
    let needed = needed.map(|a| a.get_long().map_or_else(|| value(a), |long| format!("--{long}={}", value(a))));
    out.push(words.iter().cloned().chain(needed).chain(["--master=a".to_owned()]).collect());
}

#[test]
fn each_command_that_asks_a_cluster_can_have_it_from_a_context() {
    let mut lines = Vec::new();
    lines_with_a_cluster(&Cli::command(), &["fusefs".to_owned()], &mut lines);
    assert!(lines.len() > 15, "{lines:?}");
    for line in lines {
        let mut cli = Cli::try_parse_from(&line).unwrap_or_else(|e| panic!("{line:?}: {e}"));
        assert_eq!(cli.command.cluster().map(|c| c.master.clone()), Some(vec!["a:7000".to_owned()]), "{line:?}");
    }
}

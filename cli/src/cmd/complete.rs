//! Completion on the command line. Volumes, stores, contexts and mounts come and go, so the script of a shell knows
//! nothing itself: it asks `fusefs complete` for each word.

use crate::{
    args::{Cli, CliCommand, ClusterArgs, read},
    cluster::{ClusterClient, credential},
    contexts::{self, Contexts},
    process::runtime,
};
use anyhow::Result;
use clap::{Arg, Command, CommandFactory};
use clap_complete::Shell;
use fusefs_types::VolumeId;
use std::{collections::BTreeMap, ffi::OsString, time::Duration};

/// How long a person who has pressed Tab waits for the masters.
const PATIENCE: Duration = Duration::from_millis(1500);

/// For readline. It quotes the blanks of paths when it is told that they are file names.
const BASH: &str = r#"_fusefs() {
    local found
    COMPREPLY=()
    while IFS= read -r found; do
        COMPREPLY+=("$found")
    done < <(fusefs complete -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
    if [[ ${COMPREPLY[0]} == /* ]]; then compopt -o filenames 2>/dev/null; fi
}
complete -o bashdefault -o default -F _fusefs fusefs
"#;
const ZSH: &str = r#"#compdef fusefs
_fusefs() {
    local -a found
    found=("${(@f)$(fusefs complete -- "${(@Q)words[2,CURRENT]}" 2>/dev/null)}")
    if [[ -n "${found[1]}" ]]; then compadd -a found; else _files; fi
}
if [ "$funcstack[1]" = "_fusefs" ]; then _fusefs "$@"; else compdef _fusefs fusefs; fi
"#;
const FISH: &str = r#"function __fusefs_complete
    set -l words (commandline -opc) (commandline -ct)
    set -l found (fusefs complete -- $words[2..] 2>/dev/null)
    if test (count $found) -gt 0
        printf '%s\n' $found
    else
        __fish_complete_path (commandline -ct)
    end
end
complete -c fusefs -f -a '(__fusefs_complete)'
"#;

/// Prints the script for a shell. Those for the other shells know only commands and flags.
pub fn script(shell: Shell) {
    match shell {
        Shell::Bash => print!("{BASH}"),
        Shell::Zsh => print!("{ZSH}"),
        Shell::Fish => print!("{FISH}"),
        other => {
            let mut text = Vec::new();
            clap_complete::generate(other, &mut Cli::command(), "fusefs", &mut text);
            print!("{}", String::from_utf8_lossy(&text));
        }
    }
}

/// Names that change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameKind {
    Volumes,
    Stores,
    Sources,
    Contexts,
    Mounts,
    Nodes,
    Partitions,
    Masters,
}

/// Which arguments of which commands have them.
const NAMED: &[(&str, &str, NameKind)] = &[
    ("mount", "volume", NameKind::Volumes),
    ("fsck", "volume", NameKind::Volumes),
    ("journal replay", "volume", NameKind::Volumes),
    ("session list", "volume", NameKind::Volumes),
    ("token create", "volume", NameKind::Volumes),
    ("snapshot create", "volume", NameKind::Volumes),
    ("snapshot list", "volume", NameKind::Volumes),
    ("volume show", "name", NameKind::Volumes),
    ("volume expand", "name", NameKind::Volumes),
    ("volume set", "name", NameKind::Volumes),
    ("volume chown", "name", NameKind::Volumes),
    ("volume delete", "name", NameKind::Volumes),
    ("partition list", "volume", NameKind::Volumes),
    ("partition show", "partition", NameKind::Partitions),
    ("partition move", "partition", NameKind::Partitions),
    ("partition move", "from", NameKind::Nodes),
    ("partition move", "to", NameKind::Nodes),
    ("partition transfer-leader", "partition", NameKind::Partitions),
    ("partition transfer-leader", "to", NameKind::Nodes),
    ("partition restart", "partition", NameKind::Partitions),
    ("partition restart", "on", NameKind::Nodes),
    ("partition recover", "partition", NameKind::Partitions),
    ("partition recover", "on", NameKind::Nodes),
    ("node drain", "node", NameKind::Nodes),
    ("node undrain", "node", NameKind::Nodes),
    ("node remove", "node", NameKind::Nodes),
    ("node replace", "node", NameKind::Nodes),
    ("master remove", "old", NameKind::Masters),
    ("master replace", "old", NameKind::Masters),
    ("volume create", "store", NameKind::Stores),
    ("store show", "name", NameKind::Stores),
    ("store probe", "name", NameKind::Stores),
    ("store keys", "name", NameKind::Stores),
    ("store rekey", "name", NameKind::Stores),
    ("store set-address", "name", NameKind::Stores),
    ("store remove", "name", NameKind::Stores),
    ("store set-default", "name", NameKind::Stores),
    ("source show", "name", NameKind::Sources),
    ("source remove", "name", NameKind::Sources),
    ("import", "source", NameKind::Sources),
    ("import", "volume", NameKind::Volumes),
    ("context use", "name", NameKind::Contexts),
    ("context remove", "name", NameKind::Contexts),
    ("umount", "mountpoint", NameKind::Mounts),
    ("upgrade", "mountpoint", NameKind::Mounts),
    ("top", "mountpoint", NameKind::Mounts),
    ("trace", "mountpoint", NameKind::Mounts),
    ("stats", "mountpoint", NameKind::Mounts),
];

/// Flags with their values.
type Given = BTreeMap<String, String>;

/// What stands before the word that is being typed.
struct TypedLine<'a> {
    command: &'a Command,
    /// The names of the command, such as `volume show`.
    path: String,
    given: Given,
    positionals: usize,
    /// A flag that waits for its value.
    open: Option<&'a Arg>,
}

impl<'a> TypedLine<'a> {
    fn read(root: &'a Command, words: &[String]) -> TypedLine<'a> {
        let mut line =
            TypedLine { command: root, path: String::new(), given: Given::new(), positionals: 0, open: None };
        let mut flags_end = false;
        for word in words {
            if let Some(flag) = line.open.take() {
                match word.as_str() {
                    "=" => line.open = Some(flag), // bash cuts NAME=VALUE into three words
                    value => drop(line.given.insert(flag.get_id().to_string(), value.to_owned())),
                }
            } else if flags_end || !word.starts_with('-') {
                line.plain(word);
            } else if word == "--" {
                flags_end = true;
            } else {
                line.flag(word);
            }
        }
        line
    }

    fn plain(&mut self, word: &str) {
        match self.command.find_subcommand(word) {
            Some(next) => {
                self.command = next;
                self.path = format!("{} {}", self.path, next.get_name()).trim_start().to_owned();
            }
            None => self.positionals += 1,
        }
    }

    fn flag(&mut self, word: &str) {
        let Some(word) = word.strip_prefix("--") else { return }; // short flags have no values
        let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
        let known = self.command.get_arguments().find(|a| a.get_long() == Some(name));
        match (known.filter(|a| a.get_action().takes_values()), value) {
            (Some(flag), Some(value)) => drop(self.given.insert(flag.get_id().to_string(), value.to_owned())),
            (flag, _) => self.open = flag,
        }
    }

    /// Values of an argument, as far as they can be known.
    fn values(&self, arg: &Arg, ask: impl Fn(NameKind, &Given) -> Vec<String>) -> Vec<String> {
        let fixed: Vec<String> =
            arg.get_possible_values().iter().filter(|v| !v.is_hide_set()).map(|v| v.get_name().to_owned()).collect();
        let id = arg.get_id().as_str();
        let named = NAMED.iter().find(|(path, arg, _)| *path == self.path && *arg == id).map(|(.., names)| *names);
        match named.or((id == "context").then_some(NameKind::Contexts)) {
            Some(names) if fixed.is_empty() => ask(names, &self.given),
            _ => fixed,
        }
    }
}

/// What can follow. `words`: without the program's name, the last one is being typed.
fn candidates(root: &Command, words: &[String], ask: impl Fn(NameKind, &Given) -> Vec<String>) -> Vec<String> {
    let Some((last, before)) = words.split_last() else { return Vec::new() };
    let mut line = TypedLine::read(root, before);
    let (mut prefix, mut typed) = ("", last.as_str());
    if line.open.is_some() && typed == "=" {
        typed = "";
    } else if line.open.is_none()
        && last.starts_with("--")
        && let Some(at) = last.find('=')
    {
        line.flag(&last[..at]);
        (prefix, typed) = last.split_at(at + 1);
    }
    let shown = |a: &&Arg| !a.is_hide_set();
    let mut all: Vec<String> = if let Some(flag) = line.open {
        line.values(flag, ask)
    } else if typed.starts_with('-') {
        line.command.get_arguments().filter(shown).filter_map(|a| Some(format!("--{}", a.get_long()?))).collect()
    } else if line.command.has_subcommands() {
        let typed_by_people = |c: &&Command| !c.is_hide_set() && c.get_name() != "help";
        line.command.get_subcommands().filter(typed_by_people).map(|c| c.get_name().to_owned()).collect()
    } else {
        let next = line.command.get_positionals().nth(line.positionals);
        next.map(|arg| line.values(arg, ask)).unwrap_or_default()
    };
    all.retain(|word| word.starts_with(typed) && !word.contains('\n'));
    all.sort();
    all.dedup();
    all.into_iter().map(|word| format!("{prefix}{word}")).collect()
}

/// Prints what can follow, a line each.
pub fn run(words: Vec<OsString>) -> Result<()> {
    let words: Vec<String> = words.iter().map(|w| w.to_string_lossy().into_owned()).collect();
    let mut root = Cli::command();
    root.build();
    // Without a reply there is nothing to complete, and no place for a message.
    let ask = |names: NameKind, given: &Given| look(names, given).unwrap_or_default();
    candidates(&root, &words, ask).iter().for_each(|word| println!("{word}"));
    Ok(())
}

fn look(names: NameKind, given: &Given) -> Result<Vec<String>> {
    match names {
        NameKind::Contexts => {
            let dev = contexts::dev().map(|_| contexts::DEV.to_owned());
            Ok(Contexts::read()?.clusters.into_keys().chain(dev).collect())
        }
        NameKind::Mounts => Ok(mounts()),
        NameKind::Volumes => ask(given, async |c| Ok(c.volumes().await?.into_iter().map(|v| v.name).collect())),
        NameKind::Nodes => ask(given, async |c| Ok(c.info().await?.nodes.into_iter().map(|n| n.record.addr).collect())),
        NameKind::Masters => ask(given, async |c| Ok(c.masters().await?.into_iter().map(|m| m.addr).collect())),
        NameKind::Partitions => {
            ask(given, async |c| Ok(c.partitions(VolumeId(0)).await?.iter().map(|p| p.id.to_string()).collect()))
        }
        NameKind::Sources => {
            ask(given, async |c| Ok(c.importer().list().await?.into_iter().map(|s| s.record.place.name).collect()))
        }
        NameKind::Stores => ask(given, async |c| Ok(c.stores().await?.0.into_iter().map(|s| s.name).collect())),
    }
}

/// Asks the cluster that the line names so far, or the one that a command without flags would ask.
fn ask(given: &Given, names: impl AsyncFnOnce(&ClusterClient) -> Result<Vec<String>>) -> Result<Vec<String>> {
    let mut words: Vec<OsString> = vec!["fusefs".into(), "status".into()];
    for (id, flag) in [("master", "--master"), ("token_file", "--token-file"), ("context", "--context")] {
        words.extend(given.get(id).map(|value| format!("{flag}={value}").into()));
    }
    let Some(CliCommand::Status(status)) = read(&words)?.map(|cli| cli.command) else { return Ok(Vec::new()) };
    let ClusterArgs { master, token_file, .. } = status.cluster;
    let credential = credential(token_file.as_deref())?;
    runtime()?.block_on(async { tokio::time::timeout(PATIENCE, names(&ClusterClient::at(master, credential))).await? })
}

#[cfg(target_os = "linux")]
fn mounts() -> Vec<String> {
    let points = fusefs_mount_host::point::own_points();
    points.into_iter().filter_map(|point| point.into_os_string().into_string().ok()).collect()
}

/// Other systems do not say which mounts are ours.
#[cfg(not(target_os = "linux"))]
fn mounts() -> Vec<String> {
    Vec::new()
}

#[cfg(test)]
mod tests;

//! From the words of the command line to a command that can be executed, or to one line that says what is wrong.

use super::{
    Cli, CliCommand, ClusterArgs, JournalCommand, MasterCommand, NodeCommand, PartitionCommand, SessionCommand,
    SettledArgs, StoreCommand, TlsCommand, TokenCommand, VolumeCommand, groups::with_grouped_help,
};
use crate::{misuse::Misuse, networking::speak};
use anyhow::Result;
use clap::{
    Command, CommandFactory, FromArgMatches,
    error::{ContextKind, ContextValue, ErrorKind},
};
use fusefs_wire::Networking;
use std::{ffi::OsString, io::Write};

/// Reads the command line. None = it asked for help or the version, which is printed.
///
/// # Errors
/// [`Misuse`] with a sentence.
pub fn read(args: &[OsString]) -> Result<Option<Cli>> {
    let parsed = with_grouped_help(Cli::command()).try_get_matches_from(args);
    let parsed = parsed.and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)));
    let (mut cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(e) if matches!(e.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            let _ = e.print(); // its reader may have seen enough
            return Ok(None);
        }
        Err(e) if is_bare(&e, args) => {
            let _ = std::io::stderr().write_all(e.render().to_string().as_bytes());
            return Err(Misuse::error("a command is missing; try: fusefs dev DIRECTORY"));
        }
        Err(e) => {
            let mut root = Cli::command();
            root.build();
            return Err(Misuse::error(sentence(e, &root, args)));
        }
    };
    if let CliCommand::Doctor(a) = &mut cli.command {
        a.cluster.settle_if_any(&matches)?;
    } else if let CliCommand::Info(a) | CliCommand::Du(a) = &mut cli.command {
        a.settle(&matches)?;
    } else if let CliCommand::Quota(c) = &mut cli.command {
        c.at().settle(&matches)?;
    } else if SettledArgs::apply(&mut cli.command).is_none()
        && let Some(cluster) = cli.command.cluster()
    {
        cluster.settle(&matches)?;
    }
    if let Some(networking) = cli.command.networking() {
        speak(networking);
    }
    Ok(Some(cli))
}

impl CliCommand {
    /// How the command speaks with a cluster: that depends on what lies beside its token.
    fn networking(&mut self) -> Option<Networking> {
        if let CliCommand::Mount(a) = self {
            return Some(Networking::beside(a.credential_file(), a.cluster.insecure));
        }
        self.cluster().map(|cluster| Networking::beside(cluster.token_file.as_deref(), cluster.insecure))
    }

    /// How the command reaches a cluster; None = it does not.
    pub fn cluster(&mut self) -> Option<&mut ClusterArgs> {
        match self {
            CliCommand::Mount(a) => Some(&mut a.cluster),
            #[cfg(feature = "csi")]
            CliCommand::Csi(a) => Some(&mut a.cluster),
            CliCommand::Status(a) => Some(&mut a.cluster),
            CliCommand::Doctor(a) => Some(&mut a.cluster),
            CliCommand::Top(a) if a.mountpoint.is_none() => Some(&mut a.cluster),
            CliCommand::Info(a) | CliCommand::Du(a) => Some(&mut a.cluster),
            CliCommand::Quota(c) => Some(&mut c.at().cluster),
            CliCommand::Fsck(a) => Some(&mut a.cluster),
            CliCommand::Snapshot(c) => Some(c.cluster()),
            CliCommand::Source(c) => Some(c.cluster()),
            CliCommand::Import(a) => Some(&mut a.cluster),
            CliCommand::Backup(c) => c.cluster(),
            CliCommand::Journal(JournalCommand::Replay { cluster, .. }) => Some(cluster),
            CliCommand::Store(
                StoreCommand::Add { cluster, .. }
                | StoreCommand::List { cluster, .. }
                | StoreCommand::Show { cluster, .. }
                | StoreCommand::Probe { cluster, .. }
                | StoreCommand::Keys { cluster, .. }
                | StoreCommand::Rekey { cluster, .. }
                | StoreCommand::SetAddress { cluster, .. }
                | StoreCommand::Remove { cluster, .. }
                | StoreCommand::SetDefault { cluster, .. },
            ) => Some(cluster),
            CliCommand::Volume(
                VolumeCommand::Create { cluster, .. }
                | VolumeCommand::List { cluster, .. }
                | VolumeCommand::Show { cluster, .. }
                | VolumeCommand::Expand { cluster, .. }
                | VolumeCommand::Set { cluster, .. }
                | VolumeCommand::Chown { cluster, .. }
                | VolumeCommand::Purge { cluster, .. }
                | VolumeCommand::Undelete(super::UndeleteArgs { cluster, .. })
                | VolumeCommand::Delete { cluster, .. },
            ) => Some(cluster),
            CliCommand::Node(
                NodeCommand::List { cluster, .. }
                | NodeCommand::Drain { cluster, .. }
                | NodeCommand::Undrain { cluster, .. }
                | NodeCommand::Token { cluster, .. }
                | NodeCommand::Remove { cluster, .. }
                | NodeCommand::Replace { cluster, .. },
            ) => Some(cluster),
            CliCommand::Partition(
                PartitionCommand::List { cluster, .. }
                | PartitionCommand::Show { cluster, .. }
                | PartitionCommand::Move { cluster, .. }
                | PartitionCommand::TransferLeader { cluster, .. }
                | PartitionCommand::Restart { cluster, .. }
                | PartitionCommand::Recover { cluster, .. },
            ) => Some(cluster),
            CliCommand::Master(a) => match a.command.as_mut()? {
                MasterCommand::List { cluster, .. }
                | MasterCommand::Add { cluster, .. }
                | MasterCommand::Remove { cluster, .. }
                | MasterCommand::Replace { cluster, .. } => Some(cluster),
            },
            CliCommand::Session(SessionCommand::List { cluster, .. } | SessionCommand::End { cluster, .. })
            | CliCommand::Tls(TlsCommand::Ca { cluster } | TlsCommand::Require { cluster, .. })
            | CliCommand::Token(
                TokenCommand::Create { cluster, .. }
                | TokenCommand::List { cluster, .. }
                | TokenCommand::Revoke { cluster, .. },
            ) => Some(cluster),
            _ => None,
        }
    }
}

/// Whether `fusefs` was typed alone: then the help says what there is.
fn is_bare(e: &clap::Error, args: &[OsString]) -> bool {
    args.len() <= 1 && e.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
}

/// The command that the arguments name, as far as they name one, and how it is called.
fn named<'a>(root: &'a Command, args: &[OsString]) -> (&'a Command, String) {
    let (mut at, mut words) = (root, root.get_name().to_owned());
    for arg in args.iter().skip(1).take_while(|arg| arg.as_os_str() != "--") {
        if let Some(next) = at.find_subcommand(arg).filter(|next| next.get_name() != "help") {
            at = next;
            words = format!("{words} {}", next.get_name());
        }
    }
    (at, words)
}

/// What is wrong, what may have been meant, and where to read more.
fn sentence(mut e: clap::Error, root: &Command, args: &[OsString]) -> String {
    let (command, words) = named(root, args);
    let help = format!("see: {words} --help");
    let missing = match (e.kind(), e.get(ContextKind::InvalidArg)) {
        (ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand, _) => {
            let visible = command.get_subcommands().filter(|c| !c.is_hide_set() && c.get_name() != "help");
            Some(visible.map(Command::get_name).collect::<Vec<_>>().join(", "))
                .filter(|names| !names.is_empty())
                .map(|names| format!("one of these commands: {names}"))
        }
        (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(all))) => {
            Some(all.iter().map(|arg| setting(command, arg)).collect::<Vec<_>>().join(" and "))
        }
        _ => None,
    };
    if let Some(missing) = missing {
        return format!("`{words}` needs {missing}; {help}");
    }
    let meant = meant(&e, command).map(|m| format!("; did you mean `{m}`?")).unwrap_or_default();
    use ContextKind::{Suggested, SuggestedArg, SuggestedSubcommand, SuggestedValue, Usage};
    for kind in [Suggested, SuggestedArg, SuggestedSubcommand, SuggestedValue, Usage] {
        e.remove(kind);
    }
    let text = e.render().to_string();
    let text = text.split("\n\nFor more information").next().unwrap_or_default();
    format!("{}{meant}; {help}", text.trim().trim_start_matches("error: "))
}

/// A setting that is missing, with the variable that can hold it.
fn setting(command: &Command, arg: &str) -> String {
    let known = command.get_arguments().find(|a| a.to_string() == arg);
    match known.and_then(clap::Arg::get_env) {
        Some(variable) => format!("{arg} (or {})", variable.to_string_lossy()),
        None => arg.to_owned(),
    }
}

/// What is most like the word that does not exist. People do not type hidden commands and flags.
fn meant(e: &clap::Error, command: &Command) -> Option<String> {
    let shown = |name: &&String| !command.find_subcommand(name).is_some_and(Command::is_hide_set);
    if let Some(ContextValue::Strings(names)) = e.get(ContextKind::SuggestedSubcommand) {
        return names.iter().rfind(shown).cloned();
    }
    if let Some(ContextValue::String(flag)) = e.get(ContextKind::SuggestedArg) {
        let known = command.get_arguments().find(|a| a.get_long() == flag.strip_prefix("--"));
        return Some(flag.clone()).filter(|_| !known.is_some_and(clap::Arg::is_hide_set));
    }
    match e.get(ContextKind::SuggestedValue) {
        Some(ContextValue::String(value)) => Some(value.clone()),
        _ => None,
    }
}

#[cfg(test)]
mod tests;

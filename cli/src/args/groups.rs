//! The top-level help, with commands grouped by task. clap has only one heading for all subcommands.

use clap::Command;

/// Headings and their commands, in the order shown.
const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["dev", "context"]),
    ("Mount volumes", &["mount", "umount", "upgrade", "journal"]),
    ("Work with files", &["info", "du", "quota", "trash", "warm"]),
    ("Manage storage", &["volume", "snapshot", "backup", "store", "source", "import", "fsck"]),
    ("Run servers", &["master", "metanode", "csi"]),
    ("Operate the cluster", &["node", "partition", "session"]),
    ("Secure the cluster", &["token", "tls", "key"]),
    ("Monitor and troubleshoot", &["status", "doctor", "top", "trace", "stats", "metrics", "bench"]),
    ("Set up the shell", &["completions", "man"]),
];

/// Replaces the flat list of commands in the help of `root`. Commands that this build lacks are left out.
pub fn with_grouped_help(root: Command) -> Command {
    let (header, literal) = (*root.get_styles().get_header(), *root.get_styles().get_literal());
    let width = GROUPS.iter().flat_map(|(_, names)| names.iter()).map(|name| name.len()).max().unwrap_or_default();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().map(ToString::to_string).unwrap_or_default());
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}\n\n");
    template += "New here? Try `fusefs dev ~/fusefs`. Every command has -h for a summary and --help for details.";
    root.help_template(template + "{after-help}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;
    use clap::{CommandFactory, builder::StyledStr};

    /// Leaves space for the flag's name and its default in a line of 100 columns.
    const SUMMARY_MAX: usize = 60;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = Cli::command();
        let mut visible: Vec<_> = root.get_subcommands().filter(|c| !c.is_hide_set()).map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        grouped.retain(|name| cfg!(feature = "csi") || *name != "csi");
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);

        let help = with_grouped_help(Cli::command()).render_help().to_string();
        for name in visible {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name} in:\n{help}");
        }
        assert!(help.contains("\nMount volumes:\n  mount ") && help.contains("--log <FILTER>"), "{help}");
    }

    fn long_summaries(command: &Command, out: &mut Vec<String>) {
        let fits = |summary: Option<&StyledStr>| {
            summary.map(ToString::to_string).is_some_and(|s| (1..=SUMMARY_MAX).contains(&s.len()) && !s.contains('\n'))
        };
        let name = command.get_name();
        let args = command.get_arguments().filter(|a| !fits(a.get_help()));
        out.extend(args.map(|a| format!("{name} {}", a.get_id())));
        for next in command.get_subcommands() {
            if !fits(next.get_about()) {
                out.push(format!("{name} {}", next.get_name()));
            }
            long_summaries(next, out);
        }
    }

    #[test]
    fn the_short_help_of_every_flag_and_command_is_one_short_line() {
        let mut long = Vec::new();
        long_summaries(&Cli::command(), &mut long);
        assert!(long.is_empty(), "move the details into a second paragraph, which only --help shows: {long:?}");
    }
}

//! How a command reaches a cluster: by flags, by the environment, or by a context.

use crate::{
    address,
    contexts::{self, Contexts},
    misuse::Misuse,
};
use anyhow::Result;
use clap::{ArgMatches, Args, parser::ValueSource};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

const NO_CLUSTER: &str = "which cluster? Give --master HOST[:PORT] or set FUSEFS_MASTER; to save it: \
                          fusefs context add NAME --master HOST[:PORT]; to run one here: fusefs dev DIRECTORY";

/// How to reach a cluster.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterArgs {
    /// Master addresses.
    ///
    /// HOST[:PORT], separated by commas. One live master is enough. Default: those of the current context (`fusefs
    /// context`).
    #[arg(long, env = "FUSEFS_MASTER", value_delimiter = ',', value_parser = address::master, value_name = "ADDR,...",
        help_heading = "Cluster")]
    pub master: Vec<String>,
    /// Cluster or access token file.
    ///
    /// Required unless the cluster runs on loopback only. `fusefs token create` creates access tokens. Servers are
    /// verified by the token, or by a `ca.crt` in the same directory.
    #[arg(long, env = "FUSEFS_TOKEN_FILE", value_name = "FILE", help_heading = "Cluster")]
    pub token_file: Option<PathBuf>,
    /// Allow plain text.
    ///
    /// It is used with servers that accept it, or if there is a `ca.crt`, with those that speak no TLS.
    #[arg(long, env = "FUSEFS_INSECURE", help_heading = "Cluster")]
    pub insecure: bool,
    /// Saved cluster to use.
    ///
    /// Save one with `fusefs context add`.
    #[arg(long, env = "FUSEFS_CONTEXT", value_name = "NAME", help_heading = "Cluster")]
    #[serde(skip)]
    pub context: Option<String>,
}

/// Who has named a cluster.
#[derive(Clone, Copy, Debug, Default)]
struct Typed {
    master: bool,
    token_file: bool,
    context: bool,
}

impl Typed {
    /// What stands on the command line, and not in the environment.
    fn new(matches: &ArgMatches) -> Typed {
        let mut last = matches;
        while let Some((_, next)) = last.subcommand() {
            last = next;
        }
        let typed = |id: &str| {
            let known = matches!(last.try_contains_id(id), Ok(true));
            known && last.value_source(id) == Some(ValueSource::CommandLine)
        };
        Typed { master: typed("master"), token_file: typed("token_file"), context: typed("context") }
    }
}

impl ClusterArgs {
    /// The flags with which another command reaches this cluster, quoted for a shell.
    pub fn flags(&self) -> String {
        let quoted = |word: &str| match word.chars().all(|c| c.is_ascii_alphanumeric() || "/.,:_-".contains(c)) {
            true => word.to_owned(),
            false => format!("'{}'", word.replace('\'', r"'\''")),
        };
        let token = self.token_file.as_ref().map(|file| format!(" --token-file {}", quoted(&file.to_string_lossy())));
        let insecure = if self.insecure { " --insecure" } else { "" };
        format!("--master {}{}{insecure}", quoted(&self.master.join(",")), token.unwrap_or_default())
    }

    /// Settles which cluster is meant. Contexts count unless masters are named.
    pub fn settle(&mut self, matches: &ArgMatches) -> Result<()> {
        let typed = Typed::new(matches);
        self.settle_with(typed, |name| Contexts::read()?.find(name, contexts::dev()))
    }

    /// The same for a command that works without a cluster, too: then no master is named.
    pub fn settle_if_any(&mut self, matches: &ArgMatches) -> Result<()> {
        self.settle_with(Typed::new(matches), |name| {
            Ok(Some(Contexts::read()?.find(name, contexts::dev())?.unwrap_or_default()))
        })
    }

    /// The same for a command about a mount: its cluster counts, unless the command line names another one.
    pub fn settle_or(&mut self, matches: &ArgMatches, of_mount: Option<ClusterArgs>) -> Result<()> {
        self.settle_for(Typed::new(matches), of_mount).map_or_else(|| self.settle(matches), Ok)
    }

    /// None = it is not settled by the mount.
    fn settle_for(&mut self, typed: Typed, of_mount: Option<ClusterArgs>) -> Option<()> {
        let of_mount = of_mount.filter(|_| !typed.master && !typed.context)?;
        self.master = of_mount.master;
        if !typed.token_file {
            self.token_file = of_mount.token_file;
        }
        self.insecure |= of_mount.insecure;
        Some(())
    }

    fn settle_with(
        &mut self,
        typed: Typed,
        find: impl FnOnce(Option<&str>) -> Result<Option<contexts::SavedCluster>>,
    ) -> Result<()> {
        self.master.retain(|address| !address.is_empty());
        let context = self.context.take().filter(|name| !name.is_empty());
        match (typed.master, typed.context) {
            (true, true) => return Err(Misuse::error("--master and --context both name a cluster; give one of them")),
            (true, false) if self.master.is_empty() => return Err(Misuse::error("--master names no address")),
            (false, true) if context.is_none() => return Err(Misuse::error("--context names no context")),
            (false, false) if context.is_some() && !self.master.is_empty() => {
                return Err(Misuse::error(
                    "FUSEFS_MASTER and FUSEFS_CONTEXT are both set, and each names a cluster; unset one of them",
                ));
            }
            _ => {}
        }
        if !typed.context && !self.master.is_empty() {
            return Ok(());
        }
        let found = find(context.as_deref())?.ok_or_else(|| Misuse::error(NO_CLUSTER))?;
        self.master = found.masters;
        // A token in the environment may be another cluster's, and a secret is not shown to strangers.
        if !typed.token_file {
            self.token_file = found.token_file;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contexts::SavedCluster;

    const NOTHING: Typed = Typed { master: false, token_file: false, context: false };

    fn settled(args: ClusterArgs, typed: Typed) -> Result<String> {
        let (mut args, saved) = (args, SavedCluster::new(vec!["saved:1".into()], Some("/saved".into())));
        args.settle_with(typed, |name| Ok(Some(saved).filter(|_| name != Some("none"))))?;
        Ok(format!("{} {}", args.master.join(","), args.token_file.unwrap_or_default().display()))
    }

    fn args(master: &str, token: &str, context: &str) -> ClusterArgs {
        let some = |text: &str| Some(text.to_owned()).filter(|t| !t.is_empty());
        let master = some(master).into_iter().collect();
        ClusterArgs { master, token_file: some(token).map(Into::into), insecure: false, context: some(context) }
    }

    #[test]
    fn what_is_typed_wins_and_a_token_stays_with_its_cluster() {
        let [flag, context] = [Typed { master: true, ..NOTHING }, Typed { context: true, ..NOTHING }];
        for (given, typed, used) in [
            (args("a:1", "/t", ""), NOTHING, "a:1 /t"),
            (args("a:1", "/t", "other"), flag, "a:1 /t"),
            (args("a:1", "/t", "other"), context, "saved:1 /saved"),
            (args("", "/t", "other"), NOTHING, "saved:1 /saved"),
            (args("", "/t", ""), NOTHING, "saved:1 /saved"),
            (args("", "/t", ""), Typed { token_file: true, ..NOTHING }, "saved:1 /t"),
        ] {
            assert_eq!(settled(given, typed).unwrap(), used);
        }
    }

    #[test]
    fn a_mount_knows_its_cluster() {
        let of_mount = || Some(args("mount:1", "/mount", ""));
        for (typed, used) in [
            (NOTHING, Some("mount:1 /mount")),
            (Typed { token_file: true, ..NOTHING }, Some("mount:1 /t")),
            (Typed { master: true, ..NOTHING }, None),
            (Typed { context: true, ..NOTHING }, None),
        ] {
            let mut given = args("a:1", "/t", "");
            let settled = given.settle_for(typed, of_mount());
            let now = format!("{} {}", given.master.join(","), given.token_file.unwrap_or_default().display());
            assert_eq!(settled.map(|()| now.as_str()), used);
        }
        assert!(args("a:1", "/t", "").settle_for(NOTHING, None).is_none());
    }

    #[test]
    fn two_clusters_or_none_are_refused() {
        let both = Typed { master: true, context: true, ..NOTHING };
        for (given, typed, says) in [
            (args("a:1", "", "b"), both, "--master and --context"),
            (args("a:1", "", "b"), NOTHING, "FUSEFS_MASTER and FUSEFS_CONTEXT"),
            (args("", "", "b"), Typed { master: true, ..NOTHING }, "--master names no address"),
            (args("", "", ""), Typed { context: true, ..NOTHING }, "--context names no context"),
            (args("", "", "none"), NOTHING, "which cluster?"),
        ] {
            let refused = settled(given, typed).unwrap_err();
            assert!(refused.is::<Misuse>() && refused.to_string().starts_with(says), "{refused}");
        }
    }
}

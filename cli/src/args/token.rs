//! Arguments of `fusefs token`, and of `fusefs node token`.

use super::{ClusterArgs, Output};
use clap::{Subcommand, ValueEnum};
use fusefs_types::{auth::AccessRole, limits::ACCESS_TOKEN_S_MAX, units};

/// What the holder of a token may do. Nodes have `fusefs node token`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RoleArg {
    /// All administrative commands, including creating tokens.
    Admin,
    /// View everything; manage servers, replica counts and sessions. No access to file data.
    Operator,
    /// Mount one volume.
    Volume,
    /// Read the metrics of masters and metanodes.
    Metrics,
}

impl RoleArg {
    /// The role.
    pub fn role(self) -> AccessRole {
        match self {
            RoleArg::Admin => AccessRole::Admin,
            RoleArg::Operator => AccessRole::Operator,
            RoleArg::Volume => AccessRole::Volume,
            RoleArg::Metrics => AccessRole::Metrics,
        }
    }
}

/// `fusefs token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create an access token and print it once.
    ///
    /// Its holder saves it in a file and passes that as --token-file.
    Create {
        /// Name of the holder.
        ///
        /// Shown by `fusefs token list` and in the audit log.
        name: String,
        /// Permissions.
        #[arg(long, value_enum)]
        role: RoleArg,
        /// Volume to allow, with --role volume.
        #[arg(long, value_name = "NAME", required_if_eq("role", "volume"))]
        volume: Option<String>,
        /// Allow only read-only mounts, with --role volume.
        #[arg(long)]
        read_only: bool,
        /// Lifetime: a number with s, m, h or d.
        #[arg(long, default_value = "90d", value_parser = life, value_name = "TIME")]
        expires: u64,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// List the tokens that are unexpired or in use.
    List {
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Revoke a token.
    ///
    /// Mounts that use it fail until their token file has a valid token, and then continue with their unsent data.
    Revoke {
        /// Token, as `fusefs token list` shows it.
        #[arg(value_parser = token)]
        token: u64,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

/// `90d` as seconds.
pub fn life(text: &str) -> Result<u64, String> {
    let good = units::seconds(text).filter(|s| (1..=ACCESS_TOKEN_S_MAX).contains(s));
    good.ok_or_else(|| format!("invalid duration; give up to {}d, for example 12h or 90d", ACCESS_TOKEN_S_MAX / 86_400))
}

fn token(text: &str) -> Result<u64, String> {
    let id = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    id.ok_or_else(|| "this is no token's id; `fusefs token list` shows their 16 digits".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lives_have_units_and_an_end() {
        assert_eq!((life("20s"), life("12h"), life("90d")), (Ok(20), Ok(43_200), Ok(7_776_000)));
        for bad in ["", "d", "0d", "90", "9999d", "-1d", "1y", "99999999999999999999d"] {
            assert!(life(bad).unwrap_err().contains("for example 12h"), "{bad}");
        }
    }

    #[test]
    fn tokens_have_ids_and_a_secret_is_none() {
        assert_eq!(token("00000000000000ff"), Ok(255));
        let refused = token("fusefs-access-1.admin").unwrap_err();
        assert!(!refused.contains("fusefs-access-1"), "{refused}");
    }
}

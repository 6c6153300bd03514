//! `fusefs token` and `fusefs node token`: secrets with a role and an end, in place of the cluster token.

use crate::{
    args::{ClusterArgs, Output, TokenCommand},
    cluster::ClusterClient,
    done::Done,
    show::json,
    table::Table,
};
use anyhow::{Context, Result, bail};
use fusefs_local_cluster::SystemClock;
use fusefs_types::{
    Clock,
    auth::access_words,
    cluster::{AccessSpec, AccessStatus, MasterCall, MasterReply},
    problems::lasting,
};
use std::io::IsTerminal;

pub(super) use fusefs_master::http::token_json as in_list;

/// Executes the command.
pub async fn run(command: TokenCommand) -> Result<()> {
    match command {
        TokenCommand::Create { name, role, volume, read_only, expires, cluster, output } => {
            let (volume, node) = (volume.unwrap_or_default(), String::new());
            let spec = AccessSpec { role: role.role(), note: name, volume, read_only, node, life_s: expires };
            create(spec, &cluster, output).await
        }
        TokenCommand::List { cluster, output } => {
            let cluster = ClusterClient::new(&cluster)?;
            let MasterReply::Tokens(tokens) = cluster.call(MasterCall::ListTokens).await? else {
                bail!("unexpected answer")
            };
            if output.json {
                return json(&tokens.iter().map(in_list).collect::<Vec<_>>());
            }
            print_list(&tokens, SystemClock.wall_ns() / 1_000_000_000);
            Ok(())
        }
        TokenCommand::Revoke { token, cluster, output } => {
            ClusterClient::new(&cluster)?.call(MasterCall::RevokeToken(token)).await?;
            let token = format!("{token:016x}");
            if output.json {
                return json(&Done::TokenRevoked { token, revoked: true });
            }
            println!("{token} is revoked; existing mounts that used it continue: fusefs session list");
            Ok(())
        }
    }
}

/// Makes a token and prints it, alone: people write it into a file.
pub async fn create(spec: AccessSpec, cluster: &ClusterArgs, output: Output) -> Result<()> {
    let reply = ClusterClient::new(cluster)?.call(MasterCall::CreateToken(spec)).await?;
    let MasterReply::Token(token) = reply else { bail!("unexpected answer") };
    let claim = access_words(&token).context("the token is of a newer version; upgrade this program")?;
    let secret = String::from_utf8_lossy(&token).into_owned();
    if output.json {
        let (token, role) = (format!("{:016x}", claim.id), claim.role.name());
        return json(&Done::TokenCreated { token, secret, role, expires_s: claim.expires_s });
    }
    println!("{secret}");
    if std::io::stderr().is_terminal() && fusefs_wire::authorities(cluster.token_file.as_deref(), false).is_some() {
        eprintln!("this cluster uses TLS: its ca.crt must be in the directory of the token file");
    }
    Ok(())
}

fn print_list(tokens: &[AccessStatus], now_s: u64) {
    let mut table = Table::new(&["TOKEN", "NAME", "ROLE", "OF", "EXPIRES IN", "STATE"]);
    for t in tokens {
        let of = if t.volume.is_empty() { &t.claim.node } else { &t.volume };
        let left = lasting(t.claim.expires_s.saturating_sub(now_s).saturating_mul(1000));
        let state = if t.trouble.is_empty() { "valid" } else { t.trouble.as_str() };
        table.row([&format!("{:016x}", t.claim.id), &t.note, &t.claim.role.name(), of, &left, &state]);
    }
    table.print();
}

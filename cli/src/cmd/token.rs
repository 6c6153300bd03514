//! `fusefs token` and `fusefs node token`: secrets with a role and an end, in place of the cluster token.

use crate::{
    args::{ClusterArgs, Output, TokenCommand},
    cluster::ClusterClient,
    done::Done,
    show::json,
    table::Table,
};
use anyhow::{Context, Result, ensure};
use fusefs_local_cluster::SystemClock;
use fusefs_types::{
    Clock,
    auth::access_words,
    cluster::{AccessSpec, AccessStatus, SessionStatus},
    problems::lasting,
};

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
            let tokens = cluster.tokens().await?;
            if output.json {
                return json(&tokens.iter().map(in_list).collect::<Vec<_>>());
            }
            print_list(&tokens, SystemClock.wall_ns() / 1_000_000_000);
            Ok(())
        }
        TokenCommand::Revoke { token, cluster, output } => revoke(token, &cluster, output).await,
    }
}

async fn revoke(id: u64, cluster: &ClusterArgs, output: Output) -> Result<()> {
    let sessions = ClusterClient::new(cluster)?.revoke_token(id).await?;
    let (suspended, unknown): (Vec<_>, Vec<_>) = sessions.into_iter().partition(SessionStatus::is_suspended);
    let token = format!("{id:016x}");
    if output.json {
        json(&Done::TokenRevoked { token, revoked: true })?;
    } else {
        println!("{token} is revoked");
        for s in &suspended {
            println!("session {} is suspended until its token file has a valid token: {}", s.session, s.client);
        }
    }
    let unknown: Vec<String> = unknown.iter().map(|s| format!("\n  {} {}", s.session, s.client)).collect();
    ensure!(
        unknown.is_empty(),
        "the token is revoked, but these sessions continue, because the masters do not know which token opened them. \
         End those that used it with `fusefs session end --force`:{}",
        unknown.concat()
    );
    Ok(())
}

/// Makes a token and prints it, alone: users write it into a file.
pub async fn create(spec: AccessSpec, cluster: &ClusterArgs, output: Output) -> Result<()> {
    crate::out::make_private().context("making the output file private")?;
    let token = ClusterClient::new(cluster)?.create_token(spec).await?;
    let claim = access_words(&token).context("the token is of a newer version; upgrade this program")?;
    let secret = String::from_utf8_lossy(&token).into_owned();
    if output.json {
        let (token, role) = (format!("{:016x}", claim.id), claim.role.name());
        return json(&Done::TokenCreated { token, secret, role, expires_s: claim.expires_s });
    }
    println!("{secret}");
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

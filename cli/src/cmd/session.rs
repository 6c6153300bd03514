//! `fusefs session`: what the cluster keeps for each mount, and its end by hand.

use super::volume::ask_for;
use crate::{
    args::SessionCommand,
    cluster::ClusterClient,
    done::Done,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result, ensure};
use fusefs_types::{
    SessionId,
    cluster::{MasterCall, SessionStatus},
};
use serde_json::Value;

/// Executes the command.
pub async fn run(command: SessionCommand) -> Result<()> {
    match command {
        SessionCommand::List { volume, cluster, output } => {
            let sessions = list(&ClusterClient::new(&cluster)?, volume).await?;
            if output.json {
                return json(&sessions.iter().map(in_list).collect::<Vec<_>>());
            }
            let mut table = Table::new(&["SESSION", "VOLUME", "STATE", "TOKEN", "CLIENT"]);
            for (volume, s) in &sessions {
                table.row([&s.session, volume, &show::condition(s), &token(s), &s.client]);
            }
            table.print();
            Ok(())
        }
        SessionCommand::End { session, force, yes, cluster, output } => {
            let (client, ended) = end(&ClusterClient::new(&cluster)?, session, force, yes).await?;
            if output.json {
                return json(&Done::SessionEnded { session: session.to_string(), client, ended });
            }
            if ended {
                println!(
                    "the session of {client} has ended: its locks are free, and nothing that it sends is taken any more"
                );
            } else {
                println!(
                    "the end of the session of {client} is decided: partitions that do not answer now carry it out \
                     when they return"
                );
            }
            Ok(())
        }
    }
}

/// Sessions with the names of their volumes; of one volume or of all.
async fn list(cluster: &ClusterClient, volume: Option<String>) -> Result<Vec<(String, SessionStatus)>> {
    let volumes = match volume {
        Some(name) => vec![cluster.volume(&name).await?],
        None => cluster.volumes().await?,
    };
    let mut found = Vec::new();
    for v in volumes {
        let sessions = cluster.sessions(v.id).await?;
        found.extend(sessions.into_iter().map(|s| (v.name.clone(), s)));
    }
    Ok(found)
}

/// The access token of a session, as text for operators.
fn token(s: &SessionStatus) -> String {
    match &s.access {
        None => "unknown".into(),
        Some(access) if access.token == 0 => "-".into(),
        Some(access) => format!("{:016x} {}", access.token, access.name),
    }
}

/// As JSON, with the name of its volume and its access token.
pub(super) fn in_list((volume, s): &(String, SessionStatus)) -> Value {
    let mut value = show::session(s);
    value["volume"] = volume.as_str().into();
    let access = s.access.as_ref().filter(|access| access.token != 0);
    value["token"] = access.map(|access| format!("{:016x}", access.token)).into();
    value["token_name"] = access.map(|access| access.name.as_str()).into();
    value["suspended"] = s.is_suspended().into();
    value
}

/// The masters refuse a live client without `force`; the prompt says what the end costs. Returns the client, and
/// whether each partition has carried the end out.
async fn end(cluster: &ClusterClient, session: SessionId, force: bool, yes: bool) -> Result<(String, bool)> {
    let found = list(cluster, None).await?.into_iter().find(|(_, s)| s.session == session);
    let (volume, status) =
        found.with_context(|| format!("there is no session {session}; `fusefs session list` shows them all"))?;
    ensure!(
        force || status.ending || !status.leased,
        "{} is alive: unmount volume {volume} there. --force ends its session all the same: its applications get \
         ESTALE until the volume is mounted again",
        status.client
    );
    if !yes {
        ask_for("end", &query(&volume, &status))?;
    }
    if let Err(error) = cluster.call(MasterCall::EndSession(session, force)).await {
        // Unreachable partitions delay the reply, but not the decision.
        let Ok(sessions) = list(cluster, None).await else { return Err(error) };
        if sessions.iter().any(|(_, s)| s.session == session && !s.ending) {
            return Err(error);
        }
        return Ok((status.client, false));
    }
    Ok((status.client, true))
}

fn query(volume: &str, s: &SessionStatus) -> String {
    let applications = if s.leased { "Its applications get ESTALE until the volume is mounted again. " } else { "" };
    format!(
        "{} ({}) loses its locks in volume {volume}, and deleted files that it has open. {applications}What it wrote \
         and has not sent stays in the journal on its machine, for `fusefs journal replay`. End its session?",
        s.client,
        show::condition(s)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Token, VolumeId};

    #[test]
    fn the_question_says_what_the_end_costs() {
        let dead = SessionStatus {
            session: SessionId(1),
            volume: VolumeId(1),
            token: Token::default(),
            client: "host pid 7 at /mnt".into(),
            leased: false,
            silent_ms: 300_000,
            attached: Vec::new(),
            ending: false,
            access: None,
        };
        let text = query("home", &dead);
        for words in ["host pid 7 at /mnt (unresponsive for 5 min)", "locks in volume home", "fusefs journal replay"] {
            assert!(text.contains(words), "{text}");
        }
        assert!(!text.contains("ESTALE"));
        assert!(query("home", &SessionStatus { leased: true, ..dead }).contains("ESTALE"));
    }
}

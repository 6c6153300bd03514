//! `fusefs session`: what the cluster keeps for each mount, and its end by hand.

use super::volume::ask_for;
use crate::{
    args::SessionCommand,
    cluster::ClusterClient,
    done::Done,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result, bail, ensure};
use fusefs_types::{
    SessionId,
    cluster::{MasterCall, MasterReply, SessionStatus, VolumeRecord},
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
            let mut table = Table::new(&["SESSION", "VOLUME", "STATE", "CLIENT"]);
            sessions.iter().for_each(|(volume, s)| table.row([&s.session, volume, &show::condition(s), &s.client]));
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
    let call = volume.map_or(MasterCall::ListVolumes, MasterCall::GetVolume);
    let volumes: Vec<VolumeRecord> = match cluster.call(call).await? {
        MasterReply::Volumes(all) => all,
        MasterReply::Volume(one) => vec![one],
        _ => bail!("unexpected answer"),
    };
    let mut found = Vec::new();
    for v in volumes {
        let MasterReply::Sessions(sessions) = cluster.call(MasterCall::ListSessions(v.id)).await? else {
            bail!("unexpected answer")
        };
        found.extend(sessions.into_iter().map(|s| (v.name.clone(), s)));
    }
    Ok(found)
}

/// As JSON, with the name of its volume.
pub(super) fn in_list((volume, s): &(String, SessionStatus)) -> Value {
    let mut value = show::session(s);
    value["volume"] = volume.as_str().into();
    value
}

/// The masters refuse a living client without `force`; the question tells what the end costs. The client, and whether
/// each partition has carried the end out.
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
        ask_for("end", &question(&volume, &status))?;
    }
    if let Err(error) = cluster.call(MasterCall::EndSession(session, force)).await {
        // Partitions that are away hold the answer up, and not the decision.
        let Ok(sessions) = list(cluster, None).await else { return Err(error) };
        if sessions.iter().any(|(_, s)| s.session == session && !s.ending) {
            return Err(error);
        }
        return Ok((status.client, false));
    }
    Ok((status.client, true))
}

fn question(volume: &str, s: &SessionStatus) -> String {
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
        };
        let text = question("home", &dead);
        for words in ["host pid 7 at /mnt (unresponsive for 5 min)", "locks in volume home", "fusefs journal replay"] {
            assert!(text.contains(words), "{text}");
        }
        assert!(!text.contains("ESTALE"));
        assert!(question("home", &SessionStatus { leased: true, ..dead }).contains("ESTALE"));
    }
}

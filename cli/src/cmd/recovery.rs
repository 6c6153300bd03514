//! `fusefs partition recover`: says what may be lost, and asks.

use super::volume::ask_for;
use anyhow::Result;
use fusefs_types::cluster::{LogEnd, PartitionStatus, ReplicaStatus};

/// Says what a recovery with the replica on this metanode (empty = that with the longest log) may cost, and asks
/// whether the user wants it. Returns the metanode to request, so that the masters use the replica that was shown.
///
/// It also asks if no such replica runs: one may have started by the time the masters get the request.
pub(super) fn confirm(p: &PartitionStatus, on: String, yes: bool) -> Result<String> {
    let chosen = chosen(p, &on);
    crate::out::tell(format_args!("{}", standing(p, chosen)));
    if !yes {
        let from = chosen.map_or("one replica", |r| &r.addr);
        ask_for("recover", &format!("Recover partition {} from {from} alone?", p.id))?;
    }
    Ok(chosen.map_or(on, |r| r.node.to_string()))
}

/// The replica that goes on: that on the named metanode, or else the one with the longest log.
fn chosen<'a>(p: &'a PartitionStatus, on: &str) -> Option<&'a ReplicaStatus> {
    let meant = |r: &&ReplicaStatus| on.is_empty() || r.addr == on || r.node.to_string() == on;
    p.members.iter().filter(|r| r.log != LogEnd::default()).filter(meant).max_by_key(|r| (r.log, r.replica))
}

/// How far each replica's log goes, and what may be lost.
fn standing(p: &PartitionStatus, chosen: Option<&ReplicaStatus>) -> String {
    let mut text = format!("partition {} of volume {}:\n", p.id, p.volume);
    for r in &p.members {
        let log = if r.log == LogEnd::default() {
            format!("cannot be used: {}", if r.trouble.is_empty() { "it does not run" } else { &r.trouble })
        } else {
            format!("its log ends with entry {} of term {}", r.log.index, r.log.term)
        };
        text += &format!("  replica {} on {}: {log}\n", r.replica, r.addr);
    }
    let missing = p.executed.saturating_sub(chosen.map_or(0, |r| r.log.index));
    let lost = if chosen.is_none() {
        "The masters know no log to continue from. Whatever only the other replicas had is lost.".to_owned()
    } else if p.executed == 0 {
        "The masters do not know how far the partition was. Whatever only the other replicas had is lost.".to_owned()
    } else if missing > 0 {
        format!(
            "The last leader had reported entry {}. So {missing} entries or more are lost, each with one change of \
             files or several.",
            p.executed
        )
    } else {
        "All that the last leader had reported is there. What it acknowledged after its last report may be lost.".into()
    };
    text += &lost;
    text + "\nIf another disk can be brought back, start its metanode instead: with a majority nothing is lost.\n"
}

/// What follows, as text for operators.
pub(super) fn next(p: &PartitionStatus, done: bool) -> String {
    let state = if done { "is recovered" } else { "is being recovered; `fusefs status` shows the progress" };
    format!(
        "partition {} {state}. The masters make new replicas. Then let `fusefs fsck {} --repair` correct dangling \
         directory entries",
        p.id, p.volume
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{NodeId, PartitionId, ReplicaId};

    fn replica(id: u64, index: u64) -> ReplicaStatus {
        let log = if index > 0 { LogEnd { term: 2, index } } else { LogEnd::default() };
        let trouble = if index > 0 { String::new() } else { "its metanode is unresponsive".into() };
        let addr = format!("10.0.0.{id}:7001");
        ReplicaStatus { replica: ReplicaId(id), node: NodeId(id.into()), addr, log, trouble, ..Default::default() }
    }

    fn partition(executed: u64, logs: [u64; 3]) -> PartitionStatus {
        let members = (1..).zip(logs).map(|(id, index)| replica(id, index)).collect();
        PartitionStatus { id: PartitionId(4), volume: "home".into(), members, executed, ..PartitionStatus::default() }
    }

    #[test]
    fn the_question_says_what_may_be_lost() {
        for (executed, logs, wanted) in [
            (940, [901, 0, 0], "So 39 entries or more are lost"),
            (901, [0, 0, 901], "acknowledged after its last report may be lost"),
            (0, [0, 5, 0], "do not know how far"),
            (901, [0, 0, 0], "no log to continue from"),
        ] {
            let p = partition(executed, logs);
            let text = standing(&p, chosen(&p, ""));
            assert!(text.contains(wanted) && text.contains("cannot be used: its metanode is unresponsive"), "{text}");
        }
    }

    #[test]
    fn the_longest_log_goes_on_unless_another_one_is_named() {
        let p = partition(9, [7, 8, 0]);
        let id = |on: &str| chosen(&p, on).map(|r| r.replica.0);
        assert_eq!((id(""), id("10.0.0.1:7001"), id(&NodeId(1).to_string())), (Some(2), Some(1), Some(1)));
        assert_eq!((id("10.0.0.3:7001"), chosen(&partition(9, [0; 3]), "").is_none()), (None, true));
    }

    #[test]
    fn the_request_names_the_replica_that_was_shown() {
        assert_eq!(confirm(&partition(9, [7, 8, 0]), String::new(), true).unwrap(), NodeId(2).to_string());
    }
}

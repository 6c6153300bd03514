//! The next step when a master comes or goes. No step is remembered: each follows from the members that raft names now.

use crate::replication::log::{Log, LogError};
use fusefs_cluster_state::{
    heal::{self, MoveFacts, Step},
    record::{Move, MoveReason},
};
use fusefs_types::{NodeId, PartitionId, ReplicaId, cluster::Member};

/// Replica number that stands for none, as in moves.
const NONE: ReplicaId = ReplicaId(0);

/// One master comes, one goes, or both.
#[derive(Clone, Debug)]
pub struct MastersChange {
    order: Move,
    facts: MoveFacts,
}

/// What came of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Advance {
    /// The members are as requested, and a quorum has them.
    Done,
    /// Look again soon.
    Further,
    /// Another master leads now, and goes on with the same order.
    Transferred,
    /// It cannot be done now; why.
    Refused(String),
}

impl MastersChange {
    /// `comes` has joined: it has a number, and no log yet.
    pub fn new(comes: Option<Member>, goes: Option<ReplicaId>) -> MastersChange {
        let (new, to) = comes.as_ref().map_or((NONE, NodeId(0)), |m| (m.replica, m.node));
        let (partition, old) = (PartitionId::MASTER, goes.unwrap_or(NONE));
        let order = Move { partition, old, new, to, why: MoveReason::Asked, since_ns: 0 };
        MastersChange { order, facts: MoveFacts { joined: true, target: comes, ..MoveFacts::default() } }
    }

    /// Takes the next step, at the leading master.
    ///
    /// # Errors
    /// NotLeader, Unavailable: the same order may be given again.
    pub async fn advance(&mut self, log: &dyn Log) -> Result<Advance, LogError> {
        let now = log.masters_group().await?.now;
        let voters = now.voters.last().into_iter().flatten();
        // Those before the change, as far as it can still be seen.
        let before: Vec<ReplicaId> = voters.copied().filter(|replica| *replica != self.order.new).collect();
        Ok(match heal::step(&self.order, &before, &now, &self.facts) {
            Step::Finish => Advance::Done,
            Step::Change(next) => {
                // Refused or not, the next look tells what came of it.
                log.change_members(now.at, next).await?;
                Advance::Further
            }
            Step::TransferLeader(to) => {
                let led = log.transfer_leader(to).await;
                self.facts.handed += 1;
                if led.is_ok() { Advance::Transferred } else { Advance::Further }
            }
            Step::Join | Step::Wait(_) | Step::Foreign => Advance::Further,
            Step::Abandon(why) => Advance::Refused(why),
        })
    }
}

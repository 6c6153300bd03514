//! Metanodes: register, heartbeat, and who may take replicas.

use crate::{
    core::{Halt, HaltResult, Leading, halt},
    memory::Tally,
};
use fusefs_cluster_state::{ClusterCommand, ClusterState, placement::Candidate, valid};
use fusefs_types::{
    FsError, NodeId, PartitionId, ReplicaId, SessionId, Token,
    auth::ClusterToken,
    cluster::{Heartbeat, MasterReply, NodeRecord},
    ops::Envelope,
};
use std::hash::{BuildHasher, Hash, Hasher};

/// No master ever gave out so large a number for a partition or a replica: no heartbeat raises ours to it.
const NUMBER_SANE: u64 = 1 << 48;

impl Leading<'_> {
    pub(super) async fn register(&self, envelope: &Envelope, node: &NodeRecord) -> HaltResult<MasterReply> {
        // It has just started, perhaps so quickly that it never counted as silent.
        self.memory.lock().heal.note_calm(false, self.clock.boot_ns());
        if self.view(|s| s.node(node.id) == Some(node)) {
            return Ok(MasterReply::Registered(self.named().await?));
        }
        let before = envelope.cluster.0 != 0;
        if before {
            // The metanode was registered before. Only a partitioned leader may not know it yet.
            self.barrier().await?;
        }
        let known = self.view(|s| s.node(node.id).is_some());
        if before && !known {
            return unknown(node.id);
        }
        // It may be removed in this moment: then this command is refused, and the other one would let it in again.
        let update = ClusterCommand::UpdateNode(node.clone());
        if !known {
            self.commit(ClusterCommand::RegisterNode(node.clone())).await?;
        } else {
            match self.commit(update).await {
                Err(Halt::Refused(r)) if r.error == FsError::NotFound => return unknown(node.id),
                updated => updated?,
            };
        }
        Ok(MasterReply::Registered(self.named().await?))
    }

    pub(super) async fn heartbeat(&self, envelope: &Envelope, h: &Heartbeat) -> HaltResult<MasterReply> {
        // A partitioned master must not take the report: the leader that replaced it needs it.
        self.barrier().await?;
        if self.view(|s| s.node(h.node).is_none()) {
            return halt(FsError::NotFound, "this metanode is not registered; register again");
        }
        self.raise_numbers(h).await?;
        self.note_zone(h).await?;
        self.heard_of(&h.sessions);
        let moved = {
            let mut memory = self.memory.lock();
            if let Ok(token) = ClusterToken::new(&envelope.credential) {
                memory.shown.insert(h.node, token);
            }
            memory.builds.nodes.insert(h.node, envelope.build);
            memory.heartbeat(h.clone(), self.clock.boot_ns())
        };
        if moved {
            self.announce();
        }
        let news = self.suspensions_for(h).or_else(|| self.moved_addresses(h.addresses));
        Ok(news.or_else(|| self.plain_text_for(h)).or_else(|| self.advice(h)).unwrap_or(MasterReply::Ok))
    }

    /// How full the partitions of a metanode are.
    fn advice(&self, h: &Heartbeat) -> Option<MasterReply> {
        let memory = self.memory.lock();
        let ratings = memory.growth.ratings.as_ref()?;
        Some(MasterReply::Advice(self.view(|s| ratings.advice(s, h.replicas.iter().map(|r| r.partition)))))
    }

    /// A client that reaches metanodes but no master lives, too: its lease counts as renewed. A report from before a
    /// fence does not revive the fenced session.
    fn heard_of(&self, sessions: &[(SessionId, Token)]) {
        let lives = |(session, token): &&(SessionId, Token)| {
            self.view(|s| s.session(*session).is_some_and(|x| x.ending.is_none() && *token >= x.token))
        };
        let living: Vec<SessionId> = sessions.iter().filter(lives).map(|(session, _)| *session).collect();
        let now = self.clock.boot_ns();
        self.memory.lock().renewed.extend(living.into_iter().map(|session| (session, now)));
    }

    /// The addresses of all metanodes, unless the asking one has them already: `known` is the digest of those that it
    /// has. Its raft groups remember the addresses of the time when they were made.
    fn moved_addresses(&self, known: u64) -> Option<MasterReply> {
        if known == 0 {
            return None;
        }
        self.view(|s| {
            // Masters whose digests differ only send the addresses once more.
            let mut hasher = foldhash::quality::FixedState::default().build_hasher();
            s.nodes().for_each(|n| (n.id.0, &n.addr).hash(&mut hasher));
            // 0 and 1 have meanings of their own ([`Heartbeat::addresses`]).
            let digest = hasher.finish().max(2);
            (digest != known)
                .then(|| MasterReply::Addresses(s.nodes().map(|n| (n.id, n.addr.clone())).collect(), digest))
        })
    }

    /// Numbers of partitions and replicas must not go back, even if the masters' state did: a number that a node has is
    /// never given out again.
    async fn raise_numbers(&self, h: &Heartbeat) -> HaltResult<()> {
        let next = |max: Option<u64>| max.filter(|n| *n < NUMBER_SANE).map_or(0, |n| n + 1);
        let partition = PartitionId(next(h.replicas.iter().map(|r| r.partition.0).max()));
        let replica = ReplicaId(next(h.replicas.iter().map(|r| r.replica.0).max()));
        let (p, r) = self.view(ClusterState::next_numbers);
        if partition > p || replica > r {
            tracing::error!(node = %h.node, %partition, %replica, "a node has numbers that were never given out");
            self.commit(ClusterCommand::RaiseNumbers((partition, replica))).await?;
        }
        Ok(())
    }

    /// Remembers the zone of a metanode: it counts also while the metanode is silent.
    async fn note_zone(&self, h: &Heartbeat) -> HaltResult<()> {
        let known = self.view(|s| s.zone(h.node) == h.zone);
        // A metanode does not start with such a name.
        if !known && valid::zone(&h.zone).is_ok() {
            self.commit(ClusterCommand::SetZone((h.node, h.zone.clone()))).await?;
        }
        Ok(())
    }

    /// Metanodes that may get the replicas of new volumes: they live, and are not drained.
    pub(crate) fn candidates(&self) -> Vec<Candidate> {
        let mut living = self.living();
        self.view(|s| living.retain(|c| s.duty(c.node).is_none()));
        living
    }

    /// Metanodes that live, with their load: what they report plus what was placed on them and is not reported yet.
    pub(crate) fn living(&self) -> Vec<Candidate> {
        let memory = self.memory.lock();
        let now = self.clock.boot_ns();
        self.view(|s| {
            let placed = Tally::new(s.partitions().flat_map(|p| p.members.iter().map(|(_, node)| *node)));
            let leads = Tally::new(s.partitions().filter_map(|p| p.members.first().map(|(_, node)| *node)));
            s.nodes()
                .filter(|n| memory.nodes.contains_key(&n.id))
                .filter(|n| memory.silent_ms(n.id, now) <= self.settings.node_silent_ms)
                .map(|n| {
                    let used = memory.nodes.get(&n.id).map_or(0, |seen| seen.heartbeat.memory_used);
                    Candidate {
                        memory_used: used,
                        replicas: placed.of(n.id),
                        leaders: leads.of(n.id),
                        ..Candidate::new(n, s.zone(n.id))
                    }
                })
                .collect()
        })
    }

    /// Whether this leader is so new that silence proves nothing: a registered metanode has not reported to it yet.
    pub(crate) fn still_listening(&self) -> bool {
        let memory = self.memory.lock();
        let now = self.clock.boot_ns();
        let young = now.saturating_sub(memory.since) / 1_000_000 < self.settings.node_silent_ms;
        young && self.view(|s| s.nodes().any(|n| !memory.nodes.contains_key(&n.id)))
    }
}

/// Refuses a metanode that was registered once.
fn unknown<T>(node: NodeId) -> HaltResult<T> {
    halt(
        FsError::WrongCluster,
        format!(
            "the masters do not know node {node} although its data directory belongs to this cluster: it was removed, \
             or their state is older than the node. After `fusefs node remove`, or if nothing on this node is needed, \
             start it with an empty data directory, as a new node; otherwise bring back the master with the newest \
             state"
        ),
    )
}

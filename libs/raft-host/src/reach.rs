//! Who reaches whom. A node whose own calls arrive while others' calls do not reach it (a firewall, a route that was
//! lost) would keep leading, and no client could send it a request. So every node reports to its peers, in the replies
//! to their heartbeats, for how long it has not reached them. A leader that no quorum of its group's voters reaches is
//! unreachable, and transfers leadership.

use fusefs_types::{NodeId, ReplicaId, cluster::Member};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// A peer not reached for this long is partitioned from this node. Five heartbeats: lost packets are resent sooner.
const CUT: Duration = Duration::from_secs(1);
/// What a peer said counts for so long.
const FRESH: Duration = Duration::from_secs(2);
/// New connections are tried this often: a firewall may let those pass that were open before it came.
const KNOCK_EVERY: Duration = Duration::from_secs(1);
/// A peer counts as reached until no new connection has succeeded for this long: busy servers are slow to accept.
const KNOCKS_FAIL: Duration = Duration::from_secs(4);

/// One peer.
struct PeerReach {
    addr: String,
    /// When the peer last replied to a heartbeat of this node.
    replied: Instant,
    /// Since when there was no gap between those replies.
    since: Instant,
    /// When a new connection was last tried, and when one last succeeded.
    knocked: Instant,
    opened: Instant,
    /// When the peer last said for how long it has not reached this node, and for how long.
    told: Option<(Instant, Duration)>,
}

impl PeerReach {
    fn new(addr: String) -> PeerReach {
        let now = Instant::now();
        PeerReach { addr, replied: now, since: now, knocked: now, opened: now, told: None }
    }
    fn unreached(&self) -> Duration {
        self.replied.elapsed().max(self.opened.elapsed().saturating_sub(KNOCKS_FAIL))
    }
    /// The peer does not reach this node, and reported so lately. Right after an outage in both directions its first
    /// replies describe the time before, and do not count yet.
    fn is_cut_off(&self) -> bool {
        let said = self.told.is_some_and(|(at, unreached)| at.elapsed() < FRESH && unreached >= CUT);
        said && self.since.elapsed() >= CUT
    }
}

/// All peers of a node.
#[derive(Default)]
pub(crate) struct Reach(Mutex<BTreeMap<NodeId, PeerReach>>);

impl Reach {
    /// Sets the peers; returns those that are peers no more.
    pub(crate) fn peers(&self, peers: &BTreeMap<NodeId, Member>) -> Vec<NodeId> {
        let mut edges = self.0.lock();
        let gone: Vec<NodeId> = edges.keys().filter(|node| !peers.contains_key(node)).copied().collect();
        gone.iter().for_each(|node| drop(edges.remove(node)));
        for (node, member) in peers {
            let edge = edges.entry(*node).or_insert_with(|| PeerReach::new(member.addr.clone()));
            if edge.addr != member.addr {
                edge.addr.clone_from(&member.addr);
            }
        }
        gone
    }

    /// Notes the reply to a heartbeat; `unreached` = for how long the peer has not reached this node.
    pub(crate) fn replied(&self, node: NodeId, unreached: Duration) {
        let now = Instant::now();
        if let Some(edge) = self.0.lock().get_mut(&node) {
            if edge.replied.elapsed() >= CUT {
                edge.since = now;
            }
            (edge.replied, edge.told) = (now, Some((now, unreached)));
        }
    }

    /// Whether it is time to try a new connection to a peer; then the next time comes later.
    pub(crate) fn knocks(&self, node: NodeId) -> bool {
        let mut edges = self.0.lock();
        let Some(edge) = edges.get_mut(&node).filter(|edge| edge.knocked.elapsed() >= KNOCK_EVERY) else {
            return false;
        };
        edge.knocked = Instant::now();
        true
    }

    /// A new connection to a peer was accepted.
    pub(crate) fn opened(&self, node: NodeId) {
        if let Some(edge) = self.0.lock().get_mut(&node) {
            edge.opened = Instant::now();
        }
    }

    /// Whether this node reaches the one at an address; unknown nodes count as reached.
    pub(crate) fn reaches(&self, addr: &str) -> bool {
        let edges = self.0.lock();
        edges.values().find(|edge| edge.addr == addr).is_none_or(|edge| edge.unreached() < CUT)
    }

    /// For how long this node has not reached a peer; zero for unknown nodes.
    pub(crate) fn unreached(&self, node: NodeId) -> Duration {
        self.0.lock().get(&node).map_or(Duration::ZERO, PeerReach::unreached)
    }

    /// Peers that do not reach this node, although it reaches them. Mostly none.
    pub(crate) fn cut_off(&self) -> Vec<NodeId> {
        self.0.lock().iter().filter(|(_, edge)| edge.is_cut_off()).map(|(node, _)| *node).collect()
    }
}

/// Calls to replicas that are not here. They come from groups that count this node among their members.
pub(crate) struct StrayCalls {
    began: Instant,
    /// When the last one came, and for which replica.
    last: Option<(Instant, ReplicaId)>,
}

impl StrayCalls {
    pub(crate) fn none() -> StrayCalls {
        StrayCalls { began: Instant::now(), last: None }
    }

    pub(crate) fn note(&mut self, to: ReplicaId) {
        self.last = Some((Instant::now(), to));
    }

    /// Whether this node has listened for so long, and heard none.
    pub(crate) fn quiet_for(&self, time: Duration) -> bool {
        self.last.map_or(self.began, |(at, _)| at).elapsed() >= time
    }

    /// The replica that was called last, if that was within this time.
    pub(crate) fn called_within(&self, time: Duration) -> Option<ReplicaId> {
        self.last.filter(|(at, _)| at.elapsed() < time).map(|(_, to)| to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_does_not_reach_this_node_is_known_while_it_says_so() {
        let member = |n| (NodeId(n), Member { replica: ReplicaId(1), node: NodeId(n), addr: format!("node{n}:1") });
        let (all, reach) = ((1..=3).map(member).collect(), Reach::default());
        assert!(reach.peers(&all).is_empty());
        let tell = |unreached| reach.replied(NodeId(1), unreached);
        tell(CUT);
        assert!(reach.cut_off().is_empty(), "the first word may be of an outage that is over");
        for _ in 0..5 {
            tokio::time::advance(CUT / 4).await;
            tell(CUT);
        }
        assert_eq!(reach.cut_off(), [NodeId(1)]);
        tell(Duration::ZERO);
        assert!(reach.cut_off().is_empty());
        tell(CUT);
        tokio::time::advance(FRESH).await;
        assert!(reach.cut_off().is_empty(), "what was said long ago says nothing");
        assert!(reach.unreached(NodeId(2)) > FRESH && reach.unreached(NodeId(9)).is_zero());
        assert_eq!(reach.peers(&BTreeMap::new()).len(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn old_connections_alone_do_not_reach_a_peer_for_long() {
        let member = Member { replica: ReplicaId(1), node: NodeId(1), addr: "node1:1".into() };
        let reach = Reach::default();
        reach.peers(&BTreeMap::from([(NodeId(1), member)]));
        for _ in 0..10 {
            tokio::time::advance(KNOCK_EVERY).await;
            assert!(reach.knocks(NodeId(1)) && !reach.knocks(NodeId(1)));
            reach.replied(NodeId(1), Duration::ZERO);
        }
        assert!(reach.unreached(NodeId(1)) >= CUT);
        reach.opened(NodeId(1));
        assert!(reach.unreached(NodeId(1)).is_zero());
    }
}

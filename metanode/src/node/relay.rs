//! Routes around broken links, always with one hop: what this node relays for others, and which metanode relays what
//! this one sends.

use super::Metanode;
use fusefs_meta_client::EventStream;
use fusefs_types::{
    FsError, NodeId, RangeKey, VolumeId,
    auth::{self, ClusterTokens},
    cluster::{MasterCall, MasterRefusal, MasterReply, Member},
    ops::{Envelope, Refusal},
};
use std::collections::{BTreeMap, BTreeSet};

/// Whether this node passes a call on to the masters: the sender must prove that this cluster knows it. Whether it may
/// do what it asks for is the masters' decision, and so is the end of a mount token: clocks may differ.
pub(crate) fn may_ask_masters(tokens: &ClusterTokens, asker: &Envelope) -> Result<(), MasterRefusal> {
    let credential = &asker.credential;
    let known = tokens.mount_claim(credential, 0).is_some() || tokens.access_claim(credential, 0).is_some();
    if known || tokens.authenticate(asker).is_ok() {
        return Ok(());
    }
    let message = auth::refusal("this metanode", &asker.credential);
    Err(MasterRefusal { error: FsError::Unauthenticated, message, leader: None, cause: None })
}

impl Metanode {
    /// Passes a call on to the masters for a sender that reaches none of them. The masters see the sender's own
    /// envelope, and authenticate it.
    pub async fn pass_master(&self, asker: &Envelope, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        may_ask_masters(&self.tokens, asker)?;
        self.outside.pass_master(asker, call).await
    }

    /// Opens the event stream of the metanode that a client cannot reach ([`Envelope::relay`]), with the client's
    /// envelope. The caller copies both directions until one of them ends.
    pub async fn pass_stream(&self, mut envelope: Envelope) -> Result<EventStream, Refusal> {
        self.admit(&envelope)?;
        let node = std::mem::take(&mut envelope.relay);
        // Only addresses of known metanodes: a client must not make this node connect anywhere else.
        let known = || self.neighbours(Some(envelope.volume)).values().any(|addr| *addr == node);
        // First whether the node is dead: then all of its clients ask, and the list may be long.
        if !self.host.reaches(&node) || !known() {
            return Err(FsError::Unavailable.into());
        }
        self.outside.pass_stream(&node, envelope).await
    }

    /// Addresses of the other metanodes that this one has to do with, in one volume or in all.
    fn neighbours(&self, volume: Option<VolumeId>) -> BTreeMap<NodeId, String> {
        let replicas = self.all().into_iter().filter(|r| volume.is_none_or(|v| v == r.volume));
        let mut members: Vec<Member> = replicas.flat_map(|r| r.group.members()).collect();
        let maps = volume.map_or_else(|| self.maps.all(), |v| self.maps.get(v).into_iter().collect());
        members.extend(maps.iter().flat_map(|map| &map.partitions).flat_map(|p| p.members.iter().cloned()));
        let others = members.into_iter().filter(|m| m.node != self.identity.node);
        others.map(|m| (m.node, self.host.address(m.node).unwrap_or(m.addr))).collect()
    }

    /// Whether a metanode is known at this address. A sender must not make this node connect anywhere else.
    pub(super) fn is_metanode(&self, addr: &str) -> bool {
        self.neighbours(None).into_values().chain(self.host.addresses()).any(|known| known == addr)
    }

    /// The masters as they have told last, for clients that reach none of them.
    pub(crate) fn known_masters(&self) -> Vec<String> {
        self.outside.known_masters()
    }

    /// Tells the client of the masters which metanodes may pass its calls on: all that are known, also those that share
    /// no partition with this one.
    pub(crate) fn meet(&self) {
        let mut all: BTreeSet<String> = self.neighbours(None).into_values().collect();
        all.extend(self.host.addresses());
        self.outside.know(all.into_iter().collect());
    }

    /// Where this node sends a request for the metanode at `addr`: to another one that passes it on, if `addr` cannot
    /// be reached from here. One with a replica of the key's partition comes first, as it knows whether another replica
    /// leads by now.
    pub(crate) fn way(&self, addr: String, key: RangeKey, mut envelope: Envelope) -> (String, Envelope) {
        let cut = |addr: &str| !self.host.reaches(addr) || self.outside.is_cut(addr);
        if !cut(&addr) {
            return (addr, envelope);
        }
        let volume = envelope.volume;
        let members: Vec<Member> = match self.local(volume, key) {
            Some(replica) => replica.group.members(),
            None => self.maps.owner(volume, key).map(|p| p.members).unwrap_or_default(),
        };
        let near = self.neighbours(Some(volume)).into_iter().filter(|(_, a)| *a != addr && !cut(a));
        let (mut best, others): (Vec<_>, Vec<_>) = near.partition(|(node, _)| members.iter().any(|m| m.node == *node));
        if best.is_empty() {
            best = others;
        }
        let chosen = self.rng.next_u64() % (best.len() as u64).max(1);
        match best.into_iter().nth(chosen as usize) {
            Some((_, near)) => {
                envelope.relay = addr;
                (near, envelope)
            }
            None => (addr, envelope),
        }
    }
}

//! Read-only views: lookups, the map that clients get, records for users.

use crate::{ClusterState, record::*, valid::REPLICAS_MAX};
use fusefs_types::{
    ClusterId, NodeId, PartitionId, ReplicaId, SessionId, StoreId, VolumeId,
    cluster::{
        Duty, Member, NodeRecord, PartitionInfo, Publication, REPLICAS_LABEL, StoreKind, StoreRecord, StoreSts,
        VolumeMap, VolumeRecord, VolumeState,
    },
    limits,
    ops::PartitionUsage,
};

impl ClusterState {
    /// The cluster's name; 0 before [`crate::ClusterCommand::Init`].
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }
    /// Metanodes by id.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values()
    }
    /// One metanode.
    pub fn node(&self, id: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&id)
    }
    /// Stores by number.
    pub fn stores(&self) -> impl Iterator<Item = &StoreRecord> {
        self.stores.values()
    }
    /// One store.
    pub fn store(&self, id: StoreId) -> Option<&StoreRecord> {
        self.stores.get(&id)
    }
    /// Whether the objects of a volume have a prefix of their own in this store. The volume may be gone.
    pub fn has_own_prefix(&self, volume: VolumeId, store: StoreId) -> bool {
        self.place_of(volume, store).part != VolumeId(0)
    }
    /// A store as a volume has it: with the prefix of the volume's objects. The volume may be gone.
    pub fn store_of(&self, volume: VolumeId, store: StoreId) -> Option<StoreRecord> {
        let part = self.place_of(volume, store).within(self.stores.get(&store)?);
        Some(if self.is_marked(volume, store) { part.with_marker(self.cluster) } else { part })
    }
    /// Where mounts of a store get keys for their volume alone; None = they get the store's own.
    pub fn sts(&self, store: StoreId) -> Option<&StoreSts> {
        self.sts.get(&store)
    }
    /// One store by name.
    pub fn store_by_name(&self, name: &str) -> Option<&StoreRecord> {
        self.stores.values().find(|s| s.name == name)
    }
    /// The store for new volumes that name none.
    pub fn default_store(&self) -> Option<&StoreRecord> {
        self.stores.get(&self.default_store)
    }
    /// Another store at the same place: two records of one bucket and prefix are one store under two names.
    pub fn store_at(&self, place: &StoreRecord) -> Option<&StoreRecord> {
        self.stores.values().find(|s| s.name != place.name && identity(s) == identity(place))
    }
    /// All volumes in any state, by number.
    pub fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.values()
    }
    /// One volume in any state.
    pub fn volume(&self, id: VolumeId) -> Option<&Volume> {
        self.volumes.get(&id)
    }
    /// The volume that holds the name: Creating or Ready. A volume that is being deleted has given its name up.
    pub fn live_volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.values().find(|v| v.spec.name == name && v.state != VolumeState::Deleting)
    }
    /// The volume as users may see it: only when it is ready.
    pub fn ready_volume(&self, name: &str) -> Option<&Volume> {
        self.live_volume(name).filter(|v| v.state == VolumeState::Ready)
    }
    /// All partitions.
    pub fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.partitions.values()
    }
    /// Their number.
    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }
    /// One partition.
    pub fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.partitions.get(&id)
    }
    /// All sessions, open and ending.
    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values()
    }
    /// One session.
    pub fn session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(&id)
    }
    /// Sweeps for unreferenced objects that are still to be done.
    pub fn sweeps(&self) -> impl Iterator<Item = &Sweep> {
        self.sweeps.values()
    }
    /// Replicas to destroy.
    pub fn doomed(&self) -> impl Iterator<Item = (ReplicaId, Doomed)> + '_ {
        self.doomed.iter().map(|(r, d)| (*r, *d))
    }

    /// Whether a replica is placed, is being placed, or waits for its destruction.
    pub fn knows_replica(&self, partition: PartitionId, replica: ReplicaId) -> bool {
        let placed = |p: &Partition| p.members.iter().any(|(r, _)| *r == replica);
        let comes = |m: &Move| m.new == replica;
        self.partitions.get(&partition).is_some_and(placed)
            || self.moves.get(&partition).is_some_and(comes)
            || self.doomed.contains_key(&replica)
    }
    /// The next numbers of partitions and replicas.
    pub fn next_numbers(&self) -> (PartitionId, ReplicaId) {
        (PartitionId(self.next_partition), ReplicaId(self.next_replica))
    }

    /// Nodes that can mount volumes.
    pub fn mounters(&self) -> impl Iterator<Item = &str> {
        self.mounters.keys().map(String::as_str)
    }
    /// Publications of a volume, by node.
    pub fn publications_of(&self, volume: VolumeId) -> impl Iterator<Item = &Publication> {
        self.publications.range(publications_of(volume)).map(|(_, p)| p)
    }
    /// All publications.
    pub fn publications(&self) -> impl Iterator<Item = &Publication> {
        self.publications.values()
    }

    /// Replicas of a partition with the present addresses of their nodes.
    pub fn members(&self, partition: &Partition) -> Vec<Member> {
        let addr = |n: &NodeId| self.nodes.get(n).map_or_else(String::new, |n| n.addr.clone());
        partition.members.iter().map(|(r, n)| Member { replica: *r, node: *n, addr: addr(n) }).collect()
    }

    /// A partition's members, and the new replica of a move: all that commands about sessions must reach.
    pub fn members_now(&self, partition: &Partition) -> Vec<Member> {
        let mut members = self.members(partition);
        if let Some(m) = self.moves.get(&partition.id).filter(|m| m.new != ReplicaId(0)) {
            let addr = self.nodes.get(&m.to).map_or_else(String::new, |n| n.addr.clone());
            members.push(Member { replica: m.new, node: m.to, addr });
        }
        members
    }

    /// Level of log commands that all masters know, see [`crate::level`].
    pub fn level(&self) -> u32 {
        self.level
    }
    /// Whether servers accept plain text from other machines. None: no leading master has needed it so far.
    pub fn plain_text(&self) -> Option<bool> {
        self.plain_text
    }
    /// Moves that are under way, by partition.
    pub fn moves(&self) -> impl Iterator<Item = &Move> {
        self.moves.values()
    }
    /// The move of a partition.
    pub fn move_of(&self, partition: PartitionId) -> Option<&Move> {
        self.moves.get(&partition)
    }
    /// What is meant to become of a metanode; None = it serves.
    pub fn duty(&self, node: NodeId) -> Option<Duty> {
        self.duties.get(&node).copied()
    }
    /// Access tokens, also those that were revoked.
    pub fn tokens(&self) -> impl Iterator<Item = &AccessRecord> {
        self.tokens.values()
    }
    /// One access token.
    pub fn token(&self, id: u64) -> Option<&AccessRecord> {
        self.tokens.get(&id)
    }
    /// Zone of a metanode; empty = none.
    pub fn zone(&self, node: NodeId) -> &str {
        self.zones.get(&node).map_or("", String::as_str)
    }
    /// Whether all metanodes have a zone, but for those that are being removed.
    pub fn is_zoned(&self) -> bool {
        let mut stay = self.nodes.keys().filter(|node| self.duty(**node) != Some(Duty::Leaving));
        stay.all(|node| self.zones.contains_key(node))
    }
    /// Whether only some metanodes have a zone: operators give zones to one after the other, or a new one has none yet.
    /// Then it is not known how far apart replicas are, and none that is well must move.
    pub fn is_partly_zoned(&self) -> bool {
        !self.zones.is_empty() && !self.is_zoned()
    }
    /// Replicas that the volume's partitions should have: as wished, else as its label says, else as made, else the
    /// usual number.
    pub fn wish(&self, v: &Volume) -> u32 {
        let made = if v.spec.replicas == 0 { limits::REPLICAS_DEFAULT } else { v.spec.replicas };
        let label = v.spec.labels.iter().find(|(key, _)| key == REPLICAS_LABEL);
        let promised = label.and_then(|(_, n)| n.parse::<u32>().ok());
        let promised = promised.filter(|n| (1..=REPLICAS_MAX).contains(n));
        self.wishes.get(&v.id).copied().or(promised).unwrap_or(made)
    }

    /// Whether that number was asked for. Otherwise a cluster with fewer metanodes is as it should be.
    pub fn is_wished(&self, v: &Volume) -> bool {
        self.wishes.contains_key(&v.id) || v.spec.replicas != 0
    }

    /// Partition map. The caller says which replica leads a partition, as a hint.
    pub fn map(&self, volume: VolumeId, leader: impl Fn(PartitionId) -> Option<ReplicaId>) -> Option<VolumeMap> {
        let v = self.volumes.get(&volume)?;
        let partitions = v.partitions.iter().filter_map(|id| self.partitions.get(id));
        let partitions = partitions
            .map(|p| PartitionInfo {
                id: p.id,
                volume,
                ranges: p.ranges.clone(),
                members: self.members(p),
                leader: leader(p.id),
            })
            .collect();
        Some(VolumeMap { volume, generation: v.generation, partitions })
    }
}

impl Volume {
    /// The record that users and clients see.
    pub fn record(&self, usage: PartitionUsage) -> VolumeRecord {
        VolumeRecord {
            id: self.id,
            name: self.spec.name.clone(),
            state: self.state,
            store: self.store,
            capacity: self.capacity,
            inodes: self.inodes,
            replicas: self.replicas,
            missing: 0, // only heartbeats report this
            hash_key: self.hash_key,
            redundancy: self.redundancy.clone(),
            labels: self.spec.labels.clone(),
            usage,
            backup: Default::default(), // only the leading master's memory has this
        }
    }
}

/// What tells two places apart: kind, endpoint without its ways to write the same, bucket, prefix.
pub(crate) fn identity(s: &StoreRecord) -> (StoreKind, String, &str, &str) {
    let endpoint = s.endpoint.trim_end_matches('/');
    let endpoint = match s.kind {
        StoreKind::S3 => {
            let endpoint = endpoint.to_ascii_lowercase();
            let port = if endpoint.starts_with("https://") { ":443" } else { ":80" };
            endpoint.strip_suffix(port).map(str::to_owned).unwrap_or(endpoint)
        }
        StoreKind::Dir | StoreKind::Memory => endpoint.to_owned(),
    };
    (s.kind, endpoint, &s.bucket, &s.prefix)
}

/// Where a store is, as text for users.
pub fn store_place(s: &StoreRecord) -> String {
    let prefix = if s.prefix.is_empty() { String::new() } else { format!("/{}", s.prefix) };
    match s.kind {
        StoreKind::S3 if s.endpoint.is_empty() => format!("s3://{}{prefix}", s.bucket),
        StoreKind::S3 => format!("bucket {}{prefix} at {}", s.bucket, s.endpoint),
        StoreKind::Dir => format!("directory {}{prefix}", s.endpoint),
        StoreKind::Memory => "memory".into(),
    }
}

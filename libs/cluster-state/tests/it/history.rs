//! Any history: ids are never reused, nothing leaks, rejections change nothing, replicas and snapshots agree.

use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState, LEVEL, SnapshotError,
    command::*,
    record::{AccessRecord, MoveReason, Session, SweepRound},
};
use fusefs_types::{
    auth::{AccessClaim, AccessRole},
    cluster::*,
    *,
};
use proptest::{collection::vec, prelude::*, sample::Index};
use std::collections::BTreeSet;

const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];
const MOUNTERS: [&str; 3] = ["a", "b", "c"];

/// A command whose ids are chosen when it is applied, from what exists then.
#[derive(Clone, Debug)]
enum Gen {
    Node(u128, bool),
    Store(usize),
    Remove(Index, bool),
    Default(Index),
    Create { name: usize, capacity: u64, partitions: u8, replicas: u8, bad: bool },
    Replace(Index, u8),
    Ready(Index),
    Expand(usize, u64),
    Delete(usize, bool),
    DeleteDetached(usize),
    Gone(Index),
    Destroyed(Index),
    Grant(Index),
    Delivered(Index),
    Open { name: usize, mount: u128, session: u128, incarnation: u32 },
    Resume { session: Index, name: usize, mount: u128, incarnation: u32 },
    Attach(Index, Index, u32),
    Fence(Index, u32),
    End(Index, Option<u32>, u64),
    Told(Index, Index),
    Swept(Index, bool),
    Bump(Index),
    Mounter(usize),
    Publish { name: usize, node: usize, mode: u8, read_only: bool },
    Unpublish(usize, usize),
    OpenWith { name: usize, session: u128, attach: u64 },
    Level,
    Move { partition: Index, old: Option<Index>, to: Option<Index> },
    Finish(Index, bool),
    Abandon(Index, bool),
    Duty(Index, u8),
    Forget(Index),
    Wish(Index, u32),
    Zone(Index, usize),
    Token { id: u64, role: usize, volume: Index, life_s: u64 },
    Revoke(u64),
    Trash(Index, u64),
    EvictAfter(Index, u64),
    Expire(Index),
    Sts(Index, bool),
}

fn gen_command() -> impl Strategy<Value = Gen> {
    let ix = any::<Index>;
    prop_oneof![
        3 => (1u128..6, any::<bool>()).prop_map(|(n, b)| Gen::Node(n, b)),
        2 => (0..2usize).prop_map(Gen::Store),
        1 => (ix(), any::<bool>()).prop_map(|(i, force)| Gen::Remove(i, force)),
        1 => ix().prop_map(Gen::Default),
        4 => (0..3usize, 0..2u64, 1..4u8, 1..4u8, prop::bool::weighted(0.1)).prop_map(
            |(name, capacity, partitions, replicas, bad)| Gen::Create { name, capacity, partitions, replicas, bad }
        ),
        1 => (ix(), 1..4u8).prop_map(|(v, r)| Gen::Replace(v, r)),
        3 => ix().prop_map(Gen::Ready),
        1 => (0..3usize, 0..9u64).prop_map(|(n, c)| Gen::Expand(n, c)),
        2 => (0..3usize, any::<bool>()).prop_map(|(n, f)| Gen::Delete(n, f)),
        1 => (0..3usize).prop_map(Gen::DeleteDetached),
        2 => ix().prop_map(Gen::Gone),
        1 => ix().prop_map(Gen::Destroyed),
        1 => ix().prop_map(Gen::Grant),
        1 => ix().prop_map(Gen::Delivered),
        4 => (0..3usize, 0..4u128, 1..9u128, 0..3u32).prop_map(|(name, mount, session, incarnation)| Gen::Open {
            name, mount, session, incarnation
        }),
        2 => (ix(), 0..3usize, 0..4u128, 0..4u32).prop_map(|(session, name, mount, incarnation)| Gen::Resume {
            session, name, mount, incarnation
        }),
        4 => (ix(), ix(), 0..4u32).prop_map(|(s, p, i)| Gen::Attach(s, p, i)),
        1 => (ix(), 0..4u32).prop_map(|(s, i)| Gen::Fence(s, i)),
        2 => (ix(), prop::option::of(0..4u32), 0..2u64).prop_map(|(s, t, l)| Gen::End(s, t, l)),
        3 => (ix(), ix()).prop_map(|(s, p)| Gen::Told(s, p)),
        1 => (ix(), any::<bool>()).prop_map(|(s, b)| Gen::Swept(s, b)),
        1 => ix().prop_map(Gen::Bump),
        2 => (0..3usize).prop_map(Gen::Mounter),
        4 => (0..3usize, 0..3usize, 1..8u8, any::<bool>()).prop_map(|(name, node, mode, read_only)| Gen::Publish {
            name, node, mode, read_only
        }),
        2 => (0..3usize, 0..4usize).prop_map(|(n, m)| Gen::Unpublish(n, m)),
        2 => (0..3usize, 9..20u128, 0..5u64)
            .prop_map(|(name, session, attach)| Gen::OpenWith { name, session, attach }),
        2 => Just(Gen::Level),
        6 => (ix(), prop::option::of(ix()), prop::option::weighted(0.8, ix()))
            .prop_map(|(partition, old, to)| Gen::Move { partition, old, to }),
        3 => (ix(), prop::bool::weighted(0.1)).prop_map(|(m, other)| Gen::Finish(m, other)),
        1 => (ix(), prop::bool::weighted(0.1)).prop_map(|(m, other)| Gen::Abandon(m, other)),
        1 => (ix(), 0..3u8).prop_map(|(n, duty)| Gen::Duty(n, duty)),
        1 => ix().prop_map(Gen::Forget),
        1 => (ix(), 0..9u32).prop_map(|(v, replicas)| Gen::Wish(v, replicas)),
        1 => (ix(), 0..3usize).prop_map(|(n, zone)| Gen::Zone(n, zone)),
        1 => (0..9u64, 0..5usize, ix(), 0..3u64)
            .prop_map(|(id, role, volume, life_s)| Gen::Token { id, role, volume, life_s }),
        1 => (0..9u64).prop_map(Gen::Revoke),
        1 => (ix(), 0..60u64).prop_map(|(v, seconds)| Gen::EvictAfter(v, seconds)),
        1 => ix().prop_map(Gen::Expire),
        1 => (ix(), 0..3u64).prop_map(|(v, seconds)| Gen::Trash(v, seconds)),
        1 => (ix(), any::<bool>()).prop_map(|(i, on)| Gen::Sts(i, on)),
    ]
}

fn pick<T: Copy + Default>(all: impl Iterator<Item = T>, i: &Index) -> T {
    let all: Vec<T> = all.collect();
    if all.is_empty() { T::default() } else { all[i.index(all.len())] }
}

fn token(incarnation: u32) -> Token {
    Token { attach: 0, incarnation: Incarnation(incarnation) }
}

fn placement(s: &ClusterState, partitions: u8, replicas: u8) -> Vec<Vec<NodeId>> {
    let nodes: Vec<NodeId> = s.nodes().map(|n| n.id).take(replicas as usize).collect();
    vec![nodes; partitions as usize]
}

fn store(name: &str, id: u32) -> StoreRecord {
    StoreRecord {
        id: StoreId(id),
        name: name.into(),
        kind: StoreKind::Memory,
        endpoint: String::new(),
        region: String::new(),
        bucket: String::new(),
        prefix: String::new(),
        path_style: false,
        credential: String::new(),
        probe: vec![ProbeCheck { name: "write".into(), ok: true, required: true, detail: "ok".into(), fault: None }],
    }
}

fn spec(name: &str, capacity: u64, partitions: u8, replicas: u8) -> VolumeSpec {
    VolumeSpec {
        name: name.into(),
        store: "s0".into(),
        capacity,
        inodes: 0,
        partitions: partitions.into(),
        replicas: replicas.into(),
        labels: vec![("k".into(), "v".into())],
    }
}

fn node(id: u128, moved: bool) -> NodeRecord {
    NodeRecord {
        id: NodeId(id),
        addr: format!("h{id}:{}", 7000 + u16::from(moved)),
        host: String::new(),
        capacity: 0,
        memory: 0,
        feature_level: 1,
    }
}

/// The commands of one generated step (usually one).
fn commands(s: &ClusterState, g: &Gen, at_ns: u64) -> Vec<ClusterCommand> {
    let volume = |i: &Index| pick(s.volumes().map(|v| v.id), i);
    let partition = |i: &Index| pick(s.partitions().map(|p| p.id), i);
    let session = |i: &Index| pick(s.sessions().map(|x| x.id), i);
    let node_of = |i: &Index| pick(s.nodes().map(|n| n.id), i);
    vec![match g {
        Gen::Node(id, moved) if s.node(NodeId(*id)).is_some() => ClusterCommand::UpdateNode(node(*id, *moved)),
        Gen::Node(id, moved) => ClusterCommand::RegisterNode(node(*id, *moved)),
        Gen::Store(n) => {
            let Ok(ClusterOutcome::Store(next)) = s.clone().apply(&ClusterCommand::ReserveStore) else {
                panic!("no number")
            };
            return vec![ClusterCommand::ReserveStore, ClusterCommand::AddStore(store(&format!("s{n}"), next.0))];
        }
        Gen::Create { name, capacity, partitions, replicas, bad } => {
            let mut placement = placement(s, *partitions, *replicas);
            if *bad {
                placement[0].push(NodeId(99));
            }
            ClusterCommand::CreateVolume(CreateVolume {
                spec: spec(NAMES[*name], *capacity, *partitions, *replicas),
                placement,
                redundancy: "words".into(),
                hash_key: [7; 16],
                at_ns,
            })
        }
        Gen::Remove(i, force) => {
            ClusterCommand::RemoveStore(RemoveStore { store: pick(s.stores().map(|x| x.id), i), force: *force })
        }
        Gen::Default(i) => ClusterCommand::SetDefaultStore(pick(s.stores().map(|x| x.id), i)),
        Gen::Replace(v, replicas) => {
            let id = volume(v);
            let generation = s.volume(id).map_or(0, |v| v.generation);
            let placement = placement(s, 2, *replicas);
            ClusterCommand::ReplaceVolume(ReplaceVolume {
                volume: id,
                generation,
                placement,
                redundancy: "again".into(),
            })
        }
        Gen::Ready(v) => ClusterCommand::VolumeReady(volume(v)),
        Gen::Expand(n, c) => {
            ClusterCommand::ExpandVolume(ExpandVolume { name: NAMES[*n].into(), capacity: *c, inodes: 0 })
        }
        Gen::Delete(n, force) => {
            ClusterCommand::DeleteVolume(DeleteVolume { name: NAMES[*n].into(), force: *force, at_ns })
        }
        Gen::DeleteDetached(n) => {
            ClusterCommand::DeleteDetached(DeleteVolume { name: NAMES[*n].into(), force: true, at_ns })
        }
        Gen::Gone(v) => ClusterCommand::VolumeGone(volume(v)),
        Gen::Destroyed(i) => ClusterCommand::ReplicasDestroyed(vec![pick(s.doomed().map(|d| d.0), i)]),
        Gen::Grant(i) => ClusterCommand::GrantRange(partition(i)),
        Gen::Delivered(i) => match s.partitions().find(|p| !p.undelivered.is_empty()) {
            Some(p) => ClusterCommand::RangeDelivered((p.id, p.undelivered[0])),
            None => ClusterCommand::GrantRange(partition(i)),
        },
        Gen::Open { name, mount, session, incarnation } => ClusterCommand::OpenSession(OpenSession {
            volume: NAMES[*name].into(),
            session: SessionId(*session),
            resume: false,
            mount: MountId(*mount),
            token: token(*incarnation),
            client: "c".into(),
            read_only: false,
            at_ns,
        }),
        Gen::Resume { session: i, name, mount, incarnation } => ClusterCommand::OpenSession(OpenSession {
            volume: NAMES[*name].into(),
            session: session(i),
            resume: true,
            mount: MountId(*mount),
            token: token(*incarnation),
            client: "c".into(),
            read_only: true,
            at_ns,
        }),
        Gen::Attach(i, p, t) => {
            ClusterCommand::AttachSession(Attach { session: session(i), partition: partition(p), token: token(*t) })
        }
        Gen::Fence(i, t) => ClusterCommand::Fence(Fence { session: session(i), token: token(*t) }),
        Gen::End(i, t, leftovers) => ClusterCommand::EndSession(EndSession {
            session: session(i),
            token: t.map(token),
            leftovers: *leftovers,
            at_ns,
        }),
        Gen::Told(i, p) => {
            let id = session(i);
            let pending = s.session(id).and_then(|x| x.ending.clone()).map(|e| e.pending).unwrap_or_default();
            let told = pick(pending.into_iter(), p);
            ClusterCommand::SessionEnded(SessionEnded { session: id, partitions: vec![told], at_ns })
        }
        Gen::Swept(i, first) => {
            let round = if *first { SweepRound::First } else { SweepRound::Second };
            ClusterCommand::SweepDone((pick(s.sweeps().map(|x| x.session), i), round))
        }
        Gen::Bump(v) => ClusterCommand::BumpAttach((volume(v), "node".into())),
        Gen::Mounter(n) => ClusterCommand::AddMounter((MOUNTERS[*n].into(), at_ns)),
        Gen::Publish { name, node, mode, read_only } => ClusterCommand::Publish(PublishSpec {
            volume: NAMES[*name].into(),
            part: String::new(),
            node: MOUNTERS[*node].into(),
            mode: AccessMode::from_code(*mode).unwrap(),
            read_only: *read_only,
        }),
        Gen::Unpublish(n, m) => ClusterCommand::Unpublish(Unpublish {
            volume: NAMES[*n].into(),
            part: String::new(),
            node: MOUNTERS.get(*m).copied().unwrap_or_default().into(),
            at_ns,
        }),
        Gen::OpenWith { name, session, attach } => ClusterCommand::OpenSession(OpenSession {
            volume: NAMES[*name].into(),
            session: SessionId(*session),
            resume: false,
            mount: MountId(*session),
            token: Token { attach: *attach, incarnation: Incarnation(1) },
            client: "c".into(),
            read_only: false,
            at_ns,
        }),
        Gen::Level => ClusterCommand::SetLevel(LEVEL),
        Gen::Move { partition: i, old, to } => {
            let partition = partition(i);
            let members = s.partition(partition).map(|p| p.members.clone()).unwrap_or_default();
            ClusterCommand::StartMove(StartMove {
                partition,
                old: old.as_ref().map_or(ReplicaId(0), |i| pick(members.iter().map(|m| m.0), i)),
                to: to.as_ref().map_or(NodeId(0), node_of),
                why: MoveReason::Asked,
                at_ns,
            })
        }
        Gen::Finish(i, other) => {
            let (partition, old, new) = running(s, i, *other);
            ClusterCommand::FinishMove(FinishMove { partition, old, new, redundancy: "moved".into() })
        }
        Gen::Abandon(i, other) => {
            let (partition, old, new) = running(s, i, *other);
            ClusterCommand::AbandonMove(AbandonMove { partition, old, new })
        }
        Gen::Duty(i, duty) => {
            let duty = [None, Some(Duty::Drained), Some(Duty::Leaving)][usize::from(*duty)];
            ClusterCommand::SetDuty((node_of(i), duty))
        }
        Gen::Forget(i) => {
            let remove = ClusterCommand::RemoveNode(node_of(i));
            return vec![remove.clone(), ClusterCommand::SetDuty((node_of(i), Some(Duty::Leaving))), remove];
        }
        Gen::Wish(v, replicas) => ClusterCommand::SetReplicas((volume(v), *replicas)),
        Gen::Zone(n, zone) => ClusterCommand::SetZone((node_of(n), ["", "a", "b"][*zone].into())),
        Gen::Token { id, role, volume: v, life_s } => {
            let (role, node, made_s) = (AccessRole::ALL[*role], "node".into(), at_ns);
            let claim =
                AccessClaim { id: *id, role, volume: volume(v), read_only: false, node, expires_s: made_s + life_s };
            let (note, signer) = ("n".into(), "s".into());
            ClusterCommand::AddToken(AccessRecord { claim, note, signer, made_s, revoked: false })
        }
        Gen::Revoke(id) => ClusterCommand::RevokeToken(*id),
        Gen::EvictAfter(v, seconds) => ClusterCommand::SetEvictAfter((volume(v), *seconds)),
        Gen::Expire(i) => ClusterCommand::ExpireSession((session(i), 5)),
        Gen::Trash(v, seconds) => ClusterCommand::SetTrash((volume(v), *seconds)),
        Gen::Sts(i, on) => {
            let sts = on.then(|| StoreSts { endpoint: String::new(), role: "r".into() });
            ClusterCommand::SetSts((pick(s.stores().map(|x| x.id), i), sts))
        }
    }]
}

/// Partition and replicas of a move that runs, or (`other`) of one that does not.
fn running(s: &ClusterState, i: &Index, other: bool) -> (PartitionId, ReplicaId, ReplicaId) {
    let (partition, (old, new)) = pick(s.moves().map(|m| (m.partition, (m.old, m.new))), i);
    (partition, old, if other { ReplicaId(new.0 + 1) } else { new })
}

/// What has ever been seen, to notice reuse and leaks.
#[derive(Default)]
struct Seen {
    volumes: BTreeSet<VolumeId>,
    partitions: BTreeSet<PartitionId>,
    replicas: BTreeSet<ReplicaId>,
    stores: BTreeSet<StoreId>,
    destroyed: BTreeSet<ReplicaId>,
    generation: u64,
}

impl Seen {
    /// New numbers must lie above every old one.
    fn fresh<T: Ord + Copy + std::fmt::Debug>(seen: &mut BTreeSet<T>, now: impl Iterator<Item = T>) {
        for id in now {
            let above = seen.last().is_none_or(|last| id > *last);
            assert!(above || seen.contains(&id), "{id:?} is reused or out of order");
            seen.insert(id);
        }
    }

    fn check(&mut self, s: &ClusterState) {
        Seen::fresh(&mut self.volumes, s.volumes().map(|v| v.id));
        Seen::fresh(&mut self.stores, s.stores().map(|v| v.id));
        Seen::fresh(&mut self.partitions, s.partitions().map(|p| p.id));
        let live: BTreeSet<ReplicaId> = s.partitions().flat_map(|p| p.members.iter().map(|m| m.0)).collect();
        let coming: BTreeSet<ReplicaId> = s.moves().map(|m| m.new).filter(|r| *r != ReplicaId(0)).collect();
        Seen::fresh(&mut self.replicas, live.union(&coming).copied());
        let doomed: BTreeSet<ReplicaId> = s.doomed().map(|d| d.0).collect();
        for r in &self.replicas {
            let places = [live.contains(r), coming.contains(r), doomed.contains(r), self.destroyed.contains(r)];
            assert_eq!(places.iter().filter(|p| **p).count(), 1, "replica {r} leaked or lives twice: {places:?}");
        }
        check_volumes(s);
        check_moves(s);
        check_sessions(s);
        check_publications(s);
    }
}

/// A metanode has one replica of a partition at most, and each one that is named exists.
fn check_moves(s: &ClusterState) {
    for p in s.partitions() {
        let nodes: BTreeSet<NodeId> = p.members.iter().map(|m| m.1).collect();
        assert_eq!(nodes.len(), p.members.len(), "two replicas on one metanode: {p:?}");
        assert!(nodes.iter().all(|n| s.node(*n).is_some()), "a replica on an unknown metanode: {p:?}");
        let Some(m) = s.move_of(p.id) else { continue };
        assert!(m.old == ReplicaId(0) || p.members.iter().any(|(r, _)| *r == m.old), "{m:?} takes what is not there");
        assert_eq!(m.new == ReplicaId(0), m.to == NodeId(0));
        let had = nodes.contains(&m.to) || s.doomed().any(|(_, d)| d.partition == p.id && d.node == m.to);
        assert!(m.to == NodeId(0) || (!had && s.node(m.to).is_some()), "{m:?} goes where a replica is");
    }
    assert!(s.moves().all(|m| s.partition(m.partition).is_some()), "a move without its partition");
    assert!(s.doomed().all(|(_, d)| s.node(d.node).is_some()), "a replica to destroy on an unknown metanode");
}

/// A volume for one node is with one node, one node writes where one may, and a publication that is being withdrawn
/// still has sessions.
fn check_publications(s: &ClusterState) {
    for p in s.publications() {
        let others = || s.publications_of(p.volume).filter(|o| o.node != p.node);
        assert!(s.volume(p.volume).is_some(), "a right to a volume that is gone");
        assert!(others().all(|o| o.generation != p.generation), "a generation was given twice");
        assert!(!p.mode.single_node() || others().next().is_none(), "two nodes have {p:?}");
        let single = p.mode == AccessMode::MultiNodeSingleWriter && p.writer;
        assert!(!(single && others().any(|o| o.mode == p.mode && o.writer)), "two nodes write {p:?}");
        let open = |x: &&Session| x.volume == p.volume && x.token.attach == p.generation;
        assert!(!p.ending || s.sessions().any(|x| open(&x)), "fenced and still there: {p:?}");
    }
    for x in s.sessions().filter(|x| x.token.attach != 0 && x.ending.is_none()) {
        let mut rights = s.publications_of(x.volume);
        assert!(rights.any(|p| p.generation == x.token.attach && !p.ending), "a session without its right: {x:?}");
    }
}

fn check_volumes(s: &ClusterState) {
    let mut names = BTreeSet::new();
    for v in s.volumes() {
        if v.state != VolumeState::Deleting {
            assert!(names.insert(&v.spec.name), "two live volumes named {}", v.spec.name);
        }
        assert_eq!(
            s.ready_volume(&v.spec.name).map(|r| r.state),
            match v.state {
                VolumeState::Ready => Some(VolumeState::Ready),
                _ => s.ready_volume(&v.spec.name).map(|r| r.state).filter(|_| v.state == VolumeState::Deleting),
            }
        );
        assert!(v.served || v.state != VolumeState::Ready);
        assert!(s.store(v.store).is_some(), "the store of {} was removed", v.id);
        let map = s.map(v.id, |_| None).unwrap();
        assert_eq!(map.partitions.len(), v.partitions.len());
        let ranges: Vec<KeyRange> = map.partitions.iter().flat_map(|p| p.ranges.clone()).collect();
        assert!(RangeSet::new(ranges).is_some(), "overlapping ranges in {}", v.id);
        assert!(map.partitions[0].ranges[0].contains(Ino::ROOT.into()));
        assert!(map.partitions.iter().all(|p| p.members.iter().all(|m| !m.addr.is_empty())));
    }
    let known: BTreeSet<PartitionId> = s.volumes().flat_map(|v| v.partitions.iter().copied()).collect();
    assert_eq!(known, s.partitions().map(|p| p.id).collect(), "a partition without a volume, or the reverse");
    assert!(!known.contains(&PartitionId::MASTER));
}

fn check_sessions(s: &ClusterState) {
    for x in s.sessions() {
        let v = s.volume(x.volume).expect("a session without its volume");
        assert!(x.attached.iter().all(|p| v.partitions.contains(p)));
        match &x.ending {
            None => assert_eq!(v.state, VolumeState::Ready, "an open session of a volume that is not ready"),
            Some(e) => assert!(!e.pending.is_empty() && e.pending.is_subset(&x.attached)),
        }
        assert!(s.sweeps().all(|w| w.session != x.id), "a live session is being swept");
    }
    assert!(s.sweeps().all(|w| s.store(w.store).is_some()), "a sweep without its store");
}

/// What one command may and may not change, beyond the invariants.
fn check_step(
    before: &ClusterState,
    after: &ClusterState,
    command: &ClusterCommand,
    applied: &Result<ClusterOutcome, Reject>,
) {
    if applied.is_err() {
        assert_eq!(before, after, "a rejection changed something: {command:?}");
    }
    for old in before.volumes() {
        let (old, Some(new)) = (before.map(old.id, |_| None).unwrap(), after.map(old.id, |_| None)) else { continue };
        assert!(old == new || new.generation > old.generation, "clients do not hear of a change: {command:?}");
    }
    for old in before.sessions() {
        let Some(new) = after.session(old.id) else {
            let ending = matches!(
                command,
                ClusterCommand::EndSession(_)
                    | ClusterCommand::SessionEnded(_)
                    | ClusterCommand::ExpireSession(_)
                    | ClusterCommand::DeleteVolume(_)
                    | ClusterCommand::Unpublish(_)
            );
            assert!(ending, "a session vanished: {command:?}");
            continue;
        };
        assert!(new.token >= old.token, "a token went back");
        assert!(old.ending.is_none() || new.ending.is_some(), "an ended session lives again");
        let idle = matches!(command, ClusterCommand::DeleteDetached(_));
        assert!(!idle || old.ending.is_some() == new.ending.is_some(), "a mounted volume was deleted");
        let grown = new.attached.len() > old.attached.len();
        assert!(!grown || old.ending.is_none(), "attached after its end");
    }
    if let (ClusterCommand::SetTrash((volume, seconds)), Ok(_)) = (command, applied) {
        let labels = &after.volume(*volume).unwrap().spec.labels;
        assert_eq!(fusefs_types::trash::kept_seconds(labels), Some(*seconds));
        let generation = |s: &ClusterState| s.volume(*volume).unwrap().generation;
        assert!(generation(after) > generation(before), "partitions cannot tell an older order from it");
    }
    if let (ClusterCommand::CreateVolume(c), Ok(ClusterOutcome::Volume(id))) = (command, applied) {
        let mut again = after.clone();
        assert_eq!(again.apply(command), Ok(ClusterOutcome::Volume(*id)), "the same request is the same volume");
        assert_eq!(&again, after);
        let other = VolumeSpec { capacity: c.spec.capacity + 1, ..c.spec.clone() };
        let other = ClusterCommand::CreateVolume(CreateVolume { spec: other, ..c.clone() });
        assert_eq!(again.apply(&other).unwrap_err().error, FsError::Exists);
    }
}

fn run(gens: &[Gen]) {
    let (mut leader, mut follower, mut seen) = (ClusterState::new(), ClusterState::new(), Seen::default());
    let name = ClusterCommand::Init(ClusterId(5));
    assert_eq!(leader.apply(&name), follower.apply(&name));
    for (at, g) in (1u64..).zip(gens) {
        for command in commands(&leader, g, at) {
            let before = leader.clone();
            let applied = leader.apply(&command);
            check_step(&before, &leader, &command, &applied);
            // The follower sees what went through the log, and restarts from a snapshot now and then.
            let logged = ClusterCommand::decode(&command.encode()).expect("a command decodes");
            assert_eq!(logged, command);
            assert_eq!(follower.apply(&logged), applied);
            if let ClusterCommand::ReplicasDestroyed(r) = &command {
                seen.destroyed.extend(r.iter().filter(|r| before.doomed().any(|d| d.0 == **r)));
            }
            if let (ClusterCommand::RemoveNode(node), Ok(_)) = (&command, &applied) {
                let stays = before.node(*node).is_some() && before.duty(*node) != Some(Duty::Leaving);
                assert!(!stays, "a metanode was removed that was to stay");
                seen.destroyed.extend(before.doomed().filter(|(_, d)| d.node == *node).map(|(r, _)| r));
            }
            if let Ok(ClusterOutcome::Generation(g)) = applied {
                assert!(g > 0);
                seen.generation = seen.generation.max(g);
            }
            seen.check(&leader);
        }
        if at % 16 == 0 {
            let mut bytes = Vec::new();
            follower.write_to(&mut bytes).unwrap();
            follower = ClusterState::read_from(&mut &bytes[..]).unwrap();
        }
        assert_eq!(leader.digest(), follower.digest());
        assert_eq!(leader, follower);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn any_history_keeps_the_rules(gens in vec(gen_command(), 0..120)) {
        run(&gens);
    }

    #[test]
    fn damaged_snapshots_are_refused(
        gens in vec(gen_command(), 0..60), at in any::<Index>(), bit in 0..8u8, cut in any::<Index>()
    ) {
        let mut s = ClusterState::new();
        for (t, g) in (1u64..).zip(&gens) {
            for c in commands(&s, g, t) {
                let _ = s.apply(&c);
            }
        }
        let mut bytes = Vec::new();
        s.write_to(&mut bytes).unwrap();
        prop_assert!(ClusterState::read_from(&mut &bytes[..cut.index(bytes.len())]).is_err());
        bytes[at.index(13)] ^= 1 << bit; // header fields too
        prop_assert!(ClusterState::read_from(&mut &bytes[..]).is_err());
        bytes[at.index(13)] ^= 1 << bit;
        let i = at.index(bytes.len());
        bytes[i] ^= 1 << bit;
        prop_assert!(ClusterState::read_from(&mut &bytes[..]).is_err());
    }

    #[test]
    fn random_bytes_never_panic(bytes in vec(any::<u8>(), 0..300)) {
        let _ = ClusterCommand::decode(&bytes);
        let mut framed = vec![1, 0];
        framed.extend_from_slice(&bytes);
        // All numbers: those of commands have gaps, and new ones come.
        for code in 0..=u8::MAX {
            framed[1] = code;
            if let Ok(command) = ClusterCommand::decode(&framed) {
                prop_assert_eq!(ClusterCommand::decode(&command.encode()).unwrap(), command);
            }
        }
        let _ = ClusterState::read_from(&mut &bytes[..]);
    }
}

/// Checks: PROTOCOL 4.
#[test]
fn newer_snapshots_ask_for_an_upgrade() {
    let mut bytes = Vec::new();
    ClusterState::new().write_to(&mut bytes).unwrap();
    bytes[4] = 15;
    assert!(matches!(ClusterState::read_from(&mut &bytes[..]), Err(SnapshotError::UpgradeNeeded(15))));
}

/// The format on disk: a change of these numbers is a new version, not an edit.
#[test]
fn the_format_is_pinned() {
    let open = ClusterCommand::OpenSession(OpenSession {
        volume: "ab".into(),
        session: SessionId(1),
        resume: false,
        mount: MountId(2),
        token: token(3),
        client: String::new(),
        read_only: true,
        at_ns: 4,
    });
    let mut want = vec![1, 15, 2, 0, 0, 0, b'a', b'b'];
    want.extend(1u128.to_le_bytes());
    want.push(0);
    want.extend(2u128.to_le_bytes());
    want.extend(0u64.to_le_bytes());
    want.extend(3u32.to_le_bytes());
    want.extend([0, 0, 0, 0, 1]);
    want.extend(4u64.to_le_bytes());
    assert_eq!(open.encode(), want);
    let mut s = ClusterState::new();
    for c in [
        ClusterCommand::Init(ClusterId(9)),
        ClusterCommand::RegisterNode(node(1, false)),
        ClusterCommand::ReserveStore,
        ClusterCommand::AddStore(store("s0", 1)),
        ClusterCommand::CreateVolume(CreateVolume {
            spec: spec("alpha", 1, 2, 1),
            placement: vec![vec![NodeId(1)]; 2],
            redundancy: "r".into(),
            hash_key: [3; 16],
            at_ns: 8,
        }),
        ClusterCommand::VolumeReady(VolumeId(1)),
        open,
    ] {
        let _ = s.apply(&c);
    }
    let mut bytes = Vec::new();
    s.write_to(&mut bytes).unwrap();
    assert_eq!((bytes.len(), s.digest()), (SNAPSHOT_BYTES, SNAPSHOT_DIGEST));
}

const SNAPSHOT_BYTES: usize = 659;
const SNAPSHOT_DIGEST: u64 = 71931886230805665;

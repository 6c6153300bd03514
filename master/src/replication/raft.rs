//! [`Log`] on one raft group of `fusefs-raft-host`.

use crate::{
    replication::{
        log::{Leadership, Log, LogError, MastersGroup},
        machine::MasterMachine,
    },
    settings::JoinFlags,
};
use async_trait::async_trait;
use fusefs_cluster_state::{Applied, ClusterCommand, ClusterState};
use fusefs_raft_host::{
    ChangeError, Group, GroupSpec, GroupStatus, Host, HostComponents, HostError, HostSettings, JoinMode, ProposeError,
    Standing, Timers,
};
use fusefs_types::{
    Clock, ClusterId, NodeId, PartitionId, ReplicaId,
    cluster::{MasterMember, Member, MemberChange, MembersAt},
    problems::Problems,
};
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinHandle, time::Instant};

/// Masters that do not respond are looked for at the addresses of `--peers` this often.
const SEEK_EVERY: Duration = Duration::from_secs(2);
/// Numbers of replicas that joined have this bit. The initial members have small ones, by their positions.
const JOINED: u64 = 1 << 63;
/// How long another master may take to lead when this one stops.
const LEADER_TRANSFER: Duration = Duration::from_secs(5);

/// Owner of every master's disk. The cluster's own name is decided by the first leader and lives in the state, so the
/// disk cannot carry it; masters of different clusters are kept apart by their peer lists and the cluster token.
pub const MASTERS: ClusterId = ClusterId(u128::from_be_bytes(*b"fusefs-masters-1"));

/// Node id of the `index`th initial member: its position in the peer list, so that addresses may change and swapped
/// data directories are noticed. Masters that join later draw theirs.
pub fn master_node(index: usize) -> NodeId {
    NodeId(u128::from_be_bytes(*b"fusefs-master\0\0\0") + 1 + index as u128)
}

fn founder(index: usize, addr: &str) -> Member {
    Member { replica: ReplicaId(index as u64 + 1), node: master_node(index), addr: addr.to_owned() }
}

/// Who a master is.
#[derive(Clone, Debug)]
pub struct MasterIdentity {
    /// Its node id, which its disk keeps.
    pub node: NodeId,
    /// The address that others dial.
    pub addr: String,
}

/// The handle of this master's replica: a new one after the host has restarted a failed replica.
type GroupHandle = Arc<RwLock<Option<Group<MasterMachine>>>>;

/// The masters' group on this node.
pub struct RaftLog {
    host: Arc<Host<MasterMachine>>,
    /// None while the data directory is empty and may not join yet.
    group: GroupHandle,
    own: MasterIdentity,
    /// Masters to begin with.
    peers: Vec<String>,
    orders: JoinFlags,
    /// Number for a replica that joins.
    fresh: ReplicaId,
    status: watch::Sender<Leadership>,
    follow: JoinHandle<()>,
    /// What [`Log::read`] shows without a group.
    nothing: ClusterState,
}

impl Drop for RaftLog {
    fn drop(&mut self) {
        self.follow.abort();
    }
}

/// What joining the group needs.
struct Joining {
    host: Arc<Host<MasterMachine>>,
    spec: GroupSpec,
    orders: JoinFlags,
    /// It was started to join. It bootstraps no group then, whatever becomes of the request.
    joins: bool,
    status: watch::Sender<Leadership>,
}

/// Log segment on a simulated disk, which copies all of its files at each power loss.
const SIMULATED_SEGMENT_BYTES: u64 = 256 << 10;

impl RaftLog {
    /// Opens the disk. If it has a replica of the masters' group, that continues. `peers` are the initial members then,
    /// or any masters. With an empty disk they are all masters, in the same order everywhere, and this one joins them
    /// later, when they or `orders` allow it; until then it serves only queries of the other masters, for which the
    /// caller must serve [`RaftLog::host`].
    ///
    /// The future is boxed so that it is compiled once, in this crate, and not in each one that awaits it.
    pub fn start(
        peers: Vec<String>,
        own: MasterIdentity,
        timers: Timers,
        components: HostComponents,
        orders: JoinFlags,
    ) -> BoxFuture<'static, Result<Arc<RaftLog>, HostError>> {
        Box::pin(async move {
            let fresh = ReplicaId(components.rng.next_u64() | JOINED);
            let mut settings = HostSettings { timers, ..HostSettings::new(MASTERS, own.node) };
            if components.disk.simulated().is_some() {
                settings.segment_bytes = SIMULATED_SEGMENT_BYTES;
            }
            let host = Host::open(settings, components, Arc::new(|_: &GroupSpec| MasterMachine::default())).await?;
            let held = host.replica_of(PartitionId::MASTER);
            let (is_new, joins) = (held.is_none(), held.is_none() && orders.ask() == JoinMode::Join);
            let spec = match held {
                Some(held) => spec_of(held.replica, held.members),
                None => first_spec(&peers, &own, fresh, joins)?,
            };
            let slot = GroupHandle::default();
            let status = watch::Sender::new(Leadership::default());
            let founds_alone = is_new && !joins && spec.members.len() == 1;
            if founds_alone || (!is_new && !host.lost(spec.group, spec.replica)) {
                let group = host.create_group(spec.clone()).await?;
                check_place(&group.members(), &peers, &own)?;
                status.send_replace(leadership(&group.status()));
                *slot.write() = Some(group);
            }
            let members = slot.read().as_ref().map_or_else(|| spec.members.clone(), Group::members);
            if !joins && are_listed(&members, &peers, &own) {
                peers.iter().enumerate().for_each(|(i, addr)| host.set_address(master_node(i), addr.clone()));
            }
            host.set_address(own.node, own.addr.clone());
            let joining = Joining { host: host.clone(), spec, orders: orders.clone(), joins, status: status.clone() };
            let seeking = seek(host.clone(), slot.clone(), peers.clone(), own.clone());
            let living = live(joining, slot.clone());
            let follow = tokio::spawn(async move {
                tokio::join!(living, seeking);
            });
            let nothing = ClusterState::new();
            Ok(Arc::new(RaftLog { host, group: slot, own, peers, orders, fresh, status, follow, nothing }))
        })
    }

    fn group(&self) -> Result<Group<MasterMachine>, LogError> {
        self.group.read().clone().ok_or(LogError::Unavailable)
    }

    /// The masters that vote, or while this one has no group those of `--peers`.
    fn present(&self) -> Vec<Member> {
        match self.group() {
            Ok(group) => group.voters(),
            Err(_) => {
                let here = |m: Member| Member { addr: self.host.address(m.node).unwrap_or(m.addr), ..m };
                self.peers.iter().enumerate().map(|(i, addr)| here(founder(i, addr))).collect()
            }
        }
    }

    /// The host, for the peer service.
    pub fn host(&self) -> &Arc<Host<MasterMachine>> {
        &self.host
    }

    /// Stops gracefully: another master leads first. Until then this one serves its peers and its callers.
    pub async fn shutdown(&self) {
        if self.group.read().is_none() {
            self.follow.abort();
        }
        self.host.transfer_leaders(LEADER_TRANSFER).await;
        self.status.send_modify(|s| {
            s.ready = false;
            s.stopped = Some("it is shutting down".into());
        });
        self.host.shutdown().await;
    }
}

fn spec_of(replica: ReplicaId, members: Vec<Member>) -> GroupSpec {
    GroupSpec { group: PartitionId::MASTER, replica, members, label: bytes::Bytes::new() }
}

/// The replica of a master with an empty disk: an initial member's number is its position, a joining one's is fresh.
fn first_spec(peers: &[String], own: &MasterIdentity, fresh: ReplicaId, joins: bool) -> Result<GroupSpec, HostError> {
    let mut members: Vec<Member> = peers.iter().enumerate().map(|(i, addr)| founder(i, addr)).collect();
    if joins {
        members.retain(|m| m.addr != own.addr);
        members.push(Member { replica: fresh, node: own.node, addr: own.addr.clone() });
        return Ok(spec_of(fresh, members));
    }
    match members.iter().find(|m| m.addr == own.addr) {
        Some(place) if place.node == own.node => Ok(spec_of(place.replica, members)),
        Some(_) => Err(HostError::Foreign("another master of --peers, or one that was to join".into())),
        None => Err(HostError::Invalid(format!(
            "it is empty, and this master's address {} is not among the --peers {peers:?}",
            own.addr
        ))),
    }
}

/// Whether the members are still the initial ones, as `peers` names them.
fn are_founders(members: &[Member], peers: &[String]) -> bool {
    members.len() == peers.len() && (0..peers.len()).all(|i| members.iter().any(|m| m.node == master_node(i)))
}

/// Refuses the data directory of another initial member: two were swapped. Where masters have come or gone, `--peers`
/// says nothing about positions.
fn check_place(members: &[Member], peers: &[String], own: &MasterIdentity) -> Result<(), HostError> {
    let place = peers.iter().position(|addr| *addr == own.addr);
    if are_founders(members, peers) && place.is_some_and(|i| master_node(i) != own.node) {
        return Err(HostError::Foreign("another master of --peers".into()));
    }
    Ok(())
}

/// Whether the positions in `peers` show where each master is. They do while the masters are the initial members, and
/// `peers` has this one where it was then.
fn are_listed(members: &[Member], peers: &[String], own: &MasterIdentity) -> bool {
    let place = peers.iter().position(|addr| *addr == own.addr);
    are_founders(members, peers) && place.is_some_and(|i| master_node(i) == own.node)
}

/// Looks for masters that do not respond at the addresses of `--peers`: all may have moved while this one was away.
/// Never ends.
async fn seek(host: Arc<Host<MasterMachine>>, slot: GroupHandle, peers: Vec<String>, own: MasterIdentity) {
    loop {
        tokio::time::sleep_until(Instant::now() + SEEK_EVERY).await;
        let members = slot.read().as_ref().map(Group::members);
        if members.is_some_and(|members| !are_listed(&members, &peers, &own)) {
            host.look_for_peers(PartitionId::MASTER, &peers).await;
        }
    }
}

/// Joins the group, however long that takes, and follows its leadership from then on.
async fn live(joining: Joining, slot: GroupHandle) {
    let (status, mut restarts) = (joining.status.clone(), joining.host.restarts());
    if slot.read().is_none() {
        match joining.join().await {
            Ok(group) => *slot.write() = Some(group),
            Err(e) => {
                tracing::error!(error = %e, "this master cannot join the others");
                status.send_modify(|s| s.stopped = Some(e.to_string()));
                return;
            }
        }
    }
    loop {
        let Some(from) = slot.read().as_ref().map(Group::watch) else { return };
        tokio::select! {
            biased;
            changed = restarts.changed() => {
                if changed.is_err() {
                    return;
                }
                let group = joining.host.group(PartitionId::MASTER);
                status.send_modify(|s| s.stopped = None);
                *slot.write() = group;
            }
            () = follow(from, status.clone()) => {
                // The replica has ended; the host may start it again.
                if restarts.changed().await.is_err() {
                    return;
                }
                restarts.mark_changed();
            }
        }
    }
}

impl Joining {
    fn join_mode(&self) -> JoinMode {
        if self.joins { JoinMode::Join } else { self.orders.ask() }
    }

    async fn join(&self) -> Result<Group<MasterMachine>, HostError> {
        let said = Mutex::new(String::new());
        let say = |standing: &Standing| {
            let text = waiting_text(standing, self.join_mode());
            self.status.send_if_modified(|s| {
                let next = Leadership { leader: standing.leader.clone(), waiting: Some(text.clone()), ..s.clone() };
                let differs = *s != next;
                *s = next;
                differs
            });
            if *said.lock() != text {
                tracing::warn!("{text}");
                self.host.problems().set("join", "", short_text(standing, self.join_mode()));
                *said.lock() = text;
            }
        };
        if self.host.lost(self.spec.group, self.spec.replica) {
            let text = "its disk has lost a part of its data; it is being refilled from the other masters";
            self.host.problems().set("join", "", text);
            self.status.send_modify(|s| s.waiting = Some(text.into()));
        }
        let group = self.host.bootstrap_group(self.spec.clone(), &|| self.join_mode(), &say).await?;
        self.orders.carried_out();
        self.host.problems().clear("join", "");
        tracing::info!("this master has joined the others");
        Ok(group)
    }
}

/// [`waiting_text`] in the few words that fit into a line of status.
fn short_text(standing: &Standing, mode: JoinMode) -> String {
    if mode == JoinMode::Join {
        return "it waits until `fusefs master add` or `replace` names it".into();
    }
    if standing.called {
        return "its data directory is empty: start it with --join, and use `fusefs master replace`".into();
    }
    if standing.members.is_empty() {
        return "its data directory is empty; it waits until all masters say the same".into();
    }
    let text = "its data directory is empty, so it does not take part: start it with its old one, or have it refilled \
                (--rejoin)";
    text.into()
}

/// Why a master with an empty data directory waits, and what its operator can do.
fn waiting_text(standing: &Standing, mode: JoinMode) -> String {
    let silent: Vec<String> = standing.silent.iter().map(|(addr, why)| format!("{addr} ({why})")).collect();
    let silent = silent.join(", ");
    if mode == JoinMode::Join {
        return "it is to be one more master, and waits until `fusefs master add` or `fusefs master replace` names its \
                address"
            .into();
    }
    if standing.called {
        return "the data directory is empty, but its cluster exists, and masters have come or gone since --peers was \
                written. If its disk is lost, start it with --join, and have it replaced: `fusefs master replace`"
            .into();
    }
    if standing.members.is_empty() {
        let missing = if silent.is_empty() { "for another round of answers".into() } else { format!("for {silent}") };
        return format!(
            "the data directory is empty; a new cluster begins when all masters answer that theirs are empty too: \
             waiting {missing}"
        );
    }
    let exists = format!(
        "the data directory is empty, but {} belong to a cluster that exists already",
        standing.members.join(", ")
    );
    match (mode, &standing.refused, &standing.leader) {
        (JoinMode::None, ..) => {
            let wait = if standing.leader.is_some() {
                String::new()
            } else {
                format!(" (no leader yet; unreachable: {silent})")
            };
            format!(
                "{exists}{wait}: this master has forgotten what it promised, and voting now could lose what was \
                 acknowledged. Start it with its old data directory; or, if that disk is lost permanently, have it \
                 refilled from the leader: start it with --rejoin, or create the file `rejoin` in its data directory. \
                 If masters have come or gone, start it with --join, and use `fusefs master replace`"
            )
        }
        (_, Some(why), _) => format!("{exists}; told to rejoin, but the leader did not refill it: {why}"),
        (_, None, Some(leader)) => format!("{exists}; it is being refilled from {leader}"),
        (_, None, None) => {
            format!(
                "{exists}; told to rejoin, it waits until a majority without it has a leader; unreachable: {silent}"
            )
        }
    }
}

fn leadership(s: &GroupStatus) -> Leadership {
    Leadership {
        ready: s.ready && s.stopped.is_none(),
        // The leader's present address: that of the log, or the one that the leader has reported since.
        leader: s.leader.as_ref().map(|m| m.addr.clone()),
        term: s.term,
        stopped: s.stopped.clone(),
        waiting: None,
    }
}

async fn follow(mut from: watch::Receiver<GroupStatus>, to: watch::Sender<Leadership>) {
    loop {
        let now = leadership(&from.borrow_and_update());
        to.send_if_modified(|old| {
            let differs = *old != now && old.stopped.is_none();
            if differs {
                *old = now;
            }
            differs
        });
        if from.changed().await.is_err() {
            return;
        }
    }
}

impl From<ProposeError> for LogError {
    fn from(e: ProposeError) -> LogError {
        match e {
            ProposeError::NotLeader(_) => LogError::NotLeader,
            ProposeError::Unavailable | ProposeError::Busy | ProposeError::Stopped(_) => LogError::Unavailable,
            ProposeError::TooLarge => LogError::Refused("the request is too large for the masters' log".into()),
        }
    }
}

#[async_trait]
impl Log for RaftLog {
    async fn propose(&self, command: ClusterCommand) -> Result<Applied, LogError> {
        Ok(self.group()?.propose(command.encode().into()).await?)
    }
    async fn barrier(&self) -> Result<(), LogError> {
        Ok(self.group()?.read_barrier().await?)
    }
    fn read(&self, f: &mut dyn FnMut(&ClusterState)) {
        match self.group() {
            Ok(group) => group.read(|m| f(m.state())),
            Err(_) => f(&self.nothing),
        }
    }
    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.status.subscribe()
    }
    fn masters(&self) -> Vec<(String, bool, bool)> {
        let leader = self.status.borrow().leader.clone();
        let one = |m: Member| {
            let reachable = m.node == self.own.node || self.host.node_alive(m.node);
            let leads = leader.as_ref() == Some(&m.addr);
            (m.addr, leads, reachable)
        };
        self.present().into_iter().map(one).collect()
    }
    fn master_nodes(&self) -> Vec<NodeId> {
        self.present().into_iter().map(|m| m.node).collect()
    }
    fn voter(&self) -> Option<ReplicaId> {
        self.group().ok().filter(|group| !group.never_voted()).map(|group| group.spec().replica)
    }
    async fn masters_group(&self) -> Result<MastersGroup, LogError> {
        let group = self.group()?;
        let (now, members) = group.membership_at().await?;
        Ok(MastersGroup { now, members, behind: group.behind(), moved: group.has_moved() })
    }
    async fn change_members(&self, at: MembersAt, change: MemberChange) -> Result<bool, LogError> {
        match self.group()?.change_members(at, change).await {
            Ok(()) => Ok(true),
            Err(ChangeError::Group(e)) => Err(e.into()),
            Err(e) => {
                tracing::debug!(%e, "the masters' members do not change yet");
                Ok(false)
            }
        }
    }
    async fn transfer_leader(&self, to: ReplicaId) -> Result<(), LogError> {
        Ok(self.group()?.transfer_leader(Some(to).filter(|to| to.0 != 0)).await?)
    }
    async fn join(&self, mut members: Vec<Member>) -> Result<MasterMember, LogError> {
        let MasterIdentity { node, addr } = self.own.clone();
        if let Some(held) = self.host.replica_of(PartitionId::MASTER) {
            let new = self.host.group(PartitionId::MASTER).is_some_and(|group| group.never_voted());
            return Ok(MasterMember { replica: held.replica, node, addr, votes: !new, ..MasterMember::default() });
        }
        if self.orders.ask() != JoinMode::Join {
            return Err(LogError::Refused(
                "it is not to join: start it with --join and an empty data directory".into(),
            ));
        }
        let replica = self.fresh;
        members.push(Member { replica, node, addr: addr.clone() });
        // From here on the disk has this number, and no other disk ever gets it.
        let joined = self.host.join_group(spec_of(replica, members)).await;
        joined.map_err(|e| LogError::Refused(e.to_string()))?;
        Ok(MasterMember { replica, node, addr, ..MasterMember::default() })
    }
    fn problems(&self) -> Option<Problems> {
        Some(self.host.problems().clone())
    }
    fn clock(&self) -> Option<Arc<dyn Clock>> {
        Some(self.host.clock())
    }
}

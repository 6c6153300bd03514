//! The service's core: it authenticates, finds the leader, and replies within the caller's deadline. It takes and
//! returns `types`; gRPC and HTTP are translations around it.

mod callers;
mod halt;
pub(crate) mod key_survey;
pub(crate) mod security;
pub(crate) mod successors;

pub(crate) use callers::{MasterCaller, permit};
pub(crate) use halt::{Halt, HaltResult, halt, refuse};

use crate::{
    core::security::{access::Access, unauthenticated::RefusedMetanodes},
    memory::{Memory, opening::ProposedSessions},
    outside::Outside,
    replication::{
        log::{Leadership, Log, MastersGroup, view},
        members::{Advance, MastersChange},
    },
    settings::MasterSettings,
    stores::{Stores, keys},
};
use fusefs_cluster_state::{ClusterCommand, ClusterOutcome, ClusterState, LEVEL};
use fusefs_jobs::JobBoard;
use fusefs_listener::may_log_refusal;
use fusefs_raft_host::{DiskRoom, TOKEN_FAULT};
use fusefs_types::{
    Clock, FsError, NodeId, ReplicaId, Rng, VolumeId,
    auth::{self, ClusterTokens, MountClaim, Principal},
    cluster::{
        CallKind, CheckDepth, Fault, MasterCall, MasterRefusal, MasterReply, MemberChange, MembersAt, ProbeCheck,
        StoreRecord, VolumeMap,
    },
    ops::Envelope,
    problems::{NO_QUORUM, Problems, lasting},
};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Deref, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout, timeout_at},
};

/// The message that a client receives when its session has ended.
pub(crate) const ENDED: &str = "the session was ended by the cluster; mount again";
/// Nanoseconds in a second.
pub(crate) const NS_PER_S: u64 = 1_000_000_000;
/// Deadline of calls that name none.
const DEADLINE_DEFAULT: Duration = Duration::from_millis(fusefs_types::limits::CLI_TIMEOUT_MS);
/// No call waits longer, whatever its caller says.
const DEADLINE_MAX: Duration = Duration::from_secs(120);
/// How long a call waits for news (a leader, a heartbeat) before it looks again.
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// How long a metanode may take to reply to a command, in ms: short enough to try another within a caller's deadline.
pub(crate) const NODE_CALL_MS: u32 = 4000;
/// What is left of the caller's deadline when a forwarded call ends. A forwarded call gets at least this long.
const FORWARD_MARGIN: Duration = Duration::from_millis(300);

/// One call while it is being served.
pub(crate) struct Ask {
    /// When the caller stops waiting.
    pub deadline: Instant,
    /// It may have been executed before by an earlier attempt.
    pub repeated: bool,
}

/// Counters for `/metrics`.
#[derive(Default)]
pub(crate) struct MasterCounters {
    /// Calls by name and error code (0 = success).
    pub calls: BTreeMap<(&'static str, u16), u64>,
    /// Moves of replicas that this master has finished.
    pub moved: u64,
    /// Moves that it has given up.
    pub abandoned: u64,
    /// Space on its disk at the last look.
    pub room: Option<DiskRoom>,
    /// Seconds by which its clock was ahead of the others' then.
    pub clock_offset_s: f64,
}

/// One master.
pub struct Core {
    pub(crate) settings: MasterSettings,
    pub(crate) tokens: ClusterTokens,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<dyn Rng>,
    /// Private: only [`Leading`] commits.
    log: Arc<dyn Log>,
    pub(crate) outside: Arc<dyn Outside>,
    pub(crate) stores: Stores,
    pub(crate) memory: Mutex<Memory>,
    pub(crate) counters: Mutex<MasterCounters>,
    /// Counts changes of the state and of leader hints; waiting calls and map watches look again.
    pub(crate) changed: watch::Sender<u64>,
    /// Wakes the reconciler.
    pub(crate) kick: Notify,
    /// What is wrong with this master, as far as it knows.
    pub(crate) problems: Problems,
    pub(crate) jobs: JobBoard,
    /// Metanodes that come with another token.
    pub(crate) unauthenticated: RefusedMetanodes,
    /// One store or volume at a time is being added, so that a retry meets the first try.
    pub(crate) adding: tokio::sync::Mutex<()>,
    /// One restore at a time.
    pub(crate) restoring: tokio::sync::Mutex<()>,
    /// One master at a time comes or goes.
    pub(crate) changing_masters: tokio::sync::Mutex<()>,
    pub(crate) opening: Mutex<ProposedSessions>,
    pub(crate) access: Access,
    /// That of its port, if it has one.
    pub(crate) transition: std::sync::OnceLock<fusefs_wire::Transition>,
}

impl Core {
    /// A core on a replicated log. Without a token every caller is trusted (loopback only, see
    /// [`MasterSettings::tokens`]).
    pub fn new(
        settings: MasterSettings,
        tokens: ClusterTokens,
        log: Arc<dyn Log>,
        outside: Arc<dyn Outside>,
        clock: Arc<dyn Clock>,
        rng: Arc<dyn Rng>,
    ) -> Arc<Core> {
        let clock = log.clock().unwrap_or(clock);
        let stores = Stores::new(settings.credentials_dir.clone(), clock.clone());
        let problems = log.problems().unwrap_or_else(|| Problems::new(clock.clone()));
        Arc::new(Core {
            jobs: JobBoard::new(clock.clone(), problems.clone()),
            settings,
            tokens,
            clock,
            rng,
            log,
            outside,
            stores,
            memory: Mutex::default(),
            counters: Mutex::default(),
            changed: watch::Sender::new(0),
            kick: Notify::new(),
            problems,
            unauthenticated: RefusedMetanodes::default(),
            adding: tokio::sync::Mutex::new(()),
            restoring: tokio::sync::Mutex::new(()),
            changing_masters: tokio::sync::Mutex::new(()),
            opening: Mutex::default(),
            access: Access::default(),
            transition: Default::default(),
        })
    }

    /// Serves one call. `forwarded` = hops between masters so far. Ends by the envelope's deadline (15 s if it has
    /// none), with a sentence that says what was missing.
    ///
    /// The future is boxed, or the compiler would prove all of its calls `Send` again for each layer of each HTTP
    /// route, which doubles this crate's compile time.
    pub fn call(
        &self,
        envelope: Envelope,
        call: MasterCall,
        forwarded: u32,
    ) -> BoxFuture<'_, Result<MasterReply, MasterRefusal>> {
        Box::pin(async move {
            let name = call.name();
            let result = match self.admit(&envelope, &call) {
                Ok(()) if call.is(CallKind::Local) => self.local(&envelope, &call).await,
                Ok(()) => {
                    if let MasterCall::Heartbeat(beat) = &call {
                        self.unauthenticated.forget(beat.node);
                    }
                    self.reply(envelope, call, forwarded).await
                }
                Err(refusal) => {
                    if refusal.error == FsError::Unauthenticated {
                        self.refused(&envelope, &call);
                    }
                    Err(refusal)
                }
            };
            let code = result.as_ref().err().map_or(0, |r| r.error.code());
            *self.counters.lock().calls.entry((name, code)).or_default() += 1;
            result
        })
    }

    /// Serves a call that is [`CallKind::Local`].
    pub(crate) async fn local(&self, envelope: &Envelope, call: &MasterCall) -> Result<MasterReply, MasterRefusal> {
        match call {
            MasterCall::OwnFaults => {
                let (mut faults, key) = (self.own_faults(), NO_QUORUM.to_owned());
                faults.extend(self.missing_quorum().map(|text| Fault {
                    key,
                    subject: String::new(),
                    text,
                    for_ms: 0,
                    job: None,
                }));
                faults.extend(crate::memory::builds::report_to(envelope));
                let are_all_upgraded = self.view(ClusterState::level) >= fusefs_cluster_state::level::PLAIN_TEXT;
                faults.retain(|fault| are_all_upgraded || !fault.is_of_plain_text());
                Ok(MasterReply::Faults(faults, LEVEL))
            }
            MasterCall::JoinMasters(members) => {
                let joined = self.log.join(members.clone()).await;
                joined.map(|own| MasterReply::Masters(vec![own])).map_err(|e| refuse(FsError::Conflict, e.to_string()))
            }
            MasterCall::ProveNode(proof) => self.prove_node(proof).await,
            MasterCall::CheckStore(store, depth) => {
                let probe = self.check_keys(store, *depth).await;
                Ok(MasterReply::Store(StoreRecord { probe, ..store.clone() }))
            }
            other => Err(refuse(FsError::Invalid, format!("{} is for the leading master", other.name()))),
        }
    }

    pub(crate) async fn check_keys(&self, store: &StoreRecord, depth: CheckDepth) -> Vec<ProbeCheck> {
        let sts = self.view(|s| s.sts(store.id).cloned());
        let mut checks = Box::pin(keys::check::check(&self.stores, store, sts, depth, self.rng.next_u64())).await;
        checks.extend(keys::master::exposure(&self.settings, self.is_in_transition(), store));
        checks
    }

    /// Authenticates the caller before anything else is looked at.
    pub(crate) fn admit(&self, envelope: &Envelope, call: &MasterCall) -> Result<(), MasterRefusal> {
        if matches!(call, MasterCall::ProveNode(_)) {
            return self.check_cluster(envelope); // the proof is in the call
        }
        let who = self.authenticate_for(envelope, call)?;
        self.check_cluster(envelope)?;
        if call.is(CallKind::Local) {
            self.check_known(&who)?;
        }
        permit(&who, call)
    }

    pub(crate) fn authenticate(&self, envelope: &Envelope) -> Result<MasterCaller, MasterRefusal> {
        let refused = match self.tokens.authenticate(envelope) {
            Ok(principal) => return Ok(MasterCaller::Known(principal)),
            Err(e) => e,
        };
        if let Some(claim) = self.access_claim(envelope)? {
            return Ok(MasterCaller::Access(claim));
        }
        self.mount_claim(envelope).map(MasterCaller::Mount).ok_or_else(|| {
            let own = format!("master {}", self.settings.address());
            refuse(refused, auth::refusal(&own, &envelope.credential))
        })
    }

    /// Refuses a session that has ended, or is gone. Its token does not matter: clients of earlier versions name it in
    /// few calls.
    pub(crate) fn check_lives(&self, who: &MasterCaller) -> Result<(), MasterRefusal> {
        let MasterCaller::Known(Principal::Session(session, _)) = who else { return Ok(()) };
        let lives = self.view(|s| s.session(*session).is_some_and(|x| x.ending.is_none()));
        if lives { Ok(()) } else { Err(refuse(FsError::Stale, ENDED)) }
    }

    /// What the mount token of a request claims, if it carries a valid one.
    pub(crate) fn mount_claim(&self, envelope: &Envelope) -> Option<MountClaim> {
        self.tokens.mount_claim(&envelope.credential, self.now_ns() / NS_PER_S)
    }

    pub(crate) fn check_cluster(&self, envelope: &Envelope) -> Result<(), MasterRefusal> {
        let own = self.view(ClusterState::cluster);
        if envelope.cluster.0 != 0 && own.0 != 0 && envelope.cluster != own {
            return Err(refuse(
                FsError::WrongCluster,
                format!("this is cluster {own}, not {}; check the master addresses", envelope.cluster),
            ));
        }
        Ok(())
    }

    async fn reply(&self, envelope: Envelope, call: MasterCall, hops: u32) -> Result<MasterReply, MasterRefusal> {
        let asked = Duration::from_millis(u64::from(envelope.deadline_ms));
        let wait = if asked.is_zero() { DEADLINE_DEFAULT } else { asked.min(DEADLINE_MAX) };
        let deadline = Instant::now() + wait;
        let mut ask = Ask { deadline, repeated: false };
        // Leave time for the sentence to reach the caller before it gives up itself.
        let until = Instant::now() + wait.mul_f32(0.9);
        let routed = async {
            loop {
                match self.attempt(&envelope, &call, hops, &ask).await {
                    Ok(reply) => return Ok(reply),
                    Err(Halt::Refused(r)) => return Err(r),
                    Err(Halt::Again) => ask.repeated = true,
                }
                let mut news = self.log.leadership();
                news.mark_unchanged();
                let _ = timeout(LOOK_AGAIN, news.changed()).await;
            }
        };
        match timeout_at(until, routed).await {
            Ok(result) => result,
            Err(_) => Err(self.too_late(&call)),
        }
    }

    /// Takes note of a caller that was refused because of its credential.
    fn refused(&self, envelope: &Envelope, call: &MasterCall) {
        let came_with = auth::describe(&envelope.credential);
        if may_log_refusal() {
            tracing::warn!(rpc = call.name(), client = came_with, "refused: it needs another token");
        }
        let node = match call {
            MasterCall::Register(record) => record.id,
            MasterCall::Heartbeat(beat) => beat.node,
            _ => return,
        };
        if self.view(|s| s.node(node).is_some()) {
            self.unauthenticated.note(node, came_with, self.tokens.name(), self.clock.boot_ns());
        }
    }

    /// What is wrong with this master, and which metanodes it refuses.
    pub(crate) fn own_faults(&self) -> Vec<Fault> {
        let (now, mut faults) = (self.clock.boot_ns(), self.problems.list());
        let own = self.tokens.name();
        let addr = |node| self.view(|s| s.node(node).map(|n| n.addr.clone())).unwrap_or_default();
        faults.extend(self.unauthenticated.faults(now, &own, addr));
        faults
    }

    /// Which masters are missing when this one reaches no majority of them. None: it reaches one, or it has yet to join
    /// and knows no others.
    fn missing_quorum(&self) -> Option<String> {
        let masters = self.masters();
        let reachable = masters.iter().filter(|m| m.2).count();
        if masters.is_empty() || reachable > masters.len() / 2 {
            return None;
        }
        let silent: Vec<_> = masters.iter().filter(|m| !m.2).map(|m| m.0.as_str()).collect();
        let refusal = self.problems.list().into_iter().find(|f| f.key == TOKEN_FAULT);
        Some(format!(
            "no quorum: only {reachable} of {} masters can be reached; start or reconnect {}{}",
            masters.len(),
            silent.join(", "),
            refusal.map_or_else(String::new, |f| format!(". {}", f.text))
        ))
    }

    /// The deadline has passed: says what was missing.
    fn too_late(&self, call: &MasterCall) -> MasterRefusal {
        let status = self.leadership();
        let message = if let Some(why) = status.stopped {
            format!("this master has stopped: {why}")
        } else if let Some(why) = status.waiting {
            format!("this master does not take part: {why}")
        } else if let Some(missing) = self.missing_quorum() {
            missing
        } else if status.ready {
            self.waiting_text(call)
        } else {
            match status.leader {
                Some(leader) => format!("the leading master {leader} did not answer in time; try again"),
                None => "the masters have not elected a leader yet; try again in a few seconds".into(),
            }
        };
        refuse(FsError::Unavailable, message)
    }

    fn waiting_text(&self, call: &MasterCall) -> String {
        if let Some(text) = self.awaited_point(call) {
            return text;
        }
        if let MasterCall::CreateVolume(spec) | MasterCall::CloneVolume(spec) = call {
            let id = self.view(|s| s.live_volume(&spec.name).map(|v| v.id));
            let memory = self.memory.lock();
            if let Some((_, why)) = id.and_then(|id| memory.creating.get(&id)) {
                return format!(
                    "volume {} is still being created: {why}; the same command continues to wait for it",
                    spec.name
                );
            }
        }
        "the call did not finish in time; trying again is safe".into()
    }

    /// One attempt: here if this master leads, otherwise at the leader.
    async fn attempt(&self, envelope: &Envelope, call: &MasterCall, hops: u32, ask: &Ask) -> HaltResult<MasterReply> {
        let status = self.leadership();
        if let Some(why) = &status.stopped {
            return halt(FsError::Unavailable, format!("this master has stopped: {why}"));
        }
        if let Some(leading) = self.leading(&status) {
            if ask.repeated {
                self.admit(envelope, call)?; // as a follower, it may not have learned of a token's end yet
            }
            // Boxed: the calls are so deep that callers could not be compiled around them.
            return Box::pin(leading.execute(envelope, call, ask)).await;
        }
        let own = self.settings.address();
        let leader = status.leader.filter(|l| l != own);
        if hops > 0 {
            let message = "this master does not lead".to_owned();
            return Err(MasterRefusal { error: FsError::NotLeader, message, leader, cause: None }.into());
        }
        let Some(leader) = leader else { return Err(Halt::Again) };
        let left = ask.deadline.saturating_duration_since(Instant::now());
        let left = left.saturating_sub(FORWARD_MARGIN).max(FORWARD_MARGIN);
        let forward = Envelope { deadline_ms: left.as_millis() as u32, ..envelope.clone() };
        match self.outside.master(&leader, forward, call.clone()).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(r)) if r.error == FsError::NotLeader => Err(Halt::Again),
            Ok(Err(r)) if ask.repeated && r.error == FsError::NotFound && call.is(CallKind::Removal) => {
                Ok(MasterReply::Ok)
            }
            Ok(Err(r)) => Err(r.into()),
            Err(e) => {
                tracing::debug!(leader, error = %e, "forwarding failed");
                Err(Halt::Again)
            }
        }
    }

    /// What only the leading master may do. Leader memory belongs to one term; the first look at a new one empties it.
    pub(crate) fn leading(&self, status: &Leadership) -> Option<Leading<'_>> {
        status.ready.then(|| {
            self.memory.lock().enter(status.term, self.clock.boot_ns());
            Leading(self)
        })
    }

    /// [`Core::leading`] for jobs, whose runner checks that before each round.
    pub(crate) fn leading_for_jobs(&self) -> Leading<'_> {
        Leading(self)
    }

    /// Which master leads, as far as this one knows.
    pub(crate) fn leadership(&self) -> Leadership {
        self.log.leadership().borrow().clone()
    }

    /// All masters: (address, leads, reachable from here).
    pub(crate) fn masters(&self) -> Vec<(String, bool, bool)> {
        self.log.masters()
    }

    /// Their node ids in the same order.
    pub(crate) fn master_nodes(&self) -> Vec<NodeId> {
        self.log.master_nodes()
    }

    /// This master's replica of the log, if it may have had a vote.
    pub(crate) fn voter(&self) -> Option<ReplicaId> {
        self.log.voter()
    }

    /// Looks at the state.
    pub(crate) fn view<R>(&self, f: impl FnOnce(&ClusterState) -> R) -> R {
        view(self.log.as_ref(), f)
    }

    /// Wakes the calls, map watches and background work that wait for a change.
    pub(crate) fn announce(&self) {
        self.changed.send_modify(|n| *n += 1);
        self.kick.notify_waiters();
    }

    /// Envelope of our own calls to metanodes and masters.
    pub(crate) fn own_envelope(&self, volume: VolumeId) -> Envelope {
        Envelope {
            cluster: self.view(ClusterState::cluster),
            volume,
            credential: self.tokens.credential(),
            deadline_ms: NODE_CALL_MS,
            build: fusefs_types::build::Build::own(),
            trace: self.rng.next_u64(),
            ..Envelope::default()
        }
    }

    /// Partition map with the leaders as reported.
    pub(crate) fn map(&self, volume: VolumeId) -> Option<VolumeMap> {
        let memory = self.memory.lock();
        self.view(|s| s.map(volume, |p| memory.leaders.get(&p).map(|l| l.replica)))
    }

    /// Now, wall clock.
    pub(crate) fn now_ns(&self) -> u64 {
        self.clock.wall_ns()
    }

    /// What is wrong with this master, as far as it knows.
    pub fn problems(&self) -> &Problems {
        &self.problems
    }

    /// The cluster tokens that this master takes.
    pub fn tokens(&self) -> &ClusterTokens {
        &self.tokens
    }

    /// True while this master leads.
    pub fn leads(&self) -> bool {
        self.log.leadership().borrow().ready
    }
}

/// Proof that this master leads. Calls and jobs commit through it, so nothing is committed without a term.
#[derive(Clone, Copy)]
pub(crate) struct Leading<'a>(&'a Core);

impl Deref for Leading<'_> {
    type Target = Core;
    fn deref(&self) -> &Core {
        self.0
    }
}

impl Leading<'_> {
    /// Refuses what needs a higher feature level than the masters have.
    pub(crate) fn check_level(&self, level: u32) -> HaltResult<()> {
        if level > self.view(ClusterState::level) {
            let after = lasting(self.settings.level_after_ms);
            return halt(
                FsError::UpgradeNeeded,
                format!(
                    "this works when all masters have run this version for {after}; `fusefs status` names those of an \
                     earlier one"
                ),
            );
        }
        Ok(())
    }

    /// Commits a command, and announces the change. Masters of earlier versions stop at a command that they do not
    /// know: it is refused until all masters know it.
    pub(crate) async fn commit(&self, command: ClusterCommand) -> HaltResult<ClusterOutcome> {
        self.check_level(command.level())?;
        let outcome = self.log.propose(command).await??;
        self.announce();
        Ok(outcome)
    }

    /// What the masters' own group says about its members.
    pub(crate) async fn masters_group(&self) -> HaltResult<MastersGroup> {
        Ok(self.log.masters_group().await?)
    }

    /// Changes its members if they are still those of `at`. False: not now.
    pub(crate) async fn change_masters_group(&self, at: MembersAt, change: MemberChange) -> HaltResult<bool> {
        Ok(self.log.change_members(at, change).await?)
    }

    /// Takes the next step of a change of the masters.
    pub(crate) async fn advance_masters(&self, change: &mut MastersChange) -> HaltResult<Advance> {
        Ok(change.advance(self.log.as_ref()).await?)
    }

    /// Reads after this barrier see everything that any leader acknowledged before the call. A refusal or a lease needs
    /// it, too: a partitioned leader does not know that it has been replaced.
    pub(crate) async fn barrier(&self) -> HaltResult<()> {
        Ok(self.log.barrier().await?)
    }
}

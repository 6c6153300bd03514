//! Calls to the masters: any order of addresses, follow the leader, go through a metanode when no master can be
//! reached, and report what is wrong when no master responds.

mod quorum;

use crate::{
    backoff::Backoff,
    counters::RpcCounters,
    detour::Detour,
    edges::{Edges, KNOWN_AFTER, patient},
    sender::{SenderIdentity, Who},
    settings::MetaSettings,
    transport::{CallError, MapStream, Transport},
};
use bytes::Bytes;
use fusefs_types::{
    Cause, Failure, FsError, Rng, VolumeId,
    cluster::{CallKind, MasterCall, MasterRefusal, MasterReply},
    ops::Envelope,
    problems::Problems,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc, time::Duration};
use tokio::time::Instant;

/// One attempt of a call that only reads or records something.
const QUICK: Duration = Duration::from_secs(3);

/// An attempt takes at least so long, however many masters there are.
const SHARE_MIN: Duration = Duration::from_millis(750);

/// Hints followed without a pause; after a change of leaders they may form a cycle.
const HINTS_AT_ONCE: usize = 4;

/// Metanodes that are asked without a pause. When so many of them reach no master either, the others will not.
const AROUND: usize = 3;
/// Why a master that refuses the credential did not help.
const REFUSED: &str = "refuses the token";
/// From then on the pause before each metanode takes at least half of this.
const REST_MS: u64 = 2_000;

/// Client of the masters' service.
pub struct MasterClient {
    settings: MetaSettings,
    transport: Arc<dyn Transport>,
    rng: Arc<dyn Rng>,
    identity: Arc<SenderIdentity>,
    counters: Arc<RpcCounters>,
    /// The last known leader, and the address to try next without one.
    place: Mutex<(Option<String>, usize)>,
    /// Which masters and metanodes can be reached from here.
    pub(crate) edges: Arc<Edges>,
    detour: Detour,
}

/// One way to the masters.
enum Way {
    /// To this master.
    Direct(String),
    /// To this metanode, which passes the call on: no master can be reached from here.
    Around(String),
}

/// How a call is made.
#[derive(Clone, Copy)]
enum Manner<'a> {
    /// Until there is a reply, or no time left.
    Patient,
    /// No longer than until it is known that metanodes reach no master either, or that too few masters are left to
    /// elect a leader.
    Brief,
    /// For another sender, in its envelope, and only directly.
    For(&'a Envelope),
}

/// What a master said, if anything came back.
type MasterResult = Result<Result<MasterReply, MasterRefusal>, CallError>;

/// What a call has tried so far.
struct Tries {
    begin: Instant,
    /// By address, why it did not help.
    failures: BTreeMap<String, Failure>,
    busy: Option<FsError>,
    /// The last reason that a master has given itself.
    reason: Option<Failure>,
    /// A master has taken the credential.
    admitted: bool,
    /// The first refusal of the credential. Another master may take it: while the cluster's token is being changed, the
    /// masters have different ones.
    refusal: Option<MasterRefusal>,
    /// What this client shows; None = the session's secret.
    shown: Option<Bytes>,
    /// All masters have refused what it showed first.
    turned: bool,
    /// Whom the last follower named, until a metanode was asked in vain.
    leader: Option<String>,
    /// Attempts at masters, and at metanodes.
    direct: usize,
    around: usize,
}

impl Tries {
    fn new() -> Tries {
        Tries {
            begin: Instant::now(),
            failures: BTreeMap::new(),
            busy: None,
            reason: None,
            admitted: false,
            refusal: None,
            shown: None,
            turned: false,
            leader: None,
            direct: 0,
            around: 0,
        }
    }

    fn nobody(&self) -> MasterRefusal {
        let reason = self.reason.clone().filter(|reason| self.failures.values().any(|why| why == reason));
        let Failure { text, cause } = reason.unwrap_or_else(|| unanswered(self.begin, &self.failures));
        MasterRefusal { cause, ..refusal(self.busy.unwrap_or(FsError::Unavailable), &text) }
    }

    /// No master takes the credential. The refusal says whose it is; here come those that said something else.
    fn refused(&self, mut refusal: MasterRefusal) -> MasterRefusal {
        let others = self.failures.iter().filter(|(_, why)| why.text != REFUSED);
        let others: Vec<String> = others.map(|(addr, why)| format!("{addr}: {why}")).collect();
        if !others.is_empty() {
            refusal.message = format!("{}. The others: {}", refusal.message, others.join("; "));
        }
        refusal
    }
}

impl MasterClient {
    /// A client with the credential of `settings`.
    pub fn new(settings: MetaSettings, transport: Arc<dyn Transport>, rng: Arc<dyn Rng>) -> MasterClient {
        let identity = Arc::new(SenderIdentity::new(settings.credential.present(), &*rng));
        MasterClient::with(settings, transport, rng, identity, Arc::default())
    }

    pub(crate) fn with(
        settings: MetaSettings,
        transport: Arc<dyn Transport>,
        rng: Arc<dyn Rng>,
        identity: Arc<SenderIdentity>,
        counters: Arc<RpcCounters>,
    ) -> MasterClient {
        let edges = Edges::new(None);
        let place = Mutex::new((None, 0));
        MasterClient { settings, transport, rng, identity, counters, place, edges, detour: Detour::default() }
    }

    /// Speaks for a cluster or volume from now on (both may be 0).
    pub fn identify(&self, cluster: fusefs_types::ClusterId, volume: VolumeId) {
        let who = self.identity.who();
        self.identity.set(Who { cluster, volume, ..who });
    }

    /// That no master can be reached, while metanodes pass calls on, is a fault in `problems`.
    pub fn noting_detours(mut self, problems: Problems) -> MasterClient {
        self.detour = Detour::new(Some(problems));
        self
    }

    /// The same for a mount: metanodes that it cannot reach are faults, too.
    pub(crate) fn noting(mut self, problems: Problems) -> MasterClient {
        self.edges = Edges::new(Some(problems.clone()));
        self.noting_detours(problems)
    }

    /// Addresses of metanodes, in order. Some of them are asked to pass calls on while no master can be reached.
    pub fn know(&self, metanodes: Vec<String>) {
        self.edges.keep(&metanodes, &self.masters());
        self.detour.know(metanodes, &*self.rng);
    }

    /// One call, retried within `MetaSettings::master_timeout`. The refusal's sentence names every address and why it
    /// did not help.
    pub async fn call(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        self.call_within(call, self.settings.master_timeout).await
    }

    /// The same with a limit of its own.
    pub async fn call_within(&self, call: MasterCall, limit: Duration) -> Result<MasterReply, MasterRefusal> {
        self.ask(Manner::Patient, call, limit).await
    }

    /// The same, but it ends as soon as it is known that metanodes reach no master either, or that too few masters are
    /// left to elect a leader: for callers that have another way then.
    pub(crate) async fn call_briefly(&self, call: MasterCall, limit: Duration) -> Result<MasterReply, MasterRefusal> {
        self.ask(Manner::Brief, call, limit).await
    }

    /// Passes on the call of a sender that reaches no master, in the sender's envelope: the masters see no other
    /// credential. It ends as soon as it is known that no master can be reached from here either.
    pub async fn pass(
        &self,
        asker: &Envelope,
        call: MasterCall,
        limit: Duration,
    ) -> Result<MasterReply, MasterRefusal> {
        self.ask(Manner::For(asker), call, limit).await
    }

    /// Whether a metanode could not be reached last time. Now and then this starts another look in the background.
    pub fn is_cut(&self, metanode: &str) -> bool {
        self.edges.is_cut(&self.transport, metanode)
    }

    /// Waits for the reply of a metanode while the metanode can be reached. Without a reply this starts a probe in
    /// the background, so that [`MasterClient::is_cut`] knows.
    ///
    /// # Errors
    /// Those of the call; Unavailable when the metanode cannot be reached, or after `limit`.
    pub async fn patient<T>(
        &self,
        metanode: &str,
        limit: Duration,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let reply = patient(limit, call, || self.edges.reaches(&*self.transport, metanode)).await;
        if reply.is_err() {
            self.edges.glance(&self.transport, metanode);
        }
        reply
    }

    async fn ask(&self, manner: Manner<'_>, call: MasterCall, limit: Duration) -> Result<MasterReply, MasterRefusal> {
        let tries = &mut Tries::new();
        let (end, mut backoff) = (tries.begin + limit, Backoff::new(20, 500));
        tries.shown = (self.identity.who().session.0 == 0).then(|| self.settings.credential.present());
        // Without another way there is nothing to look for.
        let looks = !matches!(manner, Manner::Patient) || self.detour.exists();
        loop {
            let way = self.way(manner, tries)?;
            let left = end.saturating_duration_since(Instant::now());
            // A master that hangs must not use up the time of the others.
            let share = (limit / self.masters().len().max(1) as u32).max(SHARE_MIN);
            let share = if looks { share.max(KNOWN_AFTER) } else { share };
            let limit = if call.is(CallKind::Slow) { left } else { left.min(QUICK).min(share) };
            self.counters.add("master");
            let began = Instant::now();
            let reply = self.attempt(&way, self.envelope(manner, tries, limit), &call, limit, looks).await;
            if looks && let (Err(_), Way::Direct(addr)) = (&reply, &way) {
                self.glance(addr);
            }
            let moved = match self.learn(&way, reply, began.elapsed() >= limit, tries) {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(moved) => moved,
            };
            if !tries.admitted
                && self.all_tried(tries)
                && let Some(refusal) = tries.refusal.take()
                && !self.turn(manner, tries)
            {
                return Err(tries.refused(refusal));
            }
            if Instant::now() >= end || (matches!(manner, Manner::Brief) && self.lacks_majority(tries)) {
                return Err(tries.nobody());
            }
            // Every address of the first round and a few hints deserve an immediate try.
            match way {
                Way::Direct(_) if tries.direct < self.masters().len() => {}
                Way::Direct(_) if moved && tries.direct <= HINTS_AT_ONCE => {}
                Way::Direct(_) => backoff.pause(&*self.rng, 0, Some(end)).await,
                Way::Around(_) if tries.around < AROUND || matches!(manner, Manner::Brief) => {}
                Way::Around(_) => self.rest(end).await,
            }
        }
    }

    /// Looks in the background whether this master can be reached, and the others: if none can, there is another way.
    fn glance(&self, addr: &str) {
        let masters = self.masters();
        let others = masters.iter().map(String::as_str).filter(|master| *master != addr);
        others.chain([addr]).for_each(|master| self.edges.glance(&self.transport, master));
    }

    /// What goes with the next attempt.
    fn envelope(&self, manner: Manner<'_>, tries: &Tries, limit: Duration) -> Envelope {
        if let Manner::For(asker) = manner {
            return Envelope { deadline_ms: limit.as_millis().try_into().unwrap_or(u32::MAX), ..asker.clone() };
        }
        let own = self.identity.envelope(0, limit);
        Envelope { credential: tries.shown.clone().unwrap_or(own.credential), ..own }
    }

    /// All masters refuse the credential. It may have been replaced, or not all of them know the new one yet: false =
    /// there is no other to show.
    fn turn(&self, manner: Manner<'_>, tries: &mut Tries) -> bool {
        let own = !matches!(manner, Manner::For(_)) && !tries.turned;
        let refused = tries.shown.as_ref().filter(|_| own);
        let Some(other) = refused.and_then(|refused| self.settings.credential.instead_of(refused)) else {
            return false;
        };
        (tries.shown, tries.turned) = (Some(other), true);
        tries.failures.clear();
        true
    }

    /// Whether each master has been asked, or cannot be.
    fn all_tried(&self, tries: &Tries) -> bool {
        let tried = |m: &String| tries.failures.contains_key(m) || self.edges.is_cut(&self.transport, m);
        tries.refusal.is_some() && self.masters().iter().all(tried)
    }

    /// Whether no master can lead, as far as this client sees: at most half of them can be reached, and these were
    /// tried in vain and name no leader. One of them has replied: a client that reaches no master at all goes through
    /// metanodes.
    fn lacks_majority(&self, tries: &Tries) -> bool {
        // An address that was given may be a former one, or another name of a master: it would count as one more.
        let told = self.transport.masters();
        let masters = if told.is_empty() { self.masters() } else { told };
        let left: Vec<_> = masters.iter().filter(|master| !self.edges.is_cut(&self.transport, master)).collect();
        let few = !left.is_empty() && 2 * left.len() <= masters.len();
        few && tries.admitted
            && tries.leader.is_none()
            && left.into_iter().all(|master| tries.failures.contains_key(master))
    }

    /// Pauses, as no metanode reaches a master, and each says so at once. Then looks for a master that can be reached.
    async fn rest(&self, end: Instant) {
        Backoff::new(REST_MS, REST_MS).pause(&*self.rng, 0, Some(end)).await;
        if let Some(addr) = self.target() {
            let _ = tokio::time::timeout_at(end, self.reaches(&addr)).await;
        }
    }

    /// Where the next attempt goes: to a master, unless all or the leading one are known to be out of reach. Looks for
    /// lost masters run in the background, so that this costs nothing while the direct way works.
    fn way(&self, manner: Manner<'_>, tries: &Tries) -> Result<Way, MasterRefusal> {
        let none = || refusal(FsError::Invalid, "no master address given");
        let cut = |addr: &str| self.edges.is_cut(&self.transport, addr);
        // A call is passed on only once: its sender can ask other metanodes itself.
        let metanode = || self.detour.metanode(|addr| !cut(addr)).map(Way::Around);
        if tries.leader.as_deref().is_some_and(cut)
            && !matches!(manner, Manner::For(_))
            && let Some(way) = metanode()
        {
            return Ok(way);
        }
        let mut addr = self.target().ok_or_else(none)?;
        for _ in 0..=self.masters().len() {
            if !cut(&addr) {
                return Ok(Way::Direct(addr));
            }
            self.next(&addr);
            addr = self.target().ok_or_else(none)?;
        }
        match manner {
            Manner::Patient => Ok(metanode().unwrap_or(Way::Direct(addr))),
            Manner::Brief if tries.around < AROUND => metanode().ok_or_else(|| tries.nobody()),
            Manner::Brief | Manner::For(_) => Err(tries.nobody()),
        }
    }

    async fn attempt(
        &self,
        way: &Way,
        envelope: Envelope,
        call: &MasterCall,
        limit: Duration,
        looks: bool,
    ) -> MasterResult {
        let attempt = async {
            match way {
                Way::Direct(addr) if !looks => self.transport.master(addr, envelope, call).await,
                Way::Direct(addr) => {
                    patient(limit, self.transport.master(addr, envelope, call), || self.reaches(addr)).await
                }
                Way::Around(addr) => {
                    let passed = self.transport.pass_master(addr, envelope, call);
                    patient(limit, passed, || self.edges.reaches(&*self.transport, addr)).await
                }
            }
        };
        let late = |_| Err(CallError::lost(format!("no answer within {limit:.1?}")));
        tokio::time::timeout(limit, attempt).await.unwrap_or_else(late)
    }

    /// Whether a master can be reached. The others are looked at as well: if none can be reached, there is another way.
    async fn reaches(&self, addr: &str) -> bool {
        let masters = self.masters();
        let others = futures::future::join_all(masters.iter().map(|m| self.edges.reaches(&*self.transport, m)));
        tokio::join!(self.edges.reaches(&*self.transport, addr), others).0
    }

    /// Learns from an attempt. Break: the call is over. Continue: whether there is a new address to try at once.
    /// `late`: the attempt had no time left.
    fn learn(
        &self,
        way: &Way,
        response: MasterResult,
        late: bool,
        tries: &mut Tries,
    ) -> ControlFlow<Result<MasterReply, MasterRefusal>, bool> {
        let addr = match way {
            Way::Direct(addr) => {
                tries.direct += 1;
                addr
            }
            Way::Around(addr) => {
                tries.around += 1;
                addr
            }
        };
        match response {
            Ok(Ok(reply)) => {
                if matches!(way, Way::Direct(_)) {
                    self.place.lock().0 = Some(addr.clone());
                }
                self.detour.replied(matches!(way, Way::Around(_)));
                return ControlFlow::Break(Ok(reply));
            }
            Ok(Err(r)) if r.error == FsError::NotLeader && matches!(way, Way::Direct(_)) => {
                tries.admitted = true;
                tries.failures.insert(addr.clone(), not_leader(r.leader.as_deref()).into());
                tries.leader.clone_from(&r.leader);
                return ControlFlow::Continue(self.redirect(addr, r.leader));
            }
            Ok(Err(r)) if matches!(r.error, FsError::Unavailable | FsError::Overloaded) => {
                tries.admitted = true;
                tries.reason = (matches!(way, Way::Direct(_)) && !r.message.is_empty()).then(|| r.clone().into());
                tries.busy = Some(r.error);
                tries.failures.insert(addr.clone(), r.into());
            }
            Ok(Err(r)) if r.error == FsError::Unauthenticated && matches!(way, Way::Direct(_)) => {
                tries.failures.insert(addr.clone(), REFUSED.into());
                tries.refusal.get_or_insert(r);
            }
            Ok(Err(r)) if r.error == FsError::Unauthenticated => {
                let message = format!("metanode {addr}: {}", r.message);
                return ControlFlow::Break(Err(MasterRefusal { message, ..r }));
            }
            // The address of a former master, or of a metanode, may be another cluster's by now.
            Ok(Err(r))
                if r.error == FsError::WrongCluster && (matches!(way, Way::Around(_)) || self.is_former(way)) =>
            {
                tries.failures.insert(addr.clone(), r.into());
            }
            Ok(Err(r)) => return ControlFlow::Break(Err(r)),
            // A metanode of an older version does not know how to pass it on; another one may.
            Err(e) if e.error != FsError::Unavailable && matches!(way, Way::Direct(_)) => {
                return ControlFlow::Break(Err(refusal(e.error, &format!("master {addr}: {e}"))));
            }
            // The last attempt may have had no time; the reason of an earlier one says more.
            Err(_) if late && tries.failures.contains_key(addr) => {}
            Err(e) => drop(tries.failures.insert(addr.clone(), Failure { text: e.reason, cause: e.cause })),
        }
        match way {
            Way::Direct(_) => self.next(addr),
            Way::Around(_) => {
                tries.leader = None; // another one may lead by now
                self.detour.next(addr);
            }
        }
        ControlFlow::Continue(false)
    }

    /// The map stream of a volume, from the master to ask now; None = it gave none, and the next call asks another.
    /// Metanodes pass no map stream on: while no master can be reached, this client fetches the map when a reply
    /// names a newer one.
    pub(crate) async fn watch(&self, volume: VolumeId) -> Option<MapStream> {
        let addr = self.target()?;
        let envelope = self.identity.envelope(0, QUICK);
        match tokio::time::timeout(QUICK, self.transport.watch_map(&addr, envelope, volume)).await {
            Ok(Ok(stream)) => {
                if self.edges.is_cut(&self.transport, &addr) {
                    // The master can be reached again, and calls should know.
                    self.edges.reaches(&*self.transport, &addr).await;
                }
                self.detour.replied(false);
                Some(stream)
            }
            Ok(Err(_)) | Err(_) => {
                self.next(&addr);
                None
            }
        }
    }

    /// A master gives no map stream, because it does not lead. The stream and the next calls go to the leader that it
    /// names. Replies to calls do not show who that is, because the other masters forward calls.
    pub(crate) fn led_by(&self, leader: Option<String>) {
        if let Some(leader) = leader.filter(|addr| !self.edges.is_cut(&self.transport, addr)) {
            self.place.lock().0 = Some(leader);
        }
    }

    /// The addresses that the masters have reported, and then those that were given, which are only a starting point.
    fn masters(&self) -> Vec<String> {
        let mut all = self.transport.masters();
        let given: Vec<String> = self.settings.masters.iter().filter(|addr| !all.contains(addr)).cloned().collect();
        all.extend(given);
        all
    }

    /// Whether this is an address that was given, and the masters name others: it may be another cluster's by now.
    fn is_former(&self, way: &Way) -> bool {
        let told = self.transport.masters();
        matches!(way, Way::Direct(addr) if !told.is_empty() && !told.contains(addr))
    }

    fn target(&self) -> Option<String> {
        let place = self.place.lock();
        if place.0.is_some() {
            return place.0.clone();
        }
        let masters = self.masters();
        masters.get(place.1 % masters.len().max(1)).cloned()
    }

    /// `addr` does not help: forget it as the leader and go on with the next of the list.
    pub(crate) fn next(&self, addr: &str) {
        let mut place = self.place.lock();
        if place.0.as_deref() == Some(addr) {
            place.0 = None;
        }
        let masters = self.masters();
        if masters.get(place.1 % masters.len().max(1)).is_some_and(|a| a == addr) || place.0.is_none() {
            place.1 = place.1.wrapping_add(1);
        }
    }

    /// Follows a hint; true when there is somewhere new to go at once.
    fn redirect(&self, addr: &str, leader: Option<String>) -> bool {
        match leader {
            Some(leader) if leader != addr => {
                self.place.lock().0 = Some(leader);
                true
            }
            _ => {
                self.next(addr);
                false
            }
        }
    }
}

/// Says of each address why it has not helped since `begin`.
fn unanswered(begin: Instant, failures: &BTreeMap<String, Failure>) -> Failure {
    let mut of_tls = failures.iter().filter(|(_, why)| why.cause.is_some_and(Cause::is_tls));
    let cause = match of_tls.next() {
        Some((addr, why)) if of_tls.count() + 1 == failures.len() => return why.clone().within(addr),
        first => first.and_then(|(_, why)| why.cause),
    };
    let mut lines: Vec<String> = failures.iter().map(|(addr, why)| format!("{addr}: {why}")).collect();
    if lines.is_empty() {
        lines.push("none can be reached".into());
    }
    let text = format!(
        "no master could answer within {:.0} s: {}. Check the addresses and that a majority of the masters runs.",
        begin.elapsed().as_secs_f32(),
        lines.join("; ")
    );
    Failure { text, cause }
}

fn not_leader(hint: Option<&str>) -> String {
    match hint {
        Some(leader) => format!("is not the leader, names {leader}"),
        None => "is not the leader and knows none (no majority?)".to_owned(),
    }
}

pub(crate) fn refusal(error: FsError, message: &str) -> MasterRefusal {
    MasterRefusal { error, message: message.to_owned(), leader: None, cause: None }
}

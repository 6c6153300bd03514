//! Sessions: open, renew, attach, close, revoke. Renewals are leader memory; everything else is committed.

use super::signing::{has_cluster_token, withhold};
use crate::{
    core::{Ask, ENDED, Halt, HaltResult, Leading, MasterCaller, halt},
    memory::{Memory, opening::ProposedSession},
};
use bytes::Bytes;
use fusefs_cluster_state::{ClusterCommand, ClusterOutcome, ClusterState, command, level, record::Session};
use fusefs_types::{
    FsError, Ino, PartitionId, SessionId, Token, VolumeId,
    auth::{ClusterToken, MountClaim, SessionLimits, same_bytes},
    cluster::{
        Fault, LeaseGrant, MasterCall, MasterReply, Publication, SessionAccess, SessionGrant, SessionRequest,
        SessionStatus, StoreCredentials, StoreRecord, StoreSts, VolumeState,
    },
    limits,
    ops::Envelope,
};

const WITHDRAWN: &str = "the volume is not attached to this node any more";

impl Leading<'_> {
    /// Checks that the caller may have this session. Returns the only volume that it may be of (None = any), and the ID
    /// of the caller's access token (0 = none).
    pub(super) async fn check_opener(
        &self,
        envelope: &Envelope,
        call: &MasterCall,
        r: &SessionRequest,
    ) -> HaltResult<(Option<VolumeId>, u64)> {
        // A mount token may have ended since the call was let in: without its claim it must not pass for more.
        Ok(match self.authenticate_for(envelope, call)? {
            MasterCaller::Known(_) => (None, 0),
            MasterCaller::Mount(claim) => {
                self.check_claim(&claim, r).await?;
                (Some(claim.volume), 0)
            }
            MasterCaller::Access(claim) => (self.check_access(&claim, r).await?, claim.id),
        })
    }

    pub(super) async fn open_session(
        &self,
        envelope: &Envelope,
        call: &MasterCall,
        r: &SessionRequest,
    ) -> HaltResult<MasterReply> {
        let (only, access_token) = self.check_opener(envelope, call, r).await?;
        if let Some(why) = self.view(|s| s.live_volume(&r.volume).map(|v| v.store)).and_then(|s| self.taken_over(s))
            && !r.read_only
        {
            return halt(FsError::Stale, why);
        }
        let resume = r.session.0 != 0;
        // A mount that gets no keys never learns of its session, and could not close it.
        let part = |s: &ClusterState| s.live_volume(&r.volume).and_then(|v| s.store_of(v.id, v.store));
        if let Some(part) = self.view(part).filter(|_| !resume) {
            self.mount_keys(envelope, &part, r.read_only, access_token == 0 && r.token.attach == 0).await?;
        }
        // The top bit of a session id marks objects that metanodes write.
        let session = if resume { r.session } else { SessionId((self.rng.next_u128() >> 1).max(1)) };
        let open = command::OpenSession {
            volume: r.volume.clone(),
            session,
            resume,
            mount: r.mount,
            token: r.token,
            client: r.client.clone(),
            read_only: r.read_only,
            at_ns: self.now_ns(),
        };
        if !resume {
            self.check_number(r, session)?;
            // Before the commit: expiry and status see the session as soon as it has a record, and would take it for
            // one that has been silent for as long as this master leads.
            self.heard(session, &[]);
        }
        let command = match self.view(ClusterState::level) >= level::TOKEN_USES {
            true => ClusterCommand::OpenSessionWith((open, access_token)),
            false => ClusterCommand::OpenSession(open),
        };
        let opened = self.commit(command).await;
        if !matches!(opened, Err(Halt::Again)) {
            self.opening.lock().decided(session);
        }
        match opened? {
            ClusterOutcome::Session(session, token) => {
                let volume = self.view(|s| s.session(session).map(|x| x.volume));
                if only.is_some_and(|only| volume.is_some_and(|v| v != only)) {
                    return halt(FsError::Fenced, WITHDRAWN); // another volume got the name in this moment
                }
                self.memory.lock().builds.note_session(session, envelope);
                self.grant(envelope, session, token).await
            }
            _ => halt(FsError::Io, "the masters' log answered something else than was asked"),
        }
    }

    /// Checks that the publication behind a mount token exists, and that the request stays within it: its volume, its
    /// sessions, and no writing beyond its right.
    async fn check_claim(&self, claim: &MountClaim, r: &SessionRequest) -> HaltResult<()> {
        self.barrier().await?;
        self.view(|s| {
            if s.volume(claim.volume).is_none_or(|v| v.state == VolumeState::Deleting) {
                return halt(FsError::Fenced, WITHDRAWN); // a restarted client returns ESTALE, and does not retry
            }
            if s.live_volume(&r.volume).is_none_or(|v| v.id != claim.volume) {
                return halt(FsError::Unauthenticated, "the mount token is for another volume");
            }
            let held = |p: &&Publication| p.generation == claim.generation && p.node == claim.node && !p.ending;
            let Some(right) = s.publications_of(claim.volume).find(held) else {
                return halt(FsError::Fenced, WITHDRAWN);
            };
            if !right.writer && !r.read_only {
                return halt(FsError::Unauthenticated, "the mount token is for reading only");
            }
            let named = |x: &&Session| x.id == r.session || (r.mount.0 != 0 && x.mount == r.mount);
            if s.sessions().filter(named).any(|x| x.volume != claim.volume || x.token.attach != claim.generation) {
                return halt(FsError::Unauthenticated, "the session is not of the mount token's attachment");
            }
            Ok(())
        })
    }

    /// Refuses a new session where there are too many: who has a mount token could open them in a loop, or all at once.
    /// Otherwise `session` counts from now on.
    fn check_number(&self, r: &SessionRequest, session: SessionId) -> HaltResult<()> {
        let Some(volume) = self.view(|s| s.live_volume(&r.volume).map(|v| v.id)) else {
            return Ok(()); // `apply` refuses it in words
        };
        let attach = r.token.attach;
        let new = ProposedSession { session, volume, attach, mount: r.mount, at: self.clock.boot_ns() };
        let mut opening = self.opening.lock();
        let (again, all, same) = self.view(|s| {
            let of_volume = || s.sessions().filter(|x| x.volume == volume);
            let again = r.mount.0 != 0 && of_volume().any(|x| x.mount == r.mount);
            let (all, same) = opening.count_others(s, &new);
            let attached = of_volume().filter(|x| attach != 0 && x.token.attach == attach);
            (again, all + of_volume().count(), same + attached.count())
        });
        let many = match (again, same, all) {
            (false, limits::SESSIONS_PER_PUBLICATION_MAX.., _) => {
                format!("{same} sessions from one attachment to a node already")
            }
            (false, _, limits::SESSIONS_PER_VOLUME_MAX..) => format!("{all} sessions already"),
            (true, ..) => return Ok(()), // the mount's record counts already
            _ => {
                opening.add(new);
                return Ok(());
            }
        };
        let text = "end those of dead mounts, which this lists: fusefs session list --volume";
        halt(FsError::Overloaded, format!("volume {} has {many}; {text} {0}", r.volume))
    }

    /// Notes that a session lives, and what is wrong with its client.
    fn heard(&self, session: SessionId, faults: &[Fault]) {
        let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
        memory.renewed.insert(session, now);
        memory.clients.heard(session, faults, now, self.settings.lease_ms);
    }

    async fn grant(&self, envelope: &Envelope, session: SessionId, token: Token) -> HaltResult<MasterReply> {
        self.heard(session, &[]);
        let found = self.view(|s| {
            let volume = s.session(session).and_then(|x| s.volume(x.volume))?;
            Some((volume.clone(), s.store_of(volume.id, volume.store)?, s.cluster()))
        });
        let Some((volume, store, cluster)) = found else {
            return halt(FsError::NotFound, "the volume was deleted meanwhile");
        };
        let credentials = self.client_keys(envelope, session, &store).await?;
        let Some(map) = self.map(volume.id) else {
            return halt(FsError::NotFound, "the volume was deleted meanwhile");
        };
        let usage = self.memory.lock().usage(&volume.partitions);
        Ok(MasterReply::Session(Box::new(SessionGrant {
            cluster,
            session,
            token,
            secret: self.session_secret(session, volume.id),
            lease_ms: self.settings.lease_ms,
            credit: (credit(volume.capacity, usage.bytes), credit(volume.inodes, usage.inodes)),
            volume: volume.record(usage),
            map,
            store: store.without_keyring(),
            credentials,
            root: Ino::ROOT,
        })))
    }

    /// Keys of a store for the client of a session, whose volume has this part of it.
    pub(super) async fn client_keys(
        &self,
        client: &Envelope,
        session: SessionId,
        part: &StoreRecord,
    ) -> HaltResult<StoreCredentials> {
        let (reads, is_trusted) = self.view(|s| (limits(s, session).read_only, has_cluster_token(s, session)));
        self.mount_keys(client, part, reads, is_trusted).await
    }

    async fn mount_keys(
        &self,
        client: &Envelope,
        part: &StoreRecord,
        reads: bool,
        is_trusted: bool,
    ) -> HaltResult<StoreCredentials> {
        // From one state, since the store may be changing from one method to the other.
        let is_signed = |s: &ClusterState| s.store_by_name(&part.name).is_some_and(StoreRecord::signs_urls);
        let (sts, is_signed) = self.view(|s| (sts_of(s, part), is_signed(s)));
        let is_signed = is_signed && sts.is_none();
        let keys = self.stores.mount_credentials(part, sts, reads).await?;
        if is_signed { withhold(keys, client, is_trusted) } else { Ok(keys) }
    }

    /// The newest cluster token that all living metanodes know. Secrets for clients are made with it: a metanode that
    /// has not read its new token file yet would refuse newer ones.
    pub(super) fn common_token(&self) -> Option<ClusterToken> {
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let lives = |node| memory.silent_ms(node, now) <= self.settings.node_silent_ms;
        let is_needed = |old: &ClusterToken| memory.shown.iter().any(|(node, shown)| shown == old && lives(*node));
        self.tokens.before().filter(is_needed).or_else(|| self.tokens.newest())
    }

    /// Whether a living metanode has yet to tell this leader which cluster token it knows. Until then sessions keep the
    /// secrets that they have: newer ones might be refused, and all clients renew when the masters have a new leader.
    fn waits_for_tokens(&self) -> bool {
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let lives = |node| memory.silent_ms(node, now) <= self.settings.node_silent_ms;
        self.view(|s| s.nodes().any(|node| !memory.shown.contains_key(&node.id) && lives(node.id)))
    }

    /// Empty without a cluster token.
    fn session_secret(&self, session: SessionId, volume: VolumeId) -> Bytes {
        let Some(token) = self.common_token() else { return Bytes::new() };
        let limits = self.view(|s| limits(s, session));
        token.limited_secret(session, volume, &limits)
    }

    pub(super) async fn renew_session(
        &self,
        envelope: &Envelope,
        session: SessionId,
        token: Token,
        faults: &[Fault],
    ) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let found = self.view(|s| {
            let x = s.session(session).filter(|x| x.ending.is_none())?;
            Some((x.token, s.volume(x.volume).cloned()))
        });
        let Some((highest, volume)) = found else { return halt(FsError::Stale, ENDED) };
        if token < highest {
            return halt(FsError::Fenced, "a newer incarnation or attachment of this session exists");
        }
        if self.is_stranded(session, faults) {
            return halt(FsError::Unavailable, "this mount reaches no metanode, and others wait for it");
        }
        self.heard(session, faults);
        self.memory.lock().builds.note_session(session, envelope);
        let map_generation = volume.as_ref().map_or(0, |v| v.generation);
        let secret = volume.as_ref().map_or_else(Bytes::new, |v| self.session_secret(session, v.id));
        let stays = same_bytes(&secret, &envelope.credential) || self.waits_for_tokens();
        let secret = if stays { Bytes::new() } else { secret };
        let store = volume.as_ref().and_then(|v| self.view(|s| s.store_of(v.id, v.store)));
        let upload_tag = store.map(|store| store.upload_tag()).unwrap_or_default();
        let wants_store_access = self.memory.lock().at_old_address.contains(&session);
        // Not inside the view: other calls lock the memory first and look at the state then.
        let space = volume.map(|v| v.record(self.memory.lock().usage(&v.partitions)).space());
        let wants_token =
            token.attach == 0 && self.view(|s| s.level() >= level::TOKEN_USES && s.token_of(session).is_none());
        Ok(MasterReply::Lease(LeaseGrant {
            ms: self.settings.lease_ms,
            map_generation,
            space,
            secret,
            wants_token,
            upload_tag,
            wants_store_access,
        }))
    }

    pub(super) async fn attach_session(&self, s: SessionId, p: PartitionId, token: Token) -> HaltResult<MasterReply> {
        // The token comes from the client, which must not move its session to the publication of another node.
        let held = self.view(|st| st.session(s).map_or(0, |x| x.token.attach));
        if held != 0 && held != token.attach {
            return halt(FsError::Fenced, "the session was opened under another attach generation");
        }
        let attach = command::Attach { session: s, partition: p, token };
        match self.commit(ClusterCommand::AttachSession(attach)).await? {
            ClusterOutcome::Token(token) => Ok(MasterReply::Attached(token)),
            _ => halt(FsError::Io, "the masters' log answered something else than was asked"),
        }
    }

    pub(super) async fn close_session(
        &self,
        session: SessionId,
        token: Token,
        leftovers: u64,
    ) -> HaltResult<MasterReply> {
        self.end(session, Some(token), leftovers).await?;
        Ok(MasterReply::Ok)
    }

    /// Ends a session for a person, who may take a living client for a dead one: that needs `force`.
    pub(super) async fn end_session(&self, session: SessionId, force: bool, ask: &Ask) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let living = {
            let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
            let alive = |x: &&Session| x.ending.is_none() && memory.idle_ms(x.id, now) < self.settings.lease_ms;
            self.view(|s| s.session(session).filter(alive).map(|x| x.client.clone()))
        };
        if let Some(client) = living.filter(|_| !force) {
            return halt(
                FsError::InUse,
                format!(
                    "the client of this session is alive ({client}): unmount the volume there. With --force \
                     (HTTP: ?force=true) its applications get ESTALE until the volume is mounted again, and what they \
                     wrote without fsync or close stays in a journal on that machine"
                ),
            );
        }
        self.revoke_session(session, ask).await
    }

    /// Replies "fenced" when every attached partition has fenced the session (PROTOCOL 11); until then the call waits.
    pub(super) async fn revoke_session(&self, session: SessionId, ask: &Ask) -> HaltResult<MasterReply> {
        self.barrier().await?;
        if !ask.repeated && self.view(|s| s.session(session).is_none() && !s.has_expired(session)) {
            return halt(FsError::NotFound, format!("no session {session}"));
        }
        self.end(session, None, 0).await?;
        while self.view(|s| s.session(session).is_some()) {
            if !self.leads() {
                return Err(Halt::Again);
            }
            self.news().await;
        }
        Ok(MasterReply::Ok)
    }

    pub(crate) async fn end(&self, session: SessionId, token: Option<Token>, leftovers: u64) -> HaltResult<()> {
        let at_ns = self.now_ns();
        self.end_by(session, ClusterCommand::EndSession(command::EndSession { session, token, leftovers, at_ns })).await
    }

    pub(crate) async fn end_by(&self, session: SessionId, command: ClusterCommand) -> HaltResult<()> {
        self.commit(command).await?;
        {
            let mut memory = self.memory.lock();
            memory.renewed.remove(&session);
            memory.clients.forget(session);
        }
        self.kick.notify_waiters();
        Ok(())
    }

    pub(super) async fn sessions_of(&self, partition: PartitionId) -> HaltResult<MasterReply> {
        self.barrier().await?;
        Ok(MasterReply::Sessions(self.session_list(|_, x| x.attached.contains(&partition))))
    }

    pub(super) async fn list_sessions(&self, volume: VolumeId) -> HaltResult<MasterReply> {
        self.barrier().await?;
        Ok(MasterReply::Sessions(self.session_list(|_, x| x.volume == volume)))
    }

    pub(super) fn session_list(&self, wanted: impl Fn(&ClusterState, &Session) -> bool) -> Vec<SessionStatus> {
        let memory = self.memory.lock();
        let now = self.clock.boot_ns();
        self.view(|s| s.sessions().filter(|x| wanted(s, x)).map(|x| self.session_status(s, x, &memory, now)).collect())
    }

    pub(super) fn session_status(&self, s: &ClusterState, x: &Session, memory: &Memory, now: u64) -> SessionStatus {
        let name = |token| s.token(token).map(|record| record.note.clone()).unwrap_or_default();
        let access = |token| SessionAccess { token, name: name(token), suspended: s.suspended().contains(&x.id) };
        SessionStatus {
            session: x.id,
            volume: x.volume,
            token: x.token,
            client: x.client.clone(),
            leased: x.ending.is_none() && memory.idle_ms(x.id, now) < self.settings.lease_ms,
            silent_ms: memory.idle_ms(x.id, now),
            attached: x.attached.iter().copied().collect(),
            ending: x.ending.is_some(),
            access: s.token_of(x.id).map(access),
        }
    }
}

/// By name: the part of a restored volume has the number that its store had in the old cluster.
fn sts_of(s: &ClusterState, part: &StoreRecord) -> Option<StoreSts> {
    s.sts(s.store_by_name(&part.name)?.id).cloned()
}

/// What a session may not do. It was opened for reading, or the publication that its token names says it.
fn limits(s: &ClusterState, session: SessionId) -> SessionLimits {
    let Some(x) = s.session(session) else { return SessionLimits::default() };
    let right = s.publications_of(x.volume).find(|p| x.token.attach != 0 && p.generation == x.token.attach);
    let reads = x.read_only || right.is_some_and(|p| !p.writer);
    SessionLimits::new(reads, right.map_or("", |p| p.part.as_str()))
}

/// What is left of a limit; unlimited stays unlimited.
fn credit(limit: u64, used: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit.saturating_sub(used) }
}

//! The way into a master: what access tokens claim and whether they were revoked, how a node plugin gets one for its
//! proof and a browser a cookie for its token, and the note about each administrative call.

use crate::core::{Core, MasterCaller, NS_PER_S, refuse, security::access::NodeProofs};
use bytes::Bytes;
use fusefs_listener::{Audit, AuditEntry, AuditedCall, is_by_hand, is_token_of, may_log_refusal};
use fusefs_types::{
    FsError, SessionId, VolumeId,
    auth::{self, AccessClaim, AccessRole, Principal},
    cluster::{METRICS_FOR, MasterCall, MasterRefusal, MasterReply},
    limits,
    ops::Envelope,
};
use futures::future::BoxFuture;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

/// Longest proof of a node, in bytes.
const PROOF_BYTES_MAX: usize = 16 << 10;
/// How long a login to the masters' page lasts, in seconds.
pub(crate) const PAGE_LOGIN_S: u64 = 12 * 3600;
/// How long the page waits for the leading master, in ms. It asks every 5 s.
const PAGE_CALL_MS: u32 = 4000;

impl Core {
    /// From now on nodes get access tokens for proofs that `proofs` knows.
    pub fn prove_nodes_by(&self, proofs: Arc<dyn NodeProofs>) {
        let _ = self.access.proofs.set(proofs); // the first one stays
    }

    /// What the access token of a request claims; None = it has none. A follower may not have learned of a new token
    /// yet, and leaves it to the leader.
    pub(crate) fn access_claim(&self, envelope: &Envelope) -> Result<Option<AccessClaim>, MasterRefusal> {
        let Some(claim) = self.tokens.access_claim(&envelope.credential, 0) else {
            let signer = auth::access_words(&envelope.credential)
                .and_then(|claim| self.view(|s| s.token(claim.id).map(|token| token.signer.clone())));
            let known = [self.tokens.newest(), self.tokens.before()].map(|token| token.map(|token| token.name()));
            // A follower may only lack the newest cluster token.
            if signer.is_some() && !known.contains(&signer) && self.leads() {
                let text = "this access token has expired with a rotation of the cluster token";
                return Err(refuse(FsError::Unauthenticated, text));
            }
            return Ok(None);
        };
        let now_s = self.now_ns() / NS_PER_S;
        if claim.expires_s <= now_s {
            let expired = claim.expiry_notice(now_s).unwrap_or_default();
            return Err(refuse(FsError::Unauthenticated, format!("this access token {expired}")));
        }
        match self.view(|s| s.token(claim.id).map(|token| token.revoked)) {
            Some(true) => Err(refuse(FsError::Unauthenticated, "this access token was revoked")),
            None if claim.id != 0 && self.leads() => Err(unknown()),
            _ => Ok(Some(claim)),
        }
    }

    /// As [`Core::authenticate`], but an expired access token still serves the mounts that it has opened: it vouches
    /// for them, resumes their sessions, and opens new ones after an eviction.
    pub(crate) fn authenticate_for(
        &self,
        envelope: &Envelope,
        call: &MasterCall,
    ) -> Result<MasterCaller, MasterRefusal> {
        let continues = |claim: &AccessClaim| {
            self.view(|s| {
                s.token(claim.id).is_some_and(|token| !token.revoked)
                    && match call {
                        MasterCall::OpenSession(r) | MasterCall::ConfirmDead(r, _) => {
                            s.is_mounted_with(claim.id, r.mount, r.session)
                        }
                        MasterCall::Vouch(mount, _) => s.is_mounted_with(claim.id, *mount, SessionId(0)),
                        MasterCall::MayReturn(_) => s.tokens_in_use().contains(&claim.id),
                        _ => false,
                    }
            })
        };
        self.authenticate(envelope).or_else(|refusal| {
            self.tokens.access_claim(&envelope.credential, 0).filter(continues).map(MasterCaller::Access).ok_or(refusal)
        })
    }

    /// Refuses an access token that this master does not know, before it replies without the leader.
    pub(crate) fn check_known(&self, who: &MasterCaller) -> Result<(), MasterRefusal> {
        match who {
            MasterCaller::Access(claim) if claim.id != 0 && self.view(|s| s.token(claim.id).is_none()) => {
                Err(unknown())
            }
            _ => Ok(()),
        }
    }

    /// Lets those read the metrics that may: also a reader with the token of `metrics_token_file`.
    pub(crate) async fn admit_metrics(&self, envelope: &Envelope) -> Result<(), MasterRefusal> {
        if is_token_of(self.settings.metrics_token_file.as_deref(), &envelope.credential).await {
            return Ok(());
        }
        let who = self.authenticate(envelope)?;
        self.check_known(&who)?;
        match who {
            MasterCaller::Known(Principal::Cluster) => Ok(()),
            MasterCaller::Access(claim) if METRICS_FOR.contains(&claim.role) => Ok(()),
            _ => Err(refuse(FsError::Unauthenticated, "metrics need an access token with the role metrics")),
        }
    }

    /// An access token for the node plugin that has this proof.
    pub(crate) async fn prove_node(&self, proof: &str) -> Result<MasterReply, MasterRefusal> {
        let refused = |text| Err(refuse(FsError::Unauthenticated, text));
        let Some(proofs) = self.access.proofs.get() else {
            return refused("this master cannot check proofs of nodes; use a token of `fusefs node token`");
        };
        if proof.len() > PROOF_BYTES_MAX {
            return refused("this is no proof of a node");
        }
        let Ok(_turn) = self.access.checks.try_acquire() else {
            return Err(refuse(FsError::Overloaded, "many nodes show their proofs now; try again"));
        };
        let node = proofs.node_of(proof).await?;
        let expires_s = (self.now_ns() / NS_PER_S).saturating_add(limits::NODE_TOKEN_S);
        let (role, volume) = (AccessRole::Node, VolumeId(0));
        let claim = AccessClaim { id: 0, role, volume, read_only: false, node, expires_s };
        let token = self.tokens.newest().map_or_else(Bytes::new, |cluster| cluster.access_token(&claim));
        Ok(MasterReply::Token(token))
    }

    /// The cookie for a browser that shows a token. It ends with the token at the latest; empty = the masters have no
    /// token, and ask for none.
    pub(crate) fn log_in(&self, from: Option<SocketAddr>, credential: Bytes) -> Result<Bytes, MasterRefusal> {
        let from = from.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |addr| addr.ip());
        let (now, now_s) = (self.clock.boot_ns(), self.now_ns() / NS_PER_S);
        if self.access.logins.are_many(from, now) {
            return Err(refuse(FsError::Overloaded, "too many logins from this address were refused"));
        }
        let envelope = Envelope { credential, ..Envelope::default() };
        if let Err(refusal) = self.admit(&envelope, &MasterCall::Overview) {
            self.access.logins.note(from, now);
            if may_log_refusal() {
                tracing::warn!(%from, with = auth::describe(&envelope.credential), "a login to the page was refused");
            }
            return Err(refusal);
        }
        let shown = self.access_claim(&envelope)?;
        let end = now_s.saturating_add(PAGE_LOGIN_S);
        let claim = AccessClaim {
            // The login ends when the token is revoked.
            id: shown.as_ref().map_or(0, |claim| claim.id),
            role: AccessRole::Operator,
            volume: VolumeId(0),
            read_only: false,
            node: String::new(),
            expires_s: shown.map_or(end, |claim| claim.expires_s.min(end)),
        };
        Ok(self.tokens.newest().map_or_else(Bytes::new, |cluster| cluster.page_cookie(&claim)))
    }

    /// What a browser with this cookie asks for its page with: an access token, which each master knows how to judge.
    pub(crate) fn visitor(&self, cookie: &[u8]) -> Envelope {
        let credential = self.tokens.behind_cookie(cookie, self.now_ns() / NS_PER_S).unwrap_or_default();
        Envelope { credential, deadline_ms: PAGE_CALL_MS, ..Envelope::default() }
    }

    /// Keeps an audit log below the data directory.
    pub(crate) fn keep_audit(&self) -> io::Result<()> {
        let _ = self.access.audit.set(Audit::start(&self.settings.data_dir)?); // the first one stays
        Ok(())
    }

    /// Serves one call, as [`Core::call`] does, and notes it in the audit log if it is administrative. `from` = the
    /// sender's address.
    ///
    /// # Errors
    /// Those of [`Core::call`].
    pub fn call_from(
        &self,
        from: Option<SocketAddr>,
        envelope: Envelope,
        call: MasterCall,
        forwarded: u32,
    ) -> BoxFuture<'_, Result<MasterReply, MasterRefusal>> {
        Box::pin(async move {
            let proves = from.filter(|_| matches!(call, MasterCall::ProveNode(_))).map(|addr| addr.ip());
            if proves.is_some_and(|from| self.access.refused.are_many(from, self.clock.boot_ns())) {
                let text = "too many proofs from this address were refused; try again in a minute";
                return Err(refuse(FsError::Overloaded, text));
            }
            // Also what another master passes on: each sender can say that of its call.
            let entry = self.entry(from, &envelope, &call, forwarded > 0);
            let result = self.call(envelope, call, forwarded).await;
            if let (Some(from), Err(refusal)) = (proves, &result)
                && refusal.error == FsError::Unauthenticated
            {
                self.access.refused.note(from, self.clock.boot_ns());
            }
            if let Some(entry) = entry {
                entry.end(result.as_ref().err().map(|refusal| format!("{:?}: {}", refusal.error, refusal.message)));
            }
            result
        })
    }

    fn entry(
        &self,
        from: Option<SocketAddr>,
        envelope: &Envelope,
        call: &MasterCall,
        passed_on: bool,
    ) -> Option<AuditEntry<'_>> {
        // Metanodes attach sessions all the time, and `fusefs fsck --repair` does so by hand.
        let repairs = matches!(call, MasterCall::AttachSession(..)) && is_by_hand(envelope);
        let audit = self.access.audit.get().filter(|_| call.is_audited() || repairs)?;
        if self.admit(envelope, call).is_err() && !audit.may_note_refused(self.clock.boot_ns()) {
            return None;
        }
        let (time_s, who) = (self.now_ns() / NS_PER_S, self.sender_name(envelope));
        Some(audit.begin(&AuditedCall { time_s, who, from, passed_on, call: call.name(), what: call }))
    }

    /// Names the sender of a request without telling its secret.
    fn sender_name(&self, envelope: &Envelope) -> String {
        let now_s = self.now_ns() / NS_PER_S;
        let Some(claim) = self.tokens.access_claim(&envelope.credential, now_s) else {
            return auth::describe(&envelope.credential);
        };
        let note = self.view(|s| s.token(claim.id).map(|token| token.note.clone())).unwrap_or_default();
        format!("{} {:016x} {note}{}", claim.role.name(), claim.id, claim.node).trim_end().to_owned()
    }
}

fn unknown() -> MasterRefusal {
    refuse(FsError::Unauthenticated, "the masters do not know this access token (any more); make another one")
}

//! What a mount shows to the servers changes while it lives. A session's secret comes anew with the lease after a
//! change of the cluster token; when the masters refuse it, the session is opened again with the credential of the
//! mount. The keys of the object store are asked for when they expire, or when the store refuses them.

use crate::{
    backoff::Backoff,
    master::{MasterClient, refusal},
    sender::Who,
    settings::MetaSettings,
    state::SessionState,
};
use bytes::Bytes;
use fusefs_types::{
    FsError, VolumeId,
    auth::access_words,
    cluster::{MasterCall, MasterRefusal, MasterReply, SessionGrant, SessionRequest, StoreCredentials, StoreRecord},
};
use std::{sync::atomic::Ordering, time::Duration};

/// Pauses while the masters refuse all that this mount can present, which lasts until an operator intervenes.
const REFUSED_MS: (u64, u64) = (1_000, 8_000);
/// How long the masters may take to say the store's keys: a request to the store waits for them.
const KEYS_PATIENCE: Duration = Duration::from_secs(3);

/// Opens a session again: for a process that took it over while no master could be asked, and when the masters refuse
/// the session's secret.
pub(crate) struct Opener {
    settings: MetaSettings,
    request: SessionRequest,
    /// With the credential of the mount, while the session is to be opened.
    masters: Option<MasterClient>,
    /// The secret and the credential were both tried since the last pause.
    turned: bool,
    pauses: Backoff,
    /// What the token file had when the masters last got it.
    presented: Bytes,
    /// The masters have asked for it, and it was sent.
    was_wanted: bool,
}

impl Opener {
    /// For the session of a grant; `settings` have the source of the mount's credential.
    pub fn new(settings: MetaSettings, request: &SessionRequest, grant: &SessionGrant, presented: Bytes) -> Opener {
        let request = SessionRequest { session: grant.session, token: grant.token, ..request.clone() };
        Opener { settings, request, masters: None, turned: false, pauses: pauses(), presented, was_wanted: false }
    }

    /// Whether the masters should get the mount's credential now: they `want` it, or the file has another access token.
    /// They record it, so that revoking the previous one does not affect the session. Each credential gets one attempt.
    pub fn has_token_to_present(&mut self, want: bool) -> bool {
        // Mount tokens cannot be revoked, and reading one may block.
        if self.request.token.attach != 0 {
            return false;
        }
        let now = self.settings.credential.present();
        let is_new = now != self.presented && access_words(&now).or_else(|| access_words(&self.presented)).is_some();
        self.presented = now;
        let is_due = is_new || (want && !self.was_wanted);
        self.was_wanted |= want;
        is_due
    }

    /// The next call opens the session.
    pub fn begin(&mut self, inner: &SessionState) {
        let (transport, rng) = (inner.transport.clone(), inner.rng.clone());
        let masters = MasterClient::new(self.settings.clone(), transport, rng);
        masters.identify(inner.grant.cluster, VolumeId(0));
        masters.know(inner.cache.routes().addresses());
        self.masters = Some(masters);
    }

    /// Opens the session, if that is what comes next.
    pub async fn open(&self, limit: Duration) -> Option<Result<MasterReply, MasterRefusal>> {
        let masters = self.masters.as_ref()?;
        Some(masters.call_within(MasterCall::OpenSession(self.request.clone()), limit).await)
    }

    /// Whether there is something else to show at once to masters that have refused the last call. The secret and the
    /// credential may be made with different cluster tokens.
    pub fn turn(&mut self, inner: &SessionState, refusal: &MasterRefusal) -> bool {
        let opened = self.masters.is_some();
        let refused = if opened { !refusal.error.is_retryable() } else { refusal.error == FsError::Unauthenticated };
        if !refused || self.turned {
            return false;
        }
        let names = ["secret of this session", "credential of this mount"];
        let (what, next) = if opened { (names[1], names[0]) } else { (names[0], names[1]) };
        tracing::warn!("the masters refuse the {what}; the {next} comes next: {}", refusal.message);
        if opened {
            self.masters = None;
        } else {
            self.begin(inner);
        }
        self.turned = true;
        true
    }

    /// How long to wait until the next call, at least `least`. `refused`: the masters took nothing.
    pub fn pause(&mut self, inner: &SessionState, refused: bool, least: Duration) -> Duration {
        self.turned = false;
        if !refused {
            return least;
        }
        self.masters = None;
        self.pauses.next(&*inner.rng, least)
    }

    /// A master has renewed the lease or opened the session.
    pub fn done(&mut self) {
        (self.masters, self.turned, self.pauses) = (None, false, pauses());
    }
}

fn pauses() -> Backoff {
    Backoff::new(REFUSED_MS.0, REFUSED_MS.1)
}

impl SessionState {
    /// Takes another secret for the session; empty = it stays. Requests under way end with the one before.
    pub fn take_secret(&self, secret: Bytes) {
        if !secret.is_empty() {
            self.identity.set(Who { credential: secret, ..self.identity.who() });
            self.secrets.send_replace(());
        }
    }

    /// Renews the lease now, for what comes with it. False: that was done less than `every` ago.
    pub fn renew_now(&self, every: Duration) -> bool {
        let (now, every) = (self.lease.now_ns(), every.as_nanos() as u64);
        let due = |last: u64| (last == 0 || now >= last.saturating_add(every)).then_some(now.max(1));
        let asked = self.recounted_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, due).is_ok();
        if asked {
            self.lease.poke();
        }
        asked
    }

    /// Takes the store's record and keys as a master gave them.
    pub fn take_store(&self, store: StoreRecord, keys: StoreCredentials) {
        let tag = store.upload_tag();
        let has_moved = std::mem::replace(&mut *self.store.lock(), store).upload_tag() != tag;
        *self.upload_tag.lock() = tag;
        let before = std::mem::replace(&mut *self.store_keys.lock(), keys.clone());
        if has_moved || before != keys {
            self.secrets.send_replace(());
        }
    }

    /// Fetches the store's record if a lease shows that it has changed, or `is_wanted`. No upload uses the old one from
    /// now on, so the call also confirms to the masters that this mount has followed.
    pub async fn follow_store(&self, tag: String, is_wanted: bool) {
        if tag.is_empty() || (!is_wanted && self.store.lock().upload_tag() == tag) {
            return;
        }
        *self.upload_tag.lock() = tag;
        let _ = self.ask_keys().await; // the next renewal or request to the store tries again
    }

    /// Asks the masters for the store's present keys.
    pub async fn ask_keys(&self) -> Result<(StoreRecord, StoreCredentials), MasterRefusal> {
        let call = MasterCall::StoreAccess(self.grant.volume.id);
        match self.master.call_within(call, KEYS_PATIENCE).await? {
            MasterReply::StoreAccess(store, keys) => {
                self.take_store(store.clone(), keys.clone());
                Ok((store, keys))
            }
            _ => Err(refusal(FsError::Io, "the masters answered something else than was asked")),
        }
    }

    /// The grant with the present secrets.
    pub fn present_grant(&self) -> SessionGrant {
        let secret = if self.grant.secret.is_empty() { Bytes::new() } else { self.identity.who().credential };
        let store = self.store.lock().clone();
        SessionGrant { secret, store, credentials: self.store_keys.lock().clone(), ..self.grant.clone() }
    }
}

//! The leader's round about inodes without a name (PROTOCOL 22, `docs/design/metadata.md`). Its table says which
//! sessions hold them, or it asks the sessions; it frees the rest.

use super::context::ReplicaContext;
use crate::replica::Replica;
use async_trait::async_trait;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_meta_state::Judgement;
use fusefs_types::{
    Hlc, Ino, SessionId,
    ops::Refusal,
    stream::ServerBody,
    txn::{Internal, Rest},
};
use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};
use tokio::time::Instant;

/// Orphans judged in one round (about 1 us each, under the shared lock).
const LOOKS: usize = 4096;
/// Clients tell their closes every second: a session is not asked about a file that it has just closed.
const ASK_AFTER: Duration = Duration::from_secs(2);
/// A session that said to hold an orphan is asked again: what it told a deposed leader is lost.
const ASK_AGAIN: Duration = Duration::from_secs(60);
/// Pause between two queries for everything that a session holds, while orphans wait for the reply.
const LIST_AGAIN: Duration = Duration::from_secs(1);
/// How long a session opens nothing before the log says what it holds.
const REST_EVERY: Duration = Duration::from_secs(10);
/// Inodes in one query.
const QUERY_MAX: usize = 1024;

/// A query that waits for its time or its reply.
struct OpenFileQuery {
    since: Instant,
    /// Stream on which it was asked, and when.
    asked: Option<(u64, Instant)>,
    /// The last walk over the orphans that met this one.
    walk: u64,
}

/// Memory of one term's rounds.
#[derive(Default)]
struct Rounds {
    /// Where the walk over the orphans goes on.
    from: Ino,
    walk: u64,
    /// Oldest orphan of this walk.
    oldest: Option<Hlc>,
    queries: BTreeMap<(SessionId, Ino), OpenFileQuery>,
    lists: BTreeMap<SessionId, (u64, Instant)>,
    rested: Option<Instant>,
    /// The stream on which each session was asked about the kept files of its earlier clients.
    heirs: BTreeMap<SessionId, u64>,
}

impl Rounds {
    /// Which of the inodes to ask about now, on this stream. No close of a kept file is on its way.
    fn due(
        &mut self,
        session: SessionId,
        stream: Option<u64>,
        inos: &[Ino],
        is_kept: impl Fn(Ino) -> bool,
        now: Instant,
    ) -> Vec<Ino> {
        let mut due = Vec::new();
        for ino in inos {
            let fresh = OpenFileQuery { since: now, asked: None, walk: 0 };
            let query = self.queries.entry((session, *ino)).or_insert(fresh);
            query.walk = self.walk;
            let Some(stream) = stream.filter(|_| now.duration_since(query.since) >= ASK_AFTER || is_kept(*ino)) else {
                continue;
            };
            let known = query.asked.is_some_and(|(s, at)| s == stream && now.duration_since(at) < ASK_AGAIN);
            if !known && due.len() < QUERY_MAX {
                query.asked = Some((stream, now));
                due.push(*ino);
            }
        }
        due
    }
}

/// See the module.
pub(super) struct OrphansJob<'a> {
    cx: ReplicaContext<'a>,
    term: u64,
    rounds: Rounds,
}

impl<'a> OrphansJob<'a> {
    pub(super) fn new(cx: ReplicaContext<'a>) -> Self {
        Self { cx, term: 0, rounds: Rounds::default() }
    }
}

#[async_trait]
impl BackgroundJob for OrphansJob<'_> {
    async fn step(&mut self, _: &Attempts) -> JobResult {
        self.term = self.cx.replica.lead()?;
        let freed = self.tend_orphans().await;
        if matches!(freed, Ok(true)) {
            self.cx.replica.slow_wake.notify_one();
        }
        let noted = self.note_resting().await;
        Ok(freed.and(noted)?)
    }
}

impl OrphansJob<'_> {
    /// Judges some orphans, frees those that no session holds, asks about the others. True: there may be more to free.
    async fn tend_orphans(&mut self) -> Result<bool, Refusal> {
        let from = self.rounds.from;
        let look = {
            // The table first: a state from before a session attached would say that the session has ended.
            let mut open_files = self.cx.replica.open_files.lock();
            self.cx.replica.group.read(|m| Ok::<_, Refusal>(open_files.look(m.partition()?, from, LOOKS)))?
        };
        let Judgement { term, free, ask, list, oldest, next } = look;
        self.rounds.oldest = [self.rounds.oldest, oldest].into_iter().flatten().min();
        for (session, inos) in ask {
            self.ask_about(session, &inos);
        }
        self.ask_for_lists(list);
        self.rounds.from = next.unwrap_or(Ino(0));
        if next.is_none() {
            let walk = self.rounds.walk;
            self.rounds.queries.retain(|_, q| q.walk == walk);
            self.rounds.walk += 1;
            self.cx
                .replica
                .oldest_orphan
                .store(self.rounds.oldest.take().map_or(0, |since| since.0), Ordering::Relaxed);
        }
        if free.is_empty() {
            return Ok(false);
        }
        self.cx.replica.internal(Internal::FreeUnheld { inos: free.clone(), term }, Hlc(0)).await?;
        // A large file goes in several commands; until then it opens for no session.
        let gone = self.cx.replica.group.read(|m| {
            let p = m.partition()?;
            Ok::<_, Refusal>(free.into_iter().filter(|ino| !p.is_orphaned(*ino)).collect::<Vec<_>>())
        })?;
        self.cx.replica.open_files.lock().freed(&gone);
        Ok(true)
    }

    fn ask_about(&mut self, session: SessionId, inos: &[Ino]) {
        let is_kept = |ino| self.cx.replica.open_files.lock().may_keep(session, ino);
        let due = self.rounds.due(session, self.cx.events().number(session), inos, is_kept, Instant::now());
        if !due.is_empty() {
            self.cx
                .events()
                .send(session, ServerBody::HeldInodesQuery { group: self.cx.replica.id, term: self.term, inos: due });
        }
    }

    /// Otherwise each restart of a client would leave its kept files in the table until the session ends.
    fn ask_about_inherited(&mut self) {
        let (group, sessions) = (self.cx.replica.id, self.cx.replica.open_files.lock().sessions());
        let asked = std::mem::take(&mut self.rounds.heirs);
        for session in sessions {
            let Some((stream, client)) = self.cx.events().client(session) else { continue };
            self.rounds.heirs.insert(session, stream);
            if asked.get(&session) == Some(&stream) {
                continue;
            }
            let inos = self.cx.replica.open_files.lock().inherited(session, client);
            for inos in inos.chunks(QUERY_MAX).map(<[Ino]>::to_vec) {
                self.cx.events().send(session, ServerBody::HeldInodesQuery { group, term: self.term, inos });
            }
        }
    }

    fn ask_for_lists(&mut self, sessions: Vec<(SessionId, u64)>) {
        let now = Instant::now();
        self.rounds.lists.retain(|_, (_, at)| now.duration_since(*at) < LIST_AGAIN);
        for (session, after) in sessions {
            let Some(stream) = self.cx.events().number(session) else { continue };
            if self.rounds.lists.get(&session).is_none_or(|(asked, _)| *asked != stream) {
                self.rounds.lists.insert(session, (stream, now));
                self.cx
                    .events()
                    .send(session, ServerBody::OpenFilesAsked { group: self.cx.replica.id, term: self.term, after });
            }
        }
    }

    /// Logs now and then what resting sessions hold, which open nothing, so that the next leader knows it. Also asks
    /// some sessions whose open files this leader does not know, before an orphan waits for them.
    async fn note_resting(&mut self) -> Result<(), Refusal> {
        let now = Instant::now();
        if now.duration_since(*self.rounds.rested.get_or_insert(now)) < REST_EVERY {
            return Ok(());
        }
        self.rounds.rested = Some(now);
        self.ask_about_inherited();
        let (sessions, unknown) = {
            let mut open_files = self.cx.replica.open_files.lock();
            (self.cx.replica.group.read(|m| Ok::<_, Refusal>(open_files.rest(m.partition()?)))?, open_files.unlisted())
        };
        self.ask_for_lists(unknown);
        if sessions.is_empty() {
            return Ok(());
        }
        self.cx.replica.internal(Internal::Rest { sessions: sessions.clone() }, Hlc(0)).await?;
        let mut open_files = self.cx.replica.open_files.lock();
        sessions.iter().for_each(|rest| open_files.rested(rest.session, rest.number));
        Ok(())
    }
}

impl Replica {
    /// Called before a session learns that a file is open: if the log says that the session rests, the log must say
    /// otherwise. 1 commit after a rest of some seconds, else none. `stir` is what the open-file table returned.
    pub(crate) async fn stir(&self, session: SessionId, stir: Option<u64>) -> Result<(), Refusal> {
        let resting = self.group.read(|m| Ok::<_, Refusal>(m.partition()?.is_resting(session)))?;
        let Some(number) = self.open_files.lock().must_stir(stir, resting) else { return Ok(()) };
        let rest = Rest { session, number, held: None, order: 0 };
        self.internal(Internal::Rest { sessions: vec![rest] }, Hlc(0)).await?;
        self.open_files.lock().rested(session, number);
        Ok(())
    }
}

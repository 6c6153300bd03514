//! Event streams: one per metanode, kept open, with the replies to open-file queries (PROTOCOL 22, 45). The stream of a
//! metanode that cannot be reached goes through another one.

use crate::{
    backoff::{ATTEMPT, Backoff},
    edges::AGAIN,
    state::SessionState,
    task::Task,
    transport::EventStream,
};
use fusefs_types::{
    Ino,
    lock::LockTurn,
    ops::Envelope,
    stream::{ClientBody, ClientEvent, NO_LIST, Recall, ServerBody, ServerEvent},
};
use futures::StreamExt;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Longest list of open files in one message; with more, the cluster asks about each file that it wants to free.
const LIST_MAX: usize = 1 << 16;

/// Longest pause while no other metanode passes a stream on: mostly its metanode is dead, and all clients ask.
const REFUSED_MS_MAX: u64 = 10_000;

/// Replies to the cluster's queries about this mount.
pub trait SessionListener: Send + Sync + 'static {
    /// True while a handle of this mount is open, is being opened, or could have been created just now.
    fn holds(&self, ino: Ino) -> bool;
    /// All inodes that are open or being opened. Err while files are being made whose numbers are not known yet, if
    /// that began before the moment that `after` names (0 = now): the name of the moment to ask again with, never 0.
    /// [`NO_LIST`]: this mount gives no lists.
    fn open_files(&self, _after: u64) -> Result<Vec<Ino>, u64> {
        Err(NO_LIST)
    }
    /// Files whose last handle was closed since the last call, and that are not open now. A file left out costs a
    /// query.
    fn closed(&self) -> Vec<Ino> {
        Vec::new()
    }
    /// These files were kept, or their close was lost. [`SessionListener::closed`] is to return those that are not
    /// open.
    fn released(&self, _inos: &[Ino]) {}
    /// The stream with this metanode broke: drop what was cached on its confirmation.
    fn broken(&self, _addr: &str) {}
    /// The turn of these calls has come, which wait for locks: they should try again.
    fn locks_freed(&self, _turns: &[LockTurn]) {}
    /// Other sessions wait for directories that this one has for itself: it should return them.
    fn recalled(&self, _asked: &Recall) {}
}

/// Keeps one listener per metanode of the map.
pub(crate) async fn manage(inner: Arc<SessionState>, listener: Arc<dyn SessionListener>) {
    let mut generations = inner.generations.subscribe();
    let mut listeners: BTreeMap<String, Task> = BTreeMap::new();
    loop {
        let addresses = inner.cache.routes().addresses();
        listeners.retain(|addr, _| addresses.contains(addr));
        for addr in addresses {
            let listen = || Task::spawn(listen(inner.clone(), addr.clone(), listener.clone()));
            listeners.entry(addr.clone()).or_insert_with(listen);
        }
        if generations.changed().await.is_err() {
            return;
        }
    }
}

async fn listen(inner: Arc<SessionState>, addr: String, listener: Arc<dyn SessionListener>) {
    let pauses = || (Backoff::new(50, 2_000), Backoff::new(250, REFUSED_MS_MAX));
    let (mut backoff, mut refused) = pauses();
    loop {
        let other = detour(&inner, &addr);
        if let Ok(Some(stream)) = tokio::time::timeout(ATTEMPT, open(&inner, &addr, other.as_deref())).await {
            let any = tokio::select! {
                biased;
                any = follow(&inner, stream, &*listener) => any,
                () = until_reached(&inner, &addr), if other.is_some() => true,
            };
            if any {
                (backoff, refused) = pauses();
            }
            listener.broken(&addr);
        } else if other.is_some() {
            let pause = refused.next(&*inner.rng, Duration::ZERO);
            let _ = tokio::time::timeout(pause, until_reached(&inner, &addr)).await;
        }
        if inner.lease.ended() {
            return;
        }
        // The next stream takes another route if this link is broken.
        inner.edges.reaches(&*inner.transport, &addr).await;
        backoff.pause(&*inner.rng, 0, None).await;
    }
}

/// Another metanode to go through, if this one cannot be reached.
fn detour(inner: &SessionState, addr: &str) -> Option<String> {
    let cut = |addr: &str| inner.edges.is_cut(&inner.transport, addr);
    if !cut(addr) {
        return None;
    }
    let mut near = inner.cache.routes().addresses();
    near.retain(|other| other != addr && !cut(other));
    let chosen = inner.rng.next_u64() % (near.len() as u64).max(1);
    near.get(chosen as usize).cloned()
}

/// Opens the stream with a metanode, through another one if there is one.
async fn open(inner: &SessionState, addr: &str, other: Option<&str>) -> Option<EventStream> {
    let own = inner.identity.envelope(inner.cache.generation(), Duration::ZERO);
    let relay = if other.is_some() { addr.to_owned() } else { String::new() };
    inner.transport.events(other.unwrap_or(addr), Envelope { relay, ..own }).await.ok()
}

/// Waits until a metanode can be reached again.
async fn until_reached(inner: &SessionState, addr: &str) {
    while inner.edges.is_cut(&inner.transport, addr) {
        tokio::time::sleep_until(Instant::now() + AGAIN).await;
    }
}

/// Handles events until the stream breaks; true when there was at least one.
async fn follow(inner: &SessionState, mut stream: EventStream, listener: &dyn SessionListener) -> bool {
    let mut any = false;
    while let Some(Ok(event)) = stream.receive.next().await {
        any = true;
        let reply = ClientEvent { envelope: None, ack: event.id, body: reply(inner, event, listener) };
        if stream.send.send(reply).await.is_err() {
            break;
        }
    }
    any
}

fn reply(inner: &SessionState, event: ServerEvent, listener: &dyn SessionListener) -> ClientBody {
    match event.body {
        ServerBody::Hello => ClientBody::Nothing,
        ServerBody::MapChanged { generation } => {
            inner.newer_map(generation);
            ClientBody::Nothing
        }
        ServerBody::LocksFreed { turns, .. } => {
            listener.locks_freed(&turns);
            ClientBody::Nothing
        }
        ServerBody::Recall(asked) => {
            listener.recalled(&asked);
            ClientBody::Nothing
        }
        ServerBody::HeldInodesQuery { group, term, inos } => {
            let order = inner.next_order(); // before the look
            let held = inos.iter().copied().filter(|ino| listener.holds(*ino)).collect();
            ClientBody::HeldInodes { group, term, asked: inos, held, order }
        }
        ServerBody::OpenFilesAsked { group, term, after } => {
            let order = inner.next_order(); // before the look
            let routes = inner.cache.routes();
            let mine = |ino: &Ino| routes.owner((*ino).into()).is_none_or(|p| p.id == group);
            let (inos, doubt) = match listener.open_files(after) {
                Ok(all) => (all.into_iter().filter(mine).collect::<Vec<_>>(), 0),
                Err(doubt) => (Vec::new(), doubt),
            };
            let (inos, doubt) = if inos.len() > LIST_MAX { (Vec::new(), NO_LIST) } else { (inos, doubt) };
            ClientBody::OpenFiles { group, term, order, inos, doubt }
        }
    }
}

//! Connections. One at a time is served: the first that shows a valid file handle, which is the kernel's.

use super::{
    listener::{NfsListener, NfsStream},
    rpc::{RpcCall, reply},
    server::NfsServer,
};
use lru::LruCache;
use std::{io, num::NonZeroUsize, sync::Arc, time::Duration};
use tokio::{
    io::AsyncWriteExt,
    sync::{Mutex, Semaphore},
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

const CONNECTIONS_MAX: usize = 32;
/// A connection that is not served after so long is closed. The kernel connects again.
const UNPROVEN_MAX: Duration = Duration::from_secs(10);
/// Calls that run at a time. Each holds up to 1 MiB.
const RUNNING_MAX: usize = 64;
/// XIDs that a connection remembers.
const XIDS_MAX: NonZeroUsize = NonZeroUsize::new(1 << 16).unwrap();
/// After a failure to accept, as for want of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves connections until it is dropped.
pub(super) async fn accept(listener: NfsListener, server: Arc<NfsServer>) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = listener.accept().await;
        while connections.try_join_next().is_some() {}
        match accepted {
            Ok(Some(stream)) if connections.len() < CONNECTIONS_MAX => {
                drop(connections.spawn(serve(stream, server.clone())))
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "accepting an NFS connection failed");
                sleep_until(Instant::now() + ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves the calls that need no file handle. Returns the first call with a valid one.
async fn prove(stream: &mut NfsStream, server: &NfsServer) -> io::Result<RpcCall> {
    loop {
        let call = RpcCall::read(stream).await?;
        if server.has_valid_handle(&call) {
            return Ok(call);
        }
        stream.write_all(&reply(call.xid, server.reply(&call).await)).await?;
    }
}

async fn serve(mut stream: NfsStream, server: Arc<NfsServer>) -> io::Result<()> {
    let proven = async { io::Result::Ok((prove(&mut stream, &server).await?, server.take_turn().await)) };
    let (mut call, turn) = timeout(UNPROVEN_MAX, proven).await??;
    let (mut reading, writing) = tokio::io::split(stream);
    // Calls keep the turn until they end, so none runs beside its own repetition on the next connection.
    let (shared, running) = (Arc::new((Mutex::new(writing), turn)), Arc::new(Semaphore::new(RUNNING_MAX)));
    let mut seen = LruCache::new(XIDS_MAX);
    loop {
        // The reply to the first copy arrives on this connection. A late WRITE could undo a newer one.
        if seen.put(call.xid, ()).is_none() {
            let place = running.clone().acquire_owned().await.map_err(io::Error::other)?;
            let (server, shared) = (server.clone(), shared.clone());
            tokio::spawn(async move {
                let record = reply(call.xid, server.reply(&call).await);
                let _ = shared.0.lock().await.write_all(&record).await; // the client sends the call again
                drop(place);
            });
        }
        call = RpcCall::read(&mut reading).await?;
    }
}

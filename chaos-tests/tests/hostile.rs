//! A mount token in wrong hands: sessions without number, requests without an end, and floods of them. They cost the
//! servers a bounded amount of memory, and another mount of the volume goes on. Real processes.

use crate::{rotation::Load, strangers::peak};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use fusefs_chaos_tests::{intruder::Intruder, stack::Stack};
use fusefs_local_cluster::Shape;
use fusefs_meta_client::Transport;
use fusefs_types::{
    FsError, Ino, PartitionId,
    auth::{PROOF_HEADER, proof},
    cluster::SessionGrant,
    limits::SESSIONS_PER_PUBLICATION_MAX,
    ops::{Envelope, FEATURE_LEVEL, Read},
};
use futures::{
    StreamExt,
    future::{Either, join_all, select},
    stream,
};
use http_body_util::{BodyExt, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Request,
    body::Frame,
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::{convert::Infallible, iter};
use tokio::sync::oneshot;

const VOLUME: &str = "hostile";
/// Sessions that are asked for with one token.
const OPENED: u128 = 10_000;
/// Requests of the flood, and how many are under way at a time.
const FLOOD: usize = 20_000;
const FLOOD_AT_ONCE: usize = 8_000;
/// Requests of almost 8 MiB that lack their end.
const UNFINISHED: usize = 200;
/// So many of them a server keeps for one session.
const KEPT_MAX: usize = 16;
const CHUNK: &[u8] = &[0; 64 << 10];
const CHUNKS: usize = 127;
/// What all this may cost a server. The unfinished requests alone would take 1.6 GB.
const COST_MAX: u64 = 768 << 20;

type Flooding = SendRequest<UnsyncBoxBody<Bytes, Infallible>>;

fn envelope(grant: &SessionGrant) -> Envelope {
    let (credential, session, token) = (grant.secret.clone(), grant.session, grant.token);
    Envelope {
        credential,
        session,
        token,
        volume: grant.volume.id,
        feature_level: FEATURE_LEVEL,
        ..Envelope::default()
    }
}

/// Sends a request without its end. Returns the pending reply; None: the request was refused.
async fn unfinished(mut to: Flooding, addr: &str, proof: &str) -> Result<Option<impl Future>> {
    let length = u32::try_from(CHUNK.len() * CHUNKS)?;
    let head = Bytes::from([&[0][..], &length.to_be_bytes()[..]].concat());
    let (sent, all_sent) = oneshot::channel();
    let most = iter::once(head).chain(iter::repeat_n(Bytes::from_static(CHUNK), CHUNKS - 1));
    let end = stream::once(async move {
        let _ = sent.send(());
        std::future::pending::<Bytes>().await
    });
    let body = stream::iter(most).chain(end).map(|bytes| Ok::<_, Infallible>(Frame::data(bytes)));
    let request = Request::post(format!("http://{addr}/fusefs.metanode.v1.Metanode/Write"))
        .header("content-type", "application/grpc")
        .header(PROOF_HEADER, proof);
    let reply = Box::pin(to.send_request(request.body(StreamBody::new(body).boxed_unsync())?));
    Ok(match select(reply, all_sent).await {
        Either::Right((Ok(()), reply)) => Some(reply),
        _ => None,
    })
}

/// Returns how many unfinished requests the server keeps. `meanwhile` is called while it does.
async fn flood_with_unfinished(
    addr: &str,
    grant: &SessionGrant,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<usize> {
    let stream = tokio::net::TcpStream::connect(addr).await?;
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    let connection = tokio::spawn(connection);
    let proof = proof(&envelope(grant));
    let asked = join_all((0..UNFINISHED).map(|_| unfinished(sender.clone(), addr, &proof))).await;
    let kept: Vec<_> = asked.into_iter().filter_map(Result::transpose).collect::<Result<_>>()?;
    meanwhile()?;
    connection.abort();
    Ok(kept.len())
}

/// Checks: SEMANTICS token-scope.
#[test]
fn a_stolen_mount_token_costs_a_bounded_amount_of_memory_while_other_mounts_go_on() -> Result<()> {
    // A session whose lease expires gives way to a newer one of its attachment, so a slow run would be granted more.
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_LEASE_MS", "600000")])?;
    stack.fusefs(&["volume", "create", VOLUME])?;
    stack.mount(VOLUME, &[])?;
    let pids = stack.servers.all().map(|server| server.pid().context("no process")).collect::<Result<Vec<_>>>()?;
    let peaks = || pids.iter().map(|pid| peak(*pid)).collect::<Result<Vec<_>>>();
    let metanode = stack.dir.metanode_addrs()[0].clone();
    let intruder = Intruder::new(&stack.dir)?;
    Load::attacked(stack.at(0), |load, runtime| {
        let before = peaks()?;
        let (token, attach) = runtime.block_on(intruder.mount_token(VOLUME))?;
        let opened: Vec<_> = load.p99("sessions without end", || {
            let open = (1..=OPENED).map(|mount| intruder.open(&token, VOLUME, mount, attach));
            Ok(runtime.block_on(stream::iter(open).buffer_unordered(1000).collect()))
        })?;
        let refused = opened.iter().filter(|one| matches!(one, Err(FsError::Overloaded))).count();
        let grants: Vec<&SessionGrant> = opened.iter().filter_map(|one| one.as_ref().ok()).collect();
        println!("{OPENED} openings with one token: {} sessions, {refused} refused", grants.len());
        ensure!(grants.len() == SESSIONS_PER_PUBLICATION_MAX, "{} sessions", grants.len());
        ensure!(grants.len() + refused == opened.len(), "other errors: {:?}", opened.iter().find(|one| one.is_err()));

        let (own, query) = (envelope(grants[0]), Read::GetAttr { ino: Ino::ROOT });
        let ask = || intruder.transport.read(&metanode, own.clone(), PartitionId(0), &query);
        let replied = load.p99("a flood of requests", || {
            let asked = stream::iter((0..FLOOD).map(|_| ask())).buffer_unordered(FLOOD_AT_ONCE);
            Ok(runtime.block_on(asked.filter(|reply| std::future::ready(reply.is_ok())).count()))
        })?;
        println!("{FLOOD} questions of one session, {FLOOD_AT_ONCE} at a time: {replied} answered");
        ensure!(replied > 0, "a greedy session is slowed down, not shut out");

        let flood = || runtime.block_on(flood_with_unfinished(&metanode, grants[1], || load.goes_on()));
        let kept = load.p99("requests without their end", flood)?;
        println!("{UNFINISHED} requests without their end: {kept} kept");
        ensure!((1..=KEPT_MAX).contains(&kept), "{kept} kept");
        for ((before, after), pid) in before.into_iter().zip(peaks()?).zip(&pids) {
            let cost = after.saturating_sub(before);
            println!("process {pid}: {} MiB", cost >> 20);
            ensure!(cost < COST_MAX, "an intruder costs a server {} MiB", cost >> 20);
        }
        ensure!(stack.status()?.contains("cluster "), "no command gets through");
        Ok(())
    })
}

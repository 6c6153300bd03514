//! Unauthenticated clients at the ports of a cluster whose mount works: idle connections, slow ones, and long requests
//! without a credential. They cost the servers a bounded amount of memory. The test uses real processes.

use crate::rotation::Load;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use fusefs_chaos_tests::stack::Stack;
use fusefs_local_cluster::Shape;
use futures::{StreamExt, future::join_all, stream};
use http_body_util::StreamBody;
use hyper::{Request, body::Frame, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::{convert::Infallible, fs, io::Write, iter, net::TcpStream, time::Duration};

const VOLUME: &str = "strangers";
const IDLE: usize = 1000;
const SLOW: usize = 100;
/// Connections with a request as long as a server takes from its own cluster.
const LONG: usize = 500;
const CHUNK: &[u8] = &[0; 64 << 10];
const CHUNKS: usize = 127;
/// What all of them together may cost a server. Without limits the long requests alone take 4 GB.
const COST_MAX: u64 = 512 << 20;
/// A server may end the connection instead of replying.
const PATIENCE: Duration = Duration::from_secs(60);

/// Most resident bytes that a process has had until now.
pub(crate) fn peak(pid: u32) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no peak")?;
    Ok(line.split_whitespace().next().context("no number")?.parse::<u64>()? << 10)
}

/// Connections that say nothing, and some that stop in the head of a request.
fn idle_and_slow(addr: &str) -> Result<Vec<TcpStream>> {
    let mut all = (0..IDLE + SLOW).map(|_| TcpStream::connect(addr)).collect::<std::io::Result<Vec<_>>>()?;
    all.iter_mut().skip(IDLE).try_for_each(|stream| stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: "))?;
    Ok(all)
}

/// Sends a request of almost 8 MiB that shows no credential.
async fn long_request(addr: &str, method: &str) -> Result<()> {
    let stream = tokio::net::TcpStream::connect(addr).await?;
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    let connection = tokio::spawn(connection);
    let length = u32::try_from(CHUNK.len() * CHUNKS)?;
    let head = Bytes::from([&[0][..], &length.to_be_bytes()[..]].concat());
    let body = iter::once(head).chain(iter::repeat_n(Bytes::from_static(CHUNK), CHUNKS));
    let body = StreamBody::new(stream::iter(body).map(|bytes| Ok::<_, Infallible>(Frame::data(bytes))));
    let request = Request::post(format!("http://{addr}{method}")).header("content-type", "application/grpc");
    let _refused = tokio::time::timeout(PATIENCE, sender.send_request(request.body(body)?)).await;
    connection.abort();
    Ok(())
}

#[test]
fn unauthenticated_callers_cost_a_bounded_amount_of_memory_while_mounts_go_on() -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", VOLUME])?;
    stack.mount(VOLUME, &[])?;
    let servers = [
        ("master", stack.dir.master_addrs()[0].clone(), "/fusefs.master.v1.Master/Call"),
        ("metanode", stack.dir.metanode_addrs()[0].clone(), "/fusefs.metanode.v1.Metanode/Write"),
    ];
    let pids = stack.servers.all().map(|server| server.pid().context("no process")).collect::<Result<Vec<_>>>()?;
    Load::attacked(stack.at(0), |load, runtime| {
        for ((name, addr, method), pid) in servers.iter().zip(pids) {
            let before = peak(pid)?;
            let stand = || idle_and_slow(addr);
            load.p99_with(&format!("{IDLE} idle and {SLOW} slow connections to the {name}"), stand, || load.goes_on())?;
            let send = || Ok(runtime.block_on(join_all((0..LONG).map(|_| long_request(addr, method)))));
            let sent = load.p99_with(&format!("{LONG} long requests to the {name}"), stand, send)?;
            let reached = sent.iter().filter(|sent| sent.is_ok()).count();
            let _standing = stand()?;
            ensure!(stack.status()?.contains("cluster "), "no command gets through");
            let cost = peak(pid)?.saturating_sub(before);
            println!("{name}: {IDLE} idle, {SLOW} slow connections, {reached} long requests: {} MiB", cost >> 20);
            ensure!(reached > LONG / 2, "only {reached} strangers reached the {name}: {:?}", sent.first());
            ensure!(cost < COST_MAX, "strangers cost the {name} {} MiB", cost >> 20);
        }
        Ok(())
    })
}

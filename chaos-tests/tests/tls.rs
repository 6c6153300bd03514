//! TLS between the parts of a cluster: what an eavesdropper gets, and changes while applications work.

mod tokens;

use crate::{backup::run, rotation::Load};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    capture::{self, Capture},
    replay::now_ns,
    secrets::renew_certificate,
    stack::{BUCKET, Stack, eventually, scratch},
};
use fusefs_local_cluster::{ClusterDir, Shape};
use std::{
    collections::BTreeMap,
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    process::Command,
    time::Duration,
};

const VOLUME: &str = "name-of-a-volume";
const NAME: &str = "name-of-a-private-file";
/// Contents of a file, which is small enough to travel to a metanode.
const WORDS: &[u8] = b"what only the owner of this file may read; ";
const SMALL_FILES: u64 = 100;
const SOON: Duration = Duration::from_secs(60);
/// Masters, and metanodes.
const EACH: usize = 3;

/// What an eavesdropper has of a cluster at work.
struct Overheard {
    /// At how many masters and at how many metanodes each secret was captured.
    told: BTreeMap<&'static str, (usize, usize)>,
    /// Bytes at the server that had the fewest.
    least: usize,
    /// What a small file costs there: create, write, fsync and close.
    cost: Duration,
}

fn addresses(dir: &ClusterDir) -> Result<Vec<SocketAddr>> {
    [dir.master_addrs(), dir.metanode_addrs()].concat().iter().map(|addr| Ok(addr.parse()?)).collect()
}

/// Queries a server as docs/security/tls.md tells operators to.
fn curl(stack: &Stack, tls: bool, server: SocketAddr, path: &str, token: &str) -> Result<()> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--connect-to", &format!("fusefs:1:{server}")]);
    if tls {
        // Monitoring gets the CA once.
        let ca = stack.tmp().join("monitoring.crt");
        if !ca.exists() {
            fs::write(&ca, stack.fusefs(&["tls", "ca"])?)?;
        }
        curl.arg("--cacert").arg(ca);
    }
    let url = format!("{}://fusefs:1{path}", if tls { "https" } else { "http" });
    let ended = curl.args(["--header", &format!("Authorization: Bearer {token}"), &url]).output()?;
    ensure!(ended.status.success(), "{path} at {server}: {}", String::from_utf8_lossy(&ended.stderr));
    Ok(())
}

/// Has mounts, operators and monitoring use a cluster; returns what must not be overheard.
fn work(stack: &mut Stack, tls: bool) -> Result<Vec<(&'static str, Vec<u8>)>> {
    stack.fusefs(&["volume", "create", VOLUME])?;
    stack.mount(VOLUME, if tls { &[] } else { &["--insecure"] })?;
    let mut file = fs::File::create(stack.at(0).join(NAME))?;
    file.write_all(&WORDS.repeat(100))?;
    file.sync_all()?;
    let (cluster, mut reader) = (fs::read_to_string(stack.dir.token_file())?.trim().to_owned(), String::new());
    eventually(SOON, || {
        reader = stack.fusefs(&["token", "create", "prometheus", "--role", "metrics"])?.trim().to_owned();
        Ok(true)
    })?;
    for (i, server) in addresses(&stack.dir)?.into_iter().enumerate() {
        // A master that follows may not have learned of the token yet.
        eventually(SOON, || curl(stack, tls, server, "/metrics", &reader).map(|()| true))?;
        if i < EACH {
            curl(stack, tls, server, "/v1/volumes", &cluster)?;
        }
    }
    // Then each replica has the file.
    let kept = |i| {
        Command::new("grep")
            .arg("-rqF")
            .arg(str::from_utf8(WORDS)?)
            .arg(stack.dir.metanode_dir(i))
            .status()
            .context("grep")
    };
    (0..EACH).try_for_each(|i| eventually(SOON, || Ok(kept(i)?.success())))?;
    Ok(vec![
        ("the cluster token", cluster.into_bytes()),
        ("the token of monitoring", reader.into_bytes()),
        ("the key of the store", stack.s3.secret_key.clone().into_bytes()),
        ("the bytes of the file", WORDS.to_vec()),
        ("an answer over HTTP", format!("\"name\":\"{VOLUME}\"").into_bytes()),
        ("the name of the file", NAME.into()),
        ("metrics", b"# TYPE fusefs_".to_vec()),
    ])
}

impl Overheard {
    /// Listens at the ports of three masters and three metanodes, from before their start.
    fn listen(tls: bool) -> Result<Overheard> {
        let (tmp, mut capture) = (scratch()?, None);
        let prepare = |dir: &ClusterDir| {
            capture = Some(Capture::start(&addresses(dir)?, tmp.path())?);
            Ok(())
        };
        let shape = Shape { masters: EACH, metanodes: EACH };
        let mut stack =
            Stack::start_prepared(shape, if tls { &[] } else { &[("FUSEFS_INSECURE", "true")] }, prepare, |s3| {
                Ok(s3.to_owned())
            })?;
        let secrets = work(&mut stack, tls)?;
        let (captured, servers) = (capture.context("no capture")?.end()?, addresses(&stack.dir)?);
        let at = |servers: &[SocketAddr], bytes: &[u8]| servers.iter().filter(|at| captured.heard(**at, bytes)).count();
        let (masters, metanodes) = servers.split_at(EACH);
        let told = secrets.iter().map(|(name, bytes)| (*name, (at(masters, bytes), at(metanodes, bytes)))).collect();
        let least = servers.iter().map(|server| captured.bytes(*server)).min().unwrap_or(0);

        let begin = now_ns();
        for n in 0..SMALL_FILES {
            let mut file = fs::File::create(stack.at(0).join(format!("small{n}")))?;
            file.write_all(WORDS)?;
            file.sync_all()?;
        }
        Ok(Overheard { told, least, cost: Duration::from_nanos((now_ns() - begin) / SMALL_FILES) })
    }
}

#[test]
fn an_eavesdropper_gets_neither_token_nor_key_nor_data() -> Result<()> {
    ensure!(Capture::is_possible(), capture::MISSING);
    let plain = Overheard::listen(false)?;
    for (secret, masters, metanodes) in [
        ("the cluster token", EACH, EACH),
        ("the token of monitoring", EACH, EACH),
        ("the key of the store", 1, 1),
        // The mount sends it to one of them, and raft to the others.
        ("the bytes of the file", 0, EACH),
        ("an answer over HTTP", EACH, 0),
        ("the name of the file", 0, EACH),
        ("metrics", EACH, EACH),
    ] {
        let heard = plain.told[secret];
        ensure!(heard.0 >= masters && heard.1 >= metanodes, "the capture misses something: {:?}", plain.told);
    }
    let encrypted = Overheard::listen(true)?;
    ensure!(encrypted.told.values().all(|heard| *heard == (0, 0)), "heard: {:?}", encrypted.told);
    ensure!(encrypted.least > 10_000, "only {} bytes were captured at a server", encrypted.least);
    println!("a small file with {EACH} replicas: {:?} in plain text, {:?} with TLS", plain.cost, encrypted.cost);
    Ok(())
}

/// Checks: SEMANTICS authentication.
#[test]
fn a_new_store_in_plain_text_off_loopback_is_refused_unless_it_is_wanted() -> Result<()> {
    // No loopback address, and yet this machine.
    let front = |s3: &str| Ok(s3.replace("127.0.0.1", "0.0.0.0"));
    let env = [("FUSEFS_INSECURE_STORES", "true")];
    let mut stack = Stack::start_behind(Shape { masters: 1, metanodes: 1 }, &env, front)?;
    let is_reported = |stack: &Stack| anyhow::Ok(stack.status()?.contains("! store main is reached in plain text"));
    ensure!(!is_reported(&stack)?);

    let master = stack.servers.masters.remove(0);
    stack.servers.masters.push(master.env("FUSEFS_INSECURE_STORES", "false"));
    stack.servers.masters[0].stop();
    stack.servers.masters[0].start()?;
    eventually(Duration::from_secs(60), || is_reported(&stack))?;
    let (open, local) = (format!("http://{}/{BUCKET}", stack.store), format!("{}/{BUCKET}", stack.s3.endpoint));
    run(&stack, &format!("store add main {open}"))?;
    run(&stack, &format!("store add local {local}/local"))?;
    for line in [
        format!("store add new {open}/new"),
        format!("store add new {local}/new --sts http://{}", stack.store),
        format!("store keys local --sts http://{}", stack.store),
        format!("store set-address local {open}/local"),
    ] {
        let refusal = run(&stack, &line).err().with_context(|| format!("`{line}` succeeds"))?;
        ensure!(format!("{refusal:#}").contains("insecure_stores"), "{refusal:#}");
    }
    Ok(())
}

/// What a server says to a request in plain text.
fn ask_in_plain_text(addr: &str) -> Result<String> {
    let mut stream = TcpStream::connect(addr)?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    Ok(reply.lines().next().unwrap_or_default().to_owned())
}

/// Starts the servers again, one after the other, as an operator does.
fn restart(stack: &mut Stack, load: &Load) -> Result<()> {
    for i in 0..stack.servers.all().count() {
        let server = stack.servers.all().nth(i).context("a server")?;
        server.stop();
        server.start()?;
        server.wait_http("/readyz")?;
        let name = server.name().to_owned();
        load.goes_on().with_context(|| format!("{name} was started again"))?;
    }
    Ok(())
}

#[test]
#[ignore = "full: restarts each server several times"]
fn a_cluster_goes_over_to_certificate_files_and_renews_them_under_load() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 3, metanodes: 3 })?;
    stack.fusefs(&["volume", "create", VOLUME])?;
    stack.mount_supervised(VOLUME, &["--no-protect"], &[])?;
    let (busy, files) = (stack.at(0).to_owned(), stack.dir.root().to_owned());
    let servers = [stack.dir.master_addrs(), stack.dir.metanode_addrs()].concat();
    let worked = Load::under(&busy, |load| {
        load.goes_on()?;
        ensure!(ask_in_plain_text(&servers[3])?.contains("401"), "a metanode answers plain text");
        fusefs_wire::init(&files)?;
        load.goes_on().context("there are certificates")?;
        ensure!(ask_in_plain_text(&servers[3])?.contains("401"), "plain text ends before its time");
        restart(&mut stack, load)?;
        for server in &servers {
            let reply = ask_in_plain_text(server)?;
            ensure!(reply.contains("426"), "{server} still takes plain text: {reply}");
        }
        let said = stack.status()?;
        ensure!(said.contains("\ncluster "), "no command gets through: {said}");

        fusefs_wire::replace_authority(&files)?;
        load.goes_on().context("two authorities")?;
        renew_certificate(&stack.dir, || Ok(()))?;
        restart(&mut stack, load).context("the new authority")
    });
    worked.with_context(|| stack.clients[0].child.log_tail())
}

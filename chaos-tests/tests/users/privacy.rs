//! What one user's servers and files give to the other users of the machine: nothing.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::nemesis::pause,
    stack::{Stack, eventually},
    users::{Running, User, UserMachine, as_user},
};
use fusefs_local_cluster::{Shape, free_ports};
use std::{
    io::{ErrorKind, Read, Write},
    net::TcpListener,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(60);

/// A master and a metanode of a user, without a token.
struct Servers {
    _running: Vec<Running>,
    master: String,
    metanode: String,
    /// The program and the masters' address, for a shell.
    fusefs: String,
}

impl Servers {
    fn start(machine: &UserMachine, user: &User<'_>) -> Result<Servers> {
        let (program, ports) = (machine.program()?, free_ports(2)?);
        let [master, metanode] = [0, 1].map(|i| format!("127.0.0.1:{}", ports[i]));
        user.sh("mkdir -m 755 master")?; // as an earlier release has left it
        let start = |line: String| user.start(&program, &Vec::from_iter(line.split(' ')), &[]);
        let running = vec![
            start(format!("master --listen {master} --data-dir master"))?,
            start(format!("metanode --listen {metanode} --data-dir metanode --master {master}"))?,
        ];
        let fusefs = format!("FUSEFS_MASTER={master} {}", program.display());
        user.sh(&format!("{fusefs} store add main $HOME/objects"))?;
        eventually(SOON, || Ok(user.try_sh(&format!("{fusefs} volume create home --partitions 1"))?.status.success()))?;
        Ok(Servers { _running: running, master, metanode, fusefs })
    }
}

/// Checks: SEMANTICS authentication.
#[test]
fn servers_without_a_token_serve_only_their_user_and_root() -> Result<()> {
    let machine = UserMachine::new(&["ann", "bob"])?;
    let (ann, bob) = (machine.user(0), machine.user(1));
    let Servers { _running, master, metanode, fusefs } = Servers::start(&machine, &ann)?;
    let curl = "curl -s --noproxy '*' -o /dev/null -w '%{http_code}'";
    for url in [format!("http://{master}/v1/volumes"), format!("http://{metanode}/metrics")] {
        ensure!(ann.sh(&format!("{curl} {url}"))? == "200" && machine.root(&format!("{curl} {url}"))? == "200");
        ensure!(bob.sh(&format!("{curl} {url}"))? == "403", "another user reaches {url}");
        for page in ["Origin: https://example.com", "Host: example.com"] {
            ensure!(ann.sh(&format!("{curl} -H '{page}' {url}"))? == "403", "{page} reaches {url}");
        }
    }
    let refusal = bob.sh_fails(&format!("{fusefs} volume delete home --yes"))?;
    ensure!(refusal.contains("serves only its own user and root"), "{refusal}");
    ensure!(machine.root(&format!("{fusefs} volume list"))?.contains("home"));

    ann.sh(&format!("{fusefs} volume chown home {}", ann.uid))?;
    ann.sh(&format!("mkdir m && {fusefs} mount --background home m && seq 100000 >m/file && {fusefs} umount m"))?;
    Ok(())
}

#[test]
fn the_directories_of_servers_and_stores_are_private() -> Result<()> {
    let machine = UserMachine::new(&["ann"])?;
    let ann = machine.user(0);
    let servers = Servers::start(&machine, &ann)?;
    ann.sh(&format!("mkdir -m 775 shared && {} store add shared $HOME/shared", servers.fusefs))?;
    let modes = ann.sh("stat -c %a master metanode objects shared")?;
    ensure!(modes.split_whitespace().eq(["700", "700", "700", "775"]), "{modes}");
    Ok(())
}

#[test]
fn a_token_that_is_written_to_a_file_is_private() -> Result<()> {
    let stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    let create = format!("{} token create jane --role operator", stack.program().display());
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", &format!("umask 022; {create} >jane && stat -c %a jane")]);
    let out = shell.envs(stack.env()).current_dir(stack.tmp()).output()?;
    ensure!(out.stdout == b"600\n", "{out:?}");
    Ok(())
}

/// Listens at `addr` as the user `uid` while `meanwhile` runs, which can count the connections. Returns the first
/// bytes of each.
pub(super) fn received(
    uid: u32,
    addr: &str,
    meanwhile: impl FnOnce(&dyn Fn() -> usize) -> Result<()>,
) -> Result<Vec<Vec<u8>>> {
    let (listener, is_over) = (as_user(uid, || Ok(TcpListener::bind(addr)?))?, AtomicBool::new(false));
    listener.set_nonblocking(true)?;
    let count = AtomicUsize::new(0);
    let serve = || {
        let mut all = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            let mut stream = match listener.accept() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    pause(Duration::from_millis(10));
                    continue;
                }
                accepted => accepted?.0,
            };
            let mut bytes = vec![0; 4096];
            stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            let n = stream.read(&mut bytes).unwrap_or(0);
            if bytes.starts_with(b"GET /") {
                // The client may be gone.
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
            }
            all.push(bytes[..n].to_vec());
            count.store(all.len(), Ordering::Relaxed);
        }
        Ok(all)
    };
    std::thread::scope(|scope| {
        let server = scope.spawn(|| as_user(uid, serve));
        let done = meanwhile(&|| count.load(Ordering::Relaxed));
        is_over.store(true, Ordering::Relaxed);
        done.and(server.join().ok().context("the listener panicked")?)
    })
}

/// Whether the client has connected, and has sent at most probes and TLS ClientHellos, which carry no credential.
pub(super) fn has_sent_nothing(connections: &[Vec<u8>]) -> bool {
    let is_probe = |bytes: &[u8]| bytes.starts_with(b"GET / ") || bytes.starts_with(b"GET /healthz ");
    let is_hello = |bytes: &[u8]| match bytes {
        [0x16, 3, _, high, low, record @ ..] => record.len() == usize::from(u16::from_be_bytes([*high, *low])),
        _ => false,
    };
    !connections.is_empty() && connections.iter().all(|bytes| bytes.is_empty() || is_probe(bytes) || is_hello(bytes))
}

/// Checks: SEMANTICS authentication.
#[test]
fn a_token_is_not_sent_to_the_port_of_another_user() -> Result<()> {
    let machine = UserMachine::new(&["ann", "bob"])?;
    let (ann, addr) = (machine.user(0), format!("127.0.0.1:{}", free_ports(1)?[0]));
    ann.sh("umask 077; echo a-token-of-ann-0123456789-0123456789 >token")?;
    let list = format!("{} volume list --master {addr} --token-file token", machine.program()?.display());
    let connections = received(machine.user(1).uid, &addr, |_| {
        let refusal = ann.sh_fails(&list)?;
        ensure!(refusal.contains("belongs to another user"), "{refusal}");
        Ok(())
    })?;
    ensure!(has_sent_nothing(&connections), "{connections:?}");
    Ok(())
}

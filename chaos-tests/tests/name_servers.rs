//! Servers and stores that are known by name, while the first name server or the first address does not respond.

use anyhow::{Result, ensure};
use fusefs_chaos_tests::stack::{Stack, eventually, program, scratch};
use fusefs_local_cluster::Shape;
use std::{
    fs,
    io::Write,
    net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

/// Bytes of a DNS message before its question.
const HEADER: usize = 12;

/// The reply that gives each name the address 127.0.0.1, and no other record (RFC 1035, 4.1).
fn reply(query: &[u8]) -> Option<Vec<u8>> {
    let name = query.get(HEADER..)?.iter().position(|byte| *byte == 0)?;
    let question = query.get(HEADER..HEADER + name + 5)?;
    let wants_ipv4 = question.ends_with(&[0, 1, 0, 1]);
    let record: &[u8] = if wants_ipv4 { &[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 30, 0, 4, 127, 0, 0, 1] } else { &[] };
    Some([&query[..2], &[0x81, 0x80, 0, 1, 0, u8::from(wants_ipv4), 0, 0, 0, 0], question, record].concat())
}

fn serve_names(socket: &UdpSocket) {
    let mut query = [0; 512];
    while let Ok((len, from)) = socket.recv_from(&mut query) {
        socket.send_to(&reply(&query[..len]).unwrap(), from).unwrap();
    }
}

/// Replaces a file in `/etc`, within the test's namespace.
fn configure(dir: &Path, file: &str, text: &str) -> Result<()> {
    ensure!(std::env::var_os("FUSEFS_TEST_RUN").is_some(), "it needs namespaces of its own: use scripts/test");
    let own = dir.join(file);
    fs::write(&own, text)?;
    ensure!(Command::new("mount").arg("--bind").arg(own).arg(format!("/etc/{file}")).status()?.success());
    Ok(())
}

/// Starts two name servers, and returns the first, which never replies.
fn silence_first_name_server(dir: &Path) -> Result<UdpSocket> {
    configure(dir, "resolv.conf", "nameserver 127.0.0.53\nnameserver 127.0.0.54\n")?;
    configure(dir, "nsswitch.conf", "hosts: files dns\n")?;
    let (silent, working) = (UdpSocket::bind("127.0.0.53:53")?, UdpSocket::bind("127.0.0.54:53")?);
    std::thread::spawn(move || serve_names(&working));
    silent.set_nonblocking(true)?;
    Ok(silent)
}

/// Adds a store at the port that `front` returns, syncs a file, and reads it on another mount.
fn use_store_by_name(front: impl FnOnce(SocketAddr) -> Result<u16>) -> Result<()> {
    let named = |s3: &str| Ok(format!("http://store.lan:{}", front(s3.trim_start_matches("http://").parse()?)?));
    let mut stack =
        Stack::start_behind(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_INSECURE_STORES", "true")], named)?;
    stack.fusefs(&["volume", "create", "work"])?;
    let (writer, reader, data) = (stack.mount("work", &[])?, stack.mount("work", &[])?, vec![1; 1 << 20]);
    let mut file = fs::File::create(stack.at(writer).join("file"))?;
    file.write_all(&data).and_then(|()| file.sync_all())?;
    ensure!(fs::read(stack.at(reader).join("file"))? == data);
    Ok(())
}

#[test]
fn a_store_is_used_while_the_first_name_server_is_silent() -> Result<()> {
    let dir = scratch()?;
    let silent = silence_first_name_server(dir.path())?;
    use_store_by_name(|s3| Ok(s3.port()))?;
    ensure!(silent.recv(&mut [0; 512]).is_ok(), "nobody has asked the silent name server");
    Ok(())
}

fn forward(listener: &TcpListener, to: SocketAddr) -> Result<()> {
    loop {
        let (client, server) = (listener.accept()?.0, TcpStream::connect(to)?);
        for (mut from, mut into) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
            std::thread::spawn(move || (std::io::copy(&mut from, &mut into), into.shutdown(Shutdown::Write)));
        }
    }
}

#[test]
fn a_store_is_used_while_its_first_address_is_silent() -> Result<()> {
    let dir = scratch()?;
    configure(dir.path(), "hosts", "127.0.0.1 localhost\n127.0.0.2 store.lan\n127.0.0.3 store.lan\n")?;
    let silent = TcpListener::bind("127.0.0.2:0")?;
    let address = silent.local_addr()?;
    // With a full backlog, the kernel drops new connections without a reply.
    nix::sys::socket::listen(&silent, nix::sys::socket::Backlog::new(0)?)?;
    let _backlog = TcpStream::connect(address)?;
    let refusal = TcpStream::connect_timeout(&address, Duration::from_millis(200)).err().map(|e| e.kind());
    ensure!(refusal == Some(std::io::ErrorKind::TimedOut), "the first address responds");
    let found = Vec::from_iter(std::net::ToSocketAddrs::to_socket_addrs(&("store.lan", address.port()))?);
    ensure!(found.len() == 2 && found[0] == address, "{found:?}");
    let working = TcpListener::bind(found[1])?;
    use_store_by_name(|s3| {
        std::thread::spawn(move || forward(&working, s3));
        Ok(address.port())
    })
}

#[test]
fn masters_find_each_other_while_the_first_name_server_is_silent() -> Result<()> {
    let (dir, program) = (scratch()?, program()?);
    let silent = silence_first_name_server(dir.path())?;
    let fusefs = |line: &str| {
        let mut command = Command::new(&program);
        command.args(line.split(' ')).current_dir(dir.path()).env("HOME", dir.path()).stdout(Stdio::null());
        command
    };
    let start = |n: u16| {
        let own = format!("--listen 127.0.0.1:700{n} --advertise m{n}.test:700{n} --data-dir {n}");
        fusefs(&format!("master {own} --peers m0.test:7000,m1.test:7001,m2.test:7002")).spawn()
    };
    let masters = [start(0)?, start(1)?, start(2)?];
    let mut list = fusefs("volume list --master 127.0.0.1:7000,127.0.0.1:7001,127.0.0.1:7002");
    let elected = eventually(Duration::from_secs(90), || Ok(list.status()?.success()));
    for mut master in masters {
        master.kill()?;
        master.wait()?;
    }
    ensure!(silent.recv(&mut [0; 512]).is_ok(), "nobody has asked the silent name server");
    elected
}

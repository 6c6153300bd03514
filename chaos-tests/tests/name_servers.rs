//! Masters that know each other by name, while the first name server does not respond.

use anyhow::{Result, ensure};
use fusefs_chaos_tests::stack::{eventually, program, scratch};
use std::{
    fs,
    net::UdpSocket,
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

#[test]
fn masters_find_each_other_while_the_first_name_server_is_silent() -> Result<()> {
    ensure!(std::env::var_os("FUSEFS_TEST_RUN").is_some(), "it needs namespaces of its own: use scripts/test");
    let (dir, program) = (scratch()?, program()?);
    let (silent, working) = (UdpSocket::bind("127.0.0.53:53")?, UdpSocket::bind("127.0.0.54:53")?);
    std::thread::spawn(move || serve_names(&working));
    for (file, text) in
        [("resolv.conf", "nameserver 127.0.0.53\nnameserver 127.0.0.54\n"), ("nsswitch.conf", "hosts: files dns\n")]
    {
        let own = dir.path().join(file);
        fs::write(&own, text)?;
        ensure!(Command::new("mount").arg("--bind").arg(own).arg(format!("/etc/{file}")).status()?.success());
    }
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
    silent.set_nonblocking(true)?;
    ensure!(silent.recv(&mut [0; 512]).is_ok(), "nobody has asked the silent name server");
    elected
}

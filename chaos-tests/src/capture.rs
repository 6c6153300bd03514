//! What an eavesdropper on loopback has of some ports: `tcpdump` records their packets, and no others.

use crate::stack::eventually;
use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write,
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

/// Why there may be no capture.
pub const MISSING: &str = "a capture needs root and tcpdump, which `scripts/test` installs";

/// The kernel's room for packets that tcpdump has not taken yet, in KiB.
const BUFFER_KIB: &str = "65536";
/// The request that ends a capture. Every server replies to it in plain text.
const LAST_WORDS: &[u8] = b"GET /healthz?the-capture-ends HTTP/1.1\r\n\r\n";
/// Bytes at the head of a pcap file, of each packet in it, and of the Ethernet frame that loopback pretends.
const FILE_HEAD: usize = 24;
const PACKET_HEAD: usize = 16;
const FRAME_HEAD: usize = 14;
const SOON: Duration = Duration::from_secs(60);

/// A running tcpdump; killed when dropped.
pub struct Capture {
    child: Child,
    server: SocketAddr,
    packets: PathBuf,
    said: PathBuf,
}

/// What each side of each connection has sent, by the ports of sender and receiver.
#[derive(Default)]
pub struct Captured(BTreeMap<(u16, u16), Vec<u8>>);

impl Drop for Capture {
    fn drop(&mut self) {
        let _ = self.child.kill(); // it may have ended
        let _ = self.child.wait();
    }
}

impl Capture {
    /// Whether this process can make one.
    pub fn is_possible() -> bool {
        nix::unistd::geteuid().is_root() && Command::new("tcpdump").arg("--version").output().is_ok()
    }

    /// Records what goes to these servers and comes from them, into files in `dir`. They may begin later.
    pub fn start(servers: &[SocketAddr], dir: &Path) -> Result<Capture> {
        let ports: Vec<String> = servers.iter().map(|server| format!("tcp port {}", server.port())).collect();
        let (packets, said) = (dir.join("capture.pcap"), dir.join("tcpdump.log"));
        let server = *servers.first().context("no server")?;
        let child = Command::new("tcpdump")
            .args(["-i", "lo", "-n", "-U", "-B", BUFFER_KIB, "-w", "-", &format!("ip and ({})", ports.join(" or "))])
            .stdin(Stdio::null())
            .stdout(File::create(&packets)?)
            .stderr(File::create(&said)?)
            .spawn()
            .context("tcpdump")?;
        let capture = Capture { child, server, packets, said };
        eventually(SOON, || Ok(capture.said().contains("listening on"))).with_context(|| capture.said())?;
        Ok(capture)
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.said).unwrap_or_default()
    }

    /// Ends when all that was sent until now is recorded. Fails if a packet was lost.
    pub fn end(mut self) -> Result<Captured> {
        TcpStream::connect(self.server)?.write_all(LAST_WORDS)?;
        eventually(SOON, || Ok(has(&fs::read(&self.packets)?, LAST_WORDS))).context("the capture's last packet")?;
        kill(Pid::from_raw(self.child.id() as i32), Signal::SIGINT)?;
        self.child.wait()?;
        ensure!(self.said().contains("\n0 packets dropped by kernel"), "{}", self.said());
        Captured::of(&fs::read(&self.packets)?).context("tcpdump's file cannot be read")
    }
}

fn has(all: &[u8], part: &[u8]) -> bool {
    all.windows(part.len()).any(|here| here == part)
}

impl Captured {
    /// From a pcap file of this machine.
    fn of(file: &[u8]) -> Option<Captured> {
        let (mut all, mut rest) = (Captured::default(), file.get(FILE_HEAD..)?);
        while !rest.is_empty() {
            let length = u32::from_ne_bytes(rest.get(8..12)?.try_into().ok()?) as usize;
            let (frame, next) = rest.get(PACKET_HEAD..)?.split_at_checked(length)?;
            // Both headers have their length in four bits, in words.
            let ip = frame.get(FRAME_HEAD..)?;
            let tcp = ip.get(usize::from(ip.first()? & 15) * 4..)?;
            let sent = tcp.get(usize::from(tcp.get(12)? >> 4) * 4..)?;
            let ports = (u16::from_be_bytes([tcp[0], tcp[1]]), u16::from_be_bytes([tcp[2], tcp[3]]));
            all.0.entry(ports).or_default().extend_from_slice(sent);
            rest = next;
        }
        Some(all)
    }

    fn at(&self, server: SocketAddr) -> impl Iterator<Item = &Vec<u8>> {
        self.0.iter().filter(move |((from, to), _)| [*from, *to].contains(&server.port())).map(|(_, sent)| sent)
    }

    /// Whether these bytes went to a server or came from it, as they are.
    pub fn heard(&self, server: SocketAddr, bytes: &[u8]) -> bool {
        self.at(server).any(|sent| has(sent, bytes))
    }

    /// How many bytes went to it or came from it.
    pub fn bytes(&self, server: SocketAddr) -> usize {
        self.at(server).map(Vec::len).sum()
    }
}

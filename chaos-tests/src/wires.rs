//! Network links that a test breaks: iptables drops packets in a network namespace of the test's own. So no other
//! traffic is touched, and no link stays broken after the test's last process, however that ends.
//!
//! On loopback all processes have the same address. A server is known by its port, the sender of a request by the
//! primary group of its process ([`grouped`]). What a process still had to send when it closed a connection belongs to
//! no group and passes.

use crate::shell::{Shell, sh};
use anyhow::{Context, Result, ensure};
use fusefs_local_cluster::{Child, ClusterDir};
use std::{
    fs,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

/// Set when this executable runs in a network of its own: the network that it came from.
const OUTER: &str = "FUSEFS_TEST_OUTER_NETWORK";
/// Primary group of the processes of mounts. No account is a member of these groups.
const CLIENTS: u32 = 64_000;
/// Primary group of master 0; the next masters have the next numbers.
const MASTERS: u32 = 64_100;
/// Primary group of metanode 0; the next metanodes have the next numbers.
const METANODES: u32 = 64_200;

/// Says that this test is alone in its network namespace, and so may break links.
#[derive(Clone, Copy, Debug)]
pub struct Network(());

fn namespace() -> Result<PathBuf> {
    fs::read_link("/proc/self/ns/net").context("looking which network this is")
}

impl Network {
    /// The network of this test, with nothing but loopback. The first call starts this executable again in it, with the
    /// same arguments, and does not return. None without root.
    pub fn enter() -> Result<Option<Network>> {
        if !nix::unistd::geteuid().is_root() {
            return Ok(None);
        }
        if let Some(network) = Network::here() {
            sh(Path::new("/"), "ip", &["link", "set", "lo", "up"])?;
            return Ok(Some(network));
        }
        ensure!(std::env::var_os(OUTER).is_none(), "unshare has made no network");
        let mut again = Command::new("unshare");
        again.arg("--net").arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).env(OUTER, namespace()?);
        Err(again.exec()).context("running unshare (util-linux)")
    }

    /// The network of this test, if this process is in it already.
    pub fn here() -> Option<Network> {
        let outer = std::env::var_os(OUTER)?;
        (namespace().ok()?.as_os_str() != outer).then_some(Network(()))
    }
}

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Any process.
    Everybody,
    /// By number.
    Master(usize),
    /// By number.
    Metanode(usize),
    /// All processes of all mounts.
    Clients,
    /// The object store, or what stands before it.
    Store,
}

impl End {
    fn group(self) -> Option<u32> {
        match self {
            End::Clients => Some(CLIENTS),
            End::Master(i) => Some(MASTERS + i as u32),
            End::Metanode(i) => Some(METANODES + i as u32),
            End::Everybody | End::Store => None,
        }
    }
}

/// What the first end sends to the second. One of them is a server. If the second end is any process, it is the
/// server's replies.
pub type Wire = (End, End);

/// The server on a link.
pub fn server((from, to): Wire) -> End {
    if to == End::Everybody { from } else { to }
}

/// Gives a child the primary group by which its packets are known as those of `who`, if this test can break links.
pub fn grouped(child: Child, who: End) -> Child {
    match who.group().filter(|_| Network::here().is_some()) {
        Some(gid) => child.group(gid),
        None => child,
    }
}

/// The network links of a deployment.
#[derive(Clone, Debug)]
pub struct Wires {
    masters: Vec<String>,
    metanodes: Vec<String>,
    store: String,
    shell: Shell,
}

impl Wires {
    /// All links of a deployment, which runs in the test's own network. `store`: `host:port` of the object store, or of
    /// what stands before it. To be made before the test's own process opens files of a mount.
    pub fn new(_: Network, dir: &ClusterDir, store: &str) -> Result<Wires> {
        let (masters, metanodes) = (dir.master_addrs(), dir.metanode_addrs());
        Ok(Wires { masters, metanodes, store: store.to_owned(), shell: Shell::start(&[])? })
    }

    /// All servers, the object store included.
    pub fn servers(&self) -> Vec<End> {
        let masters = (0..self.masters.len()).map(End::Master);
        masters.chain((0..self.metanodes.len()).map(End::Metanode)).chain([End::Store]).collect()
    }

    /// `host:port` of a server.
    pub fn addr(&self, server: End) -> Result<&str> {
        let addr = match server {
            End::Master(i) => self.masters.get(i),
            End::Metanode(i) => self.metanodes.get(i),
            End::Store => Some(&self.store),
            End::Everybody | End::Clients => None,
        };
        addr.map(String::as_str).with_context(|| format!("{server:?} listens nowhere"))
    }

    /// Breaks these links until the returned `Cut` is dropped. One at a time: dropping it removes all rules.
    pub fn cut(&self, wires: &[Wire]) -> Result<Cut> {
        let cut = Cut(self.shell.clone());
        for (from, to) in wires {
            let port = self.addr(server((*from, *to)))?.rsplit(':').next().context("a port")?;
            match (from, to) {
                (End::Everybody, _) => cut.drop_packets(&["INPUT", "-p", "tcp", "--dport", port])?,
                (_, End::Everybody) => cut.drop_packets(&["INPUT", "-p", "tcp", "--sport", port])?,
                _ => {
                    let gid = from.group().with_context(|| format!("{from:?} calls nobody"))?.to_string();
                    cut.drop_packets(&["OUTPUT", "-p", "tcp", "--dport", port, "-m", "owner", "--gid-owner", &gid])?;
                }
            }
        }
        Ok(cut)
    }

    /// Loses this part of all packets at random, `0.1` for a tenth, until the returned `Cut` is dropped.
    pub fn lossy(&self, part: &str) -> Result<Cut> {
        let cut = Cut(self.shell.clone());
        cut.drop_packets(&["INPUT", "-p", "tcp", "-m", "statistic", "--mode", "random", "--probability", part])?;
        Ok(cut)
    }
}

/// Links that are broken until this is dropped.
#[derive(Debug)]
pub struct Cut(Shell);

impl Cut {
    fn iptables(&self, words: &[&str]) -> Result<String> {
        // Other networks may share the lock of the tables.
        let line = format!("iptables -w {}", words.join(" "));
        let (said, done) = self.0.run(&line)?;
        ensure!(done, "{line} failed: {said}");
        Ok(said)
    }

    fn drop_packets(&self, rule: &[&str]) -> Result<()> {
        self.iptables(&[&["-A"], rule, &["-j", "DROP"]].concat()).map(drop)
    }

    /// Packets lost so far.
    pub fn lost(&self) -> Result<u64> {
        // Lines of rules: packets, bytes, target, ...
        let rules = self.iptables(&["-nvxL"])?;
        let rules = rules.lines().map(|line| line.split_whitespace().take(3).collect::<Vec<_>>());
        Ok(rules.filter(|words| words.get(2) == Some(&"DROP")).filter_map(|words| words[0].parse::<u64>().ok()).sum())
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        if let Err(e) = self.iptables(&["-F"]) {
            println!("a cut wire stays: {e:#}");
        }
    }
}

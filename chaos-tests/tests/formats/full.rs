//! The cluster of a release is filled, and gets room from a metanode that joins.

use super::{PLACE, Unpacked, WITH_FEATURES, compare, fusefs, mount};
use crate::growth::{MEMORY, new_metanode, peak_memory, target};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::{MountedClient, eventually, program};
use fusefs_data_path::journal::Journal;
use fusefs_local_cluster::{ClusterDir, ProcessCluster, Shape};
use fusefs_mount_host::dirs::places;
use fusefs_types::limits::RANGE_INOS;
use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
    time::Duration,
};

const RECOVERS_WITHIN: Duration = Duration::from_secs(180);
/// Partitions of the volume in the archive.
const FIRST_PARTITIONS: u64 = 3;

/// Long symbolic links in one deep tree.
struct Links {
    top: PathBuf,
    made: u64,
}

impl Links {
    fn directory(&self, number: u64) -> PathBuf {
        self.top.join(format!("set/v1/{}", number / 125))
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory(number).join(number.to_string())
    }

    /// False: ENOSPC came before there were `count` links.
    fn make(&mut self, count: u64) -> Result<bool> {
        while self.made < count {
            let made = fs::create_dir_all(self.directory(self.made));
            match made.and_then(|()| symlink(target(self.made), self.path(self.made))) {
                Err(e) if e.kind() == ErrorKind::StorageFull => return Ok(false),
                other => other.with_context(|| format!("after {} links", self.made))?,
            }
            self.made += 1;
        }
        Ok(true)
    }
}

fn start(dir: &ClusterDir, program: &Path, level_after_ms: u64) -> Result<ProcessCluster> {
    let env = [("FUSEFS_MEMORY", MEMORY), ("FUSEFS_LEVEL_AFTER_MS", level_after_ms)];
    let mut servers = ProcessCluster::new(dir, program, &env.map(|(name, n)| (name.to_owned(), n.to_string())))?;
    servers.start()?;
    Ok(servers)
}

/// The cluster of a release's archive, with one mount, after ENOSPC.
struct FullVolume {
    client: MountedClient,
    servers: ProcessCluster,
    dir: ClusterDir,
    links: Links,
    _unpacked: Unpacked,
}

impl FullVolume {
    /// `program` runs the servers and the mount.
    fn filled_by(program: &Path) -> Result<FullVolume> {
        let _unpacked =
            Unpacked::new(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(WITH_FEATURES))?;
        let dir = ClusterDir::open(&Path::new(PLACE).join("cluster"), Shape { masters: 1, metanodes: 1 })?;
        let servers = start(&dir, program, 3_600_000)?;
        Journal::open(places::open(&Path::new(PLACE).join("state"))?)?.begin_incarnation(1)?;
        let client = mount(&dir, program)?;
        fusefs(&dir, program, "volume set dev --replicas 1")?;
        let mut links = Links { top: client.mountpoint.join("journal/links"), made: 0 };
        ensure!(!links.make(MEMORY / target(0).len() as u64)?, "the metanode is never full");
        ensure!(links.made > 1_000, "full after {} links", links.made);
        Ok(FullVolume { client, servers, dir, links, _unpacked })
    }

    /// Starts the stopped servers with the current program, and one more metanode. The mount stays.
    fn grows_after_an_upgrade(mut self) -> Result<()> {
        let (dir, program, full) = (&self.dir, &program()?, self.links.made);
        self.servers = start(dir, program, 1_000)?;
        let mut joined = new_metanode(dir, program, 1, MEMORY)?
            .env("FUSEFS_MASTER", &dir.master_addrs().join(","))
            .env("FUSEFS_TOKEN_FILE", &dir.token_file().display().to_string());
        joined.start()?;
        self.servers.metanodes.push(joined);
        let mut outcome = Ok(false);
        let grown = eventually(RECOVERS_WITHIN, || {
            outcome = self.links.make(full * 3 / 2);
            Ok(!matches!(outcome, Ok(false)))
        });
        outcome?;
        println!("one metanode held {full} links, two hold {}", self.links.made);
        grown.with_context(|| format!("{:?}", fusefs(dir, program, "status")))?;
        let added = self.links.path(self.links.made - 1);
        ensure!(added.symlink_metadata()?.ino() / RANGE_INOS >= FIRST_PARTITIONS, "it is in no new partition");

        self.client.stop()?;
        fs::remove_dir(&self.client.mountpoint)?;
        drop(self.client); // it would unmount its successor
        self.client = mount(dir, program)?;
        compare(&self.client.mountpoint)?;
        for number in 0..self.links.made {
            ensure!(fs::read_link(self.links.path(number))? == Path::new(&target(number)), "link {number}");
        }
        self.client.stop()?;
        fusefs(dir, program, "fsck dev")?;
        for node in &mut self.servers.metanodes {
            let peak = peak_memory(node)?;
            println!("{} has had {} MiB", node.name(), peak >> 20);
            ensure!(peak <= MEMORY, "{} has had {} MiB", node.name(), peak >> 20);
        }
        ensure!(self.servers.kill_all() == 3, "a server has died");
        Ok(())
    }
}

#[test]
#[ignore = "full: opens a large fixture"]
fn a_full_metanode_restarts_within_its_memory_and_its_volume_grows() -> Result<()> {
    let mut volume = FullVolume::filled_by(&program()?)?;
    ensure!(volume.servers.kill_all() == 2, "a server has died");
    volume.grows_after_an_upgrade()
}

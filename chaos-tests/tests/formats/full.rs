//! The cluster of a release is filled at that release's feature levels, and gets room from a metanode that joins.

use super::{PLACE, RELEASED, Unpacked, compare, fusefs, mount};
use crate::growth::{MEMORY, new_metanode, target};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::{eventually, program};
use fusefs_data_path::journal::Journal;
use fusefs_local_cluster::{ClusterDir, ProcessCluster, Shape};
use fusefs_mount_host::dirs::places;
use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    time::Duration,
};

const RECOVERS_WITHIN: Duration = Duration::from_secs(180);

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

fn start(dir: &ClusterDir, level_after_ms: u64) -> Result<ProcessCluster> {
    let env = [("FUSEFS_MEMORY", MEMORY), ("FUSEFS_LEVEL_AFTER_MS", level_after_ms)];
    let mut servers = ProcessCluster::new(dir, &program()?, &env.map(|(name, n)| (name.to_owned(), n.to_string())))?;
    servers.start()?;
    Ok(servers)
}

#[test]
fn a_full_volume_of_the_last_release_grows_onto_a_new_metanode() -> Result<()> {
    let _unpacked = Unpacked::new(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(RELEASED))?;
    let dir = ClusterDir::open(&Path::new(PLACE).join("cluster"), Shape { masters: 1, metanodes: 1 })?;
    let (program, mut servers) = (program()?, start(&dir, 3_600_000)?);
    Journal::open(places::open(&Path::new(PLACE).join("state"))?)?.begin_incarnation(1)?;
    let mut client = mount(&dir, &program)?;
    fusefs(&dir, &program, "volume set dev --replicas 1")?;
    let mut links = Links { top: client.mountpoint.join("journal/links"), made: 0 };
    ensure!(!links.make(MEMORY / target(0).len() as u64)?, "the metanode is never full");
    let full = links.made;
    ensure!(full > 1_000, "full after {full} links");

    ensure!(servers.kill_all() == 2, "a server has died");
    let mut servers = start(&dir, 1_000)?;
    let mut joined = new_metanode(&dir, &program, 1, MEMORY)?
        .env("FUSEFS_MASTER", &dir.master_addrs().join(","))
        .env("FUSEFS_TOKEN_FILE", &dir.token_file().display().to_string());
    joined.start()?;
    let mut outcome = Ok(false);
    let grown = eventually(RECOVERS_WITHIN, || {
        outcome = links.make(full * 3 / 2);
        Ok(!matches!(outcome, Ok(false)))
    });
    outcome?;
    println!("one metanode held {full} links, two hold {}", links.made);
    grown.with_context(|| format!("{:?}", fusefs(&dir, &program, "status")))?;

    client.stop()?;
    fs::remove_dir(&client.mountpoint)?;
    let mut client = mount(&dir, &program)?;
    compare(&client.mountpoint)?;
    for number in 0..links.made {
        ensure!(fs::read_link(links.path(number))? == Path::new(&target(number)), "link {number}");
    }
    client.stop()?;
    fusefs(&dir, &program, "fsck dev")?;
    ensure!(joined.kill() && servers.kill_all() == 2, "a server has died");
    Ok(())
}

//! What must be true when the programs of a seed have ended.

use super::{
    choices::Setup,
    idioms::DIRS,
    world::{SOON, SwarmWorld},
};
use crate::backup::json;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{replay::nemesis::pause, stack::eventually};
use fusefs_types::limits::READDIR_ENTRIES_MAX;
use std::{fs, time::Duration};

/// An idle cluster leaves the store alone for this long, which is more than the interval of its backups.
const QUIET: Duration = Duration::from_secs(3);

impl SwarmWorld {
    pub fn end(&mut self) -> Result<()> {
        self.compare()?;
        let wrong = self.stack.differing_replies();
        ensure!(wrong.is_empty(), "{wrong:#?}");
        for (name, want) in std::mem::take(&mut self.snapshots) {
            self.check_clone(&name, &want)?;
            self.run(&format!("snapshot delete {name}"))?;
        }
        // This has the masters look for lost file data.
        self.run("store probe main")?;
        let is_quiet = || {
            let before = self.gate.requests();
            pause(QUIET);
            Ok(self.gate.requests() == before)
        };
        eventually(SOON, is_quiet).context("the idle cluster keeps sending requests to the store")?;
        self.run("fsck work --read-data")?;
        self.count_setups()?;
        self.remove_all()?;
        self.run("fsck work")?;
        if let Some(lake) = &self.lake {
            self.tally.note(Setup::Imported, lake.reads()? as u64);
        }
        self.stack.servers.all().try_for_each(|server| {
            ensure!(server.exited().is_none(), "{} has ended: {}", server.name(), server.log_tail());
            let log = fs::read_to_string(server.log())?;
            ensure!(!log.contains("has lost file data"), "{} has reported lost file data", server.name());
            Ok(())
        })
    }

    /// A number in the JSON of a command.
    fn figure(&self, line: &str, pointer: &str) -> Result<u64> {
        let all = json(&self.stack, line)?;
        all.pointer(pointer).and_then(|value| value.as_u64()).with_context(|| format!("no {pointer} in {all}"))
    }

    fn quota_used(&self) -> Result<u64> {
        self.figure(&format!("quota get {}", self.top().display()), "/used_bytes")
    }

    /// Counts what has left a trace in the cluster.
    fn count_setups(&mut self) -> Result<()> {
        for setup in self.setups.clone() {
            let is_seen = match setup {
                Setup::Paged => fs::read_dir(self.seats[0].root.join(DIRS[0]))?.count() > READDIR_ENTRIES_MAX,
                Setup::Replicated => self.figure("volume show work", "/replicas")? == 3,
                Setup::FarStore => self.gate.data_requests() != [0, 0],
                Setup::FarMetanodes => self.distance.as_ref().is_some_and(|distance| distance.delayed() > 0),
                Setup::Encrypted | Setup::Compressed => {
                    let name = if setup == Setup::Encrypted { "encryption" } else { "compression" };
                    ensure!(self.run("store show main")?.contains(name), "the store has lost its {name}");
                    self.gate.data_requests() != [0, 0]
                }
                Setup::Relayed => {
                    self.run("store show main")?.contains("through the metanodes")
                        && self.gate.data_requests() != [0, 0]
                }
                Setup::InlineBudget => self.has_packed_small_files()?,
                Setup::Quotas => self.quota_used()? > 0,
                Setup::Backups => {
                    self.run("backup verify")?;
                    self.figure("backup list --volume work", "/0/points/0/point").is_ok()
                }
                Setup::DiskCache => {
                    let mount = self.stack.at(self.first_client + 1).display();
                    self.figure(&format!("stats {mount}"), "/disk_bytes")? > 0
                }
                _ => false,
            };
            self.tally.note(setup, is_seen.into());
        }
        Ok(())
    }

    /// Deleted space returns: inodes while the volume is mounted, and the uploads of killed clients afterwards.
    fn remove_all(&mut self) -> Result<()> {
        for entry in fs::read_dir(self.top())? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        if self.has(Setup::Trash) {
            // Files that are less than 10 s old skip it.
            let is_used = eventually(QUIET, || Ok(self.figure("volume show work", "/usage/trash_inodes")? > 0));
            self.tally.note(Setup::Trash, is_used.is_ok().into());
        }
        self.run("volume set work --trash 0")?;
        self.run("volume set work --backup off")?;
        eventually(SOON, || {
            let usage = &json(&self.stack, "volume show work")?["usage"];
            ensure!(usage["inodes"] == 2 && usage["bytes"] == 0, "left in the volume: {usage}");
            Ok(!self.has(Setup::Quotas) || self.quota_used()? == 0)
        })?;
        for seat in &self.seats {
            self.run(&format!("umount {}", self.stack.at(self.first_client + seat.number).display()))?;
        }
        eventually(SOON, || {
            let mut objects = self.stack.objects()?;
            objects.retain(|key| !self.unswept.contains(key));
            ensure!(objects.is_empty(), "{} objects are left in the bucket, first {}", objects.len(), objects[0]);
            Ok(true)
        })
    }
}

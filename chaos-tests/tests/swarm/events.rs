//! Faults, which strike while the programs run, and what an operator does between two rounds.

use super::{
    choices::{Event, pick},
    oracle::{Picture, ensure_picture},
    world::{SOON, SwarmWorld, TREE},
};
use crate::{
    backup::{PointMount, ends_with, json, lose_all_disks, url},
    eviction::Application,
    strict_buckets::{DEMANDS_MD5, DEMANDS_SSE},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{Rng, nemesis::pause, proxy::GateMode},
    shell::sh,
    stack::{MountedClient, eventually},
    wires::End,
};
use fusefs_local_cluster::send_signal;
use fusefs_mount_host::dirs::places::parked_in;
use nix::{sys::signal::Signal, unistd::Pid};
use std::{fs, thread, time::Duration};

/// Kills of a client in one event.
const CLIENT_KILLS: u64 = 3;

fn signal(pid: Option<u32>, signal: Signal) -> Result<()> {
    send_signal(Pid::from_raw(pid.context("the process does not run")? as i32), signal)
}

impl Event {
    pub fn is_fault(self) -> bool {
        !matches!(
            self,
            Event::Snapshot
                | Event::Clone
                | Event::Restore
                | Event::Export
                | Event::Undelete
                | Event::FullDisk
                | Event::SecondBucket
                | Event::Eviction
                | Event::LateReplay
                | Event::Suspension
        )
    }
}

impl SwarmWorld {
    /// Makes an event happen, to this mount if it concerns one, and ends it. Counts it if it had an effect.
    pub fn strike(&mut self, event: Event, seat: usize, rng: &mut Rng) -> Result<()> {
        // Now and then longer than the timeout of an RPC, or than a lease.
        let time = Duration::from_millis(pick(rng, &[300, 300, 1500, 1500, 1500, 1500, 2500, 5000]));
        let server = rng.below(self.stack.servers.metanodes.len() as u64) as usize;
        let (mount, servers) = (&self.stack.clients[self.first_client + seat], &mut self.stack.servers);
        let mut times = 1;
        match event {
            Event::KillClient => {
                times = CLIENT_KILLS;
                (0..times).try_for_each(|_| kill_client(mount, rng))?;
            }
            Event::KillKeeper | Event::KillSupervisor => {
                let before = mount.serving()?;
                let victim = if event == Event::KillKeeper { before.keeper } else { before.supervisor };
                signal(victim, Signal::SIGKILL)?;
                eventually(SOON, || mount.serving().map(|now| ![now.keeper, now.supervisor].contains(&victim)))?;
            }
            Event::KillMetanode | Event::KillMaster => {
                let all = if event == Event::KillMaster { &mut servers.masters } else { &mut servers.metanodes };
                ensure!(all[server].kill(), "{} had ended: {}", all[server].name(), all[server].log_tail());
                pause(time);
                all[server].start()?;
                all[server].wait_http("/readyz")?;
            }
            Event::PauseMount => {
                let processes = mount.serving()?;
                MountedClient::signal(&processes, Signal::SIGSTOP)?;
                pause(if rng.chance(10) { Duration::from_secs(22) } else { time });
                MountedClient::signal(&processes, Signal::SIGCONT)?;
            }
            Event::PauseMetanode => {
                servers.metanodes[server].signal(Signal::SIGSTOP)?;
                pause(time);
                servers.metanodes[server].signal(Signal::SIGCONT)?;
            }
            Event::PauseStore => {
                self.gate.set(GateMode::Hold);
                let before = self.gate.held();
                pause(time);
                times = (self.gate.held() > before).into();
                self.open_store();
            }
            Event::LostMarker => self.hide_markers(time)?,
            Event::Cut => {
                let (node, master) = (End::Metanode(server), End::Master(server));
                let wires =
                    [(End::Everybody, node), (node, End::Everybody), (End::Clients, node), (End::Everybody, master)];
                let cut = self.wires.cut(&[pick(rng, &wires)])?;
                pause(time);
                times = (cut.lost()? > 0).into();
            }
            Event::RevokedToken => self.kill_without_token(seat, rng)?,
            Event::RotateToken => self.rotate_token(seat, server, rng)?,
            Event::Suspension => self.suspend(seat % 2)?,
            Event::Probe => drop(self.run("store probe main")?),
            Event::Rekey => self.rekey()?,
            Event::ChangeSource => self.change_source(seat, time)?,
            Event::StrictBucket => self.tighten_bucket(time, rng)?,
            Event::Snapshot => drop(self.snapshot()?),
            Event::Clone => {
                let (name, want) = self.snapshot()?;
                self.check_clone(&name, &want)?;
                self.run(&format!("snapshot delete {name}"))?;
                self.snapshots.pop();
            }
            Event::Restore => self.restore()?,
            Event::Export => self.export(false)?,
            Event::SecondBucket => self.export(true)?,
            Event::Undelete => self.undelete()?,
            // The third mount may be of a release that overwrites newer data.
            Event::LateReplay => self.replay_late(seat % 2)?,
            Event::FullDisk => self.fill_disk(server, seat)?,
            // The third mount is the standby.
            Event::Eviction => self.interrupt_holder(if self.seats[1].has_local_locks { 0 } else { seat % 2 }, rng)?,
        }
        self.tally.note(event, times);
        Ok(())
    }

    /// The store shows no volume's marker for a while, as if it had started on an empty disk. No upload counts then.
    fn hide_markers(&self, time: Duration) -> Result<()> {
        let bucket = self.stack.bucket_dir();
        let found = sh(&bucket, "sh", &["-c", "ls fusefs-volume-*/*/fusefs-marker"])?;
        let hidden = |(n, key): (usize, &str)| (bucket.join(key), self.stack.tmp().join(format!("marker{n}")));
        let markers = Vec::from_iter(found.lines().enumerate().map(hidden));
        let mut writer = Application::start(&self.top())?;
        markers.iter().try_for_each(|(marker, aside)| fs::rename(marker, aside))?;
        writer.does("f = open('unmarked', O_WRONLY | O_CREAT); write(f, b'u' * 2**20)")?;
        let sync = thread::spawn(move || writer.does("fsync(f); close(f); unlink('unmarked')"));
        pause(time);
        let has_waited = !sync.is_finished();
        for (marker, aside) in markers {
            fs::create_dir_all(marker.parent().context("no parent")?)?;
            fs::rename(aside, marker)?;
        }
        sync.join().ok().context("a panic")??;
        ensure!(has_waited, "fsync has succeeded into a store without the marker");
        Ok(())
    }

    /// A mount is killed with unwritten data of two files. Another mount overwrites one before the journal is replayed.
    fn replay_late(&mut self, seat: usize) -> Result<()> {
        self.compare()?;
        let (client, other) = (self.first_client + seat, self.stack.at(self.first_client + 2).join("top"));
        let (top, state) = (self.stack.at(client).join("top"), self.stack.state_dir(client));
        let (mut old, mut new) = (Application::start(&top)?, Application::start(&other)?);
        new.does("files = [open(name, O_RDWR | O_CREAT | O_TRUNC) for name in ('overwritten', 'untouched')]")?;
        new.does("[fsync(f) for f in files + [open('.', O_RDONLY)]]")?;
        eventually(SOON, || Ok(old.tries("files = [open(n, O_RDWR) for n in ('overwritten', 'untouched')]")? == "ok"))?;
        self.gate.set(GateMode::Hold);
        old.does("[pwrite(f, b'A' * 2**20, 0) for f in files]")?;
        ensure!(self.stack.clients[client].kill());
        drop(old);
        self.open_store();
        new.does("pwrite(files[0], b'B' * 8192, 0); fsync(files[0]); [close(f) for f in files]")?;
        let before = parked_in(&state);
        self.stack.clients[client].start()?;
        self.stack.clients[client].serving()?;
        self.seats[seat].was_restarted = true;
        ensure!(fs::read(top.join("overwritten"))? == [b'B'; 8192], "the journal has replaced newer data");
        ensure!(fs::read(top.join("untouched"))? == vec![b'A'; 1 << 20], "the journal was not replayed");
        let parked = parked_in(&state).into_iter().find(|dir| !before.contains(dir)).context("nothing is parked")?;
        fs::remove_dir_all(parked)?;
        self.compare().map(drop)
    }

    fn snapshot(&mut self) -> Result<(String, Picture)> {
        // What all mounts have seen is committed.
        let taken = (format!("point{}", self.snapshots.len()), self.compare()?);
        self.run(&format!("snapshot create work {} --now", taken.0))?;
        self.snapshots.push(taken.clone());
        Ok(taken)
    }

    /// Clones a snapshot, compares the clone, overwrites its files and deletes it.
    pub fn check_clone(&mut self, snapshot: &str, want: &Picture) -> Result<()> {
        let name = format!("clone{}", self.stack.clients.len());
        self.run(&format!("volume create {name} --from {snapshot}"))?;
        self.check_volume(&name, want).with_context(|| format!("the clone of {snapshot}"))
    }

    fn check_volume(&mut self, name: &str, want: &Picture) -> Result<()> {
        let client = self.stack.mount(name, &[])?;
        let root = self.stack.at(client).join(TREE);
        ensure_picture(&root, want)?;
        let mut files = want.keys().map(|path| root.join(path)).filter(|path| path.is_file());
        files.try_for_each(|path| fs::write(path, "of the clone"))?;
        self.stack.clients[client].stop()?;
        self.run(&format!("fsck {name}"))?;
        self.run(&format!("volume delete {name} --yes --wait")).map(drop)
    }

    /// Exports and mounts a snapshot, from the store or from a copy.
    fn export(&mut self, is_copied: bool) -> Result<()> {
        let (want, out) = (self.compare()?, tempfile::tempdir_in(self.stack.tmp())?);
        self.run("snapshot create work exported --now")?;
        self.run("snapshot create work exported --now --replace")?;
        let mut point = format!("exported/{TREE}");
        if is_copied {
            let second = self.stack.tmp().join("second");
            fs::create_dir_all(&second)?;
            self.run(&format!("backup copy {}", second.display()))?;
            let key = self.key_option("--key-file", &self.keys.file(&self.key));
            ends_with(&self.stack, 0, &format!("backup verify {}{key}", second.display()))?;
            point = format!("{key} {} {point}", second.display()).trim_start().to_owned();
        }
        ends_with(&self.stack, 0, &format!("backup export {point} {}", out.path().display()))?;
        ensure_picture(out.path(), &want).context("the export")?;
        ensure_picture(&PointMount::start(&self.stack, &point)?.at, &want).context("the mounted point")?;
        self.run("snapshot delete exported").map(drop)
    }

    /// Deletes a clone, and brings it back.
    fn undelete(&mut self) -> Result<()> {
        let (snapshot, want) = self.snapshot()?;
        self.run(&format!("volume create deleted --from {snapshot}"))?;
        for line in ["volume set deleted --backup 1h", "volume delete deleted --yes", "volume undelete deleted"] {
            self.run(line)?;
        }
        self.check_volume("deleted", &want).context("the undeleted volume")
    }

    /// The old key is destroyed. A master that has just been restarted may not count as up yet.
    fn rekey(&mut self) -> Result<()> {
        let new = format!("{}x", self.key);
        let fingerprint = self.keys.create(&self.stack, &new)?;
        eventually(SOON, || Ok(self.run(&format!("store rekey main {new}"))?.contains(&fingerprint)))?;
        Ok(fs::remove_file(self.keys.file(&std::mem::replace(&mut self.key, new)))?)
    }

    /// The store gets `--sse`, and for a while its bucket demands that header or a checksum.
    fn tighten_bucket(&mut self, time: Duration, rng: &mut Rng) -> Result<()> {
        let added = self.run(&format!("store add main {} --sse AES256{}", url(&self.stack), self.store_options()))?;
        ensure!(added.contains("AES256"), "{added}");
        self.gate.set(pick(rng, &[DEMANDS_SSE, DEMANDS_MD5]));
        pause(time);
        self.run("store probe main")?;
        self.open_store();
        Ok(())
    }

    /// Loses all machines, and goes on with what the bucket has.
    fn restore(&mut self) -> Result<()> {
        let (before, was_killed) = (self.stack.objects()?, self.seats.iter().any(|seat| seat.was_restarted));
        self.snapshot()?;
        lose_all_disks(&mut self.stack)?;
        let mut orphans = self.stack.objects()?;
        let key = self.key_option("--encrypt", &self.key);
        self.run(&format!("backup restore main {} --yes --force{key}", url(&self.stack)))?;
        let listed: Vec<String> = serde_json::from_value(json(&self.stack, "fsck work")?["unreferenced"].take())?;
        orphans.retain(|key| (was_killed || !before.contains(key)) && listed.iter().any(|end| key.ends_with(end)));
        self.unswept.extend(orphans);
        self.mount_all()?;
        self.compare().map(drop)
    }
}

/// Its successor comes at once, or as late as that of a fuse pod.
pub(super) fn kill_client(mount: &MountedClient, rng: &mut Rng) -> Result<()> {
    let before = mount.serving()?;
    pause(Duration::from_millis(rng.between(200, 500)));
    signal(before.supervisor, Signal::SIGSTOP)?;
    signal(before.client, Signal::SIGKILL)?;
    pause(Duration::from_millis(pick(rng, &[0, 800, 1500])));
    signal(before.supervisor, Signal::SIGCONT)?;
    eventually(SOON, || Ok(mount.serving()?.client != before.client))
}

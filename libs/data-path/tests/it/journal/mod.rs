//! The journal: kills at every write to its files, damage, a ring that is full, a disk that fails.

mod appends;
mod attributes;
mod bench;
mod closes;
mod damage;
mod kill;
mod reboot;
mod ring;
mod slow;
mod tools;
mod write_behind;

use crate::rig::TestClock;
use async_trait::async_trait;
use fusefs_data_path::{
    DataParts, DataPath, DataSettings, ExtentMap, FileMetadata, Replay, WriteBehindRecords,
    journal::{Journal, JournalError, JournalSettings, RecoveryMode, Storage},
    object::{MemoryStore, ObjectStore},
    testing::ModelMetadata,
};
use fusefs_types::{
    Attr, FsResult, Ino, SessionId,
    ids::{Incarnation, MountId, OpId},
    ops::{Append, CommitFile},
};
use parking_lot::{Condvar, Mutex};
use std::{io, sync::Arc};
use tokio::sync::Notify;

pub const MOUNT: MountId = MountId(0xabcd);
pub const BOOT: u128 = 77;
const SESSION: SessionId = SessionId(0xfeed);

/// How much of the last write reached the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Torn {
    Nothing,
    /// Per mille of its bytes.
    Part(u32),
    All,
}

#[derive(Default)]
struct Fate {
    writes: u64,
    kill_at: Option<(u64, Torn)>,
    killed: bool,
    failing: bool,
    takes_no_header: bool,
    /// A file that cannot be cut.
    uncut: Option<usize>,
    /// Writes do not return.
    stalled: bool,
}

/// Journal files in memory, and the end of the process that writes them.
pub struct Disk {
    files: Vec<Mutex<Vec<u8>>>,
    /// The first file as it was synced last.
    synced: Mutex<Vec<u8>>,
    fate: Mutex<Fate>,
    moves: Condvar,
    pub died: Notify,
}

struct DiskFile(Arc<Disk>, usize);

impl Disk {
    pub fn new(files: usize, bytes: u64) -> Arc<Disk> {
        let disk = Disk::from(vec![vec![0; bytes as usize]; files]);
        let views: Vec<DiskFile> = (0..files).map(|i| DiskFile(disk.clone(), i)).collect();
        let views: Vec<&dyn Storage> = views.iter().map(|f| f as &dyn Storage).collect();
        Journal::format_storage(&views, MOUNT, BOOT).expect("format");
        disk.fate.lock().writes = 0;
        disk
    }
    pub fn from(image: Vec<Vec<u8>>) -> Arc<Disk> {
        let synced = Mutex::new(image[0].clone());
        let files = image.into_iter().map(Mutex::new).collect();
        Arc::new(Disk { files, synced, fate: Mutex::default(), moves: Condvar::new(), died: Notify::new() })
    }
    /// What the files hold: for a killed process, at the instant of its death.
    pub fn image(&self) -> Vec<Vec<u8>> {
        self.files.iter().map(|f| f.lock().clone()).collect()
    }
    /// What a power loss leaves at the least.
    pub fn durable(&self) -> Vec<Vec<u8>> {
        let mut image = self.image();
        image[0] = self.synced.lock().clone();
        image
    }
    /// The process dies at its `n`th write from now.
    pub fn kill_at(&self, n: u64, torn: Torn) {
        let mut fate = self.fate.lock();
        fate.kill_at = Some((fate.writes + n, torn));
    }
    /// The process dies now.
    pub fn kill(&self) {
        self.fate.lock().killed = true;
        self.died.notify_one();
    }
    pub fn killed(&self) -> bool {
        self.fate.lock().killed
    }
    pub fn writes(&self) -> u64 {
        self.fate.lock().writes
    }
    /// Writes fail from now on; `headers` too, or only records.
    pub fn fail(&self, headers: bool) {
        let mut fate = self.fate.lock();
        (fate.failing, fate.takes_no_header) = (true, headers);
    }
    /// This file keeps its length.
    pub fn refuse_to_cut(&self, file: usize) {
        self.fate.lock().uncut = Some(file);
    }
    /// Writes do not return until the disk moves again.
    pub fn stall(&self, on: bool) {
        self.fate.lock().stalled = on;
        self.moves.notify_all();
    }
    pub fn repair(&self) {
        self.fate.lock().failing = false;
    }
    pub fn open(self: &Arc<Self>) -> Result<Journal, JournalError> {
        let files = (0..self.files.len()).map(|i| Box::new(DiskFile(self.clone(), i)) as Box<dyn Storage>);
        Journal::open_storage(files.collect())
    }
}

impl Storage for DiskFile {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        let file = self.0.files[self.1].lock();
        let from = file.len().min(at as usize);
        let n = buffer.len().min(file.len() - from);
        buffer[..n].copy_from_slice(&file[from..from + n]);
        Ok(n)
    }
    fn write_at(&self, parts: &[&[u8]], at: u64) -> io::Result<()> {
        let bytes = parts.concat();
        let mut keep = bytes.len();
        {
            let mut fate = self.0.fate.lock();
            self.0.moves.wait_while(&mut fate, |f| f.stalled);
            if fate.killed {
                return Ok(()); // the process is dead
            }
            if fate.failing && (at >= 4096 || fate.takes_no_header) {
                return Err(io::Error::from_raw_os_error(libc::EIO));
            }
            fate.writes += 1;
            if let Some((_, torn)) = fate.kill_at.filter(|k| k.0 == fate.writes) {
                keep = match torn {
                    Torn::Nothing => 0,
                    Torn::Part(p) => keep * p as usize / 1000,
                    Torn::All => keep,
                };
                fate.killed = true;
                self.0.died.notify_one();
            }
        }
        let mut file = self.0.files[self.1].lock();
        assert!(at as usize + bytes.len() <= file.len(), "a write beyond the preallocated file");
        file[at as usize..at as usize + keep].copy_from_slice(&bytes[..keep]);
        Ok(())
    }
    fn sync(&self) -> io::Result<()> {
        *self.0.synced.lock() = self.0.files[self.1].lock().clone();
        Ok(())
    }
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.files[self.1].lock().len() as u64)
    }
    fn clear(&self) -> io::Result<()> {
        if self.0.fate.lock().uncut == Some(self.1) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        self.0.files[self.1].lock().clear();
        Ok(())
    }
}

/// The way of a client process to the cluster: it ends with the process, but a call on its way may still arrive.
struct Mortal {
    metadata: Arc<ModelMetadata>,
    disk: Arc<Disk>,
}

impl Mortal {
    async fn alive(&self) {
        if self.disk.killed() {
            std::future::pending::<()>().await;
        }
    }
}

#[async_trait]
impl FileMetadata for Mortal {
    fn begin_commit(&self) -> u64 {
        // Tasks of a dead client process still run in this one, but say nothing more.
        if self.disk.killed() { u64::MAX } else { self.metadata.begin_commit() }
    }
    fn resume_commits(&self, unfinished: &[u64]) {
        if !self.disk.killed() {
            self.metadata.resume_commits(unfinished);
        }
    }
    fn acknowledge(&self, number: u64) {
        if !self.disk.killed() {
            self.metadata.acknowledge(number);
        }
    }
    async fn commit(&self, number: u64, file: CommitFile) -> FsResult<Attr> {
        self.alive().await;
        let done = self.metadata.commit(number, file).await;
        self.alive().await;
        done
    }
    async fn commit_appended(&self, number: u64, file: CommitFile) -> FsResult<Attr> {
        self.alive().await;
        let done = self.metadata.commit_appended(number, file).await;
        self.alive().await;
        done
    }
    async fn append(&self, op: OpId, append: Append) -> FsResult<(u64, Attr)> {
        self.alive().await;
        let done = self.metadata.append(op, append).await;
        self.alive().await;
        done
    }
    async fn extents(&self, ino: Ino, offset: u64, len: u64) -> FsResult<ExtentMap> {
        self.metadata.extents(ino, offset, len).await
    }
}

/// One client process after another over the same journal, cluster and store.
pub struct Life {
    pub disk: Arc<Disk>,
    pub metadata: Arc<ModelMetadata>,
    pub bodies: Arc<MemoryStore>,
    pub store: Arc<dyn ObjectStore>,
    pub clock: Arc<TestClock>,
    pub path: Arc<DataPath>,
    pub write_behind: WriteBehindRecords,
    pub settings: DataSettings,
    pub inject: bool,
}

impl Life {
    pub fn begin(settings: DataSettings, seed: u64, disk: Arc<Disk>) -> Life {
        let bodies = MemoryStore::new();
        Life::over(settings, ModelMetadata::new(seed), bodies.clone(), bodies, disk)
    }
    pub fn over(
        settings: DataSettings,
        metadata: Arc<ModelMetadata>,
        bodies: Arc<MemoryStore>,
        store: Arc<dyn ObjectStore>,
        disk: Arc<Disk>,
    ) -> Life {
        let clock = Arc::new(TestClock::default());
        let (path, write_behind) = start(&settings, &metadata, &store, &clock, &disk, false).expect("an empty journal");
        Life { disk, metadata, bodies, store, clock, path, write_behind, settings, inject: false }
    }
    /// The next client process on the files that the last one left.
    pub fn restart(&mut self) -> Result<(), JournalError> {
        self.restart_on(self.disk.image())
    }
    pub fn restart_on(&mut self, image: Vec<Vec<u8>>) -> Result<(), JournalError> {
        self.disk = Disk::from(image);
        (self.path, self.write_behind) =
            start(&self.settings, &self.metadata, &self.store, &self.clock, &self.disk, self.inject)?;
        Ok(())
    }
    /// SIGKILL and restart.
    pub fn kill(&mut self) {
        self.disk.kill();
        self.restart().expect("restart");
    }
}

impl Life {
    /// The machine comes back from a crash that left this image of the files. Returns the inodes whose bytes stay
    /// behind.
    pub async fn reboot(&mut self, image: Vec<Vec<u8>>) -> Vec<Ino> {
        self.disk = Disk::from(image);
        let journal = self.disk.open().expect("open");
        let (mode, incarnation) = journal.begin_replay(BOOT + 1).expect("begin");
        self.metadata.restart(incarnation);
        let mortal = Arc::new(Mortal { metadata: self.metadata.clone(), disk: self.disk.clone() });
        let journal = JournalSettings { mode, ..JournalSettings::new(journal) };
        let mut journal = Replay::read(journal, SESSION).expect("what can be read is taken");
        self.write_behind = WriteBehindRecords::of(&mut journal);
        let left = if mode == RecoveryMode::SameBoot { Vec::new() } else { journal.screen(&*mortal).await };
        let parts = DataParts::new(self.store.clone(), mortal, self.clock.clone(), SESSION, incarnation);
        self.path = DataPath::open(DataParts { settings: self.settings.clone(), journal: Some(journal), ..parts });
        left
    }
}

fn start(
    settings: &DataSettings,
    metadata: &Arc<ModelMetadata>,
    store: &Arc<dyn ObjectStore>,
    clock: &Arc<TestClock>,
    disk: &Arc<Disk>,
    inject: bool,
) -> Result<(Arc<DataPath>, WriteBehindRecords), JournalError> {
    let journal = disk.open()?;
    let incarnation: Incarnation = journal.begin_incarnation(BOOT)?;
    metadata.restart(incarnation);
    let mortal = Arc::new(Mortal { metadata: metadata.clone(), disk: disk.clone() });
    let journal = JournalSettings { ignore_trunc_seq: inject.into(), ..JournalSettings::new(journal) };
    let mut journal = Replay::read(journal, SESSION)?;
    let write_behind = WriteBehindRecords::of(&mut journal);
    let parts = DataParts::new(store.clone(), mortal, clock.clone(), SESSION, incarnation);
    Ok((DataPath::open(DataParts { settings: settings.clone(), journal: Some(journal), ..parts }), write_behind))
}

//! Busy readers with the product's read leases, under all faults (PROTOCOL 99 to 102).
//!
//! Each file has one writer, which counts up its owner id, in place or by a rename over it. No reader may see a lower
//! count than any client has seen before, and no open file may be freed. With narrow leases, each client also
//! writes a log that the others see only in listings.

use crate::sim::{
    ReadLeaseBug, SimOutcome, SimPlan, delegates,
    env::{SimRng, pause_ms},
    judge::verdict,
    nemesis::Nemesis,
    work::{Book, SimClient, create, name, rename, unlink},
    world::World,
};
use fusefs_fuse_client::{Meta, vfs::handle::OpenTable};
use fusefs_meta_client::SessionListener;
use fusefs_types::{
    Attr, FsError, FsResult, Hlc, Ino,
    ops::{NewNode, Read, ReadReply, RenameMode, SetAttr, Write, WriteReply},
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

const FILES_PER_DIRECTORY: usize = 4;
const STEPS: u64 = 1500;
/// One in so many steps is a change, and one in so many opens lasts.
const CHANGE_EVERY: u64 = 100;
const HOLD_EVERY: u64 = 120;
const HELD_MAX: usize = 3;
const LOG_EVERY: u64 = 50;
/// This client, if there is one, has delegations instead of leases, and opens nothing.
const DELEGATE: usize = 3;

/// A mount's table of open files.
#[derive(Default)]
struct Handles(OpenTable);

impl SessionListener for Handles {
    fn holds(&self, ino: Ino) -> bool {
        self.0.holds(ino)
    }
    fn open_files(&self, after: u64) -> Result<Vec<Ino>, u64> {
        self.0.open_files(after)
    }
    fn closed(&self) -> Vec<Ino> {
        self.0.take_closed()
    }
    fn released(&self, inos: &[Ino]) {
        inos.iter().for_each(|ino| self.0.not_open(*ino));
    }
}

/// A name, and the highest count that a client has seen under it.
struct CountedFile {
    dir: Ino,
    name: String,
    seen: AtomicU32,
}

struct LeaseReader {
    world: Arc<World>,
    worker: SimClient,
    handles: Arc<Handles>,
    rng: Arc<SimRng>,
    /// As a kernel remembers them: perhaps outdated.
    names: BTreeMap<(Ino, String), Ino>,
    held: VecDeque<Ino>,
    logs: Vec<Ino>,
}

impl LeaseReader {
    async fn find(&self, file: &CountedFile) -> FsResult<(Ino, Option<Attr>)> {
        match self.worker.meta.read(Read::Lookup { parent: file.dir, name: name(&file.name), lease: false }).await? {
            ReadReply::Entry { entry: Some((ino, _)), attr, .. } => Ok((ino, attr)),
            _ => Err(FsError::Io),
        }
    }

    async fn count_up(&mut self, file: &CountedFile, replaces: bool) -> FsResult<()> {
        let dir = if self.rng.below(4) == 0 { self.worker.base() } else { file.dir };
        let (count, new) = (file.seen.load(Relaxed) + 1, format!("new{}", self.worker.n));
        let ino = if replaces {
            let made = self.worker.write(create(dir, &new, NewNode::File)).await?;
            let WriteReply::Created { attr, .. } = made else { return Err(FsError::Io) };
            self.handles.0.not_open(attr.ino);
            attr.ino
        } else {
            self.find(file).await?.0
        };
        self.worker
            .change(&Write::SetAttr(SetAttr { ino, uid: Some(count), size: Some(1), ..SetAttr::default() }))
            .await?;
        if replaces {
            self.worker.write(rename((dir, &new), (file.dir, &file.name), RenameMode::Replace)).await?;
        }
        file.seen.fetch_max(count, Relaxed);
        Ok(())
    }

    /// Opens as the file system does. None: the remembered name was outdated.
    async fn open(&mut self, file: &CountedFile) -> FsResult<Option<Attr>> {
        let key = (file.dir, file.name.clone());
        let ino = match self.names.remove(&key) {
            Some(ino) => ino,
            None => self.find(file).await?.0,
        };
        self.handles.0.opening(ino);
        let open = Read::Open { ino, write: false, name: Some((file.dir, name(&file.name))), beyond: Some(Hlc(0)) };
        let before = self.worker.client.counters().total();
        let opened = self.worker.meta.read(open).await;
        self.world.net.counts.more("opens without an RPC", (self.worker.client.counters().total() == before).into());
        let leads_there = self.worker.client.shares_partition(file.dir, ino) || self.find(file).await?.0 == ino;
        let attr = match opened {
            Ok(ReadReply::Attr(attr) | ReadReply::Extents { attr, .. }) => Some(attr).filter(|_| leads_there),
            Err(FsError::NotFound) => None,
            other => return other.and(Err(FsError::Io)),
        };
        self.names.extend(attr.map(|_| (key, ino)));
        if attr.is_some() && self.rng.below(HOLD_EVERY) == 0 {
            self.held.push_back(ino);
        } else {
            self.handles.0.abandon(ino);
        }
        Ok(attr)
    }

    async fn look(&mut self, file: &CountedFile) -> FsResult<Option<Attr>> {
        match if self.worker.n == DELEGATE { 0 } else { self.rng.below(6) } {
            0 => Ok(self.find(file).await?.1),
            1 => {
                let page = self.worker.meta.read(Read::ReadDir { ino: file.dir, after: 0, limit: 99, plus: true });
                let ReadReply::Entries { entries, .. } = page.await? else { return Err(FsError::Io) };
                Ok(entries.iter().find(|entry| entry.name == name(&file.name)).ok_or(FsError::NotFound)?.attr)
            }
            _ => self.open(file).await,
        }
    }

    /// The delegate's logs are directories, so that it keeps delegations beside the leases.
    async fn make_logs(&mut self) -> FsResult<()> {
        let node = if self.worker.n == DELEGATE { NewNode::Directory } else { NewNode::File };
        for dir in self.worker.bases() {
            let log = create(dir, &format!("log{}", self.worker.n), node.clone());
            let WriteReply::Created { attr, .. } = self.worker.write(log).await? else { return Err(FsError::Io) };
            self.handles.0.not_open(attr.ino);
            self.logs.push(attr.ino);
        }
        Ok(())
    }

    async fn log(&mut self, ino: Ino) -> FsResult<()> {
        if self.worker.n == DELEGATE {
            self.worker.write(create(ino, "line", NewNode::File)).await?;
            return self.worker.write(unlink(ino, "line", false)).await.map(drop);
        }
        let line = Write::SetAttr(SetAttr { ino, size: Some(self.rng.below(99)), ..SetAttr::default() });
        self.worker.change(&line).await.map(drop)
    }

    async fn close_beyond(&mut self, most: usize) -> Result<(), String> {
        while self.held.len() > most
            && let Some(ino) = self.held.pop_front()
        {
            let read = self.worker.meta.read(Read::Extents { ino, offset: 0, len: 1, data: true }).await;
            let Ok(ReadReply::Extents { attr, .. }) = read else {
                return Err(format!("open file {ino} was freed: {read:?}"));
            };
            self.world.net.counts.more("removed files that stayed open", (attr.nlink == 0).into());
            self.handles.0.abandon(ino);
        }
        Ok(())
    }

    async fn run(mut self, files: &[CountedFile], clients: usize) -> Result<SimClient, String> {
        for _ in 0..STEPS {
            let at = self.rng.below(files.len() as u64) as usize;
            let (file, n) = (&files[at], self.worker.n);
            if at % clients == n && self.rng.below(CHANGE_EVERY) < clients as u64 {
                self.count_up(file, self.rng.below(2) == 0).await.map_err(|e| format!("a change: {e:?}"))?;
            }
            if !self.logs.is_empty()
                && self.rng.below(LOG_EVERY) == 0
                && let Some(ino) = self.rng.pick(&self.logs)
            {
                self.log(ino).await.map_err(|e| format!("a line of the log: {e:?}"))?;
            }
            let least = file.seen.load(Relaxed);
            if let Some(attr) = self.look(file).await.map_err(|e| format!("a read: {e:?}"))? {
                if attr.uid < least {
                    return Err(format!("outdated: client {n} sees count {} of file {at} after {least}", attr.uid));
                }
                file.seen.fetch_max(attr.uid, Relaxed);
            }
            self.close_beyond(HELD_MAX).await?;
            pause_ms(self.rng.below(12)).await;
        }
        self.close_beyond(0).await.map(|()| self.worker)
    }
}

async fn history(world: &Arc<World>, plan: &SimPlan, bug: Option<ReadLeaseBug>) -> Result<u64, String> {
    world.raise().await?;
    let (book, mut readers, mut files) = (Arc::<Book>::default(), Vec::new(), Vec::new());
    for n in 0..plan.clients {
        let handles = Arc::<Handles>::default();
        let (client, meta): (_, Arc<dyn Meta>) = if n == DELEGATE {
            delegates::mount(world, n).await?
        } else {
            let client = world.connect(n).await?.0;
            // The first cache is too small for all files.
            client.use_read_leases(if n == 0 { 9 << 10 } else { 1 << 20 });
            client.inject(bug);
            client.set_listener(handles.clone());
            (client.clone(), client)
        };
        let (mut worker, rng) =
            (SimClient::new(n, client, world, &book, plan.seed), SimRng::new(plan.seed << 8 | n as u64));
        worker.meta = meta;
        let (names, held, logs) = Default::default();
        readers.push(LeaseReader { world: world.clone(), worker, handles, rng, names, held, logs });
    }
    readers[0].worker.found().await?;
    for reader in readers.iter_mut().filter(|_| plan.injected.eager_narrow_leases) {
        reader.make_logs().await.map_err(|e| format!("making a log: {e:?}"))?;
    }
    for dir in readers[0].worker.bases() {
        for n in 0..FILES_PER_DIRECTORY {
            let file = CountedFile { dir, name: format!("f{n}"), seen: AtomicU32::new(1) };
            readers[0].count_up(&file, true).await.map_err(|e| format!("making a file: {e:?}"))?;
            files.push(file);
        }
    }
    let work = futures::future::try_join_all(readers.into_iter().map(|reader| reader.run(&files, plan.clients)));
    let faults = async {
        pause_ms(2_000).await; // they are to meet full caches
        Nemesis::new(world, plan).run(plan.faults, Arc::default()).await
    };
    let (workers, ()) = futures::future::try_join(work, faults).await?;
    verdict(world, &book, workers).await
}

/// Plays and judges one seed.
pub async fn play(plan: SimPlan, bug: Option<ReadLeaseBug>) -> Result<SimOutcome, String> {
    let world = World::new(&plan).await?;
    let result = history(&world, &plan, bug).await;
    world.end();
    let outcome = SimOutcome { trace: result?, ..SimOutcome::default() };
    outcome.counts.merge(&world.net.counts);
    world.net.violations().into_iter().next().map_or(Ok(outcome), Err)
}

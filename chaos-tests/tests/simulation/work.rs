//! What the clients do. Some names belong to one client, which knows every outcome there; all clients fight over the
//! others.

use crate::sim::{
    check::{Event, What},
    counts::SimCounts,
    env::{SimRng, pause_ms},
    lock,
    volume::PARTITIONS,
};
use bytes::Bytes;
use fusefs_fuse_client::Meta;
use fusefs_meta_client::MetaClient;
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, Name,
    ops::{Create, Link, NewNode, Read, ReadReply, Rename, RenameMode, Unlink, Write, WriteReply},
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// Name of the large file.
const GIANT: &str = "giant";

/// The cluster that clients work on, as far as they know it. Its volume has [`PARTITIONS`].
pub trait Workplace: Send + Sync {
    /// What happened how often.
    fn counts(&self) -> &SimCounts;
    /// Number of the partition that has an inode.
    fn home(&self, ino: Ino) -> u64;
    /// Checks how long an operation took that has ended.
    fn ended(&self, began: Instant, what: &dyn std::fmt::Debug);
}

/// What all clients share.
#[derive(Default)]
pub struct Book {
    now: AtomicU64,
    /// All operations with their replies.
    pub events: Mutex<Vec<Event>>,
    /// One directory per partition that no client removes.
    pub bases: Mutex<Vec<Ino>>,
    /// Directories that were made, newest last.
    dirs: Mutex<Vec<Ino>>,
    /// Files that were made, newest last.
    files: Mutex<Vec<Ino>>,
}

impl Book {
    fn tick(&self) -> u64 {
        self.now.fetch_add(1, Ordering::Relaxed)
    }
}

/// One client.
pub struct SimClient {
    /// Number.
    pub n: usize,
    /// Its mount.
    pub client: Arc<MetaClient>,
    /// What serves its operations: the mount, or delegations around it.
    pub meta: Arc<dyn Meta>,
    /// All partitions exchange names and leave whiteouts: they have the feature level for it.
    pub exchanges: bool,
    /// It asks for leases, and believes each for so much longer than it holds. None: it asks for none.
    pub overdue: Option<Duration>,
    /// What it has found under a lease, and when that ends.
    leased: BTreeMap<(Ino, String), (Option<Ino>, Instant)>,
    world: Arc<dyn Workplace>,
    book: Arc<Book>,
    rng: Arc<SimRng>,
    unique: u64,
    /// When the operation under way began.
    began: Instant,
    /// The client's own names, and the inodes that they must have.
    own: BTreeMap<(Ino, String), Ino>,
    /// Link counts of the own files.
    links: BTreeMap<Ino, u32>,
}

/// A name.
pub fn name(text: &str) -> Name {
    // The names here are short and plain.
    Name::new(Bytes::copy_from_slice(text.as_bytes())).unwrap_or_else(|_| unreachable!())
}

/// Makes a name that must not exist.
pub fn create(parent: Ino, text: &str, node: NewNode) -> Write {
    Write::Create(Create { parent, name: name(text), node, mode: 0o755, masked: 0, uid: 1, gid: 1, exclusive: true })
}

/// Removes a name.
pub fn unlink(parent: Ino, text: &str, directory: bool) -> Write {
    Write::Unlink(Unlink { parent, name: name(text), directory })
}

/// Gives an inode another name.
pub fn rename(from: (Ino, &str), to: (Ino, &str), mode: RenameMode) -> Write {
    Write::Rename(Rename { parent: from.0, name: name(from.1), new_parent: to.0, new_name: name(to.1), mode })
}

type Check = Result<(), String>;

impl SimClient {
    /// A client with a mount.
    pub fn new(
        n: usize,
        client: Arc<MetaClient>,
        world: &Arc<impl Workplace + 'static>,
        book: &Arc<Book>,
        seed: u64,
    ) -> SimClient {
        let rng = SimRng::new(seed ^ (0x3042 + n as u64) << 20);
        let (world, book) = (world.clone(), book.clone());
        SimClient {
            n,
            meta: client.clone(),
            client,
            exchanges: false,
            overdue: None,
            leased: BTreeMap::new(),
            world,
            book,
            rng,
            unique: 0,
            began: Instant::now(),
            own: BTreeMap::new(),
            links: BTreeMap::new(),
        }
    }

    /// Makes a mutation that changes no name.
    pub async fn change(&mut self, write: &Write) -> FsResult<WriteReply> {
        let (_, result) = self.send(write).await;
        self.world.ended(self.began, &write.name());
        result
    }

    /// Returns when the last try began, and its reply. If there is no room, it tries again under a new id until there
    /// is: a refusal must mean that nothing was done.
    async fn send(&mut self, write: &Write) -> (u64, FsResult<WriteReply>) {
        self.leased.clear(); // its own changes do not wait for them
        loop {
            self.unique += 2;
            let op = self.client.fuse_op(self.unique);
            let from = self.begin();
            let result = self.meta.write(op, write.clone()).await;
            self.meta.acknowledge(op);
            if result != Err(FsError::NoSpace) {
                self.world.counts().add("mutations");
                return (from, result);
            }
            self.world.counts().add("refusals for want of room");
            pause_ms(200).await;
        }
    }

    /// Makes and records a mutation of names.
    pub async fn write(&mut self, write: Write) -> FsResult<WriteReply> {
        let (from, result) = self.send(&write).await;
        if let Write::Untrash(untrash) = &write {
            // The model has no trash: to it a file that comes back is a new one.
            if let (Some((dir, to)), Ok(WriteReply::Linked { attr, parent })) = (&untrash.to, &result) {
                let made = WriteReply::Created { attr: *attr, existed: false, parent: *parent };
                self.record(from, What::Write(create(*dir, &to.to_string(), NewNode::File), Ok(made)));
            }
            return result;
        }
        match (&write, &result) {
            (_, Ok(WriteReply::WhitedOut { .. })) => self.world.counts().add("whiteouts"),
            (Write::Rename(x), Ok(_)) if x.mode == RenameMode::Exchange => self.world.counts().add("exchanges"),
            _ => {}
        }
        if let Ok(WriteReply::Created { attr, .. }) = &result {
            let list = if attr.kind == FileKind::Directory { &self.book.dirs } else { &self.book.files };
            lock(list).push(attr.ino);
        }
        self.record(from, What::Write(write, result.clone()));
        result
    }

    /// As [`SimClient::write`], but other clients do not learn of what it creates.
    pub async fn write_unshared(&mut self, write: Write) -> FsResult<WriteReply> {
        let (from, result) = self.send(&write).await;
        self.record(from, What::Write(write, result.clone()));
        result
    }

    fn begin(&mut self) -> u64 {
        self.began = Instant::now();
        self.book.tick()
    }

    fn record(&self, from: u64, what: What) {
        self.world.ended(self.began, &what);
        let to = self.book.tick();
        lock(&self.book.events).push(Event { client: self.n, from, to, what });
    }

    /// Looks a name up and records the reply.
    pub async fn lookup(&mut self, parent: Ino, text: &str) -> Result<Option<Ino>, String> {
        let from = self.begin();
        let key = (parent, text.to_owned());
        if let Some((found, _)) = self.leased.get(&key).copied().filter(|(_, end)| self.began < *end) {
            self.world.counts().add("lookups under a lease");
            self.record(from, What::Lookup(parent, name(text), found.map(|i| i.0)));
            return Ok(found);
        }
        let found = match self.meta.read(Read::Lookup { parent, name: name(text), lease: self.overdue.is_some() }).await
        {
            Ok(ReadReply::Entry { entry, lease_ms, .. }) => {
                let found = entry.map(|(ino, _)| ino);
                if let Some(overdue) = self.overdue.filter(|_| lease_ms > 0) {
                    self.leased.insert(key, (found, self.began + Duration::from_millis(lease_ms.into()) + overdue));
                }
                found
            }
            Err(FsError::NotFound) => None,
            odd => return Err(format!("client {}: lookup answered {odd:?}", self.n)),
        };
        self.world.counts().add("questions");
        self.record(from, What::Lookup(parent, name(text), found.map(|i| i.0)));
        Ok(found)
    }

    async fn nlink(&mut self, ino: Ino) -> Check {
        let from = self.begin();
        let seen = match self.meta.read(Read::GetAttr { ino }).await {
            Ok(ReadReply::Attr(attr)) => attr.nlink,
            Err(FsError::NotFound) => 0,
            odd => return Err(format!("client {}: getattr answered {odd:?}", self.n)),
        };
        self.world.counts().add("questions");
        self.record(from, What::Nlink(ino, seen));
        Ok(())
    }

    /// Lists a directory and records the reply.
    pub async fn list(&mut self, ino: Ino) -> Result<BTreeMap<Vec<u8>, (u64, FileKind)>, String> {
        let from = self.begin();
        let all = match self.meta.read(Read::ReadDir { ino, after: 0, limit: 1000, plus: false }).await {
            Ok(ReadReply::Entries { entries, end: true, .. }) => {
                Some(entries.into_iter().map(|e| (e.name.as_bytes().to_vec(), (e.ino.0, e.kind))).collect())
            }
            Err(FsError::NotFound) => None,
            odd => return Err(format!("client {}: readdir answered {odd:?}", self.n)),
        };
        self.world.counts().add("questions");
        let plain = |m: &BTreeMap<Vec<u8>, (u64, FileKind)>| m.iter().map(|(k, v)| (k.clone(), v.0)).collect();
        self.record(from, What::List(ino, all.as_ref().map(plain)));
        Ok(all.unwrap_or_default())
    }

    /// Makes the directories that stay: one per partition.
    pub async fn found(&mut self) -> Check {
        let mut bases: BTreeMap<u64, Ino> = BTreeMap::new();
        for i in 0..60 {
            let text = format!("base{i}");
            match self.write(create(Ino::ROOT, &text, NewNode::Directory)).await {
                Ok(WriteReply::Created { attr, .. }) => match bases.entry(self.world.home(attr.ino)) {
                    std::collections::btree_map::Entry::Vacant(v) => {
                        v.insert(attr.ino);
                    }
                    std::collections::btree_map::Entry::Occupied(_) => {
                        let gone = self.write(unlink(Ino::ROOT, &text, true)).await;
                        gone.map_err(|e| format!("rmdir of an empty directory: {e:?}"))?;
                    }
                },
                odd => return Err(format!("mkdir answered {odd:?}")),
            }
            if bases.len() as u64 == PARTITIONS {
                *lock(&self.book.bases) = bases.into_values().collect();
                *lock(&self.book.dirs) = lock(&self.book.bases).clone();
                return Ok(());
            }
        }
        Err("directories do not spill to all partitions".into())
    }

    /// Creates the file that will be large, in one of the directories that stay; returns (directory, file).
    pub async fn giant(&mut self) -> Result<(Ino, Ino), String> {
        let parent = self.base();
        match self.write(create(parent, GIANT, NewNode::File)).await {
            Ok(WriteReply::Created { attr, .. }) => Ok((parent, attr.ino)),
            odd => Err(format!("create of the large file answered {odd:?}")),
        }
    }

    /// Removes the large file.
    pub async fn remove_giant(&mut self, parent: Ino) -> Check {
        self.write(unlink(parent, GIANT, false)).await.map(drop).map_err(|e| format!("unlink of the large file: {e:?}"))
    }

    /// Makes this many operations.
    pub async fn run(mut self, operations: u64) -> Result<SimClient, String> {
        for _ in 0..operations {
            if self.rng.below(2) == 0 {
                pause_ms(self.rng.below(150)).await;
            }
            if self.rng.below(100) < 40 { self.own_step().await? } else { self.shared_step().await? }
        }
        Ok(self)
    }

    /// Makes and removes a file in every partition; no fault may be in the way any more.
    pub async fn last_words(&mut self) -> Check {
        for base in self.bases() {
            let text = format!("last{}", self.n);
            self.write(create(base, &text, NewNode::File)).await.map_err(|e| format!("create at the end: {e:?}"))?;
            self.write(unlink(base, &text, false)).await.map_err(|e| format!("unlink at the end: {e:?}"))?;
        }
        Ok(())
    }

    /// The directories that stay.
    pub fn bases(&self) -> Vec<Ino> {
        lock(&self.book.bases).clone()
    }

    /// One of them.
    pub fn base(&self) -> Ino {
        self.rng.pick(&self.bases()).unwrap_or(Ino::ROOT)
    }

    fn slot(&self) -> (Ino, String) {
        (self.base(), format!("own{}-{}", self.n, self.rng.below(3)))
    }

    /// An operation on a name that only this client uses, so that it knows the outcome.
    async fn own_step(&mut self) -> Check {
        let at = self.slot();
        let have = self.own.get(&at).copied();
        match (self.rng.below(10), have) {
            (0..=1, _) => {
                let found = self.lookup(at.0, &at.1).await?;
                if found != have {
                    return Err(format!("client {}: own name {at:?} is {found:?}, not {have:?}", self.n));
                }
                Ok(())
            }
            (2..=5, _) => self.own_create(at, have).await,
            (6..=7, _) => self.own_unlink(at, have).await,
            (_, Some(ino)) => self.own_move(at, ino).await,
            (_, None) => self.own_unlink(at, None).await,
        }
    }

    fn ghost(&self, what: &str, at: &(Ino, String), result: &FsResult<WriteReply>) -> Check {
        Err(format!("client {}: {what} of its own name {at:?} answered {result:?}", self.n))
    }

    async fn own_create(&mut self, at: (Ino, String), have: Option<Ino>) -> Check {
        let result = self.write(create(at.0, &at.1, NewNode::File)).await;
        match (&result, have) {
            (Ok(WriteReply::Created { attr, existed: false, .. }), None) => {
                let ino = attr.ino;
                self.links.insert(ino, 1);
                self.own.insert(at, ino);
                // The partition takes a new file for open. Its leader has to query the client to learn that it is not.
                Ok(())
            }
            (Err(FsError::Exists), Some(_)) => Ok(()),
            _ => self.ghost("create", &at, &result),
        }
    }

    fn drop_link(&mut self, ino: Ino) -> u32 {
        let left = self.links.get(&ino).map_or(0, |n| n - 1);
        self.links.insert(ino, left);
        left
    }

    async fn own_unlink(&mut self, at: (Ino, String), have: Option<Ino>) -> Check {
        let result = self.write(unlink(at.0, &at.1, false)).await;
        match (&result, have) {
            (Ok(WriteReply::Unlinked { ino, nlink, .. }), Some(had)) if *ino == had => {
                self.own.remove(&at);
                if self.drop_link(had) == *nlink { Ok(()) } else { self.ghost("unlink (link count)", &at, &result) }
            }
            (Err(FsError::NotFound), None) => Ok(()),
            _ => self.ghost("unlink", &at, &result),
        }
    }

    async fn own_move(&mut self, at: (Ino, String), ino: Ino) -> Check {
        let to = self.slot();
        let target = self.own.get(&to).copied();
        if self.rng.below(3) == 0 {
            let result = self.write(Write::Link(Link { ino, parent: to.0, name: name(&to.1) })).await;
            let wanted = self.links.get(&ino).map_or(0, |n| n + 1);
            return match (&result, target) {
                (Ok(WriteReply::Linked { attr, .. }), None) if attr.ino == ino && attr.nlink == wanted => {
                    self.links.insert(ino, wanted);
                    self.own.insert(to, ino);
                    Ok(())
                }
                (Err(FsError::Exists), Some(_)) => Ok(()),
                _ => self.ghost("link", &to, &result),
            };
        }
        let result = self.write(rename((at.0, &at.1), (to.0, &to.1), RenameMode::Replace)).await;
        let replaced = target.filter(|t| *t != ino);
        if result != Ok(WriteReply::Renamed { ino, replaced }) {
            return self.ghost("rename", &at, &result);
        }
        if target != Some(ino) {
            if let Some(old) = replaced {
                self.drop_link(old);
            }
            self.own.remove(&at);
            self.own.insert(to, ino);
        }
        Ok(())
    }

    fn dir(&self) -> Ino {
        let dirs = lock(&self.book.dirs).clone();
        match self.rng.below(8) {
            0 => Ino::ROOT,
            1..=3 => dirs.last().copied().unwrap_or(Ino::ROOT),
            _ => dirs.get(self.rng.below(6) as usize % dirs.len().max(1)).copied().unwrap_or(Ino::ROOT),
        }
    }

    fn file(&self) -> Option<Ino> {
        let files = lock(&self.book.files);
        let newest: Vec<Ino> = files.iter().rev().take(6).copied().collect();
        self.rng.pick(&newest)
    }

    /// An operation on names that all clients use; the search judges it.
    async fn shared_step(&mut self) -> Check {
        let (a, b) = (self.dir(), self.dir());
        let (x, y) = (["x", "y"][self.rng.below(2) as usize], ["x", "y"][self.rng.below(2) as usize]);
        let write = match self.rng.below(20) {
            0..=3 => create(a, x, NewNode::File),
            4..=6 => create(a, x, NewNode::Directory),
            7..=8 => unlink(a, x, false),
            9..=10 => unlink(a, x, true),
            11..=14 => {
                let mode = match self.rng.below(10) {
                    0 | 5 => RenameMode::NoReplace,
                    1 if self.exchanges => RenameMode::Exchange,
                    2 if self.exchanges => RenameMode::Whiteout { uid: 1, gid: 1, no_replace: false },
                    _ => RenameMode::Replace,
                };
                rename((a, x), (b, y), mode)
            }
            15 => match self.file() {
                Some(ino) if !self.is_own(ino) => Write::Link(Link { ino, parent: a, name: name(x) }),
                _ => create(a, x, NewNode::File),
            },
            16..=17 => return self.lookup(a, x).await.map(drop),
            18 => return self.list(a).await.map(drop),
            _ => match self.file() {
                Some(ino) => return self.nlink(ino).await,
                None => return self.list(a).await.map(drop),
            },
        };
        let _ = self.write(write).await;
        Ok(())
    }

    /// Whether a client created the file under a name of its own. Then only this client may change the file's names and
    /// link count.
    fn is_own(&self, ino: Ino) -> bool {
        lock(&self.book.events).iter().any(|e| match &e.what {
            What::Write(Write::Create(c), Ok(WriteReply::Created { attr, .. })) => {
                attr.ino == ino && c.name.as_bytes().starts_with(b"own")
            }
            _ => false,
        })
    }
}

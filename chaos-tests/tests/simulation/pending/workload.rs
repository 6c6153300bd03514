//! What the clients do. All of them claim the same locks and jobs, which are never released, so each has one winner.
//! Every other name belongs to one client.

use crate::sim::{
    env::{SimRng, pause_ms},
    nodes::Who,
    work::{SimClient, create, rename, unlink},
    world::World,
};
use fusefs_types::{
    FsResult, Ino,
    ops::{NewNode, RenameMode, Write, WriteReply},
};
use std::{cell::Cell, rc::Rc, sync::Arc};
use tokio::time::Instant;

/// Locks and jobs of a directory.
const LOCKS: u64 = 8;
const JOBS: u64 = 4;
/// The lock that the delegate takes last before the fault, and that the others try first.
const CONTESTED: &str = "contested";
/// Files that the delegate publishes in a directory until it must have the delegation.
const BURST_MAX: u64 = 40;
/// Steps that follow each other closely, and steps that are spread over the rest of the fault.
const QUICK_STEPS: u64 = 10;
const SPREAD_STEPS: u64 = 10;
/// Longest pause between two quick steps. Some of them fit into one batch.
const QUICK_MS: u64 = 10;

/// When a client sent the change that it waits for, if there is one.
pub type WaitsSince = Rc<Cell<Option<Instant>>>;

/// The last inode that a client created without a round trip and has not removed.
pub type NewestInode = Rc<Cell<Option<Ino>>>;

/// Makes two directories of one partition, deep enough for a delegate to acknowledge mkdir, with jobs in them.
pub async fn make_directories(worker: &mut SimClient) -> Result<[Ino; 2], String> {
    let base = worker.base();
    let top = created(worker.write(create(base, "top", NewNode::Directory)).await)?;
    let mut dirs = [top; 2];
    for (dir, text) in dirs.iter_mut().zip(["first", "second"]) {
        *dir = created(worker.write(create(top, text, NewNode::Directory)).await)?;
        for job in 0..JOBS {
            created(worker.write(create(*dir, &format!("job{job}"), NewNode::File)).await)?;
        }
    }
    Ok(dirs)
}

fn created(result: FsResult<WriteReply>) -> Result<Ino, String> {
    match result {
        Ok(WriteReply::Created { attr, .. }) => Ok(attr.ino),
        odd => Err(format!("before the fault, a create answered {odd:?}")),
    }
}

/// The work of one client. The audit judges the replies to its changes.
pub struct Workload {
    /// The client.
    pub worker: SimClient,
    dirs: Vec<Ino>,
    rng: Arc<SimRng>,
    /// Names that it has made for itself.
    made: u64,
    waits_since: WaitsSince,
    newest: NewestInode,
}

impl Workload {
    /// Work in these directories.
    pub fn new(worker: SimClient, dirs: &[Ino], seed: u64) -> Workload {
        let rng = SimRng::new(seed ^ (0x9e4e + worker.n as u64) << 20);
        Workload { worker, dirs: dirs.to_vec(), rng, made: 0, waits_since: Rc::default(), newest: Rc::default() }
    }

    /// Lets another task see whether this client waits.
    pub fn waits_since(&self) -> WaitsSince {
        self.waits_since.clone()
    }

    /// Works until it has all its directories for itself, and takes [`CONTESTED`] without a round trip. The newest
    /// inode is then that lock, which the partition has not received.
    pub async fn burst(&mut self) -> Result<NewestInode, String> {
        for dir in self.dirs.clone() {
            for _ in 0..BURST_MAX {
                let began = Instant::now();
                self.publish(dir, dir).await;
                if began.elapsed().is_zero() {
                    break;
                }
            }
        }
        for _ in 0..QUICK_STEPS {
            self.step().await?;
            pause_ms(self.rng.below(QUICK_MS)).await;
        }
        let began = Instant::now();
        let ino = created(self.worker.write(self.lock(self.dirs[0], CONTESTED)).await)?;
        self.newest.set(Some(ino));
        if began.elapsed().is_zero() {
            Ok(self.newest.clone())
        } else {
            Err("a burst of changes was not delegated".into())
        }
    }

    /// Begins after `delay_ms`, and works until about `end`, or longer if it is held up.
    pub async fn run(&mut self, world: &World, delay_ms: u64, end: Instant) -> Result<(), String> {
        let me = Who::Client(self.worker.n);
        pause_ms(delay_ms).await;
        world.net.paused.running(me).await;
        self.write(self.lock(self.dirs[0], CONTESTED)).await;
        for step in 0..QUICK_STEPS + SPREAD_STEPS {
            let left_ms = end.saturating_duration_since(Instant::now()).as_millis() as u64;
            let spread_ms = if step < QUICK_STEPS { 0 } else { 2 * left_ms / (QUICK_STEPS + SPREAD_STEPS + 1 - step) };
            pause_ms(self.rng.below(QUICK_MS + spread_ms)).await;
            world.net.paused.running(me).await;
            self.step().await?;
        }
        Ok(())
    }

    async fn write(&mut self, write: Write) {
        let began = Instant::now();
        self.waits_since.set(Some(began));
        // The reply is in the history.
        if let Ok(WriteReply::Created { attr, .. }) = self.worker.write(write).await
            && began.elapsed().is_zero()
        {
            self.newest.set(Some(attr.ino));
        }
        self.waits_since.set(None);
    }

    /// O_EXCL or mkdir.
    fn lock(&self, dir: Ino, text: &str) -> Write {
        create(dir, text, if self.rng.below(2) == 0 { NewNode::File } else { NewNode::Directory })
    }

    /// Makes a file with a name that no client has used.
    async fn make(&mut self, dir: Ino) -> String {
        self.made += 1;
        let text = format!("of{}-{}", self.worker.n, self.made);
        self.write(create(dir, &text, NewNode::File)).await;
        text
    }

    /// Makes a file, and renames it over this client's last one.
    async fn publish(&mut self, from: Ino, to: Ino) {
        let (new, state) = (self.make(from).await, format!("state{}", self.worker.n));
        self.write(rename((from, &new), (to, &state), RenameMode::Replace)).await;
    }

    async fn step(&mut self) -> Result<(), String> {
        let [dir, other] = [(); 2].map(|()| self.dirs[self.rng.below(self.dirs.len() as u64) as usize]);
        let (lock, job) = (format!("lock{}", self.rng.below(LOCKS)), format!("job{}", self.rng.below(JOBS)));
        match self.rng.below(12) {
            0..=3 => self.write(self.lock(dir, &lock)).await,
            4..=5 => {
                let taken = format!("{job}-of{}", self.worker.n);
                self.write(rename((dir, &job), (dir, &taken), RenameMode::Replace)).await;
            }
            6..=7 => self.publish(dir, other).await,
            8 => drop(self.make(dir).await),
            9 => {
                let (kept, text) = (self.newest.get(), self.make(dir).await);
                self.newest.set(kept);
                self.write(unlink(dir, &text, false)).await;
            }
            10 => drop(self.worker.lookup(dir, &lock).await?),
            _ => drop(self.worker.list(dir).await?),
        }
        Ok(())
    }
}

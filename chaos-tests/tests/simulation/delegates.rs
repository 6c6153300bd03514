//! Clients with delegations that fight for the directories of shared trees. Their names must be linearizable like those
//! of other clients. Like a kernel they know an inode only when they have found it by its name: the partition may not
//! have received what another one has made.

use crate::sim::{
    env::{SimRng, pause_ms},
    lock,
    nodes::Who,
    volume::NODES,
    work::{SimClient, create, rename, unlink},
    world::{NothingOpen, World},
};
use fusefs_data_path::{
    Replay, WriteBehindRecords,
    journal::{FILE_BYTES_MIN, FILES_MIN, Journal, JournalError, JournalSettings, Storage},
};
use fusefs_fuse_client::{
    Meta,
    delegations::{DelegationPace, DelegationParts, Delegations},
    meta::Settle,
};
use fusefs_meta_client::MetaClient;
use fusefs_types::{
    Ino, MountId, SessionId, limits,
    ops::{NewNode, RenameMode, WriteReply},
};
use std::{
    io,
    sync::{Arc, Mutex},
};

/// Names of directories, and of files.
const DIRS: [&str; 2] = ["a", "b"];
const FILES: [&str; 3] = ["x", "y", "z"];
/// Longest way down from a directory that stays. Below the second step clients acknowledge mkdir locally, too.
const DEPTH: u64 = 3;
/// Most operations in a row in one directory, and the longest rest behind them.
const ROW: u64 = 6;
const REST_MS: u64 = 900;
/// How long a client that is cut off stays so: longer than it trusts its shadow.
const CUT_OFF_MS: u64 = 2 * limits::SHADOW_TRUST_MS;
/// Time between two of its queries.
const ASK_MS: u64 = 700;

/// Batches for which a client has learned that the partition has other results. Times differ when a clock jumps. What
/// is lost is an error of the last fsync besides.
pub const OTHERWISE: &str = "batches that were answered otherwise";

/// A file of a journal.
struct MemoryFile(Mutex<Vec<u8>>);

impl Storage for MemoryFile {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        io::Read::read(&mut lock(&self.0).get(at as usize..).unwrap_or_default(), buffer)
    }
    fn write_at(&self, parts: &[&[u8]], at: u64) -> io::Result<()> {
        io::Write::write_all(&mut lock(&self.0).get_mut(at as usize..).unwrap_or_default(), &parts.concat())
    }
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
    fn size(&self) -> io::Result<u64> {
        Ok(lock(&self.0).len() as u64)
    }
    fn clear(&self) -> io::Result<()> {
        lock(&self.0).clear();
        Ok(())
    }
}

/// An empty journal. No data path frees its records: it has room for all of a seed.
fn journal(session: SessionId) -> Result<WriteBehindRecords, JournalError> {
    let file = |_| Box::new(MemoryFile(Mutex::new(vec![0; FILE_BYTES_MIN as usize]))) as Box<dyn Storage>;
    let files: Vec<Box<dyn Storage>> = (0..FILES_MIN).map(file).collect();
    Journal::format_storage(&files.iter().map(|file| &**file).collect::<Vec<_>>(), MountId(session.0), 1)?;
    let journal = Journal::open_storage(files)?;
    journal.begin_incarnation(1)?;
    Ok(WriteBehindRecords::of(&mut Replay::read(JournalSettings::new(journal), session)?))
}

/// Opens the session of a mount with delegations.
pub async fn mount(world: &World, n: usize) -> Result<(Arc<MetaClient>, Arc<dyn Meta>), String> {
    // A seed has few operations, and all of them are to meet delegations.
    mount_with(world, n, |parts| Delegations::with_pace(parts, DelegationPace { burst: 0, idle_ms: 60_000 })).await
}

/// The same with delegations that `start` makes.
pub async fn mount_with(
    world: &World,
    n: usize,
    start: impl FnOnce(DelegationParts) -> Delegations,
) -> Result<(Arc<MetaClient>, Arc<dyn Meta>), String> {
    let (client, clock) = world.connect(n).await?;
    let grant = client.grant();
    let meta = Arc::new(start(DelegationParts {
        meta: client.clone(),
        records: journal(grant.session).map_err(|e| e.to_string())?,
        clock,
        session: grant.session,
        token: grant.token,
        volume: grant.volume.id,
        hash_key: grant.volume.hash_key,
        open: Vec::new(),
        asks: true,
        memory: 96 << 20,
        problems: None,
    }));
    meta.set_listener(Arc::new(NothingOpen));
    let net = world.net.clone();
    meta.on_loss(Arc::new(move |_| net.counts.add(OTHERWISE)));
    Ok((client, meta))
}

/// Works in so many directories, one after the other.
pub async fn run(mut worker: SimClient, rng: Arc<SimRng>, rows: u64) -> Result<SimClient, String> {
    let mut before = worker.base();
    for _ in 0..rows {
        let dir = descend(&mut worker, &rng).await?;
        for _ in 0..=rng.below(ROW) {
            step(&mut worker, &rng, dir, before).await?;
            pause_ms(rng.below(30)).await;
        }
        before = dir;
        pause_ms(rng.below(REST_MS)).await;
    }
    Ok(worker)
}

fn pick(rng: &SimRng, names: &[&'static str]) -> &'static str {
    rng.pick(names).unwrap_or_default()
}

/// Goes down some way, as `mkdir -p` does.
async fn descend(worker: &mut SimClient, rng: &SimRng) -> Result<Ino, String> {
    let mut dir = worker.base();
    for _ in 0..=rng.below(DEPTH) {
        // Mostly the same way as the others.
        let text = DIRS[usize::from(rng.below(4) == 0)];
        dir = match worker.lookup(dir, text).await? {
            Some(found) => found,
            None => match worker.write(create(dir, text, NewNode::Directory)).await {
                Ok(WriteReply::Created { attr, .. }) => attr.ino,
                _ => break,
            },
        };
    }
    Ok(dir)
}

/// One operation in a directory; the search judges it. `other`: the client has worked there before.
async fn step(worker: &mut SimClient, rng: &SimRng, dir: Ino, other: Ino) -> Result<(), String> {
    let (x, y, a, b) = (pick(rng, &FILES), pick(rng, &FILES), pick(rng, &DIRS), pick(rng, &DIRS));
    let write = match rng.below(20) {
        0..=5 => create(dir, x, NewNode::File),
        6..=7 => create(dir, a, NewNode::Directory),
        8..=10 => unlink(dir, x, false),
        11 => unlink(dir, a, true),
        12..=13 => rename((dir, x), (dir, y), RenameMode::Replace),
        14 => rename((other, x), (dir, y), RenameMode::Replace),
        15 => rename((dir, a), (dir, b), RenameMode::Replace),
        16 => rename((dir, a), (other, b), RenameMode::Replace),
        17..=18 => return worker.lookup(dir, x).await.map(drop),
        _ => return worker.list(dir).await.map(drop),
    };
    let _ = worker.write(write).await;
    Ok(())
}

/// A client has a directory for itself and nothing pending, and is cut off from all metanodes. Another one waits
/// for the directory, and removes a name there. The first one asks for the name all the time.
pub async fn cut_off(world: &World, first: &mut SimClient, second: &mut SimClient) -> Result<(), String> {
    let (base, text) = (first.base(), "lonely");
    let Ok(WriteReply::Created { attr, .. }) = first.write(create(base, text, NewNode::Directory)).await else {
        return Err("the first mkdir has failed".into());
    };
    let dir = attr.ino;
    first.write(create(dir, FILES[0], NewNode::File)).await.map_err(|e| format!("the first create: {e:?}"))?;
    first.meta.settle(None, Settle::Sync).await.map_err(|e| format!("the first fsync: {e:?}"))?;
    for node in (0..NODES).map(Who::Node) {
        world.net.cut(Who::Client(first.n), node);
        world.net.cut(node, Who::Client(first.n));
    }
    let heals = async {
        pause_ms(CUT_OFF_MS).await;
        world.net.heal();
    };
    let asks = async {
        for _ in 0..CUT_OFF_MS / ASK_MS {
            if first.lookup(dir, FILES[0]).await?.is_none() {
                break;
            }
            pause_ms(ASK_MS).await;
        }
        Ok(())
    };
    let ((), asked, _) = tokio::join!(biased; heals, asks, second.write(unlink(dir, FILES[0], false)));
    asked
}

//! What operations cost, in counts and never in times: RPCs, raft proposals and fsyncs per operation, objects stored,
//! and what a walk keeps in memory. Servers run inside the test process, on a real disk, behind real sockets.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use fusefs_chaos_tests::stack::scratch;
use fusefs_data_path::{
    DataSettings, DiskCacheSettings, Replay,
    journal::{FILE_BYTES_MIN, FILES_MIN, Journal, JournalSettings, create_files},
    object::MemoryStore,
};
use fusefs_fuse_client::{
    ClientSettings, Vfs, VfsSettings,
    session::{Attach, connect, open_session},
    vfs::{AtimePolicy, Change, Lookup, Request, VfsParts, handle::OpenTable},
};
use fusefs_local_cluster::{ClusterDir, InprocCluster, Shape, SystemClock, SystemRng, Tuning};
use fusefs_meta_client::{Components, GrpcTransport, MasterClient, MetaClient, MetaSettings};
use fusefs_mount_host::point::MountSettings;
use fusefs_types::{
    Incarnation, Ino, MountId, SessionId, StoreId, Time, Token,
    auth::ClusterToken,
    cluster::{MasterCall, MasterReply, StoreKind, StoreRecord, VolumeSpec},
    ops::{RenameMode, SetTime},
};
use fusefs_wire::framed::CallCounts;
use futures::{StreamExt, TryStreamExt, stream};
use nix::sys::resource::{UsageWho, getrusage};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

const READY: Duration = Duration::from_secs(60);
/// Longer than the test: what is cached stays valid, so that every RPC is one that the operation needs.
const VALIDITY: Duration = Duration::from_secs(600);
const VOLUME: &str = "costs";

/// The tests measure the process they share.
static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// A running cluster with one volume and one client without a kernel mount.
struct Rig {
    cluster: InprocCluster,
    dir: ClusterDir,
    meta: Arc<MetaClient>,
    vfs: Arc<Vfs>,
    root: Ino,
    unique: AtomicU64,
    _tmp: tempfile::TempDir,
}

impl Rig {
    async fn start(metanodes: usize, replicas: u32, cache_inodes: usize) -> Result<Rig> {
        let tmp = scratch()?;
        let dir = ClusterDir::open(&tmp.path().join("cluster"), Shape { masters: 1, metanodes })?;
        let cluster = InprocCluster::start(&dir, &Tuning::default()).await?;
        create_volume(&dir, replicas).await?;
        let (meta, vfs) = connect(&client(&dir, cache_inodes)?, components()).await?;
        let root = meta.grant().root;
        Ok(Rig { cluster, dir, meta, vfs, root, unique: AtomicU64::new(2), _tmp: tmp })
    }

    /// The same with another client, which has a journal, as that of a mount has.
    async fn with_journal(self) -> Result<Rig> {
        let (mount, incarnation) = (MountId(7), Incarnation(1));
        let attach = Attach { mount, session: SessionId(0), token: Token { attach: 0, incarnation } };
        let meta = open_session(&client(&self.dir, 1 << 16)?, components(), attach).await?;
        let (session, root) = (meta.grant().session, meta.grant().root);
        let files = create_files(self.dir.root(), FILES_MIN, FILE_BYTES_MIN)?;
        Journal::format(&files, mount, 1)?;
        let journal = Journal::open(files)?;
        journal.begin_incarnation(1)?;
        let parts = VfsParts {
            settings: VfsSettings {
                attr_validity: VALIDITY,
                atime: AtimePolicy::Never,
                ..VfsSettings::new(mount, root)
            },
            meta: meta.clone(),
            store: MemoryStore::new(),
            data: DataSettings::default(),
            clock: components().clock,
            session,
            incarnation,
            open: OpenTable::default(),
            journal: Some(Replay::read(JournalSettings::new(journal), session)?),
        };
        self.meta.close(0).await.map_err(|r| anyhow::anyhow!("{}", r.message))?;
        Ok(Rig { meta, vfs: Arc::new(Vfs::new(parts)), ..self })
    }

    async fn stop(self) -> Result<()> {
        let end = self.vfs.data().shutdown(READY).await;
        ensure!(end.unflushed == 0, "{} bytes stayed dirty", end.unflushed);
        self.meta.close(end.leftovers).await.map_err(|r| anyhow::anyhow!("{}", r.message))?;
        self.cluster.stop().await;
        Ok(())
    }

    fn request(&self) -> Request {
        Request::new(self.unique.fetch_add(2, Ordering::Relaxed), 0, 0)
    }

    async fn mkdir(&self, parent: Ino, name: &str) -> Result<Ino> {
        let rq = self.request();
        let entry = self.vfs.mkdir(&rq, parent, Bytes::from(name.to_owned()), 0o755).await?;
        self.vfs.replied(&rq);
        Ok(entry.attr.ino)
    }

    /// open(O_CREAT | O_EXCL), write, close.
    async fn create(&self, parent: Ino, name: &str, data: &[u8]) -> Result<Ino> {
        let flags = libc::O_CREAT | libc::O_EXCL | libc::O_WRONLY;
        let rq = self.request();
        let (entry, opened) = self.vfs.create(&rq, parent, Bytes::from(name.to_owned()), 0o644, flags).await?;
        self.vfs.replied(&rq);
        let ino = entry.attr.ino;
        if !data.is_empty() {
            self.vfs.write(&self.request(), ino, opened.fh, 0, Bytes::copy_from_slice(data), flags).await?;
        }
        self.vfs.flush(&self.request(), ino).await?;
        self.vfs.release(&self.request(), ino, opened.fh).await;
        Ok(ino)
    }

    /// What `tar x` does for a file when root runs it: owner, mode and times are set before the file is closed.
    async fn extract(&self, parent: Ino, name: String, data: &[u8]) -> Result<()> {
        let flags = libc::O_CREAT | libc::O_EXCL | libc::O_WRONLY;
        let rq = self.request();
        let (entry, opened) = self.vfs.create(&rq, parent, name.into(), 0o600, flags).await?;
        self.vfs.replied(&rq);
        let ino = entry.attr.ino;
        self.vfs.write(&self.request(), ino, opened.fh, 0, Bytes::copy_from_slice(data), flags).await?;
        let times = Change { mtime: Some(SetTime::At(Time(5))), ..Change::default() };
        let owner = Change { uid: Some(1000), gid: Some(1000), ..Change::default() };
        for change in [times, owner, Change { mode: Some(0o644), ..Change::default() }] {
            let rq = self.request();
            self.vfs.setattr(&rq, ino, change).await?;
            self.vfs.replied(&rq);
        }
        self.vfs.flush(&self.request(), ino).await?;
        self.vfs.release(&self.request(), ino, opened.fh).await;
        Ok(())
    }

    async fn lookup(&self, parent: Ino, name: Bytes) -> Result<Ino> {
        match self.vfs.lookup(&self.request(), parent, name.clone()).await? {
            Lookup::Found(entry) => Ok(entry.attr.ino),
            Lookup::Absent(_) => bail!("{name:?} is gone"),
        }
    }

    /// Counters now.
    fn counts(&self) -> Counts {
        let mut rpcs = self.meta.counters().snapshot();
        rpcs.remove("master"); // lease and map, in the background
        let mut out =
            Counts { rpcs, puts: self.vfs.data().write_stats().puts.load(Ordering::Relaxed), ..Counts::default() };
        for (i, node) in self.cluster.nodes().enumerate() {
            let log = node.host().log_stats();
            out.fsyncs.push(log.fsyncs);
            out.log_bytes += log.bytes;
            for group in node.host().groups() {
                let (stats, status) = (group.stats(), group.status());
                out.proposals += stats.proposals;
                out.entries += stats.entries;
                if status.is_leader {
                    out.reign.insert(group.spec().group.0, (i, status.term));
                    out.operations += group.read(|m| m.partition().map_or(0, |p| p.usage().operations));
                }
            }
        }
        out
    }

    /// What the partitions keep now.
    fn state(&self) -> Result<State> {
        let mut out = State::default();
        for group in self.cluster.nodes().flat_map(|node| node.host().groups()).filter(|g| g.status().is_leader) {
            group.read(|m| -> Result<()> {
                let (p, mut checkpoint) = (m.partition()?, Vec::<u8>::new());
                p.write_to(&mut checkpoint)?;
                out.memory += p.memory() as f64;
                out.checkpoint += checkpoint.len() as f64;
                out.orphans += p.usage().orphans;
                out.in_trash += p.names_in_trash();
                out.replies += p.replies();
                Ok(())
            })?;
        }
        Ok(out)
    }

    /// Files in the `dir` store, the marker included.
    fn objects(&self) -> Result<usize> {
        let (mut dirs, mut n) = (vec![self.dir.objects_dir()], 0);
        while let Some(dir) = dirs.pop() {
            for entry in std::fs::read_dir(dir)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() { dirs.push(entry.path()) } else { n += 1 }
            }
        }
        Ok(n)
    }
}

fn components() -> Components {
    Components { transport: Arc::new(GrpcTransport::new()), clock: Arc::new(SystemClock), rng: Arc::new(SystemRng) }
}

/// Settings of a client without a kernel mount.
fn client(dir: &ClusterDir, cache_inodes: usize) -> Result<ClientSettings> {
    let mut mount = MountSettings::new("unused", "costs");
    // Access times are sent once a minute, and would be in some of the counts.
    mount.flags.noatime = true;
    Ok(ClientSettings {
        masters: dir.master_addrs(),
        credential: ClusterToken::new(&std::fs::read(dir.token_file())?).context("token")?.credential().into(),
        volume: VOLUME.into(),
        attach: 0,
        name: "costs".into(),
        mount,
        validity: VALIDITY,
        cache_inodes,
        delegation_bytes: 0,
        data: fusefs_data_path::DataSettings::default(),
        flush_timeout: READY,
    })
}

/// A client of the masters that may make every call.
fn masters(dir: &ClusterDir) -> Result<MasterClient> {
    let Components { transport, rng, .. } = components();
    let credential = ClusterToken::new(&std::fs::read(dir.token_file())?).context("token")?.credential();
    Ok(MasterClient::new(MetaSettings::new(dir.master_addrs(), credential), transport, rng))
}

/// Repeats a call until it succeeds: a new cluster refuses some. Metanodes register within their first second.
async fn insist(masters: &MasterClient, call: MasterCall) -> Result<MasterReply> {
    let end = tokio::time::Instant::now() + READY;
    let mut every = tokio::time::interval(Duration::from_millis(200));
    loop {
        every.tick().await;
        match masters.call_within(call.clone(), READY).await {
            Ok(reply) => return Ok(reply),
            Err(r) if tokio::time::Instant::now() > end => bail!("{call:?}: {}", r.message),
            Err(_) => {}
        }
    }
}

async fn create_volume(dir: &ClusterDir, replicas: u32) -> Result<()> {
    let masters = masters(dir)?;
    std::fs::create_dir_all(dir.objects_dir())?;
    let store = StoreRecord {
        id: StoreId(0),
        name: "local".into(),
        kind: StoreKind::Dir,
        endpoint: dir.objects_dir().display().to_string(),
        region: String::new(),
        bucket: String::new(),
        prefix: String::new(),
        path_style: true,
        credential: String::new(),
        probe: Vec::new(),
    };
    let added = masters.call_within(MasterCall::AddStore(store), READY).await;
    added.map_err(|r| anyhow::anyhow!("adding the store: {}", r.message))?;
    let spec = VolumeSpec {
        name: VOLUME.into(),
        store: "local".into(),
        capacity: 0,
        inodes: 0,
        partitions: 0,
        replicas,
        labels: Vec::new(),
    };
    match insist(&masters, MasterCall::CreateVolume(spec)).await? {
        MasterReply::Volume(_) => Ok(()),
        other => bail!("unexpected answer {other:?}"),
    }
}

/// Counters at one moment, or what was added between two.
#[derive(Clone, Debug, Default)]
struct Counts {
    /// Client RPCs to metanodes, by name.
    rpcs: BTreeMap<&'static str, u64>,
    /// Commands proposed, all partitions.
    proposals: u64,
    /// Client operations committed and applied, all partitions.
    operations: u64,
    /// Raft entries that carried them.
    entries: u64,
    /// fdatasync calls of the log, by metanode.
    fsyncs: Vec<u64>,
    /// Bytes written to the logs of all metanodes.
    log_bytes: u64,
    /// Objects stored.
    puts: u64,
    /// Leader and term of each partition.
    reign: BTreeMap<u64, (usize, u64)>,
}

impl Counts {
    fn since(&self, before: &Counts) -> Counts {
        let mut out = self.clone();
        for (name, n) in &mut out.rpcs {
            *n -= before.rpcs.get(name).copied().unwrap_or_default();
        }
        out.rpcs.retain(|_, n| *n > 0);
        out.proposals -= before.proposals;
        out.operations = out.operations.saturating_sub(before.operations); // less only after a change of leader
        out.entries -= before.entries;
        out.log_bytes -= before.log_bytes;
        out.puts -= before.puts;
        for (n, b) in out.fsyncs.iter_mut().zip(&before.fsyncs) {
            *n -= b;
        }
        out
    }
    /// Without closes: the client reports them together, once a second, however many there were.
    fn total(&self) -> u64 {
        self.rpcs.iter().filter(|(name, _)| **name != "close").map(|(_, n)| n).sum()
    }
}

/// What the leaders of all partitions keep.
#[derive(Clone, Copy, Debug, Default)]
struct State {
    /// Bytes, as metanodes estimate them.
    memory: f64,
    /// Bytes of checkpoints.
    checkpoint: f64,
    /// Files without a name that wait to be freed.
    orphans: u64,
    /// Names that the trash keeps.
    in_trash: u64,
    /// Stored replies, which go when the client has been idle for some seconds.
    replies: u64,
}

impl State {
    /// Nothing waits to be freed or to be forgotten.
    fn rests(&self) -> bool {
        const REPLIES: u64 = 10;
        self.orphans == 0 && self.replies <= REPLIES
    }
}

/// Operations that are counted one by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Op {
    Create,
    SmallFile,
    /// open, read, close of a small file whose bytes this mount has to ask for.
    SmallRead,
    Stat,
    SetAttr,
    Rename,
    Unlink,
}

impl Op {
    /// (RPCs, proposals) of one operation.
    fn costs(self) -> (u64, u64) {
        match self {
            Op::SmallFile => (2, 2),
            Op::SmallRead => (1, 0),
            Op::Stat => (0, 0),
            Op::Create | Op::SetAttr | Op::Rename | Op::Unlink => (1, 1),
        }
    }

    /// Makes what the operation needs.
    async fn prepare(self, rig: &Rig, dir: Ino, name: &str) -> Result<Ino> {
        match self {
            Op::Create | Op::SmallFile => Ok(dir),
            Op::SmallRead => rig.create(dir, name, &[7; 1024]).await,
            Op::Stat | Op::SetAttr | Op::Rename | Op::Unlink => rig.create(dir, name, b"").await,
        }
    }

    async fn run(self, rig: &Rig, dir: Ino, name: &str, ino: Ino) -> Result<()> {
        let (rq, bytes) = (rig.request(), Bytes::from(name.to_owned()));
        match self {
            Op::Create => drop(rig.create(dir, name, b"").await?),
            Op::SmallFile => drop(rig.create(dir, name, &[7; 1024]).await?),
            Op::SmallRead => {
                let fh = rig.vfs.open(&rq, ino, libc::O_RDONLY).await?.fh;
                let bytes = rig.vfs.read(&rig.request(), ino, fh, 0, 4096).await?;
                ensure!(bytes.len() == 1024 && bytes.iter().all(|b| *b == 7), "wrong bytes");
                rig.vfs.release(&rig.request(), ino, fh).await;
            }
            Op::Stat => {
                ensure!(rig.lookup(dir, bytes).await? == ino);
                rig.vfs.getattr(&rq, ino).await?;
            }
            Op::SetAttr => {
                let (attr, _) = rig.vfs.setattr(&rq, ino, Change { mode: Some(0o600), ..Change::default() }).await?;
                ensure!(attr.mode & 0o777 == 0o600);
            }
            Op::Rename => {
                let to = Bytes::from(format!("{name}-renamed"));
                rig.vfs.rename(&rq, (dir, bytes), (dir, to), RenameMode::Replace).await?;
            }
            Op::Unlink => rig.vfs.unlink(&rq, dir, bytes).await?,
        }
        rig.vfs.replied(&rq);
        Ok(())
    }
}

/// Counts the costs of `n` operations in a new directory that nothing else uses. An election in between costs RPCs and
/// proposals that are not the operations': then it counts again.
async fn measure(rig: &Rig, op: Op, n: u64) -> Result<Counts> {
    for attempt in 0..5 {
        let dir = rig.mkdir(rig.root, &format!("{op:?}-{attempt}")).await?;
        rig.create(dir, "warm", b"").await?; // the session attaches to the partition here
        let mut inos = Vec::new();
        for i in 0..n {
            inos.push(op.prepare(rig, dir, &format!("f{i}")).await?);
        }
        let before = rig.counts();
        for (i, ino) in inos.into_iter().enumerate() {
            op.run(rig, dir, &format!("f{i}"), ino).await?;
        }
        let after = rig.counts();
        if before.reign == after.reign {
            return Ok(after.since(&before));
        }
        println!("{op:?}: a partition changed its leader; counting again");
    }
    bail!("{op:?}: no five rounds without an election")
}

fn row(what: &str, n: u64, c: &Counts) {
    println!(
        "{what:<22}{n:>6}{:>7}{:>11}{:>9}{:>9}{:>6}   {:?}  {:?}",
        c.total(),
        c.proposals,
        c.operations,
        c.entries,
        c.puts,
        c.fsyncs,
        c.rpcs
    );
}

/// `tasks` tasks create `each` files in one directory; returns the counts and the leader's index.
async fn in_parallel(rig: &Arc<Rig>, tasks: u64, each: u64) -> Result<(Counts, usize)> {
    for attempt in 0..5 {
        let dir = rig.mkdir(rig.root, &format!("parallel-{attempt}")).await?;
        rig.create(dir, "warm", b"").await?;
        let before = rig.counts();
        let mut running = tokio::task::JoinSet::new();
        for t in 0..tasks {
            let rig = rig.clone();
            running.spawn(async move {
                for i in 0..each {
                    rig.create(dir, &format!("t{t}-{i}"), b"").await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(done) = running.join_next().await {
            done??;
        }
        let after = rig.counts();
        let Some((leader, _)) = leader_of(rig, dir, &after) else { continue };
        if before.reign == after.reign {
            return Ok((after.since(&before), leader));
        }
        println!("parallel creates: a partition changed its leader; counting again");
    }
    bail!("no five rounds without an election")
}

/// Leader of the partition that owns an inode.
fn leader_of(rig: &Rig, ino: Ino, counts: &Counts) -> Option<(usize, u64)> {
    let map = rig.meta.map();
    let owner = map.partitions.iter().find(|p| p.ranges.iter().any(|r| r.contains(ino.into())))?;
    counts.reign.get(&owner.id.0).copied()
}

/// Checks: PROTOCOL 21.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_create_is_one_rpc_and_one_commit_and_parallel_creates_share_fsyncs() -> Result<()> {
    const EACH: u64 = 20;
    const TASKS: u64 = 8;
    const FILES_PER_TASK: u64 = 50;
    const REPLICAS: u64 = 3;
    /// What the groups write down for themselves meanwhile, or have begun to.
    const OTHER_FSYNCS: u64 = 15;
    /// Reports of closes that left before the counting began, and arrive after that: one for each partition.
    const UNDER_WAY: u64 = fusefs_types::limits::PARTITIONS_DEFAULT as u64;
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Arc::new(Rig::start(3, REPLICAS as u32, 1 << 16).await?);
    let objects = rig.objects()?;
    println!(
        "{:<22}{:>6}{:>7}{:>11}{:>9}{:>9}{:>6}   fsyncs by metanode, RPCs by name",
        "operation", "n", "RPCs", "proposals", "commits", "entries", "PUTs"
    );
    let mut results = Vec::new();
    for op in [Op::Create, Op::SmallFile, Op::SmallRead, Op::Stat, Op::SetAttr, Op::Rename] {
        let counts = measure(&rig, op, EACH).await?;
        row(&format!("{op:?}"), EACH, &counts);
        results.push((op, counts));
    }
    let creates = TASKS * FILES_PER_TASK;
    let before = CallCounts::now();
    let (parallel, leader) = in_parallel(&rig, TASKS, FILES_PER_TASK).await?;
    let calls = CallCounts::now().since(before);
    row("Create, 8 in parallel", creates, &parallel);
    println!("without HTTP, mount and metanodes together: {calls:?}");
    assert!(calls.calls >= creates, "{creates} creates, and raft, took {} calls without HTTP", calls.calls);
    assert!(calls.connections <= REPLICAS, "{} new connections: at most one to each metanode", calls.connections);
    let fsyncs = parallel.fsyncs[leader];
    println!("leader: metanode {leader}, {fsyncs} fsyncs for {creates} creates");
    // Unlinks come last, because the leader frees the files later.
    let unlink = measure(&rig, Op::Unlink, EACH).await?;
    row("Unlink", EACH, &unlink);
    for (op, counts) in results {
        let (rpcs, proposals) = op.costs();
        // A lookup takes a lease on the directory's names, which a slow run has to renew.
        let leases = counts.rpcs.get("lookup").copied().filter(|n| op == Op::Stat && *n <= EACH / 4).unwrap_or(0);
        assert_eq!(counts.total(), rpcs * EACH + leases, "RPCs of {EACH} x {op:?}");
        // A report of closes may bring acknowledgements, which are logged.
        let (wanted, reports) = (proposals * EACH, counts.rpcs.get("close").copied().unwrap_or_default());
        let (proposed, allowed) = (counts.proposals, wanted..=wanted + reports + UNDER_WAY);
        assert!(allowed.contains(&proposed), "{proposed} proposals of {EACH} x {op:?}");
        assert_eq!(counts.operations, wanted, "commits of {EACH} x {op:?}");
        let (synced, most) = (counts.fsyncs.iter().sum::<u64>(), REPLICAS * counts.entries + OTHER_FSYNCS);
        assert!(synced <= most, "{synced} fsyncs on all metanodes of {EACH} x {op:?}, at most {most}");
        assert_eq!(counts.puts, 0, "objects stored by {op:?}");
    }
    assert_eq!(unlink.total(), EACH, "RPCs of {EACH} unlinks");
    assert_eq!(unlink.operations, EACH, "commits of {EACH} unlinks");
    // Proposals may be more: the leader may free the first orphans while the last files are unlinked.
    assert!(unlink.proposals >= EACH, "{} proposals of {EACH} unlinks", unlink.proposals);
    assert_eq!(unlink.puts, 0, "objects stored by unlinks");
    assert_eq!(parallel.total(), creates, "RPCs of the parallel creates");
    let reports = parallel.rpcs.get("close").copied().unwrap_or_default();
    let (proposed, allowed) = (parallel.proposals, creates..=creates + reports + UNDER_WAY);
    assert!(allowed.contains(&proposed), "{proposed} proposals of the parallel creates");
    assert!(fsyncs < creates, "{fsyncs} fsyncs for {creates} creates: none were shared");
    assert_eq!(rig.objects()?, objects, "objects in the store");
    Arc::into_inner(rig).context("a task still runs")?.stop().await
}

/// How often the threads of this process have gone to sleep: each time one had to be woken.
fn wake_ups() -> Result<u64> {
    Ok(u64::try_from(getrusage(UsageWho::RUSAGE_SELF)?.voluntary_context_switches())?)
}

/// Mount and three metanodes together. Timers add to some of the creates, the more the busier the machine is: so the
/// bounds are for the cheapest tenth.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_create_is_three_calls_and_wakes_few_threads() -> Result<()> {
    const CREATES: usize = 200;
    const WAKE_UPS_MAX: u64 = 40;
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Rig::start(3, 3, 1 << 16).await?;
    let dir = rig.mkdir(rig.root, "d").await?;
    let (mut calls, mut woken) = (Vec::new(), Vec::new());
    for n in 0..CREATES {
        let before = (CallCounts::now(), wake_ups()?);
        rig.create(dir, &n.to_string(), b"").await?;
        calls.push(CallCounts::now().since(before.0).calls);
        woken.push(wake_ups()? - before.1);
    }
    calls.sort_unstable();
    woken.sort_unstable();
    println!("a create, median: {} calls, {} threads woken", calls[CREATES / 2], woken[CREATES / 2]);
    ensure!(
        calls[CREATES / 2] > 0 && calls[CREATES / 10] <= 3,
        "one of the mount, and one to each follower: {calls:?}"
    );
    ensure!(woken[CREATES / 10] <= WAKE_UPS_MAX, "{woken:?}");
    rig.stop().await
}

/// Extracts small files. Returns the costs, and the number of files: none if a partition has changed its leader.
async fn extract(rig: &Rig, round: u64) -> Result<Option<(Counts, u64)>> {
    const FILES: u64 = 20;
    let dir = rig.mkdir(rig.root, &format!("tar-{round}")).await?;
    rig.create(dir, "warm", b"").await?;
    let before = rig.counts();
    for i in 0..FILES {
        rig.extract(dir, format!("f{i}"), &[7; 1024]).await?;
    }
    let after = rig.counts();
    Ok((before.reign == after.reign).then(|| (after.since(&before), FILES)))
}

/// The attributes of a small file go with its bytes.
/// Checks: SEMANTICS deferred-attributes.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_tar_is_two_rpcs_a_file() -> Result<()> {
    const ROUNDS: u64 = 20;
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Rig::start(3, 3, 1 << 16).await?;
    if let Some((alone, files)) = extract(&rig, ROUNDS).await? {
        row("tar x, no journal", files, &alone);
    }
    let rig = rig.with_journal().await?;
    for round in 0..ROUNDS {
        let Some((counts, files)) = extract(&rig, round).await? else { continue };
        row("tar x", files, &counts);
        // Each reply reports which features all replicas on the leader's node know. Followers know the last a moment
        // later. And on a busy machine a file may stay open for so long that its first attributes do not wait.
        if counts.total() == 2 * files {
            ensure!(counts.operations == 2 * files && counts.puts == 0, "{counts:?}");
            return rig.stop().await;
        }
    }
    bail!("in none of {ROUNDS} rounds a file was 2 RPCs")
}

/// Resident memory of this process in KiB, servers included.
fn rss_kib() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find(|l| l.starts_with("VmRSS:")).context("VmRSS")?;
    line.split_whitespace().nth(1).context("VmRSS")?.parse().context("VmRSS")
}

/// Largest caches seen during a walk.
#[derive(Debug, Default)]
struct Walked {
    files: u64,
    inodes: usize,
    dentries: usize,
    rss_kib: u64,
}

/// readdirplus of every directory, then a lookup and a stat of every name, like `find -type f -newer`.
async fn walk(rig: &Rig, limit: usize) -> Result<Walked> {
    let mut seen = Walked::default();
    let mut dirs = vec![rig.root];
    while let Some(dir) = dirs.pop() {
        let opened = rig.vfs.opendir(&rig.request(), dir, libc::O_RDONLY | libc::O_DIRECTORY).await?;
        let mut offset = 0;
        loop {
            let page = rig.vfs.readdir(&rig.request(), dir, opened.fh, offset, true).await?;
            if page.is_empty() {
                break;
            }
            for item in (0..page.len()).filter_map(|i| rig.vfs.dir_item(&page, i, true)) {
                offset = item.offset;
                if item.name == "." || item.name == ".." {
                    continue;
                }
                ensure!(rig.lookup(dir, item.name.clone()).await? == item.ino, "{:?}", item.name);
                match item.kind {
                    fusefs_types::FileKind::Directory => dirs.push(item.ino),
                    _ => seen.files += 1,
                }
                rig.vfs.getattr(&rig.request(), item.ino).await?;
            }
            let stats = rig.vfs.stats();
            ensure!(stats.inodes <= limit && stats.dentries <= limit, "more than {limit} entries cached: {stats:?}");
            (seen.inodes, seen.dentries) = (seen.inodes.max(stats.inodes), seen.dentries.max(stats.dentries));
            seen.rss_kib = seen.rss_kib.max(rss_kib()?);
        }
        rig.vfs.releasedir(dir, opened.fh);
    }
    Ok(seen)
}

/// The long form: `FUSEFS_WALK_FILES=1000000 cargo test -p fusefs-chaos-tests --test cluster walk -- --nocapture`.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "full: counts over thousands of operations"]
async fn a_walk_keeps_memory_bounded() -> Result<()> {
    const CACHE: usize = 2_000;
    const PER_DIR: u64 = 1_000;
    const AT_ONCE: usize = 64;
    let files: u64 = match std::env::var("FUSEFS_WALK_FILES") {
        Ok(n) => n.parse().context("FUSEFS_WALK_FILES")?,
        Err(_) => 20_000,
    };
    ensure!(files > 2 * CACHE as u64, "FUSEFS_WALK_FILES: a walk over {files} files fits into the cache");
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Arc::new(Rig::start(1, 1, CACHE).await?);
    for d in 0..files.div_ceil(PER_DIR) {
        let dir = rig.mkdir(rig.root, &format!("d{d}")).await?;
        let here = PER_DIR.min(files - d * PER_DIR);
        let one = |i| {
            let rig = &rig;
            async move { rig.create(dir, &format!("file-{i:06}"), b"").await }
        };
        stream::iter((0..here).map(one)).buffer_unordered(AT_ONCE).try_for_each(|_| async { Ok(()) }).await?;
    }
    let (before, rss_before) = (rig.vfs.stats(), rss_kib()?);
    let first = walk(&rig, CACHE).await?;
    let second = walk(&rig, CACHE).await?;
    let after = rig.vfs.stats();
    let (inodes, dentries) =
        (after.inodes_evicted - before.inodes_evicted, after.dentries_evicted - before.dentries_evicted);
    println!("walk over {files} files, twice, with a cache of {CACHE} entries");
    println!(
        "  cached at most:  {} inodes, {} names",
        second.inodes.max(first.inodes),
        second.dentries.max(first.dentries)
    );
    println!("  evicted:         {inodes} inodes, {dentries} names");
    println!(
        "  resident memory: {rss_before} KiB before (servers included), +{} KiB at most in the first walk, \
         +{} in the second",
        first.rss_kib.saturating_sub(rss_before),
        second.rss_kib.saturating_sub(rss_before)
    );
    ensure!(first.files == files && second.files == files, "saw {} and {} of {files}", first.files, second.files);
    let must = 2 * (files - CACHE as u64);
    ensure!(inodes >= must, "{inodes} inodes evicted, at least {must} had to be");
    ensure!(dentries > 0, "no names were evicted");
    Arc::into_inner(rig).context("a task still runs")?.stop().await
}

/// 5 MiB in bulk, then 700 records of 16 KiB that are synced one by one: more inline bytes than a gRPC message may
/// have.
/// Checks: SEMANTICS file-sizes.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_file_of_many_synced_records_is_read_by_another_client() -> Result<()> {
    use fusefs_fuse_client::vfs::{SEEK_DATA, SEEK_HOLE};
    const BULK: u64 = 5 << 20;
    const RECORD: u64 = 16 << 10;
    const SIZE: u64 = BULK + 700 * RECORD;
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Rig::start(1, 1, 1 << 10).await?;
    let flags = libc::O_CREAT | libc::O_RDWR;
    let (entry, opened) = rig.vfs.create(&rig.request(), rig.root, "log".into(), 0o644, flags).await?;
    let ino = entry.attr.ino;
    for at in (0..BULK).step_by(1 << 20) {
        rig.vfs.write(&rig.request(), ino, opened.fh, at, vec![1; 1 << 20].into(), flags).await?;
    }
    for at in (BULK..SIZE).step_by(RECORD as usize) {
        rig.vfs.write(&rig.request(), ino, opened.fh, at, vec![2; RECORD as usize].into(), flags).await?;
        rig.vfs.fsync(&rig.request(), ino).await?;
    }
    let (meta, vfs) = connect(&client(&rig.dir, 1 << 10)?, components()).await?;
    let fh = vfs.open(&rig.request(), ino, libc::O_RDONLY).await?.fh;
    let mut at = 0;
    while at < SIZE {
        let bytes = vfs.read(&rig.request(), ino, fh, at, 1 << 20).await?;
        ensure!(!bytes.is_empty(), "the file ends at {at} of {SIZE}");
        ensure!((at..).zip(&bytes).all(|(at, b)| *b == if at < BULK { 1 } else { 2 }), "wrong bytes behind {at}");
        at += bytes.len() as u64;
    }
    ensure!(vfs.lseek(&rig.request(), ino, 0, SEEK_DATA).await? == 0);
    ensure!(vfs.lseek(&rig.request(), ino, 0, SEEK_HOLE).await? == SIZE);
    vfs.release(&rig.request(), ino, fh).await;
    meta.close(0).await.map_err(|r| anyhow::anyhow!("{}", r.message))?;
    rig.vfs.release(&rig.request(), ino, opened.fh).await;
    rig.stop().await
}

/// Makes a file of ones. Returns its number.
async fn write_ones(rig: &Rig, name: &'static str, size: u64) -> Result<Ino> {
    let flags = libc::O_CREAT | libc::O_RDWR;
    let (entry, opened) = rig.vfs.create(&rig.request(), rig.root, name.into(), 0o644, flags).await?;
    let ino = entry.attr.ino;
    for at in (0..size).step_by(1 << 20) {
        rig.vfs.write(&rig.request(), ino, opened.fh, at, vec![1; 1 << 20].into(), flags).await?;
    }
    rig.vfs.flush(&rig.request(), ino).await?;
    rig.vfs.release(&rig.request(), ino, opened.fh).await;
    Ok(ino)
}

/// Reads a file of ones from its start to its end. Returns the requests to the store and to metanodes that it took.
async fn read_ones(rig: &Rig, meta: &MetaClient, vfs: &Vfs, ino: Ino, size: u64) -> Result<(u64, u64)> {
    let gets = || vfs.data().read_stats().gets.load(Ordering::Relaxed);
    let rpcs = || {
        let counts = meta.counters().snapshot();
        counts.iter().filter(|(name, _)| !["master", "close"].contains(name)).map(|(_, n)| n).sum::<u64>()
    };
    let before = (gets(), rpcs());
    let fh = vfs.open(&rig.request(), ino, libc::O_RDONLY).await?.fh;
    for at in (0..size).step_by(1 << 20) {
        let bytes = vfs.read_parts(&rig.request(), ino, fh, at, 1 << 20).await?;
        ensure!(bytes.len() == 1 << 20 && bytes.parts().all(|part| part.iter().all(|b| *b == 1)), "at {at}");
    }
    vfs.release(&rig.request(), ino, fh).await;
    Ok((gets() - before.0, rpcs() - before.1))
}

/// Reading back costs no request to the store; another client asks for whole objects once it is sure of what it needs.
/// Checks: SEMANTICS caches.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_file_that_was_written_here_is_read_without_the_store() -> Result<()> {
    const MIB: u64 = 64;
    const OBJECTS: u64 = MIB / 4;
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Rig::start(1, 1, 1 << 10).await?;
    let ino = write_ones(&rig, "big", MIB << 20).await?;
    let own = read_ones(&rig, &rig.meta, &rig.vfs, ino, MIB << 20).await?;
    let (meta, vfs) = connect(&client(&rig.dir, 1 << 10)?, components()).await?;
    let cold = read_ones(&rig, &meta, &vfs, ino, MIB << 20).await?;
    let warm = read_ones(&rig, &meta, &vfs, ino, MIB << 20).await?;
    println!("{MIB} MiB in {OBJECTS} objects: requests to the store and to metanodes");
    for (who, (gets, rpcs)) in [("who wrote it", own), ("another client", cold), ("the same again", warm)] {
        println!("  {who:<16}{gets:>4}{rpcs:>4}");
    }
    ensure!(own.0 == 0 && warm.0 == 0, "what was in memory was fetched");
    ensure!(cold.0 <= 3 * OBJECTS, "{} range reads of {OBJECTS} objects", cold.0);
    meta.close(0).await.map_err(|r| anyhow::anyhow!("{}", r.message))?;
    rig.stop().await
}

/// What `cp` does inside a partition: the copy has the objects of the original.
/// Checks: SEMANTICS copies.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_copied_file_is_not_stored_again() -> Result<()> {
    const MIB: u64 = 64;
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Rig::start(1, 1, 1 << 10).await?;
    let ino = write_ones(&rig, "big", MIB << 20).await?;
    let flags = libc::O_CREAT | libc::O_WRONLY;
    let (entry, opened) = rig.vfs.create(&rig.request(), rig.root, "copy".into(), 0o644, flags).await?;
    let copy = entry.attr.ino;
    let (before, objects) = (rig.counts(), rig.objects()?);
    let to = (copy, opened.fh, 0);
    let copied = rig.vfs.copy_file_range(&rig.request(), (ino, 0), to, MIB << 20).await?;
    rig.vfs.flush(&rig.request(), copy).await?;
    rig.vfs.release(&rig.request(), copy, opened.fh).await;
    let spent = rig.counts().since(&before);
    println!("a copy of {MIB} MiB: {:?}, {} PUTs", spent.rpcs, spent.puts);
    ensure!(u64::from(copied) == MIB << 20, "{copied} bytes copied");
    ensure!(spent.puts == 0 && rig.objects()? == objects, "the copy was stored");
    ensure!(spent.rpcs.get("copyrange") == Some(&1), "one command is enough for so few extents");
    read_ones(&rig, &rig.meta, &rig.vfs, copy, MIB << 20).await?;
    rig.stop().await
}

/// Waits until the partitions keep what they should.
async fn until(rig: &Rig, is_so: impl Fn(&State) -> bool) -> Result<State> {
    let end = tokio::time::Instant::now() + READY;
    let mut every = tokio::time::interval(Duration::from_millis(100));
    loop {
        every.tick().await;
        let state = rig.state()?;
        if is_so(&state) {
            return Ok(state);
        }
        ensure!(tokio::time::Instant::now() < end, "it stays so: {state:?}");
    }
}

/// Removes files one after the other, then waits until nothing is left to do. Returns what the first part has cost, and
/// what both have, and what is kept then.
async fn remove(rig: &Rig, dir: Ino, names: impl Iterator<Item = String>) -> Result<(Counts, Counts, State)> {
    let before = rig.counts();
    for name in names {
        let rq = rig.request();
        rig.vfs.unlink(&rq, dir, name.into()).await?;
        rig.vfs.replied(&rq);
    }
    let removed = rig.counts();
    let state = until(rig, State::rests).await?;
    Ok((removed.since(&before), rig.counts().since(&before), state))
}

/// The costs in `docs/design/metadata.md`.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "full: counts over thousands of operations"]
async fn a_trash_adds_no_commit_to_a_removal_and_few_bytes_to_what_it_keeps() -> Result<()> {
    const NAMES: u64 = 300;
    const AT_ONCE: usize = 64;
    /// What the partitions log for themselves meanwhile.
    const OTHER_ENTRIES: u64 = NAMES / 10;
    /// Bytes for each name that other entries and stored replies may add.
    const NOISE: u64 = 16;
    /// Bytes that a kept name may take more than it did in its directory: less than a second copy of the name.
    const RECORDS: f64 = 72.0;
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Rig::start(1, 1, 1 << 12).await?;
    let dir = rig.mkdir(rig.root, "dir").await?;
    // So long that a second copy in the log would be seen.
    let name = |which: &str, n: u64| format!("{which}-{n:060}");
    // All are there before the trash: of younger files it keeps none in their first seconds.
    let all = (0..2 * NAMES).map(|n| name(if n < NAMES { "free" } else { "keep" }, n % NAMES));
    let make = |name: String| {
        let rig = &rig;
        async move { rig.create(dir, &name, b"").await }
    };
    stream::iter(all.map(make)).buffer_unordered(AT_ONCE).try_for_each(|_| async { Ok(()) }).await?;

    let full = until(&rig, State::rests).await?;
    let (off, off_freed, freed) = remove(&rig, dir, (0..NAMES).map(|n| name("free", n))).await?;
    let masters = masters(&rig.dir)?;
    insist(&masters, MasterCall::SetTrash(VOLUME.into(), 3600)).await?;
    let (on, on_later, kept) = remove(&rig, dir, (0..NAMES).map(|n| name("keep", n))).await?;
    let before = rig.counts();
    insist(&masters, MasterCall::SetTrash(VOLUME.into(), 0)).await?;
    until(&rig, |state| state.in_trash == 0 && state.orphans == 0).await?;
    let emptied = rig.counts().since(&before);

    println!("{:<32}{:>9}{:>9}{:>14}", "empty files", "commits", "entries", "bytes in log");
    for (what, c) in [
        ("removed without a trash", &off),
        ("  and freed", &off_freed),
        ("removed with a trash", &on),
        ("  some seconds later", &on_later),
        ("given up by the trash, and freed", &emptied),
    ] {
        println!("{what:<32}{:>9}{:>9}{:>14}", c.operations, c.entries, c.log_bytes);
    }
    println!("All this for {NAMES} files.");
    let each = |more: f64, less: f64| (more - less) / NAMES as f64;
    let file = (each(full.checkpoint, freed.checkpoint), each(full.memory, freed.memory));
    let more = (each(kept.checkpoint, freed.checkpoint), each(kept.memory, freed.memory));
    println!("Bytes for each file in a checkpoint, and in memory as metanodes estimate it:");
    println!("  in its directory {:.0}, {:.0}", file.0, file.1);
    println!("  in the trash     {:.0}, {:.0}", file.0 + more.0, file.1 + more.1);

    for (trash, c) in [("without", &off), ("with", &on)] {
        let asked = c.rpcs.get("unlink").copied();
        ensure!(asked == Some(NAMES) && c.operations == NAMES, "{NAMES} removals {trash} a trash: {c:?}");
    }
    ensure!(kept.in_trash == NAMES, "{} names are kept", kept.in_trash);
    ensure!(on_later.entries <= NAMES + OTHER_ENTRIES, "the trash has commits of its own: {on_later:?}");
    ensure!(on.log_bytes <= off_freed.log_bytes + NOISE * NAMES, "more bytes in the log: {on:?}, {off_freed:?}");
    ensure!(more.0 <= RECORDS + NOISE as f64, "{} bytes more for each kept name", more.0);
    ensure!(emptied.entries < NAMES / 2, "names are given up one by one: {emptied:?}");
    rig.stop().await
}

/// What a client has read is on its disk when the next one starts.
/// Checks: SEMANTICS caches.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_client_that_starts_again_reads_its_disk_cache_and_not_the_store() -> Result<()> {
    const SIZE: u64 = 12 << 20;
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Rig::start(1, 1, 1 << 10).await?;
    let ino = rig.create(rig.root, "big", &vec![1; SIZE as usize]).await?;
    // Neither a busy machine nor a full disk may change the counts.
    let (patience, free_parts) = (READY, u64::MAX);
    let disk = DiskCacheSettings::new(rig.dir.root().join("cache"), 1 << 30, 64 << 20);
    let mut settings = client(&rig.dir, 1 << 10)?;
    settings.data.disk = Some(DiskCacheSettings { patience, free_parts, ..disk });
    let mut costs = Vec::new();
    for _ in 0..2 {
        let (meta, vfs) = connect(&settings, components()).await?;
        let disk = vfs.data().disk_cache().context("there is no disk cache")?.clone();
        ensure!(disk.settled().await && disk.trouble().is_none(), "{:?}", disk.trouble());
        costs.push(read_ones(&rig, &meta, &vfs, ino, SIZE).await?);
        ensure!(disk.settled().await);
        vfs.data().shutdown(READY).await;
        meta.close(0).await.map_err(|r| anyhow::anyhow!("{}", r.message))?;
    }
    println!("requests to the store and to metanodes: {costs:?}");
    ensure!(costs[0].0 > 0 && costs[1].0 == 0, "{costs:?}");
    rig.stop().await
}

/// Makes, changes and removes small files until `end` is notified. Returns the slowest call and the number of calls.
async fn work_until(rig: &Rig, dir: Ino, end: &tokio::sync::Notify) -> Result<(Duration, u64)> {
    let (mut slowest, mut calls, mut ino) = (Duration::ZERO, 0, Ino(0));
    let mut ended = std::pin::pin!(end.notified());
    while calls % 3 != 0 || futures::poll!(ended.as_mut()).is_pending() {
        let name = format!("w{}", calls / 3);
        let (begun, rq) = (tokio::time::Instant::now(), rig.request());
        match calls % 3 {
            0 => ino = rig.create(dir, &name, b"a few bytes").await?,
            1 => drop(rig.vfs.setattr(&rq, ino, Change { mode: Some(0o600), ..Change::default() }).await?),
            _ => rig.vfs.unlink(&rq, dir, name.into()).await?,
        }
        slowest = slowest.max(begun.elapsed());
        rig.vfs.replied(&rq);
        calls += 1;
    }
    Ok((slowest, calls))
}

/// A logger's lines wait for no partition, and are committed together.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn appended_lines_are_committed_together() -> Result<()> {
    const LINES: u64 = 10_000;
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Rig::start(1, 1, 1 << 10).await?;
    let flags = libc::O_CREAT | libc::O_WRONLY | libc::O_APPEND;
    let (entry, opened) = rig.vfs.create(&rig.request(), rig.root, "log".into(), 0o644, flags).await?;
    let ino = entry.attr.ino;
    let before = rig.counts();
    for _ in 0..LINES {
        rig.vfs.write(&rig.request(), ino, opened.fh, 0, Bytes::from_static(&[b'x'; 100]), flags).await?;
    }
    rig.vfs.flush(&rig.request(), ino).await?;
    let spent = rig.counts().since(&before);
    println!("{LINES} appended lines: {:?}, {} PUTs", spent.rpcs, spent.puts);
    ensure!(spent.total() <= 20 && spent.puts <= 20, "appends wait for the partition");
    let (attr, _) = rig.vfs.getattr(&rig.request(), ino).await?;
    ensure!(attr.size == 100 * LINES, "{} bytes", attr.size);
    rig.vfs.release(&rig.request(), ino, opened.fh).await;
    rig.stop().await
}

/// A log whose lines are synced one by one, then read, copied and truncated, while another client works in the same
/// partition. The long form:
/// `FUSEFS_RECORDS=1000000 cargo test -p fusefs-chaos-tests --test cluster records -- --nocapture`.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_log_of_small_records_does_not_disturb_others() -> Result<()> {
    const WRITERS: usize = 32;
    const RECORD: usize = 100;
    let records: u64 = match std::env::var("FUSEFS_RECORDS") {
        Ok(n) => n.parse().context("FUSEFS_RECORDS")?,
        Err(_) => 3_000,
    };
    let _alone = ONE_AT_A_TIME.lock().await;
    let rig = Arc::new(Rig::start(1, 1, 1 << 12).await?);
    // One directory, hence one partition.
    let dir = rig.mkdir(rig.root, "logs").await?;
    let (meta, vfs) = connect(&client(&rig.dir, 1 << 12)?, components()).await?;
    let flags = libc::O_CREAT | libc::O_RDWR | libc::O_APPEND | libc::O_DSYNC;
    let (entry, opened) = vfs.create(&rig.request(), dir, "log".into(), 0o644, flags).await?;
    let (ino, fh, size) = (entry.attr.ino, opened.fh, records * RECORD as u64);
    let end = Arc::new(tokio::sync::Notify::new());
    let worker = {
        let (rig, end) = (rig.clone(), end.clone());
        tokio::spawn(async move { work_until(&rig, dir, &end).await })
    };
    let mut row = vec![("idle", tokio::time::Instant::now())];
    let append = |i: u64| {
        let (rq, vfs) = (rig.request(), &vfs);
        async move {
            vfs.write(&rq, ino, fh, 0, vec![i as u8 | 1; RECORD].into(), flags).await?;
            vfs.replied(&rq);
            anyhow::Ok(())
        }
    };
    stream::iter((0..records).map(append)).buffer_unordered(WRITERS).try_for_each(|()| async { Ok(()) }).await?;
    row.push(("appended", tokio::time::Instant::now()));
    let mut at = 0;
    while at < size {
        let bytes = vfs.read(&rig.request(), ino, fh, at, 1 << 20).await?;
        let begins = |i: usize| i == 0 || (at + i as u64).is_multiple_of(RECORD as u64);
        let whole = (0..bytes.len()).all(|i| bytes[i] != 0 && (begins(i) || bytes[i] == bytes[i - 1]));
        ensure!(!bytes.is_empty() && whole, "a record is broken behind {at}");
        at += bytes.len() as u64;
    }
    row.push(("read", tokio::time::Instant::now()));
    let (copy, copied) = vfs.create(&rig.request(), dir, "copy".into(), 0o644, libc::O_CREAT | libc::O_RDWR).await?;
    let mut at = 0;
    while at < size {
        let to = (copy.attr.ino, copied.fh, at);
        at += u64::from(vfs.copy_file_range(&rig.request(), (ino, at), to, size - at).await?);
    }
    vfs.flush(&rig.request(), copy.attr.ino).await?;
    row.push(("copied", tokio::time::Instant::now()));
    vfs.setattr(&rig.request(), ino, Change { size: Some(0), ..Change::default() }).await?;
    row.push(("truncated", tokio::time::Instant::now()));
    end.notify_one();
    let (slowest, calls) = worker.await??;
    println!("{records} appended records of {RECORD} bytes");
    for step in row.windows(2) {
        println!("  {:<10} in {:?}", step[1].0, step[1].1 - step[0].1);
    }
    println!("  another client meanwhile: {calls} calls, the slowest about {slowest:?}");
    vfs.release(&rig.request(), ino, fh).await;
    vfs.release(&rig.request(), copy.attr.ino, copied.fh).await;
    meta.close(0).await.map_err(|r| anyhow::anyhow!("{}", r.message))?;
    Arc::into_inner(rig).context("a task still runs")?.stop().await
}

//! What many small files cost, and a file that is overwritten in small pieces (`docs/design/client.md`).
//! Servers and store are processes; the client is in this one, without a kernel. Times are printed, counts asserted.
//!
//! `FUSEFS_SMALL_FILES=10000000`, `FUSEFS_INODES=10000000` and `FUSEFS_OVERWRITTEN_MIB=1024` are the long forms. They
//! have the limits of a release, so `FUSEFS_BIN` may name one.

mod budget;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use fusefs_chaos_tests::{
    limited::resident,
    replay::{Rng, mounted::http_get},
    stack::{Stack, eventually},
};
use fusefs_data_path::DataSettings;
use fusefs_fuse_client::{
    ClientSettings, Vfs,
    session::connect,
    vfs::{Lookup, Request},
};
use fusefs_local_cluster::{Shape, SystemClock, SystemRng};
use fusefs_meta_client::{Components, GrpcTransport, MetaClient};
use fusefs_mount_host::point::MountSettings;
use fusefs_types::{
    Clock, Hlc, Ino, Name,
    auth::ClusterToken,
    limits,
    ops::{Commit, CommitFile, Create, Delegate, NewNode, Piece, Write, WriteReply},
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};
use futures::{StreamExt, TryStreamExt, stream};
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{runtime::Runtime, time::Instant};

const VOLUME: &str = "small";
const BLOCK: u64 = 4096;
/// Inline bytes from which on metanodes pack with `FUSEFS_PLANT=packs-early`.
const EARLY: u64 = 1 << 20;
/// Files that are made at a time.
const PARALLEL: usize = 128;
/// Files in one directory.
const PER_DIRECTORY: u64 = 20_000;
/// Timed writes between two looks at the metanode.
const WRITES: usize = 20;
/// How long a metanode may take to pack all that is due. Less than its longest pause between two walks.
const PACKED: Duration = Duration::from_secs(480);

/// One master, one metanode, and a volume of one partition: figures are those of one replica.
struct PackRig {
    stack: Stack,
    runtime: Runtime,
}

impl PackRig {
    /// `is_long`: with the limits of a release.
    fn start(is_long: bool) -> Result<PackRig> {
        PackRig::with_partitions(is_long, 1)
    }

    fn with_partitions(is_long: bool, partitions: u64) -> Result<PackRig> {
        let early = [("FUSEFS_PLANT", "packs-early"), ("FUSEFS_OBJECT_GRACE_MS", "500")];
        let stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, if is_long { &[] } else { &early })?;
        stack.fusefs(&["volume", "create", VOLUME, "--partitions", &partitions.to_string()])?;
        Ok(PackRig { stack, runtime: Runtime::new()? })
    }

    /// A new client, with nothing in its caches.
    fn client(&self) -> Result<Arc<PackClient>> {
        let token = ClusterToken::new(&std::fs::read(self.stack.dir.token_file())?).context("token")?;
        let settings = ClientSettings {
            masters: self.stack.dir.master_addrs(),
            credential: token.credential().into(),
            volume: VOLUME.into(),
            attach: 0,
            name: VOLUME.into(),
            mount: MountSettings::new("unused", VOLUME),
            validity: Duration::from_secs(1),
            cache_inodes: 1 << 16,
            delegation_bytes: 0,
            data: DataSettings::default(),
            flush_timeout: PACKED,
        };
        let (meta, vfs) = self.runtime.block_on(async {
            let transport = Arc::new(GrpcTransport::new());
            connect(&settings, Components { transport, clock: Arc::new(SystemClock), rng: Arc::new(SystemRng) }).await
        })?;
        Ok(Arc::new(PackClient { meta, vfs, unique: AtomicU64::new(2) }))
    }

    /// Metrics of the metanode, of one moment, summed over its partitions. Their names are without `fusefs_`.
    fn metrics<const N: usize>(&self, names: [&str; N]) -> Result<[f64; N]> {
        let text = http_get(&self.stack.dir.metanode_addrs()[0], "/metrics")?;
        let mut values = [0.0; N];
        for (value, name) in values.iter_mut().zip(names) {
            let is_it = |line: &&str| line.split(['{', ' ']).next() == Some(&format!("fusefs_{name}"));
            ensure!(text.lines().any(|line| is_it(&line)), "no metric {name}");
            for line in text.lines().filter(is_it) {
                *value += line.rsplit(' ').next().unwrap_or_default().parse::<f64>()?;
            }
        }
        Ok(values)
    }

    fn print_checkpoints(&self) -> Result<()> {
        let [count, seconds] = self.metrics(["raft_checkpoints_total", "raft_checkpoint_seconds_total"])?;
        let bytes = self.metrics(["raft_checkpoint_written_bytes_total", "raft_checkpoint_bytes"])?;
        let [written, last] = bytes.map(|bytes| bytes / 1048576.0);
        println!("{count} checkpoints wrote {written:.0} MiB in {seconds:.1} s; their files have {last:.0} MiB");
        Ok(())
    }

    /// Memory of the metanode's process, in bytes.
    fn memory(&self) -> Result<f64> {
        Ok(resident(self.stack.servers.metanodes[0].pid().context("the metanode has ended")?) as f64)
    }

    /// Objects in the bucket, and their bytes.
    fn bucket(&self) -> Result<(usize, u64)> {
        let objects = self.stack.objects()?;
        let size = |name: &String| std::fs::metadata(self.stack.bucket_dir().join(name)).map_or(0, |found| found.len());
        Ok((objects.len(), objects.iter().map(size).sum()))
    }
}

struct PackClient {
    meta: Arc<MetaClient>,
    vfs: Arc<Vfs>,
    unique: AtomicU64,
}

impl PackClient {
    fn request(&self) -> Request {
        Request::new(self.unique.fetch_add(2, Relaxed), 0, 0)
    }

    async fn mkdir(&self, name: String) -> Result<Ino> {
        let rq = self.request();
        let entry = self.vfs.mkdir(&rq, Ino::ROOT, name.into(), 0o755).await?;
        self.vfs.replied(&rq);
        Ok(entry.attr.ino)
    }

    /// Returns the file and its handle.
    async fn create(&self, parent: Ino, name: String) -> Result<(Ino, u64)> {
        let (rq, flags) = (self.request(), libc::O_CREAT | libc::O_EXCL | libc::O_WRONLY);
        let (entry, opened) = self.vfs.create(&rq, parent, name.into(), 0o644, flags).await?;
        self.vfs.replied(&rq);
        Ok((entry.attr.ino, opened.fh))
    }

    async fn write(&self, (ino, fh): (Ino, u64), offset: u64, data: Bytes) -> Result<()> {
        self.vfs.write(&self.request(), ino, fh, offset, data, libc::O_WRONLY).await?;
        Ok(())
    }

    async fn close(&self, (ino, fh): (Ino, u64)) -> Result<()> {
        self.vfs.flush(&self.request(), ino).await?;
        self.vfs.release(&self.request(), ino, fh).await;
        Ok(())
    }

    async fn open(&self, path: &[String]) -> Result<(Ino, u64)> {
        let mut ino = Ino::ROOT;
        for name in path {
            let found = self.vfs.lookup(&self.request(), ino, name.clone().into()).await?;
            let Lookup::Found(entry) = found else { anyhow::bail!("{path:?} is gone") };
            ino = entry.attr.ino;
        }
        Ok((ino, self.vfs.open(&self.request(), ino, libc::O_RDONLY).await?.fh))
    }

    async fn read(&self, (ino, fh): (Ino, u64), offset: u64, len: u64) -> Result<Bytes> {
        Ok(self.vfs.read(&self.request(), ino, fh, offset, len as u32).await?)
    }

    /// Makes small files in one directory with the commands of a mount that has a delegation and `--close journal`.
    /// It keeps no shadow and no journal, so two cores make millions in minutes.
    /// `ops`: 1 makes them empty, 2 gives them a block.
    async fn make_in_batches(&self, dir: Ino, mut files: Range<u64>, ops: usize) -> Result<()> {
        let reply = self.meta.write_internal(Write::Delegate(Delegate { dir, known: 0 })).await?;
        let WriteReply::Delegated(given) = reply else { anyhow::bail!("{reply:?}") };
        let (grant, mut watermark, mut numbers) = (self.meta.grant(), given.watermark, given.numbers);
        let owner = grant.map.partitions.iter().find(|p| p.ranges.iter().any(|range| range.contains(dir.into())));
        let (session, token, partition) = (grant.session, grant.token, owner.context("no partition")?.id);
        while !files.is_empty() {
            let inos = numbers.iter().flat_map(|(next, end)| *next..*end).take(limits::WRITE_BEHIND_OPS_MAX / ops);
            let of_file = |(ino, n)| small_file(dir, Ino(ino), n).into_iter().take(ops);
            let ops: Vec<WriteBehindOp> = inos.zip(&mut files).flat_map(of_file).collect();
            let (delegation, first, ends) = (given.delegation, watermark + 1, files.is_empty());
            watermark += ops.len() as u64;
            let batch = WriteBehindBatch { session, token, delegation, first, ops, ends };
            let reply = self.meta.send_write_behind(partition, &batch, &[]).await?;
            ensure!(reply.watermark == watermark, "{reply:?}");
            numbers = reply.numbers;
        }
        Ok(())
    }

    /// Commits and uploads so far.
    fn costs(&self) -> (u64, u64) {
        let stats = self.vfs.data().write_stats();
        (stats.commits.load(Relaxed), stats.puts.load(Relaxed))
    }
}

/// A block that no other number has.
fn block(number: u64) -> Bytes {
    (number + 1).to_le_bytes().repeat(BLOCK as usize / 8).into()
}

/// The two operations that make file `n`.
fn small_file(parent: Ino, ino: Ino, n: u64) -> [WriteBehindOp; 2] {
    let (name, node) = (Name::new(format!("file-{n:09}")).expect("a short name"), NewNode::File);
    let create = Create { parent, name, node, mode: 0o644, masked: 0, uid: 0, gid: 0, exclusive: true };
    let pieces = vec![Piece::Inline { offset: 0, bytes: block(n) }];
    let file = CommitFile { ino, trunc_seq: 0, pieces, mtime: None, grow_to: BLOCK, kill_priv: false, set: None };
    let told = Hlc(SystemClock.wall_ns());
    let op =
        |makes, write| WriteBehindOp { told, makes, print: 0, found: Vec::new(), body: WriteBehindBody::Write(write) };
    [op(ino, Write::Create(create)), op(Ino(0), Write::Commit(Commit { files: vec![file] }))]
}

fn wanted(variable: &str) -> Result<Option<u64>> {
    std::env::var(variable).ok().map(|text| text.parse().with_context(|| variable.to_owned())).transpose()
}

/// Makes the small files, and times further writes.
struct Filler<'a> {
    rig: &'a PackRig,
    client: Arc<PackClient>,
    dirs: Vec<Ino>,
    /// The file that gets the further writes.
    timed: (Ino, u64),
    /// Time that the files took.
    took: Duration,
    /// Checkpoints so far, their seconds, and those of the last one.
    checkpoints: [f64; 3],
}

impl Filler<'_> {
    fn fill(&mut self, files: Range<u64>) -> Result<()> {
        for first in files.clone().step_by(PER_DIRECTORY as usize) {
            let make = |n: u64| {
                let (client, dir) = (self.client.clone(), self.dirs[(n / PER_DIRECTORY) as usize]);
                let made = self.rig.runtime.spawn(async move {
                    let file = client.create(dir, format!("file-{n:09}")).await?;
                    client.write(file, 0, block(n)).await?;
                    client.close(file).await
                });
                async { made.await? }
            };
            let (begun, some) = (Instant::now(), stream::iter(first..files.end.min(first + PER_DIRECTORY)));
            self.rig.runtime.block_on(some.map(make).buffer_unordered(PARALLEL).try_collect::<()>())?;
            self.took += begun.elapsed();
            self.note_checkpoints()?;
        }
        Ok(())
    }

    /// The same in batches, no faster than the leader packs them: a mount would upload files that find no room.
    fn fill_in_batches(&mut self, files: Range<u64>) -> Result<()> {
        const INLINE_MAX: u64 = limits::INLINE_BUDGET_BYTES - 2 * PER_DIRECTORY * BLOCK;
        let (begun, mut first) = (Instant::now(), files.start);
        while first < files.end {
            eventually(PACKED, || Ok(self.rig.metrics(["partition_inline_bytes"])?[0] <= INLINE_MAX as f64))?;
            let (dir, end) = (first / PER_DIRECTORY, files.end.min((first + 1).next_multiple_of(PER_DIRECTORY)));
            self.rig.runtime.block_on(self.client.make_in_batches(self.dirs[dir as usize], first..end, 2))?;
            self.note_checkpoints()?;
            first = end;
            if end.is_multiple_of(1_000_000) {
                println!("{end} files after {:.0?}", self.took + begun.elapsed());
            }
        }
        self.took += begun.elapsed();
        Ok(())
    }

    fn note_checkpoints(&mut self) -> Result<()> {
        let [count, seconds] = self.rig.metrics(["raft_checkpoints_total", "raft_checkpoint_seconds_total"])?;
        let [before, earlier, _] = self.checkpoints;
        // A checkpoint counts when it begins, and its time when it has ended.
        if seconds > earlier {
            self.checkpoints = [count, seconds, (seconds - earlier) / (count - before).max(1.0)];
        }
        Ok(())
    }

    /// Times of writes of 1 KiB with fsync. Each must be one commit, and no upload.
    fn writes(&self, count: usize) -> Result<Vec<Duration>> {
        let (before, mut times) = (self.client.costs(), Vec::new());
        for _ in 0..count {
            let begun = Instant::now();
            self.rig.runtime.block_on(async {
                self.client.write(self.timed, 0, block(0).slice(..1024)).await?;
                anyhow::Ok(self.client.vfs.fsync(&self.client.request(), self.timed.0).await?)
            })?;
            times.push(begun.elapsed());
        }
        let after = self.client.costs();
        ensure!(after == (before.0 + count as u64, before.1), "(commits, uploads) were {before:?}, and are {after:?}");
        Ok(times)
    }

    /// Times of the writes between two looks between which a pack was made, until there is room again.
    fn writes_while_packing(&self, above: u64) -> Result<Vec<Duration>> {
        // Only cold files are packed. If those were few, the next pack comes when the limit is passed again.
        let room = if above == EARLY { above } else { above - above / 4 };
        let (begun, mut packs, mut times) = (Instant::now(), 0.0, Vec::new());
        while begun.elapsed() < PACKED {
            let some = self.writes(WRITES)?;
            let [now, inline] = self.rig.metrics(["packs_total", "partition_inline_bytes"])?;
            if now > std::mem::replace(&mut packs, now) {
                times.extend(some);
            }
            if packs > 0.0 && inline <= room as f64 {
                return Ok(times);
            }
        }
        anyhow::bail!("small files are not packed")
    }
}

fn print_times(when: &str, mut times: Vec<Duration>) {
    times.sort();
    let at = |percent: usize| times[(times.len() - 1) * percent / 100];
    let (count, median, p99, most) = (times.len(), at(50), at(99), at(100));
    println!("1 KiB and fsync {when} packing, {count} times: median {median:.2?}, 99 % {p99:.2?}, longest {most:.2?}");
}

#[test]
fn small_files_go_into_few_objects_and_further_writes_stay_one_commit() -> Result<()> {
    let long = wanted("FUSEFS_SMALL_FILES")?;
    let (files, above) = long.map_or((1_000, EARLY), |files| (files, limits::PACK_ABOVE_BYTES));
    let fit = above / BLOCK;
    ensure!(files > fit, "nothing is packed with {fit} files or fewer");
    let mut rig = PackRig::start(long.is_some())?;
    let client = rig.client()?;
    let dirs = (0..files.div_ceil(PER_DIRECTORY)).map(|n| rig.runtime.block_on(client.mkdir(n.to_string())));
    let (dirs, timed) = (dirs.collect::<Result<_>>()?, rig.runtime.block_on(client.create(Ino::ROOT, "timed".into()))?);
    let mut filler = Filler { rig: &rig, client, dirs, timed, took: Duration::ZERO, checkpoints: [0.0; 3] };
    let timed_writes = if long.is_some() { 100 * WRITES } else { WRITES };

    let empty = rig.memory()?;
    filler.fill(0..fit - 1)?;
    print_times("before", filler.writes(timed_writes)?);
    ensure!(rig.metrics(["packs_total"])? == [0.0], "packed below the limit");
    filler.fill(fit - 1..fit)?;
    print_times("while", filler.writes_while_packing(above)?);
    filler.fill(fit..files.min(2 * fit))?;
    filler.fill_in_batches(2 * fit..files)?;
    eventually(PACKED, || Ok(rig.metrics(["partition_inline_bytes"])?[0] <= above as f64)).context("not packed")?;
    print_times("after", filler.writes(timed_writes)?);

    let Filler { client, took, checkpoints: [checkpoints, _, last], .. } = filler;
    let uploads = client.costs().1;
    println!("{files} files of 4 KiB in {took:.1?}; the client has uploaded {uploads} of them for want of room");
    ensure!(long.is_some() || uploads == 0, "small files were uploaded");
    let [blobs, checkpoint] = rig.metrics(["blob_bytes", "raft_checkpoint_bytes"])?;
    rig.print_checkpoints()?;
    let (objects, bucket) = rig.bucket()?;
    let [memory, blobs, each] = [rig.memory()? - empty, blobs, bucket as f64].map(|bytes| bytes / files as f64);
    println!("bytes per file: {memory:.0} in memory, {blobs:.0} in blobs, {each:.0} in the bucket ({objects} objects)");
    println!("{checkpoints} checkpoints; the last one has {:.0} MiB and took {last:.2} s", checkpoint / 1048576.0);
    ensure!(bucket >= files * BLOCK - above && bucket < files * BLOCK * 101 / 100, "{bucket} bytes in the bucket");
    ensure!((objects as u64) < uploads + files / 10, "{objects} objects");
    rig.runtime.block_on(client.meta.close(0)).map_err(|r| anyhow::anyhow!(r.message))?;
    restart_and_read(&mut rig, files)
}

/// Kills the metanode. A new client finds the bytes of the files, or of a thousand of them.
fn restart_and_read(rig: &mut PackRig, files: u64) -> Result<()> {
    let client = rig.client()?;
    let path = |n: u64| [(n / PER_DIRECTORY).to_string(), format!("file-{n:09}")];
    ensure!(rig.stack.servers.metanodes[0].kill(), "the metanode had ended");
    let begun = Instant::now();
    rig.stack.servers.metanodes[0].start()?;
    rig.runtime.block_on(async {
        client.open(&path(files - 1)).await?;
        println!("from SIGKILL of the metanode to the first open: {:.2?}", begun.elapsed());
        for n in (0..files).step_by(files.div_ceil(1_000) as usize) {
            let file = client.open(&path(n)).await?;
            ensure!(client.read(file, 0, 2 * BLOCK).await? == block(n), "file {n} has wrong bytes");
        }
        Ok(())
    })
}

#[test]
fn files_in_many_partitions_are_found_after_a_restart() -> Result<()> {
    /// The scheduler of checkpoints has nothing left to do if it has begun none for so long.
    const CALM: Duration = Duration::from_secs(6);
    let long = wanted("FUSEFS_INODES")?;
    let (inodes, partitions) = long.map_or((8_000, 20), |inodes| (inodes, 300));
    // Directories below the root go to partitions at random: with so many, hardly one stays empty.
    let (dirs, mut rig) = (4 * partitions, PackRig::with_partitions(long.is_some(), partitions)?);
    let (client, each, begun) = (rig.client()?, inodes.div_ceil(dirs), Instant::now());
    for n in 0..dirs {
        rig.runtime.block_on(async { client.make_in_batches(client.mkdir(n.to_string()).await?, 0..each, 1).await })?;
    }
    println!("{} files in {partitions} partitions after {:.0?}", dirs * each, begun.elapsed());
    let mut last = (0.0, Instant::now());
    eventually(PACKED, || {
        let [count] = rig.metrics(["raft_checkpoints_total"])?;
        last = if count == last.0 { last } else { (count, Instant::now()) };
        Ok(long.is_none() || last.1.elapsed() >= CALM)
    })?;
    rig.print_checkpoints()?;
    for _ in 0..long.map_or(1, |_| 3) {
        let reader = rig.client()?;
        ensure!(rig.stack.servers.metanodes[0].kill(), "the metanode had ended");
        let begun = Instant::now();
        rig.stack.servers.metanodes[0].start()?;
        let open = async |n: u64| reader.open(&[n.to_string(), format!("file-{:09}", each - 1)]).await.map(drop);
        rig.runtime.block_on(stream::iter(0..dirs).map(open).buffer_unordered(PARALLEL).try_collect::<()>())?;
        let (took, resident) = (begun.elapsed(), rig.memory()? / 1048576.0);
        println!("from SIGKILL until a file of each directory is open: {took:.2?}; {resident:.0} MiB resident");
    }
    Ok(())
}

#[test]
fn a_file_that_is_overwritten_ten_times_at_random_takes_less_than_twice_its_size() -> Result<()> {
    const SEED: u64 = 16;
    /// The small file would be overwritten in the client's memory without them.
    const SYNCS_PER_PASS_MIN: u64 = 8;
    let long = wanted("FUSEFS_OVERWRITTEN_MIB")?;
    let (size, rig) = (long.unwrap_or(8) << 20, PackRig::start(long.is_some())?);
    let (client, blocks, mut rng) = (rig.client()?, size / BLOCK, Rng::new(SEED, 0));
    let file = rig.runtime.block_on(client.create(Ino::ROOT, "file".into()))?;
    let amplification = || anyhow::Ok(rig.bucket()?.1 as f64 / size as f64);
    // Number of the write that each block has.
    let mut last: Vec<u64> = vec![0; blocks as usize];
    let (begun, mut most, row) = (Instant::now(), 0.0_f64, blocks / SYNCS_PER_PASS_MIN);
    for first in (0..11 * blocks).step_by(row as usize) {
        rig.runtime.block_on(async {
            for write in first..first + row {
                let at = if write < blocks { write } else { rng.below(blocks) };
                client.write(file, at * BLOCK, block(write)).await?;
                last[at as usize] = write;
            }
            anyhow::Ok(client.vfs.fsync(&client.request(), file.0).await?)
        })?;
        most = most.max(amplification()?);
    }
    let (written, at_end) = (begun.elapsed(), amplification()?);
    println!("seed {SEED}: {} MiB, and ten times as much at random, in {written:.1?}", size >> 20);
    println!("bucket / file: at most {most:.2} while it was written, {at_end:.2} behind the last write");
    let mut now = at_end;
    let shrunk = eventually(PACKED, || {
        now = amplification()?;
        Ok(now < 2.0)
    });
    shrunk.with_context(|| format!("the bucket has {now:.2} times the file"))?;
    let [packs] = rig.metrics(["packs_total"])?;
    println!("{now:.2} after {:.1?} more, with {packs} packs", begun.elapsed() - written);
    ensure!(packs > 0.0, "nothing was compacted");
    let reader = rig.client()?;
    rig.runtime.block_on(async {
        let file = reader.open(&["file".into()]).await?;
        for (n, some) in (0..).zip(last.chunks(256)) {
            let expected: Vec<Bytes> = some.iter().map(|write| block(*write)).collect();
            ensure!(reader.read(file, n << 20, 1 << 20).await? == expected.concat(), "MiB {n} has wrong bytes");
        }
        Ok(())
    })
}

//! The model and the running kernel get the same random calls, and must give the same results, stale ones included.
//! No validity ends, so each result shows what the kernel has cached, and when it has asked.

use super::{Linux, Options, pages::Descriptor};
use crate::{
    cluster::{Client, Cluster},
    mounted::{Rig, Transport, needs_fuse},
    rng::{Random, seeds},
};
use fusefs_types::{FsResult, lock::LockOp, ops::RenameMode};
use libc::{O_ACCMODE, O_APPEND, O_RDONLY, O_RDWR, O_WRONLY};
use rustix::fs::{FlockOperation, flock, fstat, sendfile, stat};
use std::{
    fs::File,
    io::{self, Seek, SeekFrom},
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, OpenOptionsExt},
    },
    path::Path,
    time::Duration,
};

/// The file stays within one page, because the model has no read-ahead.
const STEPS: usize = 60;
const WRITE_MAX: usize = 50;
/// How often evictions may disturb the run of one seed.
const DISTURBED_RUNS_MAX: usize = 5;
/// The kernel counts a write to `drop_caches` only when it is done, so the count is watched for 100 such periods.
const DROP_POLL: Duration = Duration::from_millis(30);

/// Numbers are those of descriptors, in the order of their opens. None is closed: RELEASE is asynchronous.
#[derive(Clone, Debug)]
enum Step {
    Open(i32),
    Stat,
    Fstat(usize),
    SeekEnd(usize),
    Read(usize),
    /// Of the first descriptor, which is cached. Kernels differ in how they splice from a direct one.
    Sendfile,
    Write(usize, Vec<u8>),
    Truncate(usize, u64),
    Lock(usize),
    Foreign(ForeignChange),
}

#[derive(Clone, Debug)]
enum ForeignChange {
    Write(i32, Vec<u8>),
    Truncate(u64),
    Replace(Vec<u8>),
}

/// Text, or an errno.
type Outcome = Result<String, i32>;

fn draw_steps(seed: u64) -> Vec<Step> {
    let (mut rng, mut opens, mut steps) = (Random::new(seed), vec![O_RDONLY], vec![Step::Open(O_RDONLY)]);
    while steps.len() < STEPS {
        let (fd, data) = (rng.below(opens.len()), vec![b'A' + steps.len() as u8; 1 + rng.below(WRITE_MAX)]);
        let (access, size) = (opens[fd] & O_ACCMODE, rng.below(WRITE_MAX) as u64);
        let step = match rng.below(20) {
            0 | 1 => Step::Open([O_RDONLY, O_RDWR, O_WRONLY | O_APPEND][rng.below(3)]),
            2 => Step::Stat,
            3 => Step::Fstat(fd),
            4 | 5 => Step::SeekEnd(fd),
            6..9 if access != O_WRONLY => Step::Read(fd),
            9..12 => Step::Sendfile,
            12 | 13 if access != O_RDONLY => Step::Write(fd, data),
            14 if access != O_RDONLY => Step::Truncate(fd, size),
            15 => Step::Lock(fd),
            16 | 17 => Step::Foreign(ForeignChange::Write([0, O_APPEND][rng.below(2)], data)),
            18 => Step::Foreign(ForeignChange::Truncate(size)),
            19 if rng.below(4) == 0 => Step::Foreign(ForeignChange::Replace(data)),
            _ => continue,
        };
        if let Step::Open(flags) = step {
            opens.push(flags);
        }
        steps.push(step);
    }
    steps
}

async fn change(other: &Client, change: &ForeignChange) -> FsResult<()> {
    match change {
        ForeignChange::Write(flags, data) => {
            let (ino, fh) = other.open("f", O_WRONLY | flags).await?;
            other.pwrite(ino, fh, 0, data, *flags).await?;
            other.close(ino, fh).await
        }
        ForeignChange::Truncate(size) => other.truncate("f", *size).await.map(drop),
        ForeignChange::Replace(data) => {
            other.put("new", data).await?;
            other.rename("new", "f", RenameMode::Replace).await
        }
    }
}

fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

async fn model_step(linux: &Linux, files: &mut Vec<Descriptor>, step: &Step) -> FsResult<String> {
    match step {
        Step::Open(flags) => files.push(linux.open(1, "f", *flags).await?),
        Step::Stat => return Ok(linux.stat(1, "f").await?.to_string()),
        Step::Fstat(fd) => return Ok(linux.fstat(&files[*fd]).await?.to_string()),
        Step::SeekEnd(fd) => return Ok(linux.seek_end(&files[*fd]).await?.to_string()),
        Step::Read(fd) => return Ok(text(&linux.read(&files[*fd], 0).await?)),
        Step::Sendfile => return Ok(text(&linux.copy(&files[0], 0).await?)),
        Step::Write(fd, data) => {
            linux.write(&files[*fd], 0, data).await?;
            linux.fsync(&files[*fd]).await?;
        }
        Step::Truncate(fd, size) => linux.truncate(&files[*fd], *size).await?,
        Step::Lock(fd) => linux.flock(&files[*fd], LockOp::Read).await?,
        Step::Foreign(_) => {}
    }
    Ok(String::new())
}

fn kernel_step(path: &Path, files: &mut Vec<File>, step: &Step) -> io::Result<String> {
    let mut buffer = [0; 4096];
    match step {
        Step::Open(flags) => {
            let (reads, writes) = (flags & O_ACCMODE != O_WRONLY, flags & O_ACCMODE != O_RDONLY);
            files.push(File::options().read(reads).write(writes).custom_flags(flags & O_APPEND).open(path)?);
        }
        Step::Stat => return Ok(stat(path)?.st_size.to_string()),
        Step::Fstat(fd) => return Ok(fstat(&files[*fd])?.st_size.to_string()),
        Step::SeekEnd(fd) => return Ok(files[*fd].seek(SeekFrom::End(0))?.to_string()),
        Step::Read(fd) => return files[*fd].read_at(&mut buffer, 0).map(|len| text(&buffer[..len])),
        Step::Sendfile => {
            let copy = tempfile::tempfile()?;
            sendfile(&copy, &files[0], Some(&mut 0), buffer.len())?;
            return copy.read_at(&mut buffer, 0).map(|len| text(&buffer[..len]));
        }
        Step::Write(fd, data) => files[*fd].write_all_at(data, 0).and_then(|()| files[*fd].sync_all())?,
        Step::Truncate(fd, size) => files[*fd].set_len(*size)?,
        Step::Lock(fd) => flock(&files[*fd], FlockOperation::LockShared)?,
        Step::Foreign(_) => {}
    }
    Ok(String::new())
}

fn on_model(steps: &[Step], options: Options, seed: u64) -> Vec<Outcome> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let cluster = Cluster::new();
        cluster.raise();
        let (linux, other) = (Linux::mount(&cluster, options, seed), cluster.client());
        let (mut files, mut outcomes) = (Vec::new(), Vec::new());
        other.put("f", b"start").await.unwrap();
        for step in steps {
            if let Step::Foreign(foreign) = step {
                change(&other, foreign).await.unwrap();
            }
            outcomes.push(model_step(&linux, &mut files, step).await.map_err(|error| error.errno()));
        }
        outcomes
    })
}

/// Whether memory reclaim has taken a page of this file. Some virtual machines reclaim even pages that were just used.
/// An invalidation leaves no such trace, and Linux before 6.5 does not tell.
#[allow(unsafe_code)] // no crate wraps cachestat(2)
fn has_evicted_page(file: &File) -> bool {
    const SYS_CACHESTAT: libc::c_long = 451;
    const NR_EVICTED: usize = 3;
    let (whole_file, mut counts) = ([0u64; 2], [0u64; 5]);
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, and outlive the call.
    unsafe { libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), whole_file.as_ptr(), counts.as_mut_ptr(), 0) };
    counts[NR_EVICTED] > 0
}

/// Also returns the first step before which a page was evicted.
fn on_kernel(steps: &[Step], options: Options) -> (Vec<Outcome>, Option<usize>) {
    let mut rig = Rig::with(Transport::Resend, false, |settings| options.apply(settings));
    let other = rig.runtime.block_on(async { rig.cluster.client() });
    let (path, mut files, mut outcomes) = (rig.path().join("f"), Vec::new(), Vec::new());
    let mut evicted_at = None;
    rig.runtime.block_on(other.put("f", b"start")).unwrap();
    for step in steps {
        if let Step::Foreign(foreign) = step {
            rig.runtime.block_on(change(&other, foreign)).unwrap();
        }
        evicted_at = evicted_at.or_else(|| files.iter().any(has_evicted_page).then_some(outcomes.len()));
        outcomes.push(kernel_step(&path, &mut files, step).map_err(|error| error.raw_os_error().unwrap_or(0)));
    }
    drop(files);
    rig.unmount();
    (outcomes, evicted_at)
}

/// The kernel's counts of writes to /proc/sys/vm/drop_caches, by which other tests evict all pages and dentries.
fn cache_drops() -> Vec<String> {
    let counts = std::fs::read_to_string("/proc/vmstat").unwrap();
    counts.lines().filter(|line| line.starts_with("drop_")).map(str::to_owned).collect()
}

#[allow(clippy::disallowed_methods)] // no event announces the count
fn were_caches_dropped(before: &[String]) -> bool {
    (0..100).any(|_| {
        std::thread::sleep(DROP_POLL);
        cache_drops() != before
    })
}

/// Repeats a run that differs from the model only if the kernel reports an eviction that can explain it.
fn on_undisturbed_kernel(steps: &[Step], options: Options, model: &[Outcome]) -> Vec<Outcome> {
    for _ in 0..DISTURBED_RUNS_MAX {
        let (drops, (kernel, evicted_at)) = (cache_drops(), on_kernel(steps, options));
        let Some(differs_at) = (0..STEPS).find(|at| model[*at] != kernel[*at]) else { return kernel };
        if evicted_at.is_none_or(|at| at > differs_at) && !were_caches_dropped(&drops) {
            return kernel;
        }
        println!("step {differs_at} differs after reclaim at {evicted_at:?}, or after a write to drop_caches");
    }
    on_kernel(steps, options).0
}

#[test]
fn the_model_gives_the_results_of_the_running_kernel() {
    needs_fuse();
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> = release.split(['.', '-']).take(2).map(|number| number.trim().parse().unwrap()).collect();
    let (maps_direct, validity) = ((version[0], version[1]) >= (6, 6), Duration::from_secs(600));
    let options = Options { maps_direct, hides_pids: false, validity };
    let mut differences = Vec::new();
    for seed in seeds(40) {
        let steps = draw_steps(seed);
        let model = on_model(&steps, options, seed);
        let kernel = on_undisturbed_kernel(&steps, options, &model);
        if let Some(last) = (0..STEPS).find(|at| model[*at] != kernel[*at]) {
            println!("seed {seed}:");
            (0..=last).for_each(|at| println!("  {:?} -> {:?}", steps[at], kernel[at]));
            differences.push((seed, model[last].clone(), kernel[last].clone()));
        }
    }
    assert!(differences.is_empty(), "seed, model and kernel: {differences:#?}");
}

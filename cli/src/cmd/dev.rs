//! `fusefs dev`: a complete system on this machine.

#[cfg(target_os = "linux")]
mod arguments;
mod coding;
mod direct;
#[cfg(target_os = "linux")]
mod earlier;
mod imported;
#[cfg(target_os = "linux")]
mod messages;
#[cfg(target_os = "linux")]
mod processes;
#[cfg(target_os = "linux")]
mod supervised;

use super::{
    in_process, mount,
    nfs_restart::{self, SupervisedServer},
    store::{parse_new_url, parse_url},
};
use crate::{
    args::{ClusterArgs, DevArgs, SettledArgs},
    cluster::{ClusterClient, credential},
    contexts::{Contexts, DEV, DevContext, SavedCluster},
    done::Done,
    show::{json, place},
};
use anyhow::{Context, Result, ensure};
use fusefs_fuse_client::root;
use fusefs_local_cluster::{ClusterDir, InprocCluster, ProcessCluster, Shape, Tuning};
use fusefs_types::{
    RootDir,
    cluster::{MasterCall, MountKeys, StoreRecord, VolumeRecord, VolumeSpec},
    limits,
};
use nix::unistd::{getegid, geteuid};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// How long the first start may take until there is a volume.
const READY: Duration = Duration::from_secs(60);
/// How often the context is asked for, and how long between two tries: a command that looks at it has it for a moment.
const CONTEXT_TRIES: u32 = 5;
const CONTEXT_PAUSE: Duration = Duration::from_millis(20);

enum Servers {
    Inproc(Box<InprocCluster>),
    Processes(ProcessCluster),
}

/// Runs until Ctrl-C or an unmount.
pub async fn run(a: DevArgs) -> Result<()> {
    crate::process::raise_descriptors();
    mount::check_memory(&a.options)?;
    mount::check_close(&a.options, a.options.can_be_supervised())?;
    in_process::check_nfs(&a.options)?;
    imported::check(&a)?;
    if !is_supervised(&a.mountpoint) && fusefs_mount_host::point::nfs::find(&a.mountpoint)?.is_none() {
        prepare_mountpoint(&a.mountpoint)?;
    }
    if !a.options.can_be_supervised() {
        mount::check_cache(&a.options, &a.mountpoint)?; // else `fusefs mount` checks it
    }
    let data_dir = a.data_dir.clone().map_or_else(default_data_dir, Ok)?;
    ensure!(
        !data_dir.starts_with(&a.mountpoint),
        "the data directory {} lies below the mount point; choose another --data-dir",
        data_dir.display()
    );
    let shape = Shape { masters: a.masters as usize, metanodes: a.metanodes as usize };
    let mut server = None;
    if a.options.uses_nfs() {
        let state = direct::nfs_state(&data_dir, &a.volume);
        if !state.exists() {
            ClusterDir::open(&data_dir, shape)?; // only an empty directory becomes a data directory
        }
        let settled = SettledArgs::variable(&ClusterArgs::default(), &a.mountpoint, &data_dir, &a.options)?;
        server = nfs_restart::enter(&a.mountpoint, &state, settled, false).await?;
        if server.is_none() {
            return Ok(());
        }
    }
    let dir = ClusterDir::open(&data_dir, shape)?;
    crate::networking::speak(fusefs_wire::Networking::beside(Some(&dir.token_file()), false));
    #[cfg(target_os = "linux")]
    {
        earlier::clear(&a, &dir).await?;
        processes::wait_for_earlier(&dir).await;
    }
    let mut servers = start(&dir, a.processes).await?;
    let result = match &mut servers {
        Servers::Inproc(cluster) => tokio::select! {
            biased;
            r = session(&a, &dir, server.as_ref()) => r,
            e = cluster.failed() => Err(e),
        },
        Servers::Processes(_) => session(&a, &dir, server.as_ref()).await,
    };
    match servers {
        Servers::Inproc(cluster) => cluster.stop().await,
        Servers::Processes(mut cluster) => tokio::task::spawn_blocking(move || cluster.stop()).await?,
    }
    #[cfg(target_os = "linux")]
    if result.is_err() && earlier::waits(&a, &dir) {
        let point = a.mountpoint.display();
        eprintln!("fusefs: the mount waits for the same command; to detach it instead: fusefs umount --lazy {point}");
    }
    result
}

async fn start(dir: &ClusterDir, processes: bool) -> Result<Servers> {
    if !processes {
        // Masters in processes of their own read this variable themselves.
        let insecure_stores = std::env::var_os("FUSEFS_INSECURE_STORES").is_some_and(|value| value == "true");
        let tuning = Tuning { insecure_stores, ..Tuning::default() };
        return Ok(Servers::Inproc(Box::new(InprocCluster::start(dir, &tuning).await?)));
    }
    let env = [(coding::VARIABLE.into(), coding::credentials_dir(dir, true).display().to_string())];
    let mut cluster = ProcessCluster::new(dir, &std::env::current_exe()?, &env)?;
    let cluster = tokio::task::spawn_blocking(move || cluster.start().map(|()| cluster)).await??;
    Ok(Servers::Processes(cluster))
}

/// Mounts the volume. The result serves it until Ctrl-C or an unmount.
#[cfg(target_os = "linux")]
async fn attach(
    a: &DevArgs,
    dir: &ClusterDir,
    server: Option<&SupervisedServer>,
) -> Result<impl Future<Output = Result<()>> + use<>> {
    use futures::future::Either;
    if !a.options.can_be_supervised() {
        return Ok(Either::Right(direct::DevMount::start(a, dir, server).await?.serve()));
    }
    let error = match supervised::DevMount::start(a, dir).await {
        Ok(mount) => return Ok(Either::Left(mount.serve())),
        Err(error) => error,
    };
    // A single process needs neither room for a journal nor /run, which root of a user namespace cannot write.
    let has_journal = fusefs_mount_host::dirs::places::owner(&arguments::state_dir(dir.root(), &a.volume)).is_some();
    let is_usable =
        || mount::check_close(&a.options, false).and_then(|()| mount::check_cache(&a.options, &a.mountpoint));
    if has_journal || earlier::mounted_at(&a.mountpoint).is_some() || is_usable().is_err() {
        return Err(error);
    }
    let Ok(mount) = direct::DevMount::start(a, dir, server).await else { return Err(error) };
    eprintln!("fusefs: this mount has no journal and does not survive a kill: {error:#}");
    Ok(Either::Right(mount.serve()))
}

#[cfg(not(target_os = "linux"))]
async fn attach(
    a: &DevArgs,
    dir: &ClusterDir,
    server: Option<&SupervisedServer>,
) -> Result<impl Future<Output = Result<()>> + use<>> {
    Ok(direct::DevMount::start(a, dir, server).await?.serve())
}

/// Store, volume, mount, until the end.
async fn session(a: &DevArgs, dir: &ClusterDir, server: Option<&SupervisedServer>) -> Result<()> {
    let cluster = ClusterClient::at(dir.master_addrs(), credential(Some(&dir.token_file()))?);
    let volume = volume(a, dir, &cluster, !server.is_none_or(SupervisedServer::may_mount)).await?;
    if let Some(url) = &a.import {
        imported::ensure(url, a, &cluster, &volume).await?;
    }
    super::externals::warn_of_access(&cluster).await;
    let serving = attach(a, dir, server).await?;
    let context = context(dir).await;
    if a.output.json {
        json(&ready(a, dir, volume.redundancy, context.is_some())?)?;
    } else {
        tell(a, dir, &volume, context.is_some());
    }
    serving.await?;
    drop(context);
    if !a.output.json {
        println!("unmounted");
    }
    Ok(())
}

/// Lets commands in other terminals find this cluster, until the result is dropped.
async fn context(dir: &ClusterDir) -> Option<DevContext> {
    let cluster = SavedCluster::new(dir.master_addrs(), Some(dir.token_file()));
    let mut every = tokio::time::interval(CONTEXT_PAUSE);
    for _ in 0..CONTEXT_TRIES {
        every.tick().await;
        if let Some(context) = DevContext::take(&cluster) {
            return Some(context);
        }
    }
    None
}

/// Prints what users see when everything is ready.
fn tell(a: &DevArgs, dir: &ClusterDir, volume: &VolumeRecord, context: bool) {
    println!("fusefs is mounted at {}", a.mountpoint.display());
    println!("  volume:  {} ({})", volume.name, volume.redundancy);
    println!("  data:    {}", dir.root().display());
    if let Some(master) = dir.master_addrs().first() {
        println!("  page:    http://{master}/ui; log in with the text in {}", dir.token_file().display());
    }
    if context {
        let current = Contexts::read().is_ok_and(|all| all.current.is_none_or(|name| name == DEV));
        println!("  admin:   fusefs status{}", if current { "" } else { " --context dev" });
    }
    println!(
        "  {}   export FUSEFS_MASTER={} FUSEFS_TOKEN_FILE={}",
        if context { "or:   " } else { "admin:" },
        dir.master_addrs().join(","),
        dir.token_file().display()
    );
    println!("Ctrl-C unmounts; the same command brings everything back.");
}

/// The same for scripts.
fn ready(a: &DevArgs, dir: &ClusterDir, redundancy: String, context: bool) -> Result<Done> {
    Ok(Done::Dev {
        volume: a.volume.clone(),
        mountpoint: std::path::absolute(&a.mountpoint)?,
        redundancy,
        data_dir: dir.root().to_owned(),
        masters: dir.master_addrs(),
        token_file: dir.token_file(),
        context,
    })
}

/// The volume of an earlier run, or a new one on a new store.
async fn volume(a: &DevArgs, dir: &ClusterDir, cluster: &ClusterClient, is_restart: bool) -> Result<VolumeRecord> {
    let volumes = cluster.volumes_within(READY).await?;
    if let Some(v) = volumes.into_iter().find(|v| v.name == a.volume) {
        // An automatic restart must not undo what `store add` has set since.
        if !is_restart {
            let own = super::store::list(cluster).await?.into_iter().find(|store| store.id == v.store);
            if let (Some(url), Some(own)) = (&a.s3, &own)
                && !parse_new_url(url).is_ok_and(|asked| place(&asked) == place(own))
            {
                eprintln!("warning: --s3 has no effect, because the volume {} is already in {}", v.name, place(own));
            }
            let coding = coding::settle(a, dir, cluster, own).await?;
            if a.sse.is_given() {
                super::store::add(cluster, store(a, dir)?.with_coding(&coding), None).await?;
            }
        }
        adopt_root(a, dir).await?;
        return Ok(v);
    }
    let record = store(a, dir)?;
    let name = record.name.clone();
    let known = super::store::list(cluster).await?.into_iter().find(|store| store.name == name);
    let record = record.with_coding(&coding::settle(a, dir, cluster, known).await?);
    let add = |record| cluster.call_within(MasterCall::AddStore(record), READY);
    // This command has no --whole, and its own mount has the cluster token, which opens everything.
    if add(record.clone()).await.is_err() {
        add(record.asking_for_keys(Some(&MountKeys::Whole))).await?;
        eprintln!("warning: this store cannot confine a mount, so every volume token opens all of it");
    }
    // The user who runs this command works in the volume: its root directory is theirs.
    let mut labels = Vec::new();
    RootDir { uid: geteuid().as_raw(), gid: getegid().as_raw(), ..RootDir::default() }.add_to(&mut labels);
    let spec = VolumeSpec {
        name: a.volume.clone(),
        store: name,
        capacity: 0,
        inodes: 0,
        partitions: 0,
        // As many as there can be. So the masters wait for all metanodes, and have no replica to add later.
        replicas: a.metanodes.min(limits::REPLICAS_DEFAULT),
        labels,
    };
    create(cluster, spec).await
}

/// Gives the root to the user: volumes of earlier versions have one that their user cannot write.
async fn adopt_root(a: &DevArgs, dir: &ClusterDir) -> Result<()> {
    if geteuid().is_root() || a.options.read_only {
        return Ok(());
    }
    let session = super::volume::session(&a.volume, dir.master_addrs(), credential(Some(&dir.token_file()))?).await?;
    let adopted = root::adopt(&session).await;
    let _ = session.close(0).await; // else the cluster ends it in time
    if adopted.context("looking at the root of the volume")? {
        eprintln!("the root of the volume {} belongs to you now", a.volume);
    }
    Ok(())
}

/// Metanodes register within their first second: until then there is nowhere to put the volume.
async fn create(cluster: &ClusterClient, spec: VolumeSpec) -> Result<VolumeRecord> {
    let end = tokio::time::Instant::now() + READY;
    let mut every = tokio::time::interval(Duration::from_millis(200));
    loop {
        every.tick().await;
        match cluster.call_within(MasterCall::CreateVolume(spec.clone()), READY).await {
            Err(e) if tokio::time::Instant::now() > end => return Err(e),
            Err(_) => {}
            Ok(reply) => return fusefs_admin::volume_in(reply),
        }
    }
}

fn store(a: &DevArgs, dir: &ClusterDir) -> Result<StoreRecord> {
    let record = match &a.s3 {
        Some(url) => {
            ensure!(
                cfg!(feature = "s3"),
                "this build has no S3 support; build it with: cargo build --release -p fusefs-cli"
            );
            parse_new_url(url)?
        }
        None => {
            std::fs::create_dir_all(dir.objects_dir())?;
            parse_url(&dir.objects_dir().display().to_string())?
        }
    };
    let name = if a.s3.is_some() { "s3" } else { "local" };
    a.sse.apply(StoreRecord { name: name.into(), region: a.s3_region.clone(), ..record })
}

/// Whether a mount with a supervisor lies there. It may be waiting for its cluster, and so would a look at it.
#[cfg(target_os = "linux")]
fn is_supervised(path: &Path) -> bool {
    earlier::mounted_at(path).is_some_and(|point| !fusefs_mount_host::dirs::find(&point).is_empty())
}

#[cfg(not(target_os = "linux"))]
fn is_supervised(_: &Path) -> bool {
    false
}

/// Detaches a dead mount there, or makes a missing directory; anything else is left to the mount itself.
fn prepare_mountpoint(path: &Path) -> Result<()> {
    match std::fs::metadata(path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            let made = std::fs::create_dir_all(path);
            made.with_context(|| format!("creating {}; choose a directory of your own", path.display()))
        }
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOTCONN | libc::ENXIO)) => {
            eprintln!("a dead mount lies at {}: detaching it", path.display());
            Ok(fusefs_mount_host::point::Unmounter::new(path).detach()?)
        }
        _ => Ok(()),
    }
}

fn default_data_dir() -> Result<PathBuf> {
    let base = std::env::var_os("XDG_DATA_HOME")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|h| PathBuf::from(h).join(".local/share")));
    Ok(base.context("neither XDG_DATA_HOME nor HOME is set; give --data-dir")?.join("fusefs/dev"))
}

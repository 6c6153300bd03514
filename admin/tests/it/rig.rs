//! A cluster with one volume, and an environment whose stores misbehave. The servers see them without faults.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use fusefs_admin::{
    AdminClient, Environment, Meter, Observer, StoreOpener,
    backup::{BackupBucket, ExportTarget, PointSource, PointWish, export},
};
use fusefs_data_path::{
    DataSettings, ObjectStore, StoreError,
    object::{self, FaultPlan, Faulty, MemoryStore},
};
use fusefs_fuse_client::{ClientSettings, session::connect, vfs::Request};
use fusefs_local_cluster::{ClusterDir, InprocCluster, Shape, SystemClock, SystemRng, Tuning};
use fusefs_meta_client::{Components, GrpcTransport};
use fusefs_mount_host::point::MountSettings;
use fusefs_types::{
    Ino, ObjectId, StoreId,
    auth::ClusterToken,
    backup::CloneSource,
    cluster::{MasterCall, StoreCredentials, StoreKind, StoreRecord, VolumeSpec},
};
use parking_lot::Mutex;
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

pub const VOLUME: &str = "work";
const FILES: u8 = 3;
/// Only guards against a hang.
const SOON: Duration = Duration::from_secs(120);

/// Opens each store behind the faults that are planned now, without the retries that would hide them.
#[derive(Default)]
pub struct Faults {
    plan: Mutex<FaultPlan>,
    opened: Mutex<Vec<Arc<Faulty>>>,
    notices: Mutex<Vec<String>>,
}

impl Faults {
    pub fn of(plan: FaultPlan) -> Arc<Faults> {
        Arc::new(Faults { plan: Mutex::new(plan), ..Faults::default() })
    }

    pub fn env(self: &Arc<Self>) -> Environment {
        Environment { world: world(), stores: self.clone(), observer: self.clone() }
    }

    /// Refusals, lost replies, cut bodies and flipped bits so far.
    pub fn fired(&self) -> [u64; 4] {
        let opened = self.opened.lock();
        let sum = |of: fn(&Faulty) -> u64| opened.iter().map(|store| of(store)).sum();
        [
            sum(|s| s.counters.busy.load(Relaxed) + s.counters.outages.load(Relaxed)),
            sum(|s| s.counters.lost_replies.load(Relaxed)),
            sum(|s| s.counters.truncated.load(Relaxed)),
            sum(|s| s.counters.flipped.load(Relaxed)),
        ]
    }

    pub fn has_noticed(&self, words: &str) -> bool {
        self.notices.lock().iter().any(|text| text.contains(words))
    }

    fn wrap(&self, store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        let mut plan = self.plan.lock();
        plan.seed = plan.seed.wrapping_mul(0x2545_f491_4f6c_dd1d).wrapping_add(1);
        let store = Faulty::new(store, plan.clone());
        self.opened.lock().push(store.clone());
        store
    }
}

impl StoreOpener for Faults {
    fn whole(&self, record: &StoreRecord, keys: &StoreCredentials) -> Result<Arc<dyn ObjectStore>, StoreError> {
        Ok(self.wrap(object::open_whole(record, keys)?))
    }

    fn data(&self, record: &StoreRecord, keys: &StoreCredentials) -> Result<Arc<dyn ObjectStore>, StoreError> {
        Ok(self.wrap(object::open(record, keys)?))
    }
}

impl Observer for Faults {
    fn notice(&self, text: &str) {
        self.notices.lock().push(text.to_owned());
    }

    fn begin(&self, _: (&'static str, &'static str), _: u64) -> Box<dyn Meter> {
        Box::new(NoMeter)
    }
}

struct NoMeter;

impl Meter for NoMeter {
    fn at(&mut self, _: u64, _: u64) {}
    fn tell(&mut self, _: &dyn Fn(Duration) -> String) {}
    fn say(&self, _: &str) {}
}

fn world() -> Components {
    Components { transport: Arc::new(GrpcTransport::new()), clock: Arc::new(SystemClock), rng: Arc::new(SystemRng) }
}

pub fn faultless() -> Environment {
    Faults::of(FaultPlan::default()).env()
}

/// The in-memory store of this name.
pub fn place(bucket: &str) -> StoreRecord {
    StoreRecord {
        id: StoreId(0),
        name: "main".into(),
        kind: StoreKind::Memory,
        endpoint: bucket.into(),
        region: String::new(),
        bucket: String::new(),
        prefix: String::new(),
        path_style: true,
        credential: String::new(),
        probe: Vec::new(),
    }
}

pub async fn open(env: &Environment, bucket: &str) -> Result<PointSource> {
    Ok(PointSource::Bucket(BackupBucket::named(env, place(bucket), None, None).await?))
}

/// The keys of the file data in a bucket.
pub fn data_keys(bucket: &str) -> Vec<String> {
    let is_data = |key: &String| key.match_indices('/').any(|(at, _)| ObjectId::parse(&key[at + 1..]).is_some());
    MemoryStore::named(bucket).keys().into_iter().filter(is_data).collect()
}

/// Too large to travel in a commit, so each file has an object.
fn content(version: u8, file: u8) -> Vec<u8> {
    [version, file].repeat(140_000)
}

/// Exports a snapshot, and compares its files with those that [`Rig::write`] wrote as this version.
pub async fn ensure_files(source: &PointSource, snapshot: &str, version: u8) -> Result<()> {
    let (out, wish) = (tempfile::tempdir()?, PointWish { name: CloneSource::Snapshot(snapshot), family: None });
    export(source, (&wish, b""), ExportTarget::Directory(out.path()), DataSettings::default()).await?;
    ensure!(std::fs::read_dir(out.path())?.count() == usize::from(FILES), "{snapshot} has other names");
    for file in 0..FILES {
        ensure!(std::fs::read(out.path().join(file.to_string()))? == content(version, file), "{snapshot}/{file}");
    }
    Ok(())
}

/// One master and one metanode.
pub struct Rig {
    _servers: InprocCluster,
    masters: Vec<String>,
    token: Bytes,
    _dirs: (ClusterDir, tempfile::TempDir),
}

impl Rig {
    /// A cluster without a store.
    pub async fn empty() -> Result<Rig> {
        let tmp = tempfile::tempdir()?;
        let dir = ClusterDir::open(tmp.path(), Shape { masters: 1, metanodes: 1 })?;
        let token = ClusterToken::new(&std::fs::read(dir.token_file())?).context("token")?.credential();
        let servers = InprocCluster::start(&dir, &Tuning::default()).await?;
        let rig = Rig { _servers: servers, masters: dir.master_addrs(), token, _dirs: (dir, tmp) };
        let (client, mut every) = (rig.client(faultless()), tokio::time::interval(Duration::from_millis(50)));
        let registered = async {
            while !client.info().await.is_ok_and(|info| info.nodes.iter().any(|node| node.alive)) {
                every.tick().await;
            }
        };
        tokio::time::timeout(SOON, registered).await?;
        Ok(rig)
    }

    /// A cluster whose volume has version 1 of its files in the snapshot `first`, and no other restore point.
    pub async fn filled(bucket: &str) -> Result<Rig> {
        let rig = Rig::empty().await?;
        rig.call(MasterCall::AddStore(place(bucket))).await?;
        let (name, store, labels) = (VOLUME.into(), String::new(), Vec::new());
        let spec = VolumeSpec { name, store, capacity: 0, inodes: 0, partitions: 1, replicas: 1, labels };
        rig.call(MasterCall::CreateVolume(spec)).await?;
        rig.call(MasterCall::SetBackup(VOLUME.into(), Some(0), None)).await?;
        rig.write(1).await?;
        rig.snapshot("first").await?;
        Ok(rig)
    }

    pub fn client(&self, env: Environment) -> AdminClient {
        AdminClient::new(env, self.masters.clone(), self.token.clone().into())
    }

    pub async fn call(&self, call: MasterCall) -> Result<()> {
        self.client(faultless()).call_within(call, SOON).await.map(drop)
    }

    pub async fn snapshot(&self, name: &str) -> Result<()> {
        self.call(MasterCall::CreateSnapshot(VOLUME.into(), name.into(), true)).await
    }

    /// Creates or overwrites all files.
    pub async fn write(&self, version: u8) -> Result<()> {
        let settings = ClientSettings {
            masters: self.masters.clone(),
            credential: self.token.clone().into(),
            volume: VOLUME.into(),
            attach: 0,
            name: "rig".into(),
            mount: MountSettings::new(std::path::Path::new("/unused"), "rig"),
            validity: Duration::from_secs(1),
            cache_inodes: 1000,
            delegation_bytes: 0,
            data: DataSettings::default(),
            flush_timeout: SOON,
        };
        let (meta, vfs) = connect(&settings, world()).await?;
        let mut requests = (1..).map(|n| Request::new(2 * n, 0, 0));
        let mut next = || requests.next().context("no request");
        for file in 0..FILES {
            let flags = libc::O_CREAT | libc::O_WRONLY;
            let (entry, opened) = vfs.create(&next()?, Ino::ROOT, file.to_string().into(), 0o644, flags).await?;
            vfs.write(&next()?, entry.attr.ino, opened.fh, 0, content(version, file).into(), flags).await?;
            vfs.fsync(&next()?, entry.attr.ino).await?;
            vfs.release(&next()?, entry.attr.ino, opened.fh).await;
        }
        ensure!(meta.close(0).await.is_ok(), "the session stays");
        Ok(())
    }
}

//! The cluster token, the keys of the store, the authority and the certificate change while processes of the mount are
//! killed. Nothing else is started again.

use super::{
    seed,
    world::{Expect, VOLUME, Wish, World},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{
        Rng,
        nemesis::{self, Role},
        worker::Workload,
    },
    secrets::{give_keys, renew_certificate, replace},
    stack::{Stack, eventually, objects_in, scratch},
    versitygw::{self, S3Server},
};
use fusefs_local_cluster::{ClusterDir, Shape};
use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    time::Duration,
};

/// How often each secret changes.
const CHANGES: usize = 3;
/// Who is killed while a change is on its way.
const KILLED: &[Role] = &[Role::Client, Role::Keeper, Role::Client];
/// Length of a file whose bytes the object store has.
const FILE_BYTES: usize = 300_000;
const SOON: Duration = Duration::from_secs(60);

/// A bucket whose users take turns.
struct KeyedBucket {
    s3: S3Server,
    /// Its folder.
    objects: PathBuf,
    /// The masters' directory of credentials.
    keys: PathBuf,
}

impl KeyedBucket {
    fn start(dir: &Path) -> Result<KeyedBucket> {
        let [buckets, users, keys] = ["buckets", "users", "keys"].map(|name| dir.join(name));
        fs::create_dir(&keys)?;
        let s3 = versitygw::start_with_users(&buckets, &users)?;
        Ok(KeyedBucket { s3, objects: buckets.join(versitygw::BUCKET), keys })
    }

    /// Gives the masters the keys of a new user, and removes the one before.
    fn change_user(&self, change: usize) -> Result<()> {
        let (user, secret) = (format!("user{change}"), format!("secret-of-user-{change}"));
        self.s3.add_user(&user, &secret)?;
        give_keys(&self.keys.join("keyed.toml"), &user, &secret)?;
        change.checked_sub(1).map_or(Ok(()), |before| self.s3.remove_user(&format!("user{before}")))
    }
}

/// Three masters and three metanodes that speak TLS alone, the mount under test, and an idle one in the stack.
fn start(bucket: &KeyedBucket) -> Result<World> {
    bucket.change_user(0)?;
    let env = [("FUSEFS_CREDENTIALS_DIR", bucket.keys.to_str().context("path")?), ("FUSEFS_OBJECT_GRACE_MS", "1000")];
    let encrypt = |dir: &ClusterDir| Ok(fusefs_wire::init(dir.root())?);
    let stack = Stack::start_prepared(Shape { masters: 3, metanodes: 3 }, &env, encrypt, |s3| Ok(s3.to_owned()))?;
    let url = format!("{}/{}", bucket.s3.endpoint, versitygw::BUCKET);
    stack.fusefs(&["store", "add", "keyed", &url, "--credential", "keyed"])?;
    stack.fusefs(&["store", "set-default", "keyed"])?;
    let mut world = World::on(stack, None, &Wish::default())?;
    world.stack.mount_supervised(VOLUME, &["--no-protect"], &[])?;
    Ok(world)
}

/// Changes each secret once. `kill` is called while each change is on its way.
fn change_all(stack: &Stack, bucket: &KeyedBucket, change: usize, mut kill: impl FnMut() -> Result<()>) -> Result<()> {
    // All have to trust the next authority before it signs anything.
    fusefs_wire::replace_authority(stack.dir.root())?;
    replace(&stack.dir.token_file(), &format!("token-{change}-of-the-whole-cluster\n"))?;
    kill()?;
    let mut said = String::new();
    eventually(SOON, || {
        said = stack.status()?;
        Ok(said.contains("\ncluster ") && !said.contains("newest cluster token"))
    })
    .with_context(|| format!("the cluster token: {said}"))?;

    bucket.change_user(change)?;
    let mut before = Vec::new();
    // An object may go while they are listed.
    eventually(SOON, || objects_in(&bucket.objects).map(|found| before = found).map(|()| true))?;
    kill()?;
    let uploads = || Ok(objects_in(&bucket.objects)?.iter().any(|object| !before.contains(object)));
    eventually(SOON, uploads).context("nothing is written with the new keys")?;

    renew_certificate(&stack.dir, kill)
}

/// Checks: SEMANTICS rotation.
pub fn each_secret_changes_three_times_while_the_mount_is_killed() -> Result<()> {
    let seed = seed(113);
    println!("seed {seed}");
    let tmp = scratch()?;
    let bucket = KeyedBucket::start(tmp.path())?;
    let mut world = start(&bucket)?;
    let first = tmp.path().join("token");
    fs::copy(world.stack.dir.token_file(), &first)?;
    let cold = |dir: &Path, change: usize| dir.join(format!("cold{change}"));
    for change in 1..=CHANGES {
        let mut file = File::create(cold(&world.mount.point, change))?;
        file.write_all(&vec![change as u8; FILE_BYTES])?;
        file.sync_all()?;
    }
    let cold_objects = objects_in(&bucket.objects)?;
    ensure!(cold_objects.len() >= CHANGES, "the volume is in another store: {cold_objects:?}");

    let plan = world.plan("work", seed)?;
    let worker = Workload::start(&plan)?;
    let (mut rng, mut kills) = (Rng::new(seed, 94), Vec::new());
    for change in 1..=CHANGES {
        let kill = || {
            kills.extend(nemesis::at_random(&world.mount, &mut rng, KILLED.len() as u64, KILLED, |_| Ok(()))?);
            Ok(())
        };
        world.explain(change_all(&world.stack, &bucket, change, kill).with_context(|| format!("change {change}")))?;
        // This mount has asked the store for nothing since the last change.
        let read = fs::read(cold(world.stack.at(0), change)).with_context(|| format!("the idle mount, {change}"))?;
        ensure!(read == vec![change as u8; FILE_BYTES], "change {change}: the idle mount reads other bytes");
        fs::remove_file(cold(world.stack.at(0), change))?;
    }
    // The test does not read the metrics of servers that speak TLS, and so knows of no repeated replies.
    world.judge(worker, &plan, &kills, Expect { repeated: false, ..Expect::RESEND }, None)?;

    fs::copy(world.stack.dir.root().join(fusefs_wire::CA_FILE), tmp.path().join(fusefs_wire::CA_FILE))?;
    let old = world.stack.fusefs_raw(&["status", "--token-file", first.to_str().context("path")?])?;
    let said = String::from_utf8_lossy(&old.stderr);
    ensure!(said.contains("no valid cluster token"), "the first token is still good: {said}");
    let left = || cold_objects.iter().filter(|object| bucket.objects.join(object).exists()).count();
    eventually(SOON, || Ok(left() == 0)).context("metanodes do not delete with the present keys")
}

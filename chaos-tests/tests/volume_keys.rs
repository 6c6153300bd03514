//! Keys that open only the objects of one volume: those of a mount open no other volume, and they are renewed while
//! applications work, without an error.

use crate::rotation::{Load, clear, content};
use anyhow::{Context, Result, anyhow, ensure};
use fusefs_chaos_tests::{
    intruder::Intruder,
    minio,
    replay::nemesis::pause,
    s3double::{self, S3Double},
    secrets::give_keys,
    stack::{Stack, eventually, scratch},
};
use fusefs_data_path::{PutMode, StoreError, object};
use fusefs_local_cluster::Shape;
use fusefs_types::cluster::SessionGrant;
use std::{
    fs::{self, File},
    io::Write,
    time::Duration,
};

/// The volume whose mount is busy, and the one beside it.
const VOLUMES: [&str; 2] = ["busy", "other"];
/// How often the keys change.
const CHANGES: usize = 3;
/// How long those of our own server are good: short, as the test waits for the end of each.
const KEYS_LAST: Duration = Duration::from_secs(14);
/// Between two rounds of an application in the long form.
const PACE: Duration = Duration::from_millis(500);
const SOON: Duration = Duration::from_secs(60);

/// A cluster with two volumes on a bucket that gives keys for single volumes. Both are mounted.
fn with_volume_keys(endpoint: &str, bucket: &str, user: (&str, &str)) -> Result<(Stack, tempfile::TempDir)> {
    let keys = scratch()?;
    give_keys(&keys.path().join("narrow.toml"), user.0, user.1)?;
    // Restore points would keep objects whose deletion is checked.
    let env = [
        ("FUSEFS_CREDENTIALS_DIR", keys.path().to_str().context("path")?),
        ("FUSEFS_OBJECT_GRACE_MS", "1000"),
        ("FUSEFS_BACKUP_MS", "0"),
    ];
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 3 }, &env)?;
    let added = stack.fusefs(&["store", "add", "narrow", &format!("{endpoint}/{bucket}"), "--credential", "narrow"])?;
    ensure!(added.contains("keys that open only the objects of its volume"), "{added}");
    for volume in VOLUMES {
        stack.fusefs(&["volume", "create", volume, "--store", "narrow"])?;
        stack.mount_supervised(volume, &["--no-protect"], &[])?;
        let shown = stack.fusefs(&["volume", "show", volume])?;
        ensure!(shown.contains("keys that open only the objects of this volume"), "{shown}");
    }
    Ok((stack, keys))
}

/// Whoever takes over a client has the keys of its volume, and with them nothing of another one.
async fn keys_open_no_other_volume(stack: &Stack) -> Result<()> {
    let intruder = Intruder::new(&stack.dir)?;
    let open =
        async |volume| intruder.open(&intruder.cluster, volume, 1, 0).await.map_err(|e| anyhow!("{volume}: {e}"));
    let (own, other) = (open(VOLUMES[0]).await?, open(VOLUMES[1]).await?);
    ensure!(own.credentials.expires_ns > 0, "these keys are for ever");
    let listed = async |grant: &SessionGrant, keys| object::open(&grant.store, keys)?.list("", None, 1).await;
    ensure!(!listed(&own, &own.credentials).await?.is_empty(), "its own objects");
    let theirs = listed(&other, &other.credentials).await?;
    let (key, _) = theirs.first().context("the other volume has no object")?;
    let store = object::open(&other.store, &own.credentials)?;
    for refused in [
        store.list("", None, 1).await.map(drop),
        store.get(key, None).await.map(drop),
        store.put("aa/x", "x".into(), PutMode::Any).await,
        store.delete(std::slice::from_ref(key)).await,
    ] {
        ensure!(matches!(refused, Err(StoreError::Denied(_))), "{refused:?}");
    }
    Ok(())
}

fn other_volume_keeps_its_file(stack: &Stack, checked: impl FnOnce() -> Result<()>) -> Result<()> {
    let file = stack.at(1).join("file");
    let mut written = File::create(&file)?;
    written.write_all(&content(7))?;
    written.sync_all()?;
    drop(written);
    checked()?;
    ensure!(fs::read(&file)? == content(7), "other bytes");
    fs::remove_file(&file).context("removing it")
}

/// Waits until the keys are of no use any more that the busy volume's clients get now: soon after `end` has returned.
fn present_keys_end(runtime: &tokio::runtime::Runtime, stack: &Stack, end: impl FnOnce() -> Result<()>) -> Result<()> {
    let intruder = Intruder::new(&stack.dir)?;
    let store = runtime.block_on(async {
        let opened = intruder.open(&intruder.cluster, VOLUMES[0], 2, 0).await;
        let grant = opened.map_err(|e| anyhow!("no session: {e}"))?;
        anyhow::Ok(object::open(&grant.store, &grant.credentials)?)
    })?;
    let list = || runtime.block_on(store.list("", None, 1));
    list().context("they are good at first")?;
    end()?;
    eventually(SOON, || Ok(matches!(list(), Err(StoreError::Denied(_)))))
}

/// The server is our own: others give no keys for less than 15 minutes.
/// Checks: SEMANTICS token-scope.
#[test]
fn keys_of_volumes_are_renewed_under_load_and_open_no_other_volume() -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let s3 = runtime.block_on(S3Double::memory())?;
    s3.faults(|f| f.keys_last = Some(KEYS_LAST));
    let (stack, _keys) =
        with_volume_keys(&s3.endpoint, s3double::BUCKET, (s3double::ACCESS_KEY, s3double::SECRET_KEY))?;
    other_volume_keeps_its_file(&stack, || {
        Load::under(stack.at(0), |load| {
            load.goes_on()?;
            runtime.block_on(keys_open_no_other_volume(&stack))?;
            for change in 1..=CHANGES {
                present_keys_end(&runtime, &stack, || Ok(())).with_context(|| format!("change {change}"))?;
                load.goes_on().with_context(|| format!("change {change}"))?;
            }
            Ok(())
        })
        .with_context(|| stack.clients[0].child.log_tail())
    })?;
    let fsck = stack.fusefs(&["fsck", VOLUMES[0]])?;
    ensure!(fsck.contains("clean"), "{fsck}");
    // Metanodes find the objects of both volumes.
    clear(stack.at(0))?;
    let left = || -> Result<Vec<String>> {
        let all = runtime.block_on(s3.store().list("", None, 1000))?;
        let own = |key: &String| !key.contains("fusefs-marker") && !key.contains("fusefs-probe");
        Ok(all.into_iter().map(|(key, _)| key).filter(own).collect())
    };
    eventually(SOON, || Ok(left()?.is_empty())).with_context(|| format!("left: {:?}", left()))
}

/// The keys of the volume end because their user is replaced. With `FUSEFS_MINIO_EXPIRY=1` that happens three times,
/// and they expire three times, which takes 45 minutes.
/// Checks: SEMANTICS token-scope.
#[test]
#[ignore = "full: needs MinIO or rclone"]
fn keys_of_minio_are_renewed_under_load_and_open_no_other_volume() -> Result<()> {
    let (tmp, runtime) = (scratch()?, tokio::runtime::Runtime::new()?);
    let server = minio::start(tmp.path())?.context(minio::MISSING)?;
    let (stack, keys) = with_volume_keys(&server.endpoint, minio::BUCKET, (minio::USER, minio::SECRET))?;
    let user = |change: usize| if change == 0 { minio::USER.to_owned() } else { format!("user{change}") };
    let replace_user = |change: usize| {
        server.add_user(&user(change), minio::SECRET)?;
        give_keys(&keys.path().join("narrow.toml"), &user(change), minio::SECRET)?;
        server.remove_user(&user(change - 1))
    };
    let expire = || {
        pause(minio::KEYS_LAST); // MinIO's clock is the real one
        Ok(())
    };
    let long = std::env::var_os("FUSEFS_MINIO_EXPIRY").is_some();
    other_volume_keeps_its_file(&stack, || {
        Load::paced(if long { PACE } else { Duration::ZERO }, stack.at(0), |load| {
            load.goes_on()?;
            runtime.block_on(keys_open_no_other_volume(&stack))?;
            for change in 1..=if long { CHANGES } else { 1 } {
                present_keys_end(&runtime, &stack, || replace_user(change))
                    .with_context(|| format!("user {change}"))?;
                load.goes_on().with_context(|| format!("user {change}"))?;
            }
            for expiry in (1..=CHANGES).filter(|_| long) {
                present_keys_end(&runtime, &stack, expire).with_context(|| format!("expiry {expiry}"))?;
                load.goes_on().with_context(|| format!("expiry {expiry}"))?;
                println!("keys of MinIO have expired {expiry} time(s)");
            }
            Ok(())
        })
        .with_context(|| stack.clients[0].child.log_tail())
    })
}

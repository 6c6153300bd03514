//! In a store without an STS, mounts get URLs that the metanodes sign. Nothing that a mount receives opens another
//! volume, and the URLs outlast failures of the servers.

#![cfg(target_os = "linux")]

use crate::backup::{json, run, url};
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use fusefs_chaos_tests::{
    intruder::Intruder,
    minio,
    replay::nemesis::pause,
    s3double::{ACCESS_KEY, S3Double, SECRET_KEY},
    secrets::give_keys,
    shell::sh,
    stack::{BUCKET, Stack, eventually, scratch},
};
use fusefs_data_path::object::data_directory;
use fusefs_local_cluster::Shape;
use fusefs_meta_client::Transport;
use fusefs_types::{
    FsError, PartitionId, SessionId, Token,
    cluster::{MasterCall, MasterReply, SessionGrant, SessionRequest},
    ids::{Incarnation, MountId},
    ops::{Envelope, FEATURE_LEVEL, FLOOR_LEVEL, Read, ReadReply},
    signing::{RelayOutcome, RelayedUpload, SignRequest, StoreMethod, StoreMethod::*, StoreRequest},
};
use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};
use tokio::runtime::Runtime;

const SOON: Duration = Duration::from_secs(60);
/// Too large to travel with its commit.
const LARGE: usize = 1 << 20;

/// A machine that has a token of the volume `own`, and makes any request that the protocol allows.
struct Tenant<'a> {
    stack: &'a Stack,
    runtime: Runtime,
    intruder: Intruder,
    token: Bytes,
    read_only: bool,
}

impl Tenant<'_> {
    fn new(stack: &Stack, read_only: bool) -> Result<Tenant<'_>> {
        let option = if read_only { " --read-only" } else { "" };
        let made = json(stack, &format!("token create tenant --role volume --volume own{option}"))?;
        let token = made["secret"].as_str().context("no secret")?;
        let token = Bytes::copy_from_slice(token.as_bytes());
        Ok(Tenant { stack, runtime: Runtime::new()?, intruder: Intruder::new(&stack.dir)?, token, read_only })
    }

    fn ask_master(&self, envelope: Envelope, call: MasterCall) -> Result<Result<MasterReply, FsError>> {
        let (master, envelope) =
            (self.stack.dir.master_addrs().remove(0), Envelope { deadline_ms: 15_000, ..envelope });
        Ok(self.runtime.block_on(self.intruder.transport.master(&master, envelope, &call))?.map_err(|r| r.error))
    }

    fn open_as(&self, feature_level: u32) -> Result<Result<MasterReply, FsError>> {
        let request = SessionRequest {
            volume: "own".into(),
            mount: MountId(0),
            session: SessionId(0),
            token: Token { attach: 0, incarnation: Incarnation(1) },
            client: "tenant".into(),
            read_only: self.read_only,
        };
        let envelope = Envelope { credential: self.token.clone(), feature_level, ..Envelope::default() };
        self.ask_master(envelope, MasterCall::OpenSession(request))
    }

    fn open(&self) -> Result<SessionGrant> {
        match self.open_as(FEATURE_LEVEL)? {
            Ok(MasterReply::Session(grant)) => Ok(*grant),
            other => bail!("no session: {other:?}"),
        }
    }

    fn sign(&self, envelope: &Envelope, source: &str, method: StoreMethod, key: &str) -> Result<String, FsError> {
        match self.ask(envelope, source, (method, key), None)? {
            ReadReply::SignedUrl(url) => Ok(url),
            _ => Err(FsError::Io),
        }
    }

    fn relay(&self, envelope: &Envelope, key: &str) -> Result<ReadReply, FsError> {
        self.ask(envelope, "", (Put, key), Some(RelayedUpload { body: "relayed".into(), if_absent: true }))
    }

    fn ask(
        &self,
        envelope: &Envelope,
        source: &str,
        (method, key): (StoreMethod, &str),
        upload: Option<RelayedUpload>,
    ) -> Result<ReadReply, FsError> {
        let request = StoreRequest { method, key: key.into(), query: Vec::new(), headers: Vec::new() };
        let place = String::new(); // so the metanode asks the masters
        let read = Read::Sign {
            asked: Box::new(SignRequest { source: source.into(), place, was_refused: false, request, upload }),
        };
        let metanode = self.stack.dir.metanode_addrs().remove(0);
        let call = self.intruder.transport.read(&metanode, envelope.clone(), PartitionId(0), &read);
        self.runtime.block_on(call).map_err(|e| e.error)?.result.map_err(|r| r.error)
    }
}

fn envelope(grant: &SessionGrant) -> Envelope {
    let (session, token, volume, credential) = (grant.session, grant.token, grant.volume.id, grant.secret.clone());
    Envelope {
        session,
        token,
        volume,
        credential,
        feature_level: FEATURE_LEVEL,
        deadline_ms: 15_000,
        ..Envelope::default()
    }
}

fn curl(url: &str, options: &[&str]) -> Result<String> {
    sh(Path::new("/"), "curl", &[&["--silent", "--fail", "--noproxy", "*", url], options].concat())
}

/// Returns the key of an object of the volume `other`.
fn two_volumes() -> Result<(Stack, String)> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    for volume in ["own", "other"] {
        run(&stack, &format!("volume create {volume} --partitions 1"))?;
    }
    let mount = stack.mount("other", &[])?;
    fs::write(stack.at(mount).join("file"), vec![7; LARGE])?;
    let key = stack.objects()?.pop().context("the mount has uploaded nothing")?;
    Ok((stack, key))
}

/// Checks: PROTOCOL 108; SEMANTICS token-scope.
#[test]
fn nothing_that_a_mount_receives_opens_another_volume() -> Result<()> {
    let (stack, theirs) = two_volumes()?;
    ensure!(run(&stack, "volume show own")?.contains("signed URLs that open only the objects of this volume"));
    let tenant = Tenant::new(&stack, false)?;
    let grant = tenant.open()?;
    let (me, root) = (envelope(&grant), data_directory(&grant.store));
    let renewed = tenant.ask_master(me.clone(), MasterCall::StoreAccess(grant.volume.id))?;
    let Ok(MasterReply::StoreAccess(_, keys)) = renewed else { bail!("{renewed:?}") };
    ensure!(grant.credentials.secret_key.is_empty() && keys.secret_key.is_empty(), "the mount has the store's keys");

    let sign = |method, key: &str| tenant.sign(&me, "", method, key);
    let own = format!("{root}/ab/object");
    let [put, get] = [Put, Get].map(|method| sign(method, &own).map_err(|e| anyhow!("{e}")));
    let (put, get) = (put?, get?);
    curl(&put, &["--request", "PUT", "--data-binary", "mine"])?;
    let copy = format!("x-amz-copy-source: {BUCKET}/{theirs}");
    ensure!(curl(&put, &["--request", "PUT", "--data-binary", "", "--header", &copy]).is_err(), "an upload has copied");
    ensure!(curl(&get.replace(&own, &theirs), &[]).is_err() && curl(&get, &["--request", "DELETE"]).is_err());
    ensure!(curl(&get, &[])? == "mine");
    for method in StoreMethod::ALL {
        for key in [&theirs, &format!("{root}/../../{theirs}"), "fusefs-marker", ""] {
            ensure!(sign(method, key) == Err(FsError::AccessDenied), "{method:?} {key}");
        }
    }
    ensure!(
        tenant.relay(&me, &theirs) == Err(FsError::AccessDenied) && tenant.relay(&me, &own) == Err(FsError::Exists)
    );
    let other = json(&stack, "volume show other")?["id"].as_u64().context("no ID")?;
    let elsewhere = Envelope { volume: fusefs_types::VolumeId(other as _), ..me.clone() };
    ensure!(tenant.sign(&elsewhere, "", Get, &theirs) == Err(FsError::Unauthenticated));

    // Nor does it get the keys by claiming to be of the last release.
    ensure!(tenant.open_as(FLOOR_LEVEL)? == Err(FsError::UpgradeNeeded));
    let old = Envelope { feature_level: FLOOR_LEVEL, ..me.clone() };
    ensure!(tenant.ask_master(old, MasterCall::StoreAccess(grant.volume.id))? == Err(FsError::UpgradeNeeded));
    run(&stack, &format!("session end {} --force --yes", grant.session))?;
    eventually(SOON, || Ok(sign(Get, &own) == Err(FsError::Fenced))).context("an ended session gets URLs")
}

/// Checks: PROTOCOL 108; SEMANTICS token-scope.
#[test]
fn a_read_only_token_writes_nothing_and_a_source_gives_no_keys_away() -> Result<()> {
    let (stack, theirs) = two_volumes()?;
    let lake = stack.bucket_dir().with_file_name("lake");
    fs::create_dir_all(lake.join("public"))?;
    fs::write(lake.join("public/file"), "imported")?;
    sh(&lake, "setfattr", &["--name", "user.etag", "--value", "etag", "public/file"])?; // as versitygw keeps it
    run(&stack, &format!("source add lake {}/lake/public", stack.s3.endpoint))?;
    run(&stack, "import lake own")?;
    let tenant = Tenant::new(&stack, true)?;
    let grant = tenant.open()?;
    let (me, own) = (envelope(&grant), format!("{}/ab/object", data_directory(&grant.store)));
    ensure!(tenant.sign(&me, "", Get, &own).is_ok());
    ensure!([Put, Delete].iter().all(|method| tenant.sign(&me, "", *method, &own) == Err(FsError::ReadOnly)));
    ensure!(tenant.relay(&me, &own) == Err(FsError::ReadOnly));

    let access = tenant.ask_master(me.clone(), MasterCall::SourceAccess(grant.volume.id, "lake".into()))?;
    ensure!(matches!(&access, Ok(MasterReply::StoreAccess(_, keys)) if keys.lacks_secret()), "{access:?}");
    let file = tenant.sign(&me, "lake", Get, "public/file").map_err(|e| anyhow!("{e}"))?;
    ensure!(curl(&file, &[])? == "imported");
    for (source, key) in [("lake", "private/file"), ("lake", &theirs), ("unknown", "public/file")] {
        ensure!(tenant.sign(&me, source, Get, key) == Err(FsError::AccessDenied), "{source} {key}");
    }
    let writer = Tenant::new(&stack, false)?;
    ensure!(writer.sign(&envelope(&writer.open()?), "lake", Put, "public/file") == Err(FsError::ReadOnly));
    Ok(())
}

/// Checks: PROTOCOL 108; SEMANTICS master-outages.
#[test]
fn any_metanode_with_the_keys_signs_while_the_masters_are_down() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 3 })?;
    run(&stack, "volume create own --partitions 1")?;
    let [writer, reader] = [stack.mount("own", &[])?, stack.mount("own", &[])?];
    let copy = |stack: &Stack, byte: u8| -> Result<()> {
        fs::write(stack.at(writer).join(byte.to_string()), vec![byte; LARGE])?;
        ensure!(fs::read(stack.at(reader).join(byte.to_string()))? == vec![byte; LARGE], "file {byte} has other bytes");
        Ok(())
    };
    copy(&stack, 0)?;
    pause(Duration::from_secs(3)); // each metanode fetches the keys within a second
    ensure!(stack.servers.masters[0].kill());
    // The last one then has the only keys.
    for n in 0..2 {
        ensure!(stack.servers.metanodes[n].kill());
        copy(&stack, 1 + n as u8)?;
        stack.servers.metanodes[n].start()?;
        stack.servers.metanodes[n].wait_http("/readyz")?;
    }
    ensure!(stack.servers.metanodes[2].kill());
    let path = stack.at(writer).join("late");
    let late =
        std::process::Command::new("sh").args(["-c", r#"head -c 1M /dev/zero >"$0" && sync "$0""#]).arg(&path).spawn();
    let mut late = late?;
    pause(Duration::from_secs(3));
    ensure!(late.try_wait()?.is_none(), "the upload has not waited for keys");
    stack.servers.masters[0].start()?;
    ensure!(late.wait()?.success() && fs::read(stack.at(reader).join("late"))? == vec![0; LARGE]);
    Ok(())
}

/// No probe has shown that it is safe, and with MinIO's STS it is not. Checks: PROTOCOL 108.
#[test]
fn an_upload_to_a_store_with_an_sts_gets_no_url() -> Result<()> {
    let (runtime, keys) = (Runtime::new()?, scratch()?);
    let s3 = runtime.block_on(S3Double::memory())?;
    give_keys(&keys.path().join("own.toml"), ACCESS_KEY, SECRET_KEY)?;
    let env = [("FUSEFS_CREDENTIALS_DIR", keys.path().to_str().context("path")?)];
    let stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &env)?;
    let added = run(&stack, &format!("store add sts {}/{BUCKET} --credential own", s3.endpoint))?;
    ensure!(added.contains("gets keys that open only"), "{added}");
    run(&stack, "volume create own --store sts --partitions 1")?;
    let tenant = Tenant::new(&stack, false)?;
    let grant = tenant.open()?;
    let (me, own) = (envelope(&grant), format!("{}/ab/object", data_directory(&grant.store)));
    ensure!(tenant.sign(&me, "", Put, &own) == Err(FsError::NotSupported));
    ensure!(tenant.relay(&me, &own) == Ok(ReadReply::Relayed(RelayOutcome::default())));
    Ok(())
}

#[test]
fn a_running_mount_follows_from_keys_to_urls_and_back() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    ensure!(run(&stack, &format!("store add main {} --whole", url(&stack)))?.contains("keys of the whole store"));
    run(&stack, "volume create own --partitions 1")?;
    let (mount, metanode) = (stack.mount("own", &[])?, stack.dir.metanode_addrs().remove(0));
    let is_signed = || -> Result<bool> {
        let signatures = || -> Result<Option<String>> {
            let page = fusefs_chaos_tests::replay::mounted::http_get(&metanode, "/metrics")?;
            Ok(page.lines().find(|line| line.contains("\"sign\"")).map(String::from))
        };
        let before = signatures()?;
        fs::write(stack.at(mount).join("file"), vec![1; LARGE])?;
        pause(Duration::from_millis(500));
        Ok(signatures()? != before)
    };
    ensure!(!is_signed()?, "--whole does not last");
    ensure!(run(&stack, "store keys main")?.contains("signed URLs"));
    eventually(SOON, is_signed)?;
    run(&stack, "store keys main --whole")?;
    eventually(SOON, || Ok(!is_signed()?))
}

/// An issued access key has no STS, and this MinIO obeys headers that are not signed.
#[test]
#[ignore = "full: needs MinIO or rclone"]
fn uploads_to_a_store_that_obeys_unsigned_headers_are_relayed_and_survive_kills() -> Result<()> {
    let (tmp, keys) = (scratch()?, scratch()?);
    let server = minio::start(tmp.path())?.context(minio::MISSING)?;
    server.mc(&[
        "admin",
        "user",
        "svcacct",
        "add",
        "t",
        minio::USER,
        "--access-key",
        "issued",
        "--secret-key",
        minio::SECRET,
    ])?;
    give_keys(&keys.path().join("issued.toml"), "issued", minio::SECRET)?;
    let env = [("FUSEFS_CREDENTIALS_DIR", keys.path().to_str().context("path")?)];
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 3 }, &env)?;
    let added = run(&stack, &format!("store add lax {}/{} --credential issued", server.endpoint, minio::BUCKET))?;
    ensure!(added.contains("uploads pass through the metanodes"), "{added}");
    run(&stack, "volume create own --store lax --partitions 1")?;
    let tenant = Tenant::new(&stack, false)?;
    let grant = tenant.open()?;
    let own = format!("{}/ab/object", data_directory(&grant.store));
    ensure!(
        grant.credentials.lacks_secret() && tenant.sign(&envelope(&grant), "", Put, &own) == Err(FsError::NotSupported)
    );
    drop(tenant);

    let [writer, reader] = [stack.mount("own", &[])?, stack.mount("own", &[])?];
    let (path, block) = (stack.at(writer).join("file"), |n: usize| vec![n as u8; 5 * LARGE]);
    let (written, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| -> Result<()> {
            let mut file = fs::File::create(&path)?;
            while !is_done.load(Relaxed) {
                std::io::Write::write_all(&mut file, &block(written.load(Relaxed)))?;
                file.sync_all()?;
                written.fetch_add(1, Relaxed);
            }
            Ok(())
        });
        // One of them is the relay.
        let killed = stack.servers.metanodes.iter_mut().try_for_each(|metanode| {
            ensure!(metanode.kill());
            let before = written.load(Relaxed);
            eventually(SOON, || Ok(written.load(Relaxed) > before + 1))?;
            metanode.start()?;
            metanode.wait_http("/readyz")
        });
        is_done.store(true, Relaxed);
        writing.join().map_err(|_| anyhow!("the writer has panicked"))?.and(killed)
    })?;
    ensure!(fs::read(stack.at(reader).join("file"))? == Vec::from_iter((0..written.into_inner()).flat_map(block)));
    run(&stack, "fsck own --read-data").map(drop)
}

/// Checks: SEMANTICS rotation.
#[test]
#[ignore = "full: waits until the metanodes fetch the keys again"]
fn a_typing_error_in_new_keys_fails_no_upload_while_the_old_ones_work() -> Result<()> {
    let keys = scratch()?;
    let env = [("FUSEFS_CREDENTIALS_DIR", keys.path().to_str().context("path")?)];
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &env)?;
    give_keys(&keys.path().join("own.toml"), &stack.s3.access_key, &stack.s3.secret_key)?;
    run(&stack, &format!("store add own {}/own --credential own", url(&stack)))?;
    run(&stack, "volume create own --store own --partitions 1")?;
    let mount = stack.mount("own", &[])?;
    fs::write(stack.at(mount).join("before"), vec![1; LARGE])?;
    give_keys(&keys.path().join("own.toml"), &stack.s3.access_key, "mistyped")?;
    pause(Duration::from_secs(65));
    let mut file = fs::File::create(stack.at(mount).join("after"))?;
    std::io::Write::write_all(&mut file, &vec![2; LARGE])?;
    Ok(file.sync_all()?)
}

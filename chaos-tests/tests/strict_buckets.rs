//! Buckets that demand an encryption header or a checksum of each upload.
//! MinIO is tested only over HTTP, and `Content-MD5` only against a test server that demands it.

use crate::backup::{ensure_volume, lose_all_disks, run, start_far, url};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    minio::{self, KMS_KEY, MinioServer},
    replay::proxy::GateMode,
    s3double::{Dialect, S3Double},
    secrets::give_keys,
    stack::{Stack, scratch},
    tree::manifest,
};
use fusefs_data_path::object::probe_record;
use fusefs_local_cluster::Shape;
use serde_json::{Value, json};
use std::{fs, io::Write, path::Path, process::Command, sync::atomic::Ordering::Relaxed};

pub const DEMANDS_SSE: GateMode = GateMode::Demands("x-amz-server-side-encryption: AES256", 403, "AccessDenied");
pub const DEMANDS_MD5: GateMode = GateMode::Demands("content-md5: ", 400, "MissingContentMD5");
const ONE: Shape = Shape { masters: 1, metanodes: 1 };

fn upload(file: &Path) -> Result<()> {
    let mut open = fs::File::create(file)?;
    open.write_all(file.display().to_string().repeat(120_000).as_bytes())?;
    open.sync_all().with_context(|| file.display().to_string())
}

fn refuses(stack: &Stack, line: &str, words: &str) -> Result<()> {
    let out = stack.fusefs_raw(&line.split(' ').collect::<Vec<_>>())?;
    let said = String::from_utf8([out.stdout, out.stderr].concat())?;
    ensure!(!out.status.success() && said.contains(words), "{line}: {said}");
    Ok(())
}

#[test]
fn running_mounts_and_servers_follow_a_bucket_that_becomes_strict() -> Result<()> {
    let (mut stack, gate) = start_far(ONE, &[])?;
    run(&stack, "volume create work")?;
    let mounts = [stack.mount("work", &[])?, stack.mount("work", &[])?].map(|mount| stack.at(mount).to_owned());
    upload(&mounts[0].join("plain"))?;
    run(&stack, "snapshot create work plain")?;
    let add = format!("store add main {}", url(&stack));
    gate.set(DEMANDS_SSE);
    refuses(&stack, "store probe main", "--sse AES256")?;
    refuses(&stack, &format!("{add} --sse aws:kms"), "--sse AES256")?;
    refuses(&stack, &format!("{add} --sse AES256 --sse-key k"), "needs --sse aws:kms")?;
    run(&stack, &format!("{add} --sse AES256"))?;
    refuses(&stack, &format!("{add} --sse none"), "--sse AES256")?;
    for line in [&add, "store probe main", &format!("store set-address main {}", url(&stack))] {
        ensure!(run(&stack, line)?.contains("AES256"), "{line} drops the setting");
    }
    for (name, mode) in [("sse", DEMANDS_SSE), ("md5", DEMANDS_MD5)] {
        gate.set(mode);
        for (n, mount) in mounts.iter().enumerate() {
            let before = gate.refused();
            upload(&mount.join(format!("{name}{n}")))?;
            ensure!(gate.refused() > before, "the bucket has refused nothing");
        }
        run(&stack, &format!("snapshot create work {name}"))?;
    }
    ensure!(!run(&stack, &format!("{add} --sse none"))?.contains("AES256"));
    ensure_volume(&mut stack, "work", &manifest(&mounts[1])?)
}

#[tokio::test]
async fn a_checksum_is_learnt_from_one_refusal_and_no_request_names_its_operation() -> Result<()> {
    for (dialect, refusals) in [(Dialect::ObjectLock, 1), (Dialect::NoOperationNames, 0)] {
        let s3 = S3Double::memory().await?;
        s3.faults(|faults| faults.dialect = Some(dialect));
        let checks = probe_record(&s3.record(), &s3.credentials(), 1).await;
        ensure!(checks.iter().all(|check| check.ok), "{checks:?}");
        ensure!(s3.counters().refused.load(Relaxed) == refusals, "{dialect:?}");
    }
    Ok(())
}

/// Denies the user's uploads to a bucket under this condition. MinIO applies a bucket's own policy only to anonymous
/// requests.
fn deny(server: &MinioServer, dir: &Path, bucket: &str, condition: &Value) -> Result<()> {
    let (objects, file) = (format!("arn:aws:s3:::{bucket}/*"), dir.join("policy").display().to_string());
    let denial = json!({"Effect": "Deny", "Action": "s3:PutObject", "Resource": objects, "Condition": condition});
    fs::write(&file, json!({"Version": "2012-10-17", "Statement": [denial]}).to_string())?;
    server.mc(&["admin", "policy", "create", "t", bucket, &file])?;
    server.mc(&["admin", "policy", "attach", "t", bucket, "--user", minio::USER])
}

#[test]
#[ignore = "full: needs MinIO or rclone"]
fn minio_with_a_policy_and_object_lock_serves_a_volume_its_copy_and_its_restore() -> Result<()> {
    let dir = scratch()?;
    let server = minio::start(dir.path())?.context(minio::MISSING)?;
    server.mc(&["mb", "--with-lock", "t/locked"])?;
    server.mc(&["retention", "set", "--default", "governance", "1d", "t/locked"])?;
    deny(&server, dir.path(), "locked", &json!({"Null": {"s3:x-amz-server-side-encryption": "true"}}))?;
    let other_key = json!({"StringNotEquals": {"s3:x-amz-server-side-encryption-aws-kms-key-id": KMS_KEY}});
    deny(&server, dir.path(), minio::BUCKET, &other_key)?;
    give_keys(&dir.path().join("strict.toml"), minio::USER, minio::SECRET)?;
    let mut stack = Stack::start_with(ONE, &[("FUSEFS_CREDENTIALS_DIR", dir.path().to_str().context("path")?)])?;
    let [locked, keyed] = ["locked", minio::BUCKET].map(|bucket| format!("{}/{bucket}", server.endpoint));

    refuses(&stack, &format!("store add keyed {keyed} --credential strict"), "--sse-key")?;
    let add = format!("store add strict {locked} --credential strict");
    refuses(&stack, &add, "--sse AES256")?;
    ensure!(run(&stack, &format!("{add} --sse AES256"))?.contains("open only the objects of its volume"));
    run(&stack, "volume create work --store strict")?;
    let mount = stack.mount("work", &[])?;
    upload(&stack.at(mount).join("first"))?;
    let tree = manifest(stack.at(mount))?;
    run(&stack, "snapshot create work saved")?;

    let copies = |options: &[&str]| {
        let keys = [("AWS_ACCESS_KEY_ID", minio::USER), ("AWS_SECRET_ACCESS_KEY", minio::SECRET)];
        let mut copy = Command::new(stack.program());
        copy.args(["backup", "copy", &keyed]).args(options).envs(stack.env()).envs(keys).output()
    };
    let refused = copies(&[])?;
    ensure!(!refused.status.success() && String::from_utf8_lossy(&refused.stdout).contains("--sse-key"), "{refused:?}");
    ensure!(copies(&["--sse-key", KMS_KEY])?.status.success());
    lose_all_disks(&mut stack)?;
    let restore = format!("backup restore keyed {keyed} --credential strict --yes --force");
    refuses(&stack, &restore, "--sse-key")?;
    run(&stack, &format!("{restore} --sse-key {KMS_KEY}"))?;
    ensure_volume(&mut stack, "work", &tree)?;
    let mount = stack.mount("work", &[])?;
    upload(&stack.at(mount).join("second"))
}

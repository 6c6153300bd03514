//! Files that are imported from a bucket.

pub mod bucket;
mod faults;
mod listings;
mod paging;
mod refresh;
mod s3fs;
mod setups;
mod vendors;

use super::*;
use bucket::{S3Kind, SourceBucket};
use fusefs_chaos_tests::{replay::Rng, shell::sh};
use std::os::unix::fs::FileExt;

/// A cluster with the source `lake` and the empty volume `work`.
fn start(kind: S3Kind, shape: Shape, env: &[(&str, &str)]) -> Result<(Stack, SourceBucket)> {
    let (stack, lake) = (Stack::start_with(shape, env)?, SourceBucket::start(kind)?);
    run(&stack, &format!("source add lake {}", lake.url()))?;
    run(&stack, "volume create work --partitions 2")?;
    Ok((stack, lake))
}

fn random(seed: u64, len: usize) -> Vec<u8> {
    Rng::new(seed, 0).bytes(len)
}

fn edit(path: &Path, at: u64, bytes: &[u8]) -> Result<()> {
    Ok(File::options().write(true).open(path)?.write_all_at(bytes, at)?)
}

fn external_bytes(stack: &Stack, file: &Path) -> Result<u64> {
    let info = json(stack, &format!("info {}", file.display()))?;
    info["data"]["external_bytes"].as_u64().with_context(|| info.to_string())
}

/// Runs a command with an injected bug.
fn injected(stack: &Stack, bug: &str, line: &str) -> Result<()> {
    let out = command(stack, line).env("FUSEFS_PLANT", bug).output()?;
    ensure!(out.status.success(), "{out:?}");
    Ok(())
}

fn a_source_is_only_read(kind: S3Kind) -> Result<()> {
    let env = [NO_BACKUPS, &[("FUSEFS_PLANT", "packs-early")]].concat();
    let ((mut stack, lake), large) = (start(kind, ONE, &env)?, random(1, 9 << 20));
    for (key, body) in
        [("d/large", &large[..]), ("d/e/f[1-20]", &large[..70_000]), ("a%20%2B%C3%A4", b"odd"), ("empty", b"")]
    {
        lake.put(key, body)?;
    }
    says(&stack, 0, "import lake work --dry-run", "23 created")?;
    says(&stack, 0, "import lake work", "23 created")?;
    ensure!(lake.reads()? < 12 && stack.objects()?.is_empty(), "objects were read or copied");
    let root = stack.mount("work", &[]).map(|mount| stack.at(mount).to_owned())?;
    ensure!(fs::read(root.join("d/large"))? == large && fs::read(root.join("a +ä"))? == b"odd");
    let first = manifest(&root)?;
    says(&stack, 0, "snapshot create work saved --now", "depends on its source for 10.3 MiB")?;

    sh(&root.join("d/e"), "sh", &["-ec", "truncate -s 9 f1; : >f2; rm f3; mv f4 f5; cp f6 copy; echo more >>f7"])?;
    edit(&root.join("d/large"), 5 << 20, b"edited")?;
    let second = manifest(&root)?;
    eventually(SOON, || Ok(external_bytes(&stack, &root.join("d/large"))? == 0))?;
    run(&stack, "volume create clone --from saved")?;
    ensure_volume(&mut stack, "clone", &first)?;
    ensure_export(&stack, &format!("{} saved", url(&stack)), &first)?;
    ensure!(json(&stack, "import lake work --copy-only")?["external_bytes"] == 0);
    lake.reads()?;
    ensure_volume(&mut stack, "work", &second)?;
    ensure!(lake.reads()? == 0, "a copied volume uses its source");

    // The packs become sparse, and are compacted.
    let packs = stack.objects()?;
    sh(&root, "sh", &["-ec", "rm d/e/f1?; truncate -s 100K d/large"])?;
    eventually(SOON, || Ok(stack.objects()?.iter().any(|key| !packs.contains(key)))).context("no compaction")?;
    stack.clients[0].stop()?;
    for line in ["fsck clone --repair", "volume delete clone --yes --wait", "snapshot delete saved"] {
        says(&stack, 1, "source remove lake", "need source lake")?;
        run(&stack, line)?;
    }
    run(&stack, "volume delete work --yes --wait")?;
    eventually(SOON, || Ok(stack.objects()?.is_empty())).context("objects are left")?;
    lake.reads()?;
    run(&stack, "volume create last --partitions 1")?;
    injected(&stack, "writes-source", "import lake last --dry-run")?;
    ensure!(lake.reads().is_err(), "the gate overlooks a write");
    run(&stack, "source remove lake").map(drop)
}

/// Checks: PROTOCOL 105; SEMANTICS imported-files.
#[test]
fn versitygw_is_only_read() -> Result<()> {
    a_source_is_only_read(S3Kind::Versitygw)
}

/// Checks: SEMANTICS imported-files.
#[test]
#[ignore = "full: needs MinIO or rclone"]
fn minio_is_only_read() -> Result<()> {
    a_source_is_only_read(S3Kind::Minio)
}

/// Checks: SEMANTICS imported-files.
#[test]
#[ignore = "full: needs rclone"]
fn rclone_is_only_read() -> Result<()> {
    a_source_is_only_read(S3Kind::Rclone)
}

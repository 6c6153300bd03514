//! Sources at AWS, Google and Ceph, as far as [`VendorDouble`] knows their differences.

use super::*;
use fusefs_chaos_tests::s3double::vendors::{StorageTier, Vendor, VendorBucket, VendorDouble};

/// A cluster with the empty volume `work`, and the keys below `sets/` as the source `lake`.
fn start_with(bucket: VendorBucket) -> Result<(Stack, VendorDouble)> {
    let (stack, lake) = (Stack::start_with(ONE, NO_BACKUPS)?, VendorDouble::start(bucket)?);
    run(&stack, &format!("source add lake {}/lake/sets", lake.endpoint()))?;
    run(&stack, "volume create work --partitions 1")?;
    Ok((stack, lake))
}

#[test]
fn google_serves_the_stored_bytes_of_a_gzip_object_and_pins_no_version() -> Result<()> {
    let (mut bucket, stored) =
        (VendorBucket { vendor: Vendor::Google, is_versioned: true, ..VendorBucket::default() }, random(1, 5 << 20));
    bucket.put("sets/table.csv", stored.clone()).decompressed = Some(random(2, 6 << 20));
    let (mut stack, lake) = start_with(bucket)?;
    says(&stack, 0, "import lake work", "warning: the bucket has versions")?;
    stack.mount_supervised("work", &["--no-protect"], &[])?;
    ensure!(fs::read(stack.at(0).join("table.csv"))? == stored);
    run(&stack, "fsck work")?;
    lake.bucket().put("sets/table.csv", "other").decompressed = Some(b"longer".to_vec());
    says(&stack, 4, "fsck work", "was replaced")
}

#[test]
fn an_import_says_whether_versions_are_pinned() -> Result<()> {
    let mut bucket = VendorBucket::default();
    bucket.put("sets/file", "data");
    let (stack, lake) = start_with(bucket)?;
    for (is_versioned, denies_versions, words) in
        [(false, false, "0 of 1 objects are pinned"), (true, false, "all objects are pinned"), (true, true, "0 of 1")]
    {
        lake.bucket().is_versioned = is_versioned;
        lake.bucket().denies_versions = denies_versions;
        let said = ends_with(&stack, 0, "import lake work --dry-run")?;
        ensure!(said.contains(words) && said.contains("s3:ListBucketVersions") == denies_versions, "{said}");
    }
    Ok(())
}

#[test]
fn a_bucket_in_an_opt_in_region_is_found_and_its_restored_objects_are_imported() -> Result<()> {
    let mut bucket = VendorBucket { opt_in_region: Some("af-south-1"), ..VendorBucket::default() };
    for tier in [StorageTier::Archived, StorageTier::Restoring, StorageTier::Restored] {
        bucket.put(&format!("sets/{tier:?}"), "data").tier = tier;
    }
    let (mut stack, lake) = start_with(bucket)?;
    assert_eq!(json(&stack, "source show lake")?["region"], "af-south-1");
    for is_versioned in [false, true] {
        lake.bucket().is_versioned = is_versioned;
        let said = ends_with(&stack, 2, &format!("import lake work/{is_versioned}"))?;
        ensure!(said.contains("1 created") && said.matches("it is archived").count() == 2, "{said}");
    }
    stack.mount_supervised("work", &["--no-protect"], &[])?;
    assert_eq!(sh(stack.at(0), "cat", &["false/Restored", "true/Restored"])?, "datadata");
    Ok(())
}

#[test]
fn ceph_tells_a_missing_key_from_a_denied_one_to_credentials_for_one_prefix() -> Result<()> {
    for is_versioned in [false, true] {
        let list_prefix = Some("sets/");
        let mut bucket = VendorBucket { vendor: Vendor::Ceph16, is_versioned, list_prefix, ..VendorBucket::default() };
        for key in ["sets/a+", "sets/a+b", "sets/denied"] {
            bucket.put(key, "data");
        }
        let (stack, lake) = start_with(bucket)?;
        for line in ["snapshot create work nightly --now", "import lake work"] {
            run(&stack, line)?;
        }
        lake.bucket().objects.remove("sets/a+");
        lake.bucket().objects.entry("sets/denied".into()).and_modify(|versions| versions[0].is_denied = true);
        says(&stack, 1, "snapshot create work nightly --now --replace", "key \"a+\"")?;
        says(&stack, 0, "import lake work --delete", "2 unchanged, 1 deleted")?;
        says(&stack, 2, "import lake work --s3fs-metadata", "skipped \"denied\": its metadata cannot be read")?;
        let said = refusal(&stack, "fsck work")?;
        ensure!(said.contains("access refused") && !said.contains("was deleted"), "{said}");
    }
    Ok(())
}

#[test]
fn dev_imports_a_public_bucket_with_the_keys_of_another_server() -> Result<()> {
    let mut bucket = VendorBucket { refuses_keys: true, ..VendorBucket::default() };
    bucket.put("file", "data");
    let (lake, dir) = (VendorDouble::start(bucket)?, fusefs_chaos_tests::stack::scratch()?);
    let script = r#"mkdir m; export HOME=$PWD AWS_ACCESS_KEY_ID=other AWS_SECRET_ACCESS_KEY=other
        "$0" dev m --data-dir d --import "$1/lake" >log 2>&1 &
        until grep -qs "$PWD/m " /proc/mounts; do kill -0 $! || { cat log; exit 1; }; sleep .1; done
        read=$(cat m/file)
        until "$0" umount m; do sleep .1; done; wait
        [ "$read" = data ]; grep 'refuses the AWS credentials' log"#;
    let program = fusefs_chaos_tests::stack::program()?;
    sh(dir.path(), "bash", &["-exc", script, program.to_str().unwrap(), &lake.endpoint()]).map(drop)
}

#[test]
fn an_s3_url_follows_the_endpoint_variable() -> Result<()> {
    let (stack, lake) = (Stack::start(ONE)?, VendorDouble::start(VendorBucket::default())?);
    let add = |endpoint: &str| command(&stack, "source add lake s3://lake").env("AWS_ENDPOINT_URL", endpoint).output();
    let refused = add("no-scheme")?;
    ensure!(String::from_utf8_lossy(&refused.stderr).contains("AWS_ENDPOINT_URL must be"), "{refused:?}");
    ensure!(add(&lake.endpoint())?.status.success());
    says(&stack, 0, "source show lake", &lake.endpoint())
}

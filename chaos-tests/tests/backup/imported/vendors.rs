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

/// Runs `fusefs dev --import URL` with foreign keys and with `lake` as the configured endpoint, and reads `file`.
/// Returns the log.
fn dev_import(lake: &VendorDouble, url: &str) -> Result<String> {
    let script = r#"mkdir m; export HOME=$PWD AWS_ACCESS_KEY_ID=other AWS_SECRET_ACCESS_KEY=other AWS_ENDPOINT_URL=$2
        "$0" dev m --data-dir d --import "$1" >log 2>&1 &
        until grep -qs "$PWD/m " /proc/mounts; do kill -0 $! || { cat log; exit 1; }; sleep .1; done
        read=$(cat m/file)
        until "$0" umount m; do sleep .1; done; wait
        [ "$read" = data ]; cat log"#;
    let (program, dir) = (fusefs_chaos_tests::stack::program()?, fusefs_chaos_tests::stack::scratch()?);
    sh(dir.path(), "bash", &["-exc", script, program.to_str().unwrap(), url, &lake.endpoint()])
}

#[test]
fn dev_imports_a_public_bucket_with_the_keys_of_another_server() -> Result<()> {
    let mut bucket = VendorBucket { refuses_keys: true, ..VendorBucket::default() };
    bucket.put("file", "data");
    let lake = VendorDouble::start(bucket)?;
    let log = dev_import(&lake, &format!("{}/lake", lake.endpoint()))?;
    ensure!(log.contains("refuses the AWS credentials"), "{log}");
    Ok(())
}

#[test]
fn dev_imports_an_s3_url_from_the_configured_endpoint() -> Result<()> {
    let mut bucket = VendorBucket::default();
    bucket.put("file", "data");
    let log = dev_import(&VendorDouble::start(bucket)?, "s3://lake")?;
    ensure!(log.contains("because AWS_ENDPOINT_URL is set") && !log.contains("means AWS"), "{log}");
    Ok(())
}

/// The command fails before anything is sent to AWS, since the masters lack its credential.
#[test]
fn the_endpoint_variable_redirects_no_other_command() -> Result<()> {
    let (stack, line) = (Stack::start(ONE)?, "source add lake s3://lake --region us-east-1 --credential absent");
    let out = command(&stack, line).env("AWS_ENDPOINT_URL", "http://127.0.0.1:1/with/a/path").output()?;
    let said = String::from_utf8_lossy(&out.stderr);
    ensure!(said.contains("s3:// means AWS, although AWS_ENDPOINT_URL is set") && said.contains("absent"), "{said}");
    Ok(())
}

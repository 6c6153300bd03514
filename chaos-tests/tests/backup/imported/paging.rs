//! No paged listing leaves a key out, whichever key ends a page.

use super::*;
use fusefs_chaos_tests::s3double::{
    self,
    vendors::{Vendor, VendorBucket, VendorDouble},
};
use fusefs_data_path::object::{
    Timeouts, list_all, open_root,
    source::ListCursor,
    sources::{self, SourceAccess},
};
use fusefs_types::cluster::StoreRecord;

/// In byte order. Most of them sort elsewhere when they are encoded or decoded once too often.
const KEYS: [&str; 16] =
    ["a b", "a!", "a%", "a%20b", "a%2Bb", "a%3A", "a%3A/x", "a%FF", "a&<b", "a+b", "a-", "a/b", "a:", "a=b", "z", "ä"];

/// A bucket with those keys. With versioning, some have old versions, and deleted keys lie between them.
fn filled(vendor: Vendor, is_versioned: bool) -> Result<(VendorDouble, SourceAccess)> {
    let mut bucket = VendorBucket { vendor, is_versioned, ..VendorBucket::default() };
    for (n, key) in KEYS.iter().enumerate() {
        (0..=n % 3).for_each(|_| _ = bucket.put(key, "data"));
        bucket.put(&format!("{key}%3A+gone"), "").is_deleted = true;
    }
    let double = VendorDouble::start(bucket)?;
    let place = StoreRecord { prefix: String::new(), ..s3double::record(&double.endpoint(), "bucket") };
    Ok((double, (place, s3double::credentials("key", "secret"))))
}

async fn source_keys(access: &SourceAccess, first: ListCursor) -> Result<Vec<String>> {
    let (source, mut next, mut keys) = (sources::open(access)?, Some(first), Vec::new());
    while let Some(from) = next {
        let page = source.list("", &from).await?;
        // The importer drops a repetition of the last key, too.
        let last: Option<String> = keys.last().cloned();
        keys.extend(page.objects.into_iter().map(|listed| listed.object.key).filter(|key| Some(key) != last.as_ref()));
        ensure!(keys.len() <= KEYS.len(), "keys are repeated: {keys:?}");
        next = page.next;
    }
    Ok(keys)
}

#[tokio::test]
async fn sources_and_stores_list_each_key_once_at_any_page_size() -> Result<()> {
    for (vendor, is_versioned) in [Vendor::Aws, Vendor::Ceph16].into_iter().flat_map(|v| [(v, false), (v, true)]) {
        let (double, access) = filled(vendor, is_versioned)?;
        let store = open_root(&access.0, &access.1, Timeouts::default())?;
        for page in [1, 2, 3, 5] {
            double.bucket().page_max = Some(page);
            double.bucket().omits_truncated = page == 5;
            let case = format!("{vendor:?}, versioned: {is_versioned}, pages of {page}");
            for first in [ListCursor::Objects(None), ListCursor::Versions(None, None)] {
                assert_eq!(source_keys(&access, first).await.context(case.clone())?, KEYS, "{case}");
            }
            assert_eq!(Vec::from_iter(list_all(&*store, "").await?.into_iter().map(|(key, _)| key)), KEYS, "{case}");
        }
    }
    Ok(())
}

#[test]
fn an_import_from_ceph_takes_all_keys_that_need_encoding() -> Result<()> {
    let mut bucket = VendorBucket { vendor: Vendor::Ceph16, is_versioned: true, ..VendorBucket::default() };
    for (directory, n) in ["hive/at=10%3A00", "plus/a+b"].iter().flat_map(|d| (0..1200).map(move |n| (d, n))) {
        bucket.put(&format!("{directory}/{n}"), "data");
    }
    let (stack, lake) = (Stack::start(ONE)?, VendorDouble::start(bucket)?);
    run(&stack, &format!("source add lake {}/bucket --anonymous", lake.endpoint()))?;
    run(&stack, "volume create work --partitions 1")?;
    says(&stack, 0, "import lake/hive work", "1200 created")?;
    says(&stack, 0, "import lake/plus work", "1200 created")
}

/// The first page of 1,000 entries ends at a key with a percent sign, a space, a plus and an umlaut.
fn a_real_server_lists_all_keys(kind: S3Kind) -> Result<()> {
    let (stack, lake) = start(kind, ONE, NO_BACKUPS)?;
    lake.gate.set(GateMode::Open);
    lake.put("a%253A%20%2B%C3%A4/[1000-2009]", "")?;
    says(&stack, 0, "import lake work --dry-run", "1010 created")?;
    lake.keep_versions()?;
    says(&stack, 0, "import lake work --dry-run", "1010 created")
}

#[test]
fn versitygw_continues_after_a_key_that_needs_encoding() -> Result<()> {
    a_real_server_lists_all_keys(S3Kind::Versitygw)
}

#[test]
#[ignore = "full: needs MinIO"]
fn minio_continues_after_a_key_that_needs_encoding() -> Result<()> {
    a_real_server_lists_all_keys(S3Kind::Minio)
}

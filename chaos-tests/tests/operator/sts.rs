//! No failure of an STS leaves mounts with the keys of a whole store.

use super::*;
use crate::backup::lose_all_disks;
use ::http::StatusCode;
use fusefs_chaos_tests::{
    s3double::{ACCESS_KEY, BUCKET, S3Double, SECRET_KEY},
    secrets::give_keys,
    stack::scratch,
};
use tokio::runtime::Runtime;

const CONFINED: &str = "each mount gets keys that open only the objects of its volume";
const WHOLE: &str = "each mount gets the keys of the whole store";

/// A cluster without a store, and a server with an STS whose keys are the credential `own`.
fn start(runtime: &Runtime) -> Result<(Stack, S3Double, String, tempfile::TempDir)> {
    let (keys, s3) = (scratch()?, runtime.block_on(S3Double::memory())?);
    give_keys(&keys.path().join("own.toml"), ACCESS_KEY, SECRET_KEY)?;
    let stack = Stack::start_with(ONE, &[("FUSEFS_CREDENTIALS_DIR", keys.path().to_str().context("path")?)])?;
    run(&stack, "store remove main")?;
    let url = format!("--credential own {}/{BUCKET}", s3.endpoint);
    Ok((stack, s3, url, keys))
}

fn prints(stack: &Stack, line: &str, wanted: &str) -> Result<()> {
    let text = run(stack, line)?;
    ensure!(text.contains(wanted), "`{line}` does not say {wanted:?}: {text}");
    Ok(())
}

/// Checks: SEMANTICS token-scope.
#[test]
fn a_store_whose_sts_fails_is_not_added() -> Result<()> {
    let runtime = Runtime::new()?;
    let (stack, s3, url, _keys) = start(&runtime)?;
    s3.faults(|f| f.sts_status = Some(StatusCode::SERVICE_UNAVAILABLE));
    fails_with(&stack, &format!("store add one {url}/one"), "503")?;
    prints(&stack, &format!("store add whole {url}/whole --whole"), WHOLE)?;
    s3.faults(|f| f.sts_status = Some(StatusCode::FORBIDDEN));
    fails_with(&stack, &format!("store add two {url}/two --role arn:aws:iam::1:role/mounts"), "403")?;
    for name in ["one", "two"] {
        fails_with(&stack, &format!("store show {name}"), "no store is named")?;
    }
    s3.faults(|f| f.sts_status = Some(StatusCode::NOT_IMPLEMENTED));
    prints(&stack, &format!("store add none {url}/none"), "each mount gets signed URLs")?;
    s3.faults(|f| f.sts_status = None);
    prints(&stack, &format!("store add one {url}/one"), CONFINED)?;
    prints(&stack, &format!("store add two {url}/two --role arn:aws:iam::1:role/mounts"), CONFINED)
}

/// Checks: SEMANTICS token-scope.
#[test]
fn a_restore_goes_on_while_the_sts_fails_and_its_mounts_stay_confined() -> Result<()> {
    let runtime = Runtime::new()?;
    let (mut stack, s3, url, _keys) = start(&runtime)?;
    run(&stack, &format!("store add one {url}/one"))?;
    run(&stack, "volume create work --store one --partitions 1")?;
    run(&stack, "snapshot create work saved --now")?;
    lose_all_disks(&mut stack)?;
    s3.faults(|f| f.sts_status = Some(StatusCode::SERVICE_UNAVAILABLE));
    run(&stack, &format!("backup restore one {url}/one --yes --force"))?;
    s3.faults(|f| f.sts_status = None);
    prints(&stack, "store probe one", CONFINED)
}

/// Checks: SEMANTICS token-scope.
#[test]
fn a_source_does_not_hand_out_the_keys_of_a_confined_store() -> Result<()> {
    let runtime = Runtime::new()?;
    let (stack, s3, url, _keys) = start(&runtime)?;
    let has_sts = |name: &str| anyhow::Ok(json(&stack, &format!("source add {name} {url}/{name}"))?["sts"].is_string());
    ensure!(has_sts("early")?, "a source that is added before the store has no STS");
    prints(&stack, &format!("store add one {url}/one"), CONFINED)?;
    s3.faults(|f| f.sts_status = Some(StatusCode::SERVICE_UNAVAILABLE));
    fails_with(&stack, &format!("source add late {url}/late"), "keys of the whole store one")?;
    ensure!(has_sts("early")?, "a repeated call has dropped the STS");
    s3.faults(|f| f.sts_status = None);
    ensure!(has_sts("late")?);
    Ok(())
}

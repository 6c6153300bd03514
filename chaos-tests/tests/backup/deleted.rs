//! Deleted volumes come back, and the routes of restore points.

use super::*;
use fusefs_chaos_tests::shell::sh;

fn is_empty(stack: &Stack) -> Result<bool> {
    Ok(stack.objects()?.is_empty() && json(stack, "backup list")? == Value::Array(Vec::new()))
}

/// Checks: SEMANTICS backups.
#[test]
fn a_deleted_volume_comes_back_until_it_expires_or_is_purged() -> Result<()> {
    let (mut stack, gate, tree) = filled(&[("FUSEFS_OBJECT_GRACE_MS", "200")])?;
    run(&stack, "volume set work --backup 1h --backup-keep 7d")?;
    run(&stack, "snapshot create work rotten --now")?;
    meta_files(&stack, "images")?.iter().try_for_each(|image| flip_a_bit(image).map(drop))?;
    run(&stack, "snapshot create work rotten --now --replace")?;
    ensure_export(&stack, "rotten", &tree)?;
    flip_a_bit(&meta_files(&stack, "images")?.pop().context("no image")?)?;
    run(&stack, "snapshot delete rotten")?;
    gate.set(GateMode::Hold);
    run(&stack, "volume delete work --yes --force")?;
    ensure!(stack.servers.kill_all() == 2);
    gate.set(GateMode::Open);
    stack.servers.start()?;
    run(&stack, "volume create work")?;
    eventually(SOON, || says(&stack, 1, "volume undelete work", "--as").map(|()| true))?;
    run(&stack, "volume undelete work --as rescue")?;
    ensure_volume(&mut stack, "rescue", &tree)?;
    run(&stack, "volume delete rescue --yes --wait")?;
    run(&stack, "volume delete work --yes --wait")?;
    says(&stack, 1, "volume delete work --yes --purge", "volume purge work")?;
    ensure_export(&stack, "work", &tree)?;
    for _ in 0..2 {
        run(&stack, "volume undelete work")?;
    }
    ensure_volume(&mut stack, "work", &tree)?;
    ensure!(json(&stack, "volume show work")?["backup"].to_string().contains("604800"), "the retention is lost");
    run(&stack, "volume set work --backup-keep 1s")?;
    run(&stack, "volume delete work --yes")?;
    eventually(SOON, || is_empty(&stack))?;
    says(&stack, 1, "volume undelete work", "no deleted volume")
}

#[test]
fn http_has_snapshots_clones_and_deleted_volumes() -> Result<()> {
    let (mut stack, _gate, first) = filled(&[])?;
    let token = format!("Authorization: Bearer {}", fs::read_to_string(stack.dir.token_file())?.trim());
    let master = stack.dir.master_addrs()[0].clone();
    let http = |verb: &str, path: &str, body: &str| {
        let url = format!("http://{master}/v1/{path}?force=true");
        let text =
            sh(Path::new("/"), "curl", &["-sS", "--fail-with-body", "-X", verb, "-H", &token, "-d", body, &url])?;
        anyhow::Ok(serde_json::from_str::<Value>(&text).unwrap_or_default())
    };
    const NIGHTLY: &str = r#"{"volume": "work", "name": "nightly", "now": true}"#;
    http("POST", "volumes/work/backup", r#"{"backup_s": 3600}"#)?;
    ensure!(http("POST", "snapshots", NIGHTLY)? == json(&stack, "snapshot list")?[0]);
    let second = fill(stack.at(0), "second")?;
    says(&stack, 0, "snapshot create work nightly", "exists already")?;
    http("POST", "clones/nightly", r#"{"name": "copy"}"#)?;
    run(&stack, "snapshot create work nightly --now --replace")?;
    ensure_export(&stack, "nightly", &second)?;
    ensure!(http("GET", "backups", "")?[0]["volume"] == "copy");
    for volume in ["work", "copy"] {
        http("DELETE", &format!("volumes/{volume}"), "")?;
    }
    ensure!(http("POST", "snapshots", NIGHTLY)? == http("GET", "snapshots", "")?[0], "a retry after the deletion");
    http("POST", "volumes/copy/undelete", "")?;
    http("POST", "volumes/work/purge", "")?;
    http("DELETE", "snapshots/nightly", "")?;
    ensure_volume(&mut stack, "copy", &first)?;
    run(&stack, "volume delete copy --yes --purge")?;
    eventually(SOON, || is_empty(&stack))
}

#[test]
#[ignore = "full: a rare mishap with backups, on a cluster of its own"]
fn a_volume_comes_back_with_the_replicas_that_it_had_last() -> Result<()> {
    let stack = Stack::start(Shape { masters: 1, metanodes: 3 })?;
    for line in ["volume create work --partitions 1", "volume set work --replicas 1", "volume delete work --yes"] {
        run(&stack, line)?;
    }
    says(&stack, 0, "volume undelete work", "1 replica:")
}

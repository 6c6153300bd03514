//! Keys and CAs of an object store that are outdated or missing on some masters.

use super::*;
use fusefs_chaos_tests::{
    secrets::{give_keys, replace},
    shell::sh,
    versitygw::{self, S3Server},
};
use std::path::PathBuf;

/// Masters with a key file each, and the volume `home` on a store with the users `old` and `new`.
fn keyed(masters: usize) -> Result<(S3Server, Stack, Vec<PathBuf>)> {
    let (mut stack, mut files) = (Stack::start(Shape { masters, metanodes: 1 })?, Vec::new());
    let s3 = versitygw::start_with_users(&stack.tmp().join("keyed"), &stack.tmp().join("users"))?;
    ["old", "new"].iter().try_for_each(|user| s3.add_user(user, "secret"))?;
    for (n, mut master) in std::mem::take(&mut stack.servers.masters).into_iter().enumerate() {
        let dir = stack.tmp().join(format!("keys{n}"));
        fs::create_dir(&dir)?;
        files.push(dir.join("keyed.toml"));
        give_keys(&files[n], "old", "secret")?;
        master.kill();
        stack.servers.masters.push(master.env("FUSEFS_CREDENTIALS_DIR", &dir.display().to_string()));
        stack.servers.masters[n].start()?;
    }
    soon_says(&stack, "status", "no problems")?;
    run(&stack, &format!("store add keyed {}/{} --credential keyed", s3.endpoint, versitygw::BUCKET))?;
    run(&stack, "volume create home --store keyed")?;
    run(&stack, "volume set home --backup off")?;
    Ok((s3, stack, files))
}

#[test]
#[ignore = "full: a rare mistake of an operator, on a cluster of its own"]
fn a_probe_covers_the_keys_of_every_master() -> Result<()> {
    let (s3, mut stack, files) = keyed(3)?;
    let (masters, addrs) = (json(&stack, "master list")?, stack.dir.master_addrs());
    let follower =
        masters.as_array().and_then(|all| all.iter().find(|m| m["leader"] == false)).context("a follower")?;
    let late = addrs.iter().position(|addr| follower["addr"] == *addr).context("its address")?;
    (0..3).filter(|n| *n != late).try_for_each(|n| give_keys(&files[n], "new", "secret"))?;
    fails_with(&stack, "store probe keyed", &format!("\"old\" on {}", addrs[late]))?;
    soon_says(&stack, "status", "store keyed has different access keys")?;

    s3.remove_user("old")?;
    let blamed = format!("on master {}: ", addrs[late]);
    fails_with(&stack, "store probe keyed", &blamed)?;
    soon_says(&stack, "status", &format!("job check-keys fails: store keyed: {blamed}"))?;
    give_keys(&files[late], "new", "secret")?;
    eventually(SOON, || Ok(!run(&stack, "status")?.contains("keys")))?;
    ensure!(run(&stack, "store probe keyed")?.contains("ok: 3 masters"));

    // Without a probe.
    give_keys(&files[late], "new", "misspelt")?;
    soon_says(&stack, "status", &format!("{blamed}write: "))?;
    ensure!(stack.servers.masters[late].kill());
    soon_says(&stack, "store probe keyed", &format!("WARNING: not checked on {}", addrs[late]))
}

#[test]
#[ignore = "full: a rare mistake of an operator, on a cluster of its own"]
fn a_failed_probe_of_an_idle_store_is_a_problem_until_its_keys_work() -> Result<()> {
    let (s3, mut stack, files) = keyed(1)?;
    s3.remove_user("old")?;
    fails_with(&stack, "store probe keyed", "is unknown to the store")?;
    soon_says(&stack, "status", "job check-keys fails: store keyed: ")?;
    // A new leader probes too: keys that may only read would pass its first check.
    ensure!(stack.servers.masters[0].kill());
    stack.servers.masters[0].start()?;
    soon_says(&stack, "status", ": write: ")?;
    give_keys(&files[0], "new", "secret")?;
    soon_says(&stack, "status", "no problems")?;
    eventually(SOON, || Ok(!run(&stack, "store list")?.contains("FAILED")))
}

#[test]
#[ignore = "full: a rare mistake of an operator, on a cluster of its own"]
fn a_mount_that_gets_no_keys_leaves_no_session() -> Result<()> {
    let (_s3, stack, files) = keyed(1)?;
    replace(&files[0], "access_key = 'old'\nsecret_key = 'secret'\nregion = 'eu'\n")?;
    let point = stack.tmp().join("point");
    fs::create_dir(&point)?;
    let named = fails_with(&stack, &format!("mount home {} --no-keeper", point.display()), "the unknown key region");
    let sessions = json(&stack, "session list")?;
    ensure!(sessions == serde_json::json!([]), "{sessions}");
    named
}

/// A master with TLS stands in for the store: the name in its certificate is checked only once the CA is known.
#[test]
#[ignore = "full: a rare mistake of an operator, on a cluster of its own"]
fn an_unknown_ca_of_a_store_names_its_remedy_and_aws_ca_bundle_counts() -> Result<()> {
    let stack = Stack::start_prepared(ONE, &[], |dir| Ok(fusefs_wire::init(dir.root())?), |s3| Ok(s3.to_owned()))?;
    let url = format!("https://{}/bucket", stack.dir.master_addrs()[0]);
    fails_with(&stack, &format!("store add private {url}"), "as ca_file")?;
    let keys = "AWS_CA_BUNDLE=ca.crt AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b";
    let list = format!("! {keys} {} backup list {url} 2>&1", stack.program().display());
    let text = sh(stack.dir.root(), "sh", &["-c", &list])?;
    ensure!(text.contains("not valid for name") && !text.contains("UnknownIssuer"), "{text}");
    Ok(())
}

#[test]
#[ignore = "full: a rare mistake of an operator, on a cluster of its own"]
fn an_emptied_bucket_is_a_problem_that_no_command_hides() -> Result<()> {
    let mut stack = Stack::start(ONE)?;
    let bucket = stack.bucket_dir();
    fs::remove_file(bucket.join("fusefs-marker"))?;
    run(&stack, "volume create home").context("a store without volumes has lost nothing")?;
    stack.mount("home", &[])?;
    fs::write(stack.at(0).join("file"), vec![1; 1 << 20])?;
    run(&stack, "snapshot create home monday --now")?;
    sh(&bucket, "sh", &["-ec", "rm -r ./*"])?;
    let cold = stack.mount("home", &[])?;
    ensure!(fs::read(stack.at(cold).join("file")).is_err());
    soon_says(&stack, "status", "the store has lost data of inode")?;
    fails_with(&stack, "volume create other", "as if it was emptied")?;
    soon_says(&stack, "status", "store main lacks the object fusefs-marker")?;
    fails_with(&stack, "store probe main", "Other objects may be lost too")?;
    soon_says(&stack, "status", "volume home has 1 damaged restore point")?;
    run(&stack, "store probe main").map(drop)
}

#[test]
#[ignore = "full: a rare mistake of an operator, on a cluster of its own"]
fn a_store_that_was_on_another_disk_stays_a_problem_until_it_is_probed() -> Result<()> {
    let mut stack = Stack::start_with(ONE, &[("FUSEFS_BACKUP_MS", "0")])?;
    run(&stack, "volume create home")?;
    stack.mount("home", &[])?;
    let (bucket, disk) = (stack.bucket_dir(), stack.tmp().join("disk"));
    fs::rename(&bucket, &disk).and(fs::create_dir(&bucket))?;
    // Only the metanode looks at the marker, before it packs this.
    fs::write(stack.at(0).join("staged"), [1; 20_000])?;
    soon_says(&stack, "status", "lacks the object fusefs-marker")?;
    fs::remove_dir_all(&bucket).and(fs::rename(&disk, &bucket))?;
    soon_says(&stack, "status", "what mounts wrote then may be on another disk")?;
    run(&stack, "store probe main")?;
    soon_says(&stack, "status", "no problems")
}

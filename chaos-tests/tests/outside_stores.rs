//! `fusefs store add` against stores and machines that differ from ours: other dialects of S3, proxies, AWS profiles.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::proxy::{GateMode, TcpGate},
    s3double::{ACCESS_KEY, BUCKET, Dialect, S3Double, SECRET_KEY},
    stack::{Stack, eventually, program, scratch},
};
use fusefs_data_path::{
    PutMode,
    object::{self, probe::MARKER},
};
use fusefs_local_cluster::{Child, Shape, free_ports};
use serde_json::Value;
use std::{fs, io::Write, process::Command, sync::atomic::Ordering::Relaxed, time::Duration};
use tokio::runtime::Runtime;

/// A master with an environment of its own, and a store that it does not know yet.
struct Newcomer {
    s3: S3Double,
    master: Child,
    address: String,
    _dir: tempfile::TempDir,
    runtime: Runtime,
}

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)];

impl Newcomer {
    /// In the values of `env`, `STORE` stands for the store's URL.
    fn start(dialect: Option<Dialect>, env: &[(&str, &str)]) -> Result<Newcomer> {
        let (runtime, dir, address) = (Runtime::new()?, scratch()?, format!("127.0.0.1:{}", free_ports(1)?[0]));
        let s3 = runtime.block_on(S3Double::memory())?;
        s3.faults(|faults| (faults.dialect, faults.no_sts) = (dialect, true));
        let data = dir.path().join("master").display().to_string();
        let args = ["master", "--listen", &address, "--peers", &address, "--data-dir", &data, "--exit-with-parent"];
        let master = Child::new(
            "master",
            &program()?,
            args.map(String::from).to_vec(),
            Some(&address),
            &dir.path().join("log"),
        )?;
        let alone = [("AWS_EC2_METADATA_DISABLED", "true"), ("FUSEFS_INSECURE_STORES", "true"), ("NO_PROXY", "")];
        let set = |child: Child, (key, value): &(&str, &str)| child.env(key, &value.replace("STORE", &s3.endpoint));
        let mut master = alone.iter().chain(env).fold(master, set);
        master.start()?;
        master.wait_http("/readyz")?;
        Ok(Newcomer { s3, master, address, _dir: dir, runtime })
    }

    /// What the command says: an error if it fails.
    fn store(&self, words: &[&str]) -> Result<String> {
        let out = Command::new(program()?).arg("store").args(words).args(["--master", &self.address]).output()?;
        ensure!(out.status.success(), "{}{}", String::from_utf8_lossy(&out.stderr), self.master.log_tail());
        Ok(String::from_utf8(out.stdout)?)
    }

    fn add(&self) -> Result<String> {
        self.store(&["add", "new", &format!("{}/{BUCKET}", self.s3.endpoint)])
    }
}

#[test]
fn a_store_without_conditional_creates_is_added_with_its_marker() -> Result<()> {
    let said = Newcomer::start(Some(Dialect::NoConditions), &KEYS)?.add()?;
    ensure!(said.contains("501") && said.contains("ours:"), "{said}");
    ensure!(said.contains("each mount gets signed URLs") && !said.contains("keeps versions"), "{said}");
    Ok(())
}

#[test]
fn a_versioned_bucket_is_added_with_a_warning() -> Result<()> {
    let said = Newcomer::start(Some(Dialect::Versioned), &KEYS)?.add()?;
    ensure!(said.contains("keeps versions"), "{said}");
    Ok(())
}

#[test]
fn a_store_that_lists_nothing_is_refused_with_the_right_form() -> Result<()> {
    let refusal = Newcomer::start(Some(Dialect::NoListing), &KEYS)?.add().err().context("it was added")?;
    ensure!(refusal.to_string().contains("add --virtual-hosted"), "{refusal}");
    Ok(())
}

#[test]
fn the_region_of_a_bucket_is_found_and_the_same_command_succeeds_again() -> Result<()> {
    let new = Newcomer::start(Some(Dialect::Region("eu-north-1")), &KEYS)?;
    new.add()?;
    new.add()?;
    ensure!(new.store(&["show", "new"])?.contains("eu-north-1"));
    Ok(())
}

/// The double serves requests for any host, as a proxy in front of it would.
#[test]
fn a_store_is_reached_through_the_proxy_of_the_environment_unless_it_is_near() -> Result<()> {
    let new = Newcomer::start(None, &[KEYS[0], KEYS[1], ("HTTP_PROXY", "STORE")])?;
    new.store(&["add", "far", &format!("http://store.invalid/{BUCKET}")])?;
    ensure!(new.s3.counters().puts.load(Relaxed) > 0);
    Newcomer::start(None, &[KEYS[0], KEYS[1], ("HTTP_PROXY", "http://127.0.0.1:1")])?.add().map(drop)
}

#[test]
fn a_profile_may_name_a_program_whose_failure_is_told() -> Result<()> {
    let dir = scratch()?;
    let (config, keys) = (dir.path().join("config"), dir.path().join("keys"));
    fs::write(&config, format!("[default]\ncredential_process = cat {}\n", keys.display()))?;
    let new = Newcomer::start(None, &[("AWS_CONFIG_FILE", config.to_str().context("path")?)])?;
    let refusal = new.add().err().context("it was added without keys")?;
    ensure!(refusal.to_string().contains("No such file"), "{refusal}");
    fs::write(&keys, format!(r#"{{"Version": 1, "AccessKeyId": "{ACCESS_KEY}", "SecretAccessKey": "{SECRET_KEY}"}}"#))?;
    new.add().map(drop)
}

#[test]
fn an_address_is_corrected_only_if_it_leads_to_the_same_objects() -> Result<()> {
    let new = Newcomer::start(None, &[KEYS[0], KEYS[1], ("FUSEFS_LEVEL_AFTER_MS", "0")])?;
    new.add()?;
    let set = |endpoint: &str, path: &str| new.store(&["set-address", "new", &format!("{endpoint}/{path}")]);
    let refusal = |endpoint: &str, path: &str| set(endpoint, path).err().map(|e| e.to_string()).unwrap_or_default();
    let copy = new.runtime.block_on(S3Double::memory())?;
    ensure!(refusal(&copy.endpoint, BUCKET).contains("has no object"));
    new.runtime
        .block_on(async { copy.store().put(MARKER, new.s3.store().get(MARKER, None).await?, PutMode::Any).await })?;
    ensure!(refusal(&copy.endpoint, BUCKET).contains("it is a copy"));
    ensure!(refusal(&new.s3.endpoint, &format!("{BUCKET}/other")).contains("only its address can change"));
    ensure!(new.store(&["show", "new"])?.contains(&new.s3.endpoint));
    new.s3.faults(|faults| faults.down = true);
    ensure!(set(&copy.endpoint, BUCKET)?.contains(&copy.endpoint));
    Ok(())
}

#[test]
fn mounts_and_metanodes_follow_a_store_to_its_new_address() -> Result<()> {
    let mut direct = String::new();
    let mut gate = None;
    let env = [("FUSEFS_LEVEL_AFTER_MS", "0"), ("FUSEFS_OBJECT_GRACE_MS", "2000")];
    let mut stack = Stack::start_behind(Shape { masters: 1, metanodes: 1 }, &env, |endpoint| {
        direct = endpoint.trim_start_matches("http://").to_owned();
        Ok(format!("http://{}", gate.insert(TcpGate::start(&direct)?).addr))
    })?;
    stack.fusefs(&["volume", "create", "work"])?;
    // Each command that the test starts closes its copy of the open file.
    let options = ["--no-protect", "--close-timeout", "1"];
    let running = stack.mount_supervised("work", &options, &[]).map(|n| stack.at(n).to_owned())?;
    let (old, new) = (vec![1; 1 << 20], vec![2; 1 << 20]);
    fs::write(running.join("old"), &old)?;
    drop(gate);
    let mut open = fs::File::create(running.join("new"))?;
    open.write_all(&new)?;

    let far = TcpGate::start(&direct)?;
    far.set(GateMode::Late(Duration::from_millis(25)));
    let store = &serde_json::from_str::<Value>(&stack.fusefs(&["store", "list", "--json"])?)?[0];
    let text = |key: &str| store[key].as_str().unwrap_or_default();
    let url = format!("http://{}/{}/{}", far.addr, text("bucket"), text("prefix"));
    stack.fusefs(&["store", "set-address", text("name"), &url])?;
    open.sync_all()?;
    let other = stack.mount("work", &[]).map(|n| stack.at(n).to_owned())?;
    ensure!(fs::read(other.join("old"))? == old && fs::read(other.join("new"))? == new);

    // Enough small files for a pack, which the metanode uploads.
    let before = stack.objects()?.len();
    (0..100).try_for_each(|n| fs::write(other.join(n.to_string()), [3; 100_000]))?;
    eventually(Duration::from_secs(120), || Ok(stack.objects()?.len() > before))?;
    stack.fusefs(&["fsck", "work"]).map(drop)
}

#[tokio::test]
async fn an_empty_page_does_not_end_a_listing() -> Result<()> {
    let s3 = S3Double::memory().await?;
    s3.faults(|faults| faults.dialect = Some(Dialect::EmptyPages));
    let store = object::open(&s3.record(), &s3.credentials())?;
    for key in ["a", "b", "c"] {
        store.put(key, "x".into(), PutMode::Any).await?;
    }
    ensure!(store.list("", Some("a"), 10).await? == [("b".to_owned(), 1), ("c".to_owned(), 1)]);
    ensure!(s3.counters().lists.load(Relaxed) == 2, "there was no empty page");
    Ok(())
}

#[tokio::test]
async fn a_jump_of_the_clock_fails_no_request() -> Result<()> {
    let s3 = S3Double::memory().await?;
    let store = object::open(&s3.record(), &s3.credentials())?;
    store.put("before", "x".into(), PutMode::Any).await?;
    s3.faults(|faults| faults.clock_ahead = Some(Duration::from_secs(600)));
    store.put("after", "x".into(), PutMode::IfAbsent).await?;
    ensure!(s3.counters().refused.load(Relaxed) == 1, "the time of no request was refused");
    // Servers check a store with new clients and single attempts.
    ensure!(object::read_marker(&*object::open_prefix(&s3.record(), &s3.credentials())?).await?.is_none());
    object::probe::verdict(&object::probe_record(&s3.record(), &s3.credentials(), 1).await).map_err(anyhow::Error::msg)
}

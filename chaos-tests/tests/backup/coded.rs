//! Encrypted and compressed stores.

mod damage;
mod decoder;
mod keys;
mod releases;
mod secrecy;

use super::*;
use fusefs_chaos_tests::stack::scratch;

pub const BOTH: &str = " --encrypt first --compress zstd";

/// The masters' credentials directory.
pub struct KeyDir(tempfile::TempDir);

impl KeyDir {
    pub fn new() -> Result<KeyDir> {
        scratch().map(KeyDir)
    }

    pub fn variable(&self) -> (&'static str, &str) {
        ("FUSEFS_CREDENTIALS_DIR", self.0.path().to_str().unwrap())
    }

    pub fn file(&self, name: &str) -> String {
        format!("{}/{name}.key", self.0.path().display())
    }

    /// Returns its fingerprint.
    pub fn create(&self, stack: &Stack, name: &str) -> Result<String> {
        Ok(run(stack, &format!("key create {}", self.file(name)))?.trim().to_owned())
    }

    /// Makes the key `first`, and adds the unused store `main` again with these options.
    pub fn replace_store(&self, stack: &Stack, options: &str) -> Result<()> {
        self.create(stack, "first")?;
        run(stack, "store remove main")?;
        run(stack, &format!("store add main {}{options}", url(stack))).map(drop)
    }
}

/// A cluster with such a store, and the volume `work`.
fn start(shape: Shape, options: &str, env: &[(&str, &str)]) -> Result<(Stack, TcpGate, KeyDir)> {
    let keys = KeyDir::new()?;
    let (stack, gate) = start_far(shape, &[NO_BACKUPS, env, &[keys.variable()]].concat())?;
    keys.replace_store(&stack, options)?;
    run(&stack, "volume create work --partitions 1")?;
    Ok((stack, gate, keys))
}

#[test]
fn bucket_and_key_are_enough_for_every_command() -> Result<()> {
    let (mut stack, _gate, keys) = start(ONE, BOTH, &[])?;
    stack.mount("work", &[])?;
    let tree = fill(stack.at(0), "first")?;
    run(&stack, "snapshot create work saved --now")?;
    ensure_export(&stack, "saved", &tree)?;
    let (bucket, copy) = (url(&stack), format!("{}/copy", url(&stack)));
    ends_with(&stack, 0, &format!("backup copy {copy}"))?;
    let fingerprint = keys.create(&stack, "second")?;
    says(&stack, 0, &format!("store add main {bucket} --compress zstd --encrypt second --rekey"), "keep the old key")?;
    let [old, new] = ["first", "second"].map(|name| format!("--key-file {}", keys.file(name)));
    says(&stack, 0, &format!("backup verify {copy} {old}"), "0 damaged")?;
    lose_all_disks(&mut stack)?;

    says(&stack, 0, &format!("backup copy {bucket} {copy} {new} --json"), "\"objects\": 0")?;
    for place in [&bucket, &copy] {
        says(&stack, 1, &format!("backup list {place}"), &fingerprint)?;
        says(&stack, 1, &format!("backup verify {place} {old}"), &fingerprint)?;
        says(&stack, 0, &format!("backup verify {place} {new}"), "0 damaged")?;
    }
    ensure_export(&stack, &format!("{new} {copy} saved"), &tree)?;
    ensure_tree(&PointMount::start(&stack, &format!("{new} {bucket} saved"))?.at, &tree)?;
    let (restore, before) = (format!("backup restore main {copy} --yes --force"), manifest(&stack.bucket_dir())?);
    for (option, words) in [("", &*fingerprint), (" --encrypt first", &fingerprint), (" --encrypt none", "none.key")] {
        says(&stack, 1, &format!("{restore} --skip-damaged{option}"), words)?;
    }
    ensure_tree(&stack.bucket_dir(), &before)?;
    run(&stack, &format!("{restore} --encrypt second --sse AES256"))?;
    let mount = stack.mount("work", &[])?;
    ensure_tree(stack.at(mount), &tree)?;
    let later = fill(stack.at(mount), "second")?;
    ensure_volume(&mut stack, "work", &later)?;
    run(&stack, "volume create clone --from saved")?;
    ensure_volume(&mut stack, "clone", &tree)
}

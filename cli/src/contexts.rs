//! Clusters by name, so that commands need no addresses: `contexts.toml` in the user's configuration directory, and
//! the cluster of a running `fusefs dev`, which is the context `dev`.

use crate::{home, misuse::Misuse};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// Name of the context that exists while `fusefs dev` runs.
pub const DEV: &str = "dev";
/// Longest name of a context.
const NAME_BYTES_MAX: usize = 64;
const FILE: &str = "contexts.toml";
/// Cluster of `fusefs dev`, which holds a lock on this file for as long as it runs.
const DEV_FILE: &str = "dev.toml";

/// How to reach a cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SavedCluster {
    /// Addresses of its masters.
    pub masters: Vec<String>,
    /// File with its token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// What a newer version has written.
    #[serde(flatten)]
    newer: toml::Table,
}

impl SavedCluster {
    /// A cluster.
    pub fn new(masters: Vec<String>, token_file: Option<PathBuf>) -> SavedCluster {
        SavedCluster { masters, token_file, newer: toml::Table::new() }
    }
}

/// What the file holds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Contexts {
    /// The context of commands that name none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// All of them by name, without that of `fusefs dev`.
    #[serde(default, rename = "context")]
    pub clusters: BTreeMap<String, SavedCluster>,
    /// What a newer version has written.
    #[serde(flatten)]
    newer: toml::Table,
}

impl Contexts {
    /// The contexts of this user.
    pub fn read() -> Result<Contexts> {
        home::config().map_or_else(|| Ok(Contexts::default()), |dir| Contexts::read_at(&dir))
    }

    fn read_at(dir: &Path) -> Result<Contexts> {
        let path = dir.join(FILE);
        let text = match fusefs_wire::read_config_text(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Contexts::default()),
            text => text.with_context(|| format!("reading the contexts in {}", path.display()))?,
        };
        toml::from_str(&text).with_context(|| format!("the contexts in {}; correct or remove it", path.display()))
    }

    /// Changes the file. Two commands at once do it one after the other.
    pub fn change<T>(change: impl FnOnce(&mut Contexts) -> Result<T>) -> Result<T> {
        let dir =
            home::config().context("neither XDG_CONFIG_HOME nor HOME is set, so there is no place for contexts")?;
        Contexts::change_at(&dir, change)
    }

    fn change_at<T>(dir: &Path, change: impl FnOnce(&mut Contexts) -> Result<T>) -> Result<T> {
        let what = || format!("writing the contexts in {}", dir.join(FILE).display());
        make(dir).with_context(what)?;
        let turn = File::open(dir).with_context(what)?;
        let _ = turn.lock(); // without locks, as on some network file systems, the last of two commands wins
        let mut contexts = Contexts::read_at(dir)?;
        let done = change(&mut contexts)?;
        let next = dir.join(format!("{FILE}.new"));
        let _ = fs::remove_file(&next); // of a command that was killed
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&next);
        let text = toml::to_string(&contexts).context("contexts as TOML")?;
        file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all())).with_context(what)?;
        fs::rename(&next, dir.join(FILE)).with_context(what)?;
        Ok(done)
    }

    /// Name of the context that commands use which name none. `dev`: that of a running `fusefs dev`.
    pub fn chosen(&self, dev: Option<&SavedCluster>) -> Option<String> {
        self.current.clone().or_else(|| dev.map(|_| DEV.to_owned()))
    }

    /// The cluster with this name, or the current one; None = there is no current one.
    pub fn find(&self, name: Option<&str>, dev: Option<SavedCluster>) -> Result<Option<SavedCluster>> {
        let Some(name) = name.map(str::to_owned).or_else(|| self.chosen(dev.as_ref())) else { return Ok(None) };
        if name == DEV {
            let missing = "the context dev exists while `fusefs dev` runs, and it does not; see: fusefs context list";
            return dev.map(Some).ok_or_else(|| Misuse::error(missing));
        }
        self.clusters.get(&name).cloned().map(Some).ok_or_else(|| self.unknown(&name))
    }

    /// The refusal of a name.
    pub fn unknown(&self, name: &str) -> anyhow::Error {
        let known: Vec<&str> = self.clusters.keys().map(String::as_str).collect();
        let known = if known.is_empty() { "there is none yet".into() } else { format!("known: {}", known.join(", ")) };
        Misuse::error(format!("no context is named `{name}`; {known}; see: fusefs context add"))
    }
}

/// Checks the name of a new context.
pub fn valid_name(text: &str) -> Result<String, String> {
    let fits = |c: u8| c.is_ascii_alphanumeric() || b"-_.".contains(&c);
    match (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(fits) && !text.starts_with('-') {
        true if text == DEV => Err("`dev` is the context of a running `fusefs dev`; choose another name".into()),
        true => Ok(text.to_owned()),
        false => Err(format!("`{text}` is no name for a context; use a-z, 0-9, - and _, at most {NAME_BYTES_MAX}")),
    }
}

/// The cluster of the `fusefs dev` that runs, if one does.
pub fn dev() -> Option<SavedCluster> {
    dev_at(&home::config()?)
}

fn dev_at(dir: &Path) -> Option<SavedCluster> {
    let path = dir.join(DEV_FILE);
    match File::open(&path).ok()?.try_lock_shared() {
        Err(TryLockError::WouldBlock) => toml::from_str(&fusefs_wire::read_config_text(&path).ok()?).ok(),
        _ => None, // it was killed, or has ended
    }
}

/// Keeps the context `dev` until it is dropped, or the process is gone.
#[derive(Debug)]
pub struct DevContext(File);

impl DevContext {
    /// None = there is no place for it, or another `fusefs dev` has it.
    pub fn take(cluster: &SavedCluster) -> Option<DevContext> {
        DevContext::take_at(&home::config()?, cluster)
    }

    fn take_at(dir: &Path, cluster: &SavedCluster) -> Option<DevContext> {
        make(dir).ok()?;
        let mut options = OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(false).mode(0o600).open(dir.join(DEV_FILE)).ok()?;
        file.try_lock().ok()?;
        file.set_len(0).ok()?;
        file.write_all(toml::to_string(cluster).ok()?.as_bytes()).ok()?;
        Some(DevContext(file))
    }
}

impl Drop for DevContext {
    fn drop(&mut self) {
        let _ = self.0.set_len(0); // the end of the lock says the same
    }
}

fn make(dir: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn cluster(master: &str) -> SavedCluster {
        SavedCluster::new(vec![master.into()], Some("/etc/fusefs/token".into()))
    }

    #[test]
    fn contexts_are_kept_for_their_user_alone_with_what_newer_versions_wrote() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("fusefs");
        assert_eq!(Contexts::read_at(&dir).unwrap(), Contexts::default());
        let add = |name: &str, master: &str| {
            let add = |c: &mut Contexts| Ok(c.clusters.insert(name.into(), cluster(master)));
            Contexts::change_at(&dir, add).unwrap();
        };
        add("prod", "a:1");
        assert_eq!(fs::metadata(dir.join(FILE)).unwrap().permissions().mode() & 0o777, 0o600);
        let text = fs::read_to_string(dir.join(FILE)).unwrap();
        assert_eq!(text, "[context.prod]\nmasters = [\"a:1\"]\ntoken_file = \"/etc/fusefs/token\"\n");
        fs::write(dir.join(FILE), format!("color = 1\n{text}ca_file = \"/ca\"\n")).unwrap();
        add("test", "b:1");
        let text = fs::read_to_string(dir.join(FILE)).unwrap();
        assert!(text.contains("color = 1") && text.contains("ca_file = \"/ca\"") && text.contains("b:1"), "{text}");
        fs::write(dir.join(FILE), "current = 1").unwrap();
        let refused = format!("{:#}", Contexts::read_at(&dir).unwrap_err());
        assert!(refused.contains("contexts.toml; correct or remove it"), "{refused}");
    }

    #[test]
    fn a_command_without_a_context_takes_the_current_one_or_that_of_dev() {
        let (prod, dev) = (cluster("p:1"), cluster("d:1"));
        let mut all = Contexts::default();
        assert_eq!(all.find(None, None).unwrap(), None);
        assert_eq!(all.find(None, Some(dev.clone())).unwrap().as_ref(), Some(&dev));
        all.clusters.insert("prod".into(), prod.clone());
        all.current = Some("prod".into());
        assert_eq!(all.find(None, Some(dev.clone())).unwrap().as_ref(), Some(&prod));
        assert_eq!(all.find(Some("dev"), Some(dev.clone())).unwrap().as_ref(), Some(&dev));
        assert!(all.find(Some("dev"), None).unwrap_err().to_string().contains("while `fusefs dev` runs"));
        let refused = all.find(Some("prd"), None).unwrap_err().to_string();
        assert!(refused.contains("no context is named `prd`; known: prod"), "{refused}");
        assert!(valid_name("dev").is_err() && valid_name("a b").is_err() && valid_name("eu-1").is_ok());
    }

    #[test]
    fn the_context_of_dev_ends_with_its_process() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(dev_at(dir.path()), None);
        let taken = DevContext::take_at(dir.path(), &cluster("d:1")).unwrap();
        assert_eq!(dev_at(dir.path()), Some(cluster("d:1")));
        assert!(DevContext::take_at(dir.path(), &cluster("e:1")).is_none(), "one at a time");
        let DevContext(file) = &taken;
        file.unlock().unwrap(); // as after SIGKILL, which leaves the text
        assert_eq!(dev_at(dir.path()), None);
        drop(taken);
        assert!(DevContext::take_at(dir.path(), &cluster("e:1")).is_some());
    }
}

//! Journals that mounts have left: what is in them is not in any volume yet.

use super::{CHECK_MAX, each, finding::Finding, more};
use crate::{
    cmd::journal::{JournalState, look},
    show::bytes,
};
use anyhow::Result;
use fusefs_mount_host::dirs::places::{is_parked, journals};
use std::{
    fs::read_dir,
    path::{Path, PathBuf},
};
use tokio::{task::spawn_blocking, time::timeout};

const JOURNAL: &str = "journal";
/// Journals that are read.
const JOURNALS_MAX: usize = 64;

/// Reads the journals of this user, and those of the CSI driver, which are below `driver`.
pub async fn checks(driver: Option<PathBuf>) -> Vec<Finding> {
    let of_driver = move || driver.map(|dir| below(&dir)).unwrap_or_default();
    let all = spawn_blocking(move || [journals(), of_driver()].concat()).await.unwrap_or_default();
    let read = each(all.iter().take(JOURNALS_MAX), |dir| async move {
        let path = dir.clone();
        let read = timeout(CHECK_MAX, spawn_blocking(move || look(&path))).await;
        judge(dir, read.ok().and_then(|joined| joined.ok()))
    });
    let mut found: Vec<Finding> = read.await.into_iter().flatten().collect();
    found.extend(more(JOURNAL, all.len(), JOURNALS_MAX));
    if found.is_empty() {
        found.push(Finding::ok(JOURNAL, "", "nothing is left behind by mounts that have ended"));
    }
    found
}

/// Journals of the CSI driver: in a directory for each volume, those that were put aside one deeper.
fn below(dir: &Path) -> Vec<PathBuf> {
    let entries = |dir: &Path| -> Vec<PathBuf> {
        read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
    };
    let volumes = entries(dir);
    let aside = volumes.iter().flat_map(|dir| entries(dir)).filter(|dir| is_parked(dir)).collect();
    let mut all = [volumes, aside].concat();
    all.retain(|dir| dir.join("journal.0").exists());
    all.sort();
    all
}

/// None = there is nothing to say. `read`: None = it took too long.
fn judge(dir: &Path, read: Option<Result<JournalState>>) -> Option<Finding> {
    let name = dir.display().to_string();
    let why = match read {
        None => format!("it could not be read within {} s", CHECK_MAX.as_secs()),
        Some(Err(e)) => format!("{e:#}"),
        Some(Ok(found)) if !found.is_left() => return None,
        Some(Ok(JournalState::InUse(_))) => return None,
        Some(Ok(JournalState::Read(summary))) => {
            let pending = bytes(summary.files.iter().map(|f| f.bytes).sum());
            let operations = match summary.write_behind.len() {
                0 => String::new(),
                some => format!(" and {some} operations"),
            };
            let text = format!("{pending} of {} files{operations} are in no volume yet", summary.files.len());
            let remedy = match is_parked(dir) {
                true => format!("unless others have changed the files since: fusefs journal replay {name} VOLUME"),
                false => "mount the volume on this machine again, which writes them; see: fusefs journal list".into(),
            };
            return Some(Finding::warn(JOURNAL, name, text, remedy));
        }
        Some(Ok(JournalState::Damaged(why) | JournalState::Unused(why))) => why,
    };
    let remedy = format!("see what can be rescued: fusefs journal export {name} DIRECTORY");
    Some(Finding::warn(JOURNAL, name, why, remedy))
}

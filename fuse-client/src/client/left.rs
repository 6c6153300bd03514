//! What earlier mounts of the volume left in other directories of this machine: before the new mount serves, its client
//! writes it to the volume, or parks it and says where it is.

use super::{
    copied::{COPIED, is_copy},
    journal::{end_session, replay},
};
use crate::session::{ClientError, ClientSettings};
use fusefs_data_path::journal::{Journal, JournalError, JournalHeader, inspect, park, volume_mark};
use fusefs_meta_client::Components;
use fusefs_mount_host::dirs::{copied, is_journal_empty, places};
use fusefs_types::{cluster::SessionGrant, problems::Problems};
use std::{
    fs::File,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// How long the disks may take to show which journals there are.
const LOOK: Duration = Duration::from_secs(10);
/// Key of the fault: data of an ended session is in a parked journal.
const DATA_PARKED: &str = "data-parked";
/// Between two looks whether it still is.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// A journal that no other process works on.
struct Left {
    dir: PathBuf,
    header: JournalHeader,
    /// Locked.
    files: Vec<File>,
    _claim: places::Claim,
}

/// Mark of the volume of a session.
pub(crate) fn mark(grant: &SessionGrant) -> u64 {
    volume_mark(grant.cluster, grant.volume.id)
}

/// Looks at every journal of this user that belongs to the volume with this [`mark`]. Those that no living mount has
/// are written in their old sessions; if that session is over, or others changed the files since, the journal is
/// parked. Waits for mounts that are ending. `own` = state directory of the new mount, whose journal is skipped.
///
/// An error names the journal that cannot be written now; the mount must not serve, and may be tried again.
pub(crate) async fn write_left(
    own: Option<&Path>,
    volume: u64,
    settings: &ClientSettings,
    components: &Components,
) -> Result<(), ClientError> {
    for dir in journals().await {
        if own.is_some_and(|own| places::same(own, &dir)) {
            continue;
        }
        let header = places::owner(&dir).filter(|h| h.volume == volume || h.volume == 0);
        let Some(header) = header else { continue };
        let place = dir.clone();
        let taken = tokio::task::spawn_blocking(move || take(&place)).await;
        match taken.unwrap_or_else(|e| Err(io::Error::other(e))) {
            Ok(Some(_)) if !places::may_replay(&dir, own) => {}
            Ok(Some((claim, files))) => {
                write(Left { dir, header, files, _claim: claim }, settings, components).await?;
            }
            Ok(None) if header.volume == volume && places::elsewhere(&dir) => {
                let dir = dir.display();
                eprintln!(
                    "fusefs: {dir} is of a mount on another machine; if that is gone permanently: rm {dir}/machine"
                );
            }
            Ok(None) => {}
            Err(e) if e.kind() == io::ErrorKind::NotFound => {} // another mount has written it meanwhile
            Err(e) => return Err(ClientError::Left(dir, Box::new(JournalError::Io(e).into()))),
        }
    }
    Ok(())
}

/// Reports a fault until this machine's parked journals of the volume with this [`mark`] are replayed or discarded.
/// `own` is the mount's state directory.
pub(super) async fn report_parked(own: PathBuf, volume: u64, problems: Problems) {
    let all = journals().await;
    loop {
        let (own, all) = (own.clone(), all.clone());
        let look = move || {
            // The mount's live journal must not be opened: closing it would free its lock.
            let others = all.into_iter().filter(|dir| places::is_parked(dir) && places::may_replay(dir, Some(&own)));
            let volume_of = |dir: &PathBuf| places::owner(dir).map(|header| header.volume);
            let here = places::parked_in(&own).into_iter().filter(|dir| volume_of(dir).is_none_or(|v| v == volume));
            here.chain(others.filter(|dir| volume_of(dir) == Some(volume))).find(|dir| !is_journal_empty(dir))
        };
        let Ok(Some(parked)) = tokio::task::spawn_blocking(look).await else { return problems.clear(DATA_PARKED, "") };
        let what = match places::owner(&parked).is_some_and(|header| copied::is_marked(&parked, header.mount)) {
            true => "its machine has a copy of another machine's journal",
            false => "its last session ended with unwritten data",
        };
        let text = format!("{what}; see there: fusefs journal list {}", parked.display());
        problems.set(DATA_PARKED, String::new(), text);
        sleep_until(Instant::now() + LOOK_EVERY).await;
    }
}

/// All journals of this user. One unresponsive disk must not hold up every mount.
async fn journals() -> Vec<PathBuf> {
    let (tx, rx) = tokio::sync::oneshot::channel();
    let look = move || drop(tx.send(places::journals())); // the asker may have given up
    let started = std::thread::Builder::new().name("journals".into()).spawn(look);
    match tokio::time::timeout(LOOK, rx).await {
        Ok(Ok(all)) if started.is_ok() => all,
        _ => {
            eprintln!("fusefs: a directory with journals of earlier mounts does not answer; a later mount looks again");
            Vec::new()
        }
    }
}

/// Claims a directory and locks its journal. None = a living mount has it.
fn take(dir: &Path) -> io::Result<Option<(places::Claim, Vec<File>)>> {
    let Some(claim) = places::claim_ended(dir, places::ending_deadline())? else { return Ok(None) };
    places::note_writing(&claim)?;
    let files = places::open(dir)?;
    if let Some(first) = files.first() {
        Journal::lock(first)?;
        if first.metadata()?.nlink() == 0 {
            return Err(io::ErrorKind::NotFound.into());
        }
    }
    Ok(Some((claim, files)))
}

async fn write(left: Left, settings: &ClientSettings, components: &Components) -> Result<(), ClientError> {
    let Left { dir, header, files, _claim } = left;
    // The sessions of an earlier publication have ended with it, and a mount token would not be good for them.
    let detached = settings.attach != 0 && header.attach != settings.attach;
    if inspect(&files).is_ok_and(|s| s.is_clean()) {
        let may_end = !detached && header.volume != 0;
        if may_end && matches!(is_copy(&header, Some(&dir), settings, components).await, Ok(false)) {
            end_session(&header, settings, components).await;
        }
        places::remove_journal(&dir);
        return Ok(());
    }
    if header.session.0 == 0 || detached {
        return set_aside(&dir, &header, "its session is over");
    }
    let written = match is_copy(&header, Some(&dir), settings, components).await {
        Ok(true) => return set_aside(&dir, &header, COPIED),
        Ok(false) => match Journal::open(files) {
            Ok(journal) => replay(journal, header.session, true, settings, components.clone()).await,
            Err(e) => Err(e.into()),
        },
        Err(e) => Err(e),
    };
    match written {
        Ok(bytes) => {
            eprintln!(
                "fusefs: {bytes} bytes that an earlier mount had left in {} are in the volume now",
                dir.display()
            );
            places::remove_journal(&dir);
            Ok(())
        }
        Err(ClientError::Master(r)) if header.volume == 0 || super::ends_session(r.error) => {
            set_aside(&dir, &header, &r.message)
        }
        Err(ClientError::Journal(e)) => set_aside(&dir, &header, &e.to_string()),
        Err(e) => Err(ClientError::Left(dir, Box::new(e))),
    }
}

/// Parks a journal for the administrator, unless it is parked already, and says so at every mount.
fn set_aside(dir: &Path, header: &JournalHeader, why: &str) -> Result<(), ClientError> {
    // A journal of an unknown volume may be another volume's: it stays where it is.
    let place = match places::is_parked(dir) || header.volume == 0 {
        true => dir.to_owned(),
        false => park(dir).map_err(|e| ClientError::Left(dir.to_owned(), Box::new(JournalError::Io(e).into())))?,
    };
    eprintln!(
        "fusefs: data of an earlier mount (session {}) is in {} and not in the volume: {why}; see: fusefs journal \
         list {}",
        header.session,
        place.display(),
        place.display()
    );
    Ok(())
}

//! Directories of volumes to which sessions are confined, and the directories above them. A client walks from the root
//! of the volume to its own directory; what else lies beside its way is not for it.

use super::Metanode;
use bytes::Bytes;
use fusefs_types::{
    FileKind, FsError, Ino, Name, VolumeId,
    ops::{Read, ReadReply},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// How long the directories above a part are taken for the same: other clients may rename them.
const FRESH: Duration = Duration::from_secs(5);
/// How long a request waits for them the first time. Without a reply it meets only the root, and so do the next ones
/// until a later look finds them.
const PATIENCE: Duration = Duration::from_millis(500);
/// Most parts that are remembered. Beyond it they are looked up again.
const PARTS_MAX: usize = 4096;

/// A directory of a volume, by its path.
type Part = (VolumeId, String);

/// What was found above a part.
struct Above {
    /// From the root on.
    inos: Arc<[Ino]>,
    /// Look again after that.
    until: Instant,
}

/// Parts of volumes to which sessions of this node are confined.
#[derive(Default)]
pub(crate) struct Parts(Mutex<BTreeMap<Part, Above>>);

impl Parts {
    /// Remembers what was found above a part. If not all of it could be asked for (not `sure`), what was found before
    /// stays.
    fn note(&self, part: Part, found: Arc<[Ino]>, sure: bool) -> Arc<[Ino]> {
        let mut all = self.0.lock();
        let before = all.get(&part).filter(|_| !sure).map(|above| above.inos.clone());
        let inos = before.unwrap_or(found);
        if all.len() >= PARTS_MAX && !all.contains_key(&part) {
            all.clear();
        }
        all.insert(part, Above { inos: inos.clone(), until: Instant::now() + FRESH });
        inos
    }
}

impl Metanode {
    /// Directories above a part of a volume, from the root on. Only the first request for a part waits for them.
    pub(crate) async fn above(self: &Arc<Self>, volume: VolumeId, path: &str) -> Arc<[Ino]> {
        let (part, now) = ((volume, path.to_owned()), Instant::now());
        let known = self.parts.0.lock().get_mut(&part).map(|above| {
            let due = above.until <= now;
            if due {
                above.until = now + FRESH; // one request looks again, not all
            }
            (above.inos.clone(), due)
        });
        match known {
            Some((inos, due)) => {
                if due {
                    self.tasks.spawn(self.clone().look_above(part));
                }
                inos
            }
            None => match timeout(PATIENCE, self.clone().look_above(part.clone())).await {
                Ok(inos) => inos,
                Err(_) => self.parts.note(part, Arc::from([Ino::ROOT]), false),
            },
        }
    }

    /// Looks the directories up.
    async fn look_above(self: Arc<Self>, part: Part) -> Arc<[Ino]> {
        let (mut inos, mut sure) = (vec![Ino::ROOT], true);
        let above = part.1.rsplit_once('/').map_or("", |(above, _)| above);
        for name in above.split('/').filter(|name| !name.is_empty()) {
            let parent = inos.last().copied().unwrap_or(Ino::ROOT);
            let Ok(name) = Name::new(Bytes::copy_from_slice(name.as_bytes())) else { break };
            match self.ask(part.0, &Read::Lookup { parent, name, lease: false }).await {
                Ok(ReadReply::Entry { entry: Some((ino, FileKind::Directory)), .. }) => inos.push(ino),
                Ok(_) | Err(FsError::NotFound | FsError::NotDirectory) => break,
                Err(_) => {
                    sure = false;
                    break;
                }
            }
        }
        self.parts.note(part, inos.into(), sure)
    }
}

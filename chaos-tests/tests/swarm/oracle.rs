//! The correct results: those of a local directory, and what docs/SEMANTICS.md allows besides.

use super::calls::{Answer, Call, FILLER, Outcome, describe};
use anyhow::{Result, ensure};
use fusefs_chaos_tests::replay::now_ns;
use nix::errno::Errno;
use std::{
    collections::{BTreeMap, VecDeque},
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// `--attr-validity`, and the kernel's rounding of it.
const VALIDITY_NS: u64 = 1_050_000_000;
/// How long a partition expects the release of a closed file's lock.
const RELEASE_NS: u64 = 500_000_000;

/// A mount, as far as its promises go.
#[derive(Clone, Default)]
pub struct Seat {
    pub number: usize,
    pub root: PathBuf,
    pub is_last_release: bool,
    /// Other mounts see a closed file only after an fsync of it or of a directory.
    pub closes_early: bool,
    /// Its locks exclude no other mount.
    pub has_local_locks: bool,
    pub was_restarted: bool,
}

/// Local file systems use inode numbers again.
type Identity = (u64, Option<SystemTime>);

#[derive(Clone, PartialEq)]
struct Known {
    id: Identity,
    stat: Answer,
}

type Paths = BTreeMap<String, Known>;

/// A state that a cache may still have.
struct Past {
    paths: Paths,
    ended: u64,
    /// The mount whose call ended it, and the stem of that call's path.
    by: (usize, char),
    /// The file that this call wrote, which had other sizes meanwhile.
    written: Option<(String, Identity)>,
}

pub struct Oracle {
    pub local: PathBuf,
    now: Paths,
    past: VecDeque<Past>,
    /// When the last call returned that got a lock.
    locked: u64,
    /// A process or link fails meanwhile.
    pub is_disturbed: bool,
}

/// Files move only between names with the same stem: `f` for `a/f.1`, and `j` for `b/j/inner`.
pub fn stem(path: &str) -> char {
    path.split('/').nth(1).and_then(|name| name.chars().next()).unwrap_or('/')
}

/// All paths below a directory, but the fillers.
fn paths_in(root: &Path, dir: &Path, paths: &mut Vec<String>) -> Result<()> {
    for entry in fs::read_dir(root.join(dir))? {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(FILLER.as_bytes()) {
            let path = dir.join(entry.file_name());
            paths.push(path.display().to_string());
            if entry.file_type()?.is_dir() {
                paths_in(root, &path, paths)?;
            }
        }
    }
    Ok(())
}

/// Names, sizes, link counts and contents of a tree.
pub type Picture = BTreeMap<String, (Answer, u64, Outcome)>;

pub fn picture(root: &Path) -> Result<Picture> {
    let mut paths = Vec::new();
    paths_in(root, Path::new(""), &mut paths)?;
    let look = |path: String| {
        let found = fs::metadata(root.join(&path))?;
        let (links, call) = if found.is_dir() { (0, Call::List) } else { (found.nlink(), Call::Read) };
        Ok((path.clone(), (describe(&found), links, call.run(root, &path, false))))
    };
    paths.into_iter().map(look).collect()
}

pub fn ensure_picture(root: &Path, want: &Picture) -> Result<()> {
    let have = picture(root)?;
    for path in want.keys().chain(have.keys()) {
        let (have, want) = (have.get(path), want.get(path));
        ensure!(have == want, "{} is {have:?}, not {want:?}", root.join(path).display());
    }
    Ok(())
}

impl Oracle {
    pub fn new(local: &Path) -> Result<Oracle> {
        let now = Oracle::look(local)?;
        Ok(Oracle { local: local.to_owned(), now, past: VecDeque::new(), locked: 0, is_disturbed: false })
    }

    fn look(local: &Path) -> Result<Paths> {
        let mut paths = Vec::new();
        paths_in(local, Path::new(""), &mut paths)?;
        let look = |path: String| {
            let found = fs::metadata(local.join(&path))?;
            Ok((path, Known { id: (found.ino(), found.created().ok()), stat: describe(&found) }))
        };
        paths.into_iter().map(look).collect()
    }

    pub fn exists(&self, path: &str) -> bool {
        self.now.contains_key(path)
    }

    fn states(&self) -> impl Iterator<Item = &Paths> {
        self.past.iter().map(|past| &past.paths).chain([&self.now])
    }

    /// When another mount last changed a file of this stem, within the validity.
    fn last_foreign(&self, seat: &Seat, path: &str) -> Option<u64> {
        let is_foreign = |past: &&Past| past.by.0 != seat.number && [past.by.1, '/'].contains(&stem(path));
        self.past.iter().rfind(is_foreign).map(|past| past.ended)
    }

    /// The changes since this time may not have reached the cluster, so other mounts can still cache older states.
    pub fn prolong(&mut self, since: u64) {
        let now = now_ns();
        self.past.iter_mut().filter(|past| past.ended >= since).for_each(|past| past.ended = now);
    }

    /// To be called before each call: forgets the attributes that no cache may have any more.
    pub fn expire(&mut self) {
        let now = now_ns();
        self.past.retain(|past| now < past.ended + VALIDITY_NS);
    }

    /// Whether SEMANTICS allows this result, which has no effect, whatever a local directory says. Only attributes may
    /// be old, and they are those of the inode that has the name now.
    fn allows(&self, seat: &Seat, path: &str, call: &Call, outcome: &Outcome) -> bool {
        match (call, outcome, self.now.get(path)) {
            (Call::Stat, Ok(stat), Some(Known { id, .. })) if self.last_foreign(seat, path).is_some() => {
                let mut written = self.past.iter().filter_map(|past| past.written.as_ref());
                written.any(|(at, file)| at == path && file == id)
                    || self.states().flat_map(Paths::values).any(|known| known.id == *id && known.stat == *stat)
            }
            (Call::TryLock(_), Err(Errno::EAGAIN), _) => self.is_disturbed,
            _ => false,
        }
    }

    /// Judges a call that began then and has just returned, and repeats it in the local directory.
    pub fn judge(&mut self, seat: &Seat, (path, call): (&str, &Call), began: u64, outcome: &Outcome) -> Result<()> {
        let ended = now_ns();
        match (call, outcome) {
            (Call::TryLock(_), Ok(_)) => self.locked = ended,
            // On a busy machine a release can be later than the partition waits, but it comes.
            (Call::TryLock(_), Err(Errno::EAGAIN))
                if began < self.locked + 10 * RELEASE_NS && ended > self.locked + RELEASE_NS / 2 =>
            {
                return Ok(());
            }
            _ => {}
        }
        if self.allows(seat, path, call, outcome) {
            return Ok(());
        }
        let right = call.run(&self.local, path, false);
        ensure!(*outcome == right, "mount {}: {call:?} of {path} gave {outcome:?}, not {right:?}", seat.number);
        if right == Ok(Answer::Done) {
            let paths = std::mem::replace(&mut self.now, Oracle::look(&self.local)?);
            let written = self.now.get(path).filter(|_| matches!(call, Call::Write(..)));
            let written = written.map(|known| (path.to_owned(), known.id));
            self.past.push_back(Past { paths, ended, by: (seat.number, stem(path)), written });
        }
        Ok(())
    }
}

#[test]
fn the_oracle_allows_old_attributes_but_no_old_bytes_and_no_old_names() -> Result<()> {
    let dir = tempfile::tempdir()?;
    fs::create_dir(dir.path().join("a"))?;
    fs::write(dir.path().join("a/f"), "old")?;
    let (mut oracle, [a, b]) = (Oracle::new(dir.path())?, [0, 1].map(|number| Seat { number, ..Seat::default() }));
    let [bytes, stat] = [Call::Read, Call::Stat].map(|call| call.run(dir.path(), "a/f", false));
    oracle.judge(&a, ("a/f", &Call::Rename("a/f.1".into())), 0, &Ok(Answer::Done))?;
    oracle.past.push_back(Past { paths: oracle.now.clone(), ended: 0, by: (0, 'f'), written: None });
    fs::write(dir.path().join("a/f.1"), "longer")?;
    oracle.now = Oracle::look(dir.path())?;
    oracle.judge(&b, ("a/f.1", &Call::Stat), 0, &stat)?;
    for (seat, path, call, wrong) in [
        (&a, "a/f", Call::Stat, stat.clone()),
        (&b, "a/f", Call::Stat, stat.clone()),
        (&b, "a/f", Call::Read, bytes),
        (&b, "a/f.1", Call::Stat, Err(Errno::ENOENT)),
        (&b, "a/f.1", Call::Stat, Ok(Answer::File { len: 0 })),
        (&b, "a/f", Call::Mkdir, Err(Errno::EEXIST)),
    ] {
        ensure!(oracle.judge(seat, (path, &call), 0, &wrong).is_err(), "{call:?} of {path}: {wrong:?} passes");
    }
    oracle.past.iter_mut().for_each(|past| past.ended = 0);
    oracle.expire();
    ensure!(oracle.judge(&b, ("a/f.1", &Call::Stat), 0, &stat).is_err(), "attributes outlive their validity");
    Ok(())
}

//! What was removed from a directory and is still kept (`docs/design/metadata.md`). All of it goes
//! through the mount, so that the kernel checks what the user may do there.

mod last_state;

use super::place;
use crate::{Meter, Observer};
use anyhow::{Context, Result};
use fusefs_types::{
    FileKind, Ino, limits,
    trash::{RemovedId, RemovedName, TRASH_XATTR, read_page},
};
use last_state::Deletion;
use rustix::{
    fs::{AtFlags, Mode, OFlags},
    io::Errno,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs,
    io::{self, ErrorKind},
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStrExt, fs::MetadataExt},
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::UNIX_EPOCH,
};

/// Names that are given back or up at the same time. Each waits for a few round trips.
const AT_ONCE: usize = 16;
const IN_DOUBT: &str =
    "it may have been removed before its tree, like a database's journal; if not, restore it by name";

/// The part of a volume's trash that is looked at.
#[derive(Clone, Copy, Debug)]
pub struct TrashScope<'a> {
    /// A directory in a mount of the whole volume.
    pub dir: &'a Path,
    /// Also the directories that exist below it.
    pub recursive: bool,
    /// Only what was removed less than so many seconds ago.
    pub newer: Option<u64>,
    /// Only what was removed more than so many seconds ago.
    pub older: Option<u64>,
}

/// What is kept of some directories.
pub struct Trash<'a> {
    /// Removed names, by the directory that they were in, the newest ones last.
    names: BTreeMap<Ino, Vec<RemovedName>>,
    /// The directories.
    places: Vec<(PathBuf, Ino)>,
    /// Directories below them that could not be listed, although the user may do that, and why.
    unread: Vec<(PathBuf, String)>,
    observer: &'a dyn Observer,
}

/// A removed name with its place.
pub struct Row<'a> {
    /// Its record.
    pub name: &'a RemovedName,
    /// Where it was.
    pub path: PathBuf,
    /// Directory that exists: the name has its hidden name there.
    pub via: &'a Path,
}

/// What became of a removed name.
pub struct TrashOutcome {
    /// Where it was.
    pub path: PathBuf,
    /// The name that it has now.
    pub to: Option<PathBuf>,
    /// Why nothing was done with it.
    pub error: Option<String>,
}

impl<'a> Trash<'a> {
    /// Reads the trash through the mount. `now_s`: seconds since 1970.
    pub fn read(observer: &'a dyn Observer, from: TrashScope<'_>, now_s: u64) -> Result<Trash<'a>> {
        let wanted = |n: &RemovedName| {
            let ago = now_s.saturating_sub(removed_s(n));
            from.newer.is_none_or(|s| ago < s) && from.older.is_none_or(|s| ago > s)
        };
        let (mut all, mut next) = (BTreeMap::<Ino, Vec<RemovedName>>::new(), Some(RemovedId::default()));
        let mut value = vec![0; limits::XATTR_VALUE_MAX];
        while let Some(id) = next {
            let name = format!("{TRASH_XATTR}{id}");
            let len =
                rustix::fs::getxattr(from.dir, name.as_str(), &mut value[..]).map_err(|e| refused(e, from.dir))?;
            let (names, more) = read_page(&value[..len]).context("the mount sent an unexpected reply")?;
            names.into_iter().filter(wanted).for_each(|n| all.entry(n.parent).or_default().push(n));
            next = more;
        }
        all.values_mut().for_each(|names| names.sort_by_key(|n| n.id.removed));
        let mut trash = Trash { names: all, places: Vec::new(), unread: Vec::new(), observer };
        trash.find_places(from)?;
        Ok(trash)
    }

    /// Finds the directory, or all directories below it, too.
    fn find_places(&mut self, from: TrashScope<'_>) -> Result<()> {
        let top = fs::metadata(from.dir).with_context(|| from.dir.display().to_string())?;
        self.places.push((from.dir.to_owned(), place::inode(&from.dir.join("."), &top)));
        let mut next = 0;
        while let Some((dir, _)) = self.places.get(next).filter(|_| from.recursive).cloned() {
            next += 1;
            match fs::read_dir(&dir).and_then(|entries| entries.collect::<io::Result<Vec<_>>>()) {
                Ok(entries) => self.places.extend(entries.iter().filter_map(|entry| {
                    let found = entry.metadata().ok().filter(|m| m.is_dir() && m.dev() == top.dev())?;
                    Some((entry.path(), place::inode(&entry.path(), &found)))
                })),
                Err(e) => {
                    self.observer.notice(&format!("{}: {e}", dir.display()));
                    if !matches!(e.kind(), ErrorKind::PermissionDenied | ErrorKind::NotFound) {
                        self.unread.push((dir, e.to_string()));
                    }
                }
            }
        }
        Ok(())
    }

    fn of(&self, dir: Ino) -> &[RemovedName] {
        self.names.get(&dir).map(Vec::as_slice).unwrap_or_default()
    }

    /// What was removed from the directories under one of these names (none = all), with all that was below it if
    /// `whole`.
    pub fn rows(&self, names: &[String], whole: bool) -> Vec<Row<'_>> {
        let mut rows = Vec::new();
        for (via, ino) in &self.places {
            let mut todo = vec![(via.clone(), *ino, true)];
            while let Some((at, ino, top)) = todo.pop() {
                for name in self.of(ino).iter().filter(|n| !top || is_meant(n, names)) {
                    let path = at.join(OsStr::from_bytes(name.name.as_bytes()));
                    if whole && name.kind == FileKind::Directory {
                        todo.push((path.clone(), name.id.ino, false));
                    }
                    rows.push(Row { name, path, via });
                }
            }
        }
        rows
    }

    /// Gives names back, and to directories what they had when they were deleted.
    pub fn restore(&self, names: &[String], suffix: &str, dry_run: bool) -> Vec<TrashOutcome> {
        let count = NameCount::begin(self.observer, "restored", self.rows(names, true).len());
        // Below a restored directory: the open parent, and when the deletion of the tree began.
        let mut todo: Vec<(PathBuf, Ino, Option<(Arc<OpenDir>, Deletion)>)> =
            self.places.iter().map(|(at, ino)| (at.clone(), *ino, None)).collect();
        let (mut done, mut earlier) = (self.unmatched(names), 0);
        while let Some((at, ino, below)) = todo.pop() {
            let since = below.as_ref().map(|(_, since)| *since);
            let meant = self.of(ino).iter().filter(|n| since.is_some() || is_meant(n, names));
            // Of several with one name the last one.
            let last: BTreeMap<&[u8], &RemovedName> = meant.map(|n| (n.name.as_bytes(), n)).collect();
            let is_part = |name: &&RemovedName| since.is_none_or(|since| name.id.removed >= since.surely);
            let (last, left): (Vec<_>, Vec<_>) = last.into_values().partition(is_part);
            for name in left {
                if since.is_some_and(|since| name.id.removed >= since.at_most) {
                    let path = at.join(OsStr::from_bytes(name.name.as_bytes()));
                    done.push(TrashOutcome { path, to: None, error: Some(IN_DOUBT.to_owned()) });
                } else {
                    earlier += self.tree(name).len();
                }
            }
            if last.is_empty() {
                continue;
            }
            let dir = Arc::new(open_dir(&at, below.as_ref().map(|(parent, _)| &**parent)));
            let back = at_once(&last, |name| count.one_more(give_back(name, (&at, &dir), suffix, dry_run)));
            for (name, back) in last.iter().zip(&back).filter(|(name, _)| name.kind == FileKind::Directory) {
                let below = || (dir.clone(), since.unwrap_or_else(|| self.deleted_since(name, &at)));
                todo.extend(back.to.clone().map(|to| (to, name.id.ino, Some(below()))));
            }
            done.extend(back);
        }
        if earlier > 0 {
            self.observer.notice(&format!(
                "{earlier} name(s) were removed before the last write in their tree, and stay in the trash; see: \
                 fusefs trash list --recursive DIRECTORY"
            ));
        }
        done
    }

    /// A name with all that was below it.
    fn tree<'n>(&'n self, top: &'n RemovedName) -> Vec<&'n RemovedName> {
        let (mut tree, mut next) = (vec![top], 0);
        while let Some(&name) = tree.get(next) {
            tree.extend(self.of(name.id.ino));
            next += 1;
        }
        tree
    }

    /// When the deletion of a directory's tree began. `via` is a directory that exists.
    fn deleted_since(&self, top: &RemovedName, via: &Path) -> Deletion {
        let mtime = |name: &&RemovedName| {
            let modified = fs::symlink_metadata(via.join(name.id.hidden_name())).ok()?.modified().ok()?;
            u64::try_from(modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()).ok()
        };
        last_state::deletion(self.tree(top), |files| at_once(files, mtime))
    }

    /// An error for each name that the trash lacks, and for each unread directory. A pattern may match nothing.
    fn unmatched(&self, names: &[String]) -> Vec<TrashOutcome> {
        let tops = self.places.iter().flat_map(|(_, ino)| self.of(*ino)).filter(|n| is_meant(n, &[]));
        let present: BTreeSet<&[u8]> = tops.map(|n| n.name.as_bytes()).collect();
        let missing = names.iter().filter(|name| !name.contains(['*', '?']) && !present.contains(name.as_bytes()));
        let missing = missing.map(|name| (name.into(), "the trash has no such name of yours".to_owned()));
        let all = missing.chain(self.unread.iter().cloned());
        all.map(|(path, error)| TrashOutcome { path, to: None, error: Some(error) }).collect()
    }

    /// Frees these names for good, with all that was below them.
    pub fn empty(&self, names: &[String], dry_run: bool) -> Vec<TrashOutcome> {
        let rows = self.rows(names, true);
        let mut done = self.unmatched(names);
        let count = NameCount::begin(self.observer, "freed", rows.len());
        done.extend(at_once(&rows, |row| {
            let error = if dry_run { None } else { give_up(row).err().map(|e| e.to_string()) };
            count.one_more(TrashOutcome { path: row.path.clone(), to: None, error })
        }));
        done
    }
}

/// When a name was removed, in seconds since 1970.
pub fn removed_s(name: &RemovedName) -> u64 {
    name.id.removed.0 / 1_000_000_000
}

/// Whether a name is asked for. Its time may be over although it is still there, so that trees come back whole.
fn is_meant(name: &RemovedName, patterns: &[String]) -> bool {
    let fits = |pattern: &String| matches(pattern.as_bytes(), name.name.as_bytes());
    name.left_ms > 0 && (patterns.is_empty() || patterns.iter().any(fits))
}

/// `*` stands for any bytes, and `?` for one.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let (mut p, mut n, mut star) = (0, 0, None);
    while n < name.len() {
        match pattern.get(p) {
            Some(b'*') => {
                star = Some((p, n));
                p += 1;
            }
            Some(c) if *c == b'?' || *c == name[n] => (p, n) = (p + 1, n + 1),
            _ => {
                // The last star stands for one byte more.
                let Some((at, from)) = star else { return false };
                star = Some((at, from + 1));
                (p, n) = (at + 1, from + 1);
            }
        }
    }
    pattern[p..].iter().all(|c| *c == b'*')
}

fn refused(e: Errno, dir: &Path) -> anyhow::Error {
    let why = match e {
        Errno::NODATA | Errno::OPNOTSUPP => "this is no directory in a volume of fusefs",
        Errno::ACCESS => "only mounts of a whole volume show its trash",
        _ => return anyhow::Error::new(io::Error::from(e)).context(dir.display().to_string()),
    };
    anyhow::anyhow!("{}: {why}", dir.display())
}

/// How many names are done, and of how many.
struct NameCount {
    done: Mutex<(u64, Box<dyn Meter>)>,
    all: u64,
}

impl NameCount {
    fn begin(observer: &dyn Observer, verb: &'static str, all: usize) -> NameCount {
        NameCount { done: Mutex::new((0, observer.begin((verb, "names"), 0))), all: all as u64 }
    }

    fn one_more(&self, outcome: TrashOutcome) -> TrashOutcome {
        let mut done = self.done.lock().unwrap_or_else(PoisonError::into_inner);
        let (n, progress) = &mut *done;
        *n += 1;
        progress.at(*n, self.all);
        outcome
    }
}

/// Does something for each item, a few at the same time.
fn at_once<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let part = items.len().div_ceil(AT_ONCE).max(1);
    let work = &work;
    std::thread::scope(|s| {
        let threads: Vec<_> =
            items.chunks(part).map(|items| s.spawn(move || items.iter().map(work).collect::<Vec<R>>())).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap_or_default()).collect()
    })
}

/// The hidden name of a removed one: what happens to it happens to the removed name.
fn give_up(row: &Row<'_>) -> io::Result<()> {
    let hidden = row.via.join(row.name.id.hidden_name());
    if row.name.kind == FileKind::Directory { fs::remove_dir(hidden) } else { fs::remove_file(hidden) }
}

/// A directory that gets names back. In a dry run it may not exist.
type OpenDir = Result<OwnedFd, Errno>;

/// Opens a restored directory through its parent, since its path can be longer than the kernel accepts.
fn open_dir(path: &Path, parent: Option<&OpenDir>) -> OpenDir {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let Some(parent) = parent else { return rustix::fs::open(path, flags, Mode::empty()) };
    let name = path.file_name().unwrap_or_default();
    rustix::fs::openat(parent.as_ref().map_err(|e| *e)?, name, flags | OFlags::NOFOLLOW, Mode::empty())
}

fn give_back(name: &RemovedName, (at, dir): (&Path, &OpenDir), suffix: &str, dry_run: bool) -> TrashOutcome {
    let own = OsStr::from_bytes(name.name.as_bytes());
    let path = at.join(own);
    let rename = |to: &OsStr| match dir {
        Ok(dir) if rustix::fs::statat(dir, to, AtFlags::SYMLINK_NOFOLLOW).is_ok() => {
            Err(ErrorKind::AlreadyExists.into())
        }
        _ if dry_run => Ok(()),
        // The cluster looks again, and replaces nothing.
        Ok(dir) => rustix::fs::renameat(dir, name.id.hidden_name(), dir, to).map_err(io::Error::from),
        Err(error) => Err(io::Error::from(*error)),
    };
    let mut other = own.to_owned();
    other.push(suffix);
    let (mut to, mut done): (PathBuf, io::Result<()>) = (path.clone(), rename(own));
    if !suffix.is_empty() && done.as_ref().is_err_and(|e| e.kind() == ErrorKind::AlreadyExists) {
        (to, done) = (at.join(&other), rename(&other));
    }
    let error = done.err().map(|e| match e.kind() {
        ErrorKind::CrossesDevices => "it has other names; restore it where the same quota counts".to_owned(),
        _ => e.to_string(),
    });
    TrashOutcome { path, to: error.is_none().then_some(to), error }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Hlc, Name};

    fn removed(ino: u64, parent: u64, name: &str, kind: FileKind) -> RemovedName {
        let id = RemovedId { ino: Ino(ino), removed: Hlc(1_790_000_000_000_000_000 + ino) };
        let name = Name::new(name.to_owned()).unwrap();
        RemovedName { id, parent: Ino(parent), name, kind, uid: 1000, size: 4096, left_ms: 3_600_000 }
    }

    #[test]
    fn patterns_have_stars_and_question_marks() {
        for (pattern, name) in
            [("*", ""), ("a*c", "abbc"), ("a*b*c", "aXbYbc"), ("?", "x"), ("**", "x"), ("*.o", ".o.o")]
        {
            assert!(matches(pattern.as_bytes(), name.as_bytes()), "{pattern} {name}");
        }
        for (pattern, name) in [("", "a"), ("a*c", "abcd"), ("?", ""), ("*a", "b"), ("a", "ab")] {
            assert!(!matches(pattern.as_bytes(), name.as_bytes()), "{pattern} {name}");
        }
        // A pattern that would take for ever if each star were tried with each length.
        assert!(!matches("*a".repeat(60).as_bytes(), &[b'a'; 59]));
    }

    #[test]
    fn a_removed_directory_has_its_files_below_it_and_the_last_of_several_comes_back() {
        let places = vec![(PathBuf::from("/nowhere"), Ino(1))];
        let mut trash =
            Trash { names: BTreeMap::new(), places, unread: Vec::new(), observer: &crate::progress::Unobserved };
        let kinds = (FileKind::Regular, FileKind::Directory);
        trash.names.insert(
            Ino(1),
            vec![removed(5, 1, "f", kinds.0), removed(6, 1, "f", kinds.0), removed(7, 1, "d", kinds.1)],
        );
        trash.names.insert(Ino(7), vec![RemovedName { left_ms: 0, ..removed(8, 7, "g", kinds.0) }]);
        let paths = |names: &[&str], whole| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let rows = trash.rows(&names, whole);
            rows.iter().map(|row| row.path.display().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(paths(&[], false), ["/nowhere/f", "/nowhere/f", "/nowhere/d"]);
        assert_eq!(paths(&["d"], true), ["/nowhere/d", "/nowhere/d/g"]);
        assert_eq!(paths(&["g"], true), [""; 0], "only names in the directory itself");
        let back = trash.restore(&["*".to_owned()], ".old", true);
        let back: Vec<_> = back.iter().map(|o| o.to.clone().unwrap().display().to_string()).collect();
        assert_eq!(back, ["/nowhere/d", "/nowhere/f", "/nowhere/d/g"]);
        let names = ["f", "typo", "*.o"].map(String::from);
        for done in [trash.restore(&names, "", true), trash.empty(&names, true)] {
            let failed = Vec::from_iter(done.iter().filter(|o| o.error.is_some()).map(|o| &o.path));
            assert_eq!(failed, [Path::new("typo")]);
        }
    }
}

//! A compiler's search for headers: each name is tried in the directories of the include path, until one has it.

use super::row::Laps;
use anyhow::{Context, Result, bail};
use std::{
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

/// Directories of the include path. The last one has the headers that are searched for, and the others have their own.
const DIRECTORIES: usize = 8;
/// Headers that a source file includes.
const HEADERS: usize = 200;
/// Headers in each of the other directories.
const OTHER_HEADERS: usize = 20;
/// Source files. Each searches for all headers again.
const SOURCES: usize = 10;

/// Makes the include path in `top`, which must not exist.
pub fn make(top: &Path) -> Result<()> {
    let staging = top.join("staging");
    for n in 0..DIRECTORIES {
        let dir = staging.join(n.to_string());
        fs::create_dir_all(&dir)?;
        let (stem, count) = if n + 1 == DIRECTORIES { ("header", HEADERS) } else { ("other", OTHER_HEADERS) };
        for header in 0..count {
            File::create(dir.join(format!("{stem}{header}.h")))?;
        }
        // A compiler reads directories that its mount has not just written. The move to another parent makes fusefs
        // return the delegation, under which it would serve every lookup from memory.
        fs::rename(&dir, top.join(n.to_string()))?;
    }
    Ok(fs::remove_dir(staging)?)
}

/// Searches until all sources are done or `limit` is over. Each `open` is one operation, and seven of eight fail.
pub fn search(top: &Path, limit: Duration) -> Result<Laps> {
    let places = |header: usize| (0..DIRECTORIES).map(move |n| top.join(format!("{n}/header{header}.h")));
    let paths: Vec<PathBuf> = (0..HEADERS).flat_map(places).collect();
    let mut laps = Laps::begin();
    for (n, path) in paths.iter().cycle().take(SOURCES * paths.len()).enumerate() {
        let exists = (n + 1).is_multiple_of(DIRECTORIES);
        match File::open(path) {
            Ok(_) if exists => {}
            Ok(_) => bail!("{} was found, but does not exist", path.display()),
            Err(error) if !exists && error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| path.display().to_string()),
        }
        if laps.lap() >= limit {
            break;
        }
    }
    Ok(laps)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_for_headers_fails_if_a_lookup_has_the_wrong_result() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().join("include");
        make(&top).unwrap();
        assert_eq!(search(&top, Duration::ZERO).unwrap().count(), 1);
        let error = || format!("{:#}", search(&top, Duration::MAX).unwrap_err());
        fs::remove_file(top.join("7/header9.h")).unwrap();
        assert!(error().contains("7/header9.h: No such file"), "{}", error());
        File::create(top.join("2/header5.h")).unwrap();
        assert!(error().contains("2/header5.h was found"), "{}", error());
    }
}

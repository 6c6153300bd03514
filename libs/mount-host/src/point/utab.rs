//! A mount's entry in util-linux's table of mount options, which makes `umount /path` run our helper and so wait.
//!
//! Without an entry, root's umount(8) takes the type from statfs(2), which knows no subtypes, and finds no helper.

use super::{mountinfo, settings::SUBTYPE};
use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::Path,
};

const DIRECTORY: &str = "/run/mount";

/// Adds the entry if a volume is mounted at `point`, and otherwise removes it. Only root has that table.
pub(crate) fn update(point: &Path) {
    if !nix::unistd::geteuid().is_root() {
        return;
    }
    let source = || {
        let lines = mountinfo::read()?;
        let ours = mountinfo::at(&lines, point).filter(|line| line.kind == format!("fuse.{SUBTYPE}"));
        Ok(ours.map(|line| line.source.clone()))
    };
    if let Err(error) = rewrite(Path::new(DIRECTORY), point, source) {
        tracing::warn!(%error, "{DIRECTORY}/utab cannot be updated, so `umount` may not wait; use `fusefs umount`");
    }
}

/// Locks and replaces the table as libmount does. `source` is that of the mount, if there is one.
fn rewrite(dir: &Path, point: &Path, source: impl FnOnce() -> io::Result<Option<String>>) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let lock = File::options().create(true).append(true).open(dir.join("utab.lock"))?;
    lock.lock()?;
    let (table, draft) = (dir.join("utab"), dir.join("utab.fusefs"));
    let old = fs::read(&table).or_else(|e| if e.kind() == ErrorKind::NotFound { Ok(Vec::new()) } else { Err(e) })?;
    let end = format!(" TARGET={} ROOT=/ OPTS=x-fusefs\n", escape(point.as_os_str().as_bytes()));
    let others = old.split_inclusive(|byte| *byte == b'\n').filter(|line| !line.ends_with(end.as_bytes()));
    let mut new: Vec<u8> = others.flatten().copied().collect();
    new.extend(source()?.into_iter().flat_map(|source| format!("SRC={}{end}", escape(source.as_bytes())).into_bytes()));
    if new == old {
        return Ok(());
    }
    fs::write(&draft, new)?;
    fs::set_permissions(&draft, fs::Permissions::from_mode(0o644))?;
    fs::rename(draft, table)
}

fn escape(bytes: &[u8]) -> String {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'\\';
    bytes.iter().map(|&byte| if is_plain(byte) { char::from(byte).into() } else { format!("\\{byte:03o}") }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_has_one_entry_and_those_of_other_programs_stay() {
        let dir = tempfile::tempdir().unwrap();
        let other = "SRC=host:/ TARGET=/nfs ROOT=/ OPTS=_netdev\n";
        fs::write(dir.path().join("utab"), other).unwrap();
        let after = |source: Option<&str>| {
            rewrite(dir.path(), Path::new("/a b\n"), || Ok(source.map(String::from))).unwrap();
            fs::read_to_string(dir.path().join("utab")).unwrap()
        };
        after(Some("fusefs#old"));
        assert_eq!(after(Some("fusefs#v")), format!("{other}SRC=fusefs#v TARGET=/a\\040b\\012 ROOT=/ OPTS=x-fusefs\n"));
        assert_eq!(after(None), other);
    }
}

//! What mounts need of this machine: FUSE, limits, and room for their journals.

use super::finding::Finding;
use crate::{args::MountArgs, show::bytes};
use nix::{
    sys::{
        resource::{Resource, getrlimit},
        statvfs::statvfs,
    },
    unistd::geteuid,
};
use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

const DEVICE: &str = "fuse-device";
const HELPER: &str = "fusermount3";
const OTHERS: &str = "allow-other";
const OPEN_FILES: &str = "open-files";
const STATE: &str = "state-directory";
const UPDATEDB: &str = "updatedb";

/// What a mount needs: a connection to each server, and some to the object store.
const OPEN_FILES_MIN: u64 = 1024;
/// What servers need, which raise their limit as far as they may: a connection to each client, and many files.
const OPEN_FILES_HARD_MIN: u64 = 4096;
/// Free inodes that a new mount needs, and some more.
const INODES_MIN: u64 = 100;
const FUSE_CONF: &str = "/etc/fuse.conf";
const UPDATEDB_CONF: &str = "/etc/updatedb.conf";
const SET_UID: u32 = 0o4000;

/// Checks this machine. `states`: directories below which mounts keep their journals.
pub fn checks(allow_other: bool, states: &[PathBuf]) -> Vec<Finding> {
    let mut found = vec![device(&File::options().read(true).write(true).open("/dev/fuse").map(drop))];
    if !geteuid().is_root() {
        found.push(helper(&std::env::var_os("PATH").unwrap_or_default()));
        if allow_other {
            found.push(others(&fs::read_to_string(FUSE_CONF).unwrap_or_default()));
        }
    }
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        found.push(open_files(soft, hard));
    }
    found.extend(fs::read_to_string(UPDATEDB_CONF).ok().map(|conf| updatedb(&conf)));
    found.extend(states.iter().map(|dir| state(dir)));
    found
}

fn device(opened: &io::Result<()>) -> Finding {
    let Err(e) = opened else { return Finding::ok(DEVICE, "", "/dev/fuse can be opened") };
    let remedy = match e.kind() {
        ErrorKind::PermissionDenied => "as root: chmod 666 /dev/fuse; a container needs --device /dev/fuse",
        _ => "as root: modprobe fuse; a container needs --device /dev/fuse --cap-add SYS_ADMIN",
    };
    Finding::fail(DEVICE, "", format!("/dev/fuse cannot be opened: {e}"), remedy)
}

/// The program with which ordinary users mount.
fn helper(path: &OsStr) -> Finding {
    let mut places = std::env::split_paths(path).map(|dir| dir.join(HELPER));
    match places.find_map(|file| Some((fs::metadata(&file).ok()?, file))) {
        None => {
            let remedy = "install it: apt install fuse3, dnf install fuse3, apk add fuse3";
            Finding::fail(HELPER, "", "it is not installed, and ordinary users mount with it", remedy)
        }
        Some((found, file)) if found.uid() != 0 || found.mode() & SET_UID == 0 => {
            let text = format!("{} is not set-uid root, and may not be allowed to mount", file.display());
            Finding::warn(HELPER, "", text, format!("as root: chmod u+s {}", file.display()))
        }
        Some((_, file)) => Finding::ok(HELPER, "", file.display().to_string()),
    }
}

/// By the content of [`FUSE_CONF`].
fn others(conf: &str) -> Finding {
    if conf.lines().any(|line| line.trim() == "user_allow_other") {
        return Finding::ok(OTHERS, "", format!("{FUSE_CONF} has user_allow_other"));
    }
    let text = format!("{FUSE_CONF} has no line user_allow_other, so --allow-other is refused");
    Finding::fail(OTHERS, "", text, format!("as root: echo user_allow_other >>{FUSE_CONF}"))
}

/// By the content of [`UPDATEDB_CONF`]. `updatedb` ignores the case of a file system's type.
fn updatedb(conf: &str) -> Finding {
    let lists = conf.lines().filter_map(|line| line.trim().strip_prefix("PRUNEFS")?.split('"').nth(1));
    if lists.flat_map(str::split_whitespace).any(|kind| kind.eq_ignore_ascii_case("fuse.fusefs")) {
        return Finding::ok(UPDATEDB, "", "it skips mounted volumes");
    }
    let text = "it walks every mounted volume each night, which loads the metanodes";
    Finding::warn(UPDATEDB, "", text, format!("as root: add fuse.fusefs to the line PRUNEFS in {UPDATEDB_CONF}"))
}

fn open_files(soft: u64, hard: u64) -> Finding {
    let text = match hard {
        u64::MAX => format!("the limit is {soft}, and may be raised"),
        _ => format!("the limit is {soft}, and may be raised to {hard}"),
    };
    if soft >= OPEN_FILES_MIN && hard >= OPEN_FILES_HARD_MIN {
        return Finding::ok(OPEN_FILES, "", text);
    }
    let remedy = format!(
        "raise it to {OPEN_FILES_MIN}:{OPEN_FILES_HARD_MIN} or more: LimitNOFILE= of a service, the limit nofile \
         of a container, /etc/security/limits.conf for a login"
    );
    Finding::warn(OPEN_FILES, "", text, remedy)
}

/// Room of the disk with journals.
fn state(dir: &Path) -> Finding {
    let name = dir.display().to_string();
    let Some(there) = dir.ancestors().find(|above| above.exists()) else {
        return Finding::fail(STATE, name, "no directory above it exists", "give --state-dir to `fusefs mount`");
    };
    match statvfs(there) {
        Ok(s) => {
            let inodes = (s.files() > 0).then(|| s.files_available()); // some file systems have no number
            room(name, s.blocks_available().saturating_mul(s.fragment_size()), inodes)
        }
        Err(e) => Finding::fail(STATE, name, e.to_string(), "check its disk"),
    }
}

fn room(dir: String, free: u64, inodes: Option<u64>) -> Finding {
    let journal = MountArgs::default().journal_bytes();
    if inodes.is_some_and(|inodes| inodes < INODES_MIN) {
        return Finding::fail(STATE, dir, "its disk has no free inodes", "remove files that are not needed there");
    }
    if free < journal {
        let text = format!("{} are free, and the journal of a new mount takes {}", bytes(free), bytes(journal));
        return Finding::fail(STATE, dir, text, "free disk space, or mount with another --state-dir");
    }
    Finding::ok(STATE, dir, format!("{} are free", bytes(free)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::doctor::finding::Verdict::{Fail, Ok as Well, Warn};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_closed_device_has_another_remedy_than_a_missing_one() {
        let said = |kind: ErrorKind| crate::cmd::doctor::finding::text(&[device(&Err(kind.into()))]);
        assert!(said(ErrorKind::PermissionDenied).contains("chmod 666 /dev/fuse"));
        assert!(said(ErrorKind::NotFound).contains("modprobe fuse"));
        assert_eq!(device(&Ok(())).verdict, Well);
    }

    #[test]
    fn the_helper_must_be_installed_and_set_uid_root() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(helper(dir.path().as_os_str()).verdict, Fail);
        let file = dir.path().join(HELPER);
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(helper(dir.path().as_os_str()).verdict, Warn);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o4755)).unwrap();
        let root = fs::metadata(&file).unwrap().uid() == 0;
        assert_eq!(helper(dir.path().as_os_str()).verdict, if root { Well } else { Warn });
    }

    #[test]
    fn a_comment_allows_no_others() {
        assert_eq!(others("#user_allow_other\nmount_max = 1000\n").verdict, Fail);
        assert_eq!(others("mount_max = 1000\n user_allow_other \n").verdict, Well);
    }

    #[test]
    fn updatedb_must_prune_the_type_of_a_mount() {
        assert_eq!(updatedb("# PRUNEFS=\"fuse.fusefs\"\nPRUNEFS=\"NFS fuse fuse.sshfs\"\n").verdict, Warn);
        assert_eq!(updatedb("PRUNEPATHS=\"/tmp\"\nPRUNEFS = \"NFS FUSE.fusefs\"\n").verdict, Well);
    }

    #[test]
    fn limits_that_hurt_are_named() {
        assert_eq!(
            [open_files(1024, 4096), open_files(256, 4096), open_files(1024, 1024)].map(|f| f.verdict),
            [Well, Warn, Warn]
        );
        let verdict = |mib: u64, inodes| room("/d".into(), mib << 20, inodes).verdict;
        assert_eq!(
            [verdict(256, None), verdict(256, Some(100)), verdict(255, None), verdict(256, Some(0))],
            [Well, Well, Fail, Fail]
        );
        assert_eq!(state(Path::new("/no/such/directory")).verdict, state(Path::new("/")).verdict);
    }
}

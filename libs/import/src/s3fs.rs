//! The attributes that s3fs keeps in the user metadata of its objects.

use fusefs_types::{
    Attr, FileKind, Mode, Time,
    ops::{SetAttr, SetTime},
};
use std::collections::BTreeMap;

/// The attributes of one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct S3fsMetadata {
    /// A symbolic link has its target as its content.
    pub kind: FileKind,
    /// A file has no set-uid or set-gid bit: a writer of the bucket could become any user with it.
    pub mode: Mode,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub mtime: Option<Time>,
}

/// The kind in a `st_mode`. s3fs takes an object without one for a file.
fn kind_of(mode: u32) -> Option<FileKind> {
    match mode >> 12 {
        0o00 | 0o10 => Some(FileKind::Regular),
        0o01 => Some(FileKind::Fifo),
        0o02 => Some(FileKind::CharDevice),
        0o04 => Some(FileKind::Directory),
        0o06 => Some(FileKind::BlockDevice),
        0o12 => Some(FileKind::Symlink),
        0o14 => Some(FileKind::Socket),
        _ => None,
    }
}

/// `SECONDS` or `SECONDS.NANOSECONDS`.
fn time(text: &str) -> Option<Time> {
    let (seconds, nanos) = text.split_once('.').unwrap_or((text, "0"));
    let nanos = nanos.parse::<u32>().ok().filter(|nanos| *nanos < 1_000_000_000)?;
    seconds.parse::<i64>().ok()?.checked_mul(1_000_000_000)?.checked_add(nanos.into()).map(Time)
}

impl S3fsMetadata {
    /// None without a mode. s3fs writes it in decimal. rclone uses the same name for octal, which has no valid kind
    /// when it is read as decimal.
    pub fn parse(metadata: &BTreeMap<String, String>) -> Option<S3fsMetadata> {
        let text = metadata.get("mode")?;
        let mut modes = [10, 8].into_iter().filter_map(|radix| u32::from_str_radix(text, radix).ok());
        let (kind, mode) = modes.find_map(|mode| Some((kind_of(mode)?, mode)))?;
        let id = |name: &str| metadata.get(name)?.parse::<u32>().ok().filter(|id| *id != u32::MAX);
        let mode = (mode & if kind == FileKind::Directory { 0o7777 } else { 0o1777 }) as Mode;
        let mtime = metadata.get("mtime").and_then(|text| time(text));
        Some(S3fsMetadata { kind, mode, uid: id("uid"), gid: id("gid"), mtime })
    }

    /// The change that gives an inode these attributes, if it has others.
    pub fn change_of(&self, attr: &Attr) -> Option<SetAttr> {
        let none = SetAttr { ino: attr.ino, ..SetAttr::default() };
        let change = SetAttr {
            mode: Some(self.mode).filter(|mode| *mode != attr.mode && attr.kind != FileKind::Symlink),
            uid: self.uid.filter(|uid| *uid != attr.uid),
            gid: self.gid.filter(|gid| *gid != attr.gid),
            mtime: self.mtime.filter(|mtime| *mtime != attr.mtime).map(SetTime::At),
            ..none.clone()
        };
        (change != none).then_some(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Option<S3fsMetadata> {
        S3fsMetadata::parse(&pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect())
    }

    #[test]
    fn modes_of_s3fs_and_rclone_are_told_apart() {
        for (text, want) in [
            ("33152", Some((FileKind::Regular, 0o600))),
            ("100600", Some((FileKind::Regular, 0o600))),
            ("35309", Some((FileKind::Regular, 0o755))),
            ("41471", Some((FileKind::Symlink, 0o777))),
            ("17912", Some((FileKind::Directory, 0o2770))),
            ("40700", Some((FileKind::Directory, 0o700))),
            ("fast", None),
            ("4294967295", None),
        ] {
            assert_eq!(parse(&[("mode", text)]).map(|found| (found.kind, found.mode)), want, "{text}");
        }
        assert_eq!(parse(&[("mtime", "5")]), None);
    }

    #[test]
    fn an_invalid_owner_or_time_is_left_out() {
        let found = parse(&[("mode", "420"), ("uid", "7"), ("gid", "4294967295"), ("mtime", "5.000000020")]).unwrap();
        assert_eq!((found.uid, found.gid, found.mtime), (Some(7), None, Some(Time(5_000_000_020))));
        assert_eq!(["", "5.x", "9223372036854775807", "1.1000000000"].map(time), [None; 4]);
    }
}

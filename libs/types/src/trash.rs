//! Names that were removed, and that a volume keeps for a time (`docs/design/metadata.md`).
//!
//! In a mount each of them has a hidden name, and it has it in every directory. rename(2) gives it a name again, and
//! unlink(2) and rmdir(2) give it up: so the kernel checks the caller's rights to the directory, and its caches stay
//! right. An extended attribute of each directory lists them.

use crate::{FileKind, FsError, FsResult, Hlc, Ino, Name, limits::TRASH_S, units};
use std::{fmt, str::FromStr};

/// Label of a volume: for so many seconds it keeps what is removed. Masters of every version keep labels.
pub const TRASH_LABEL: &str = "fusefs.io/trash";
/// The same as it was set later; 0 = it does so no more. The first label stays, so that a volume can be created again
/// as it was.
pub const TRASH_SET_LABEL: &str = "fusefs.io/trash-set";
/// Name of the extended attribute that lists removed names, without its end: the [`RemovedId`] of the first one.
pub const TRASH_XATTR: &str = "fusefs.trash.";
/// How a hidden name begins.
const HIDDEN: &[u8] = b".fusefs-trash-";
/// Letters of a [`RemovedId`].
const ID_LEN: usize = 33;

/// The time in seconds that a volume's labels name; None = the volume never had a trash.
pub fn kept_seconds(labels: &[(String, String)]) -> Option<u64> {
    let label = |wanted: &str| labels.iter().find(|(key, _)| key == wanted);
    label(TRASH_SET_LABEL).or_else(|| label(TRASH_LABEL)).and_then(|(_, seconds)| seconds.parse().ok())
}

/// For how many seconds a volume is to keep what is removed: `24h`, or `0` for no trash. None: no volume does so.
pub fn parse_time(text: &str) -> Option<u64> {
    let seconds = units::seconds(text).filter(|s| (TRASH_S.0..=TRASH_S.1).contains(s));
    if matches!(text, "0" | "off") { Some(0) } else { seconds }
}

/// Tells a removed name from all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct RemovedId {
    /// Inode that had the name.
    pub ino: Ino,
    /// Stamp of the removal.
    pub removed: Hlc,
}

impl RemovedId {
    /// Names a removed directory that a revoked delegate has put something into, whether or not the trash keeps it.
    pub fn for_merge(ino: Ino) -> RemovedId {
        RemovedId { ino, removed: Hlc(u64::MAX) }
    }
}

impl fmt::Display for RemovedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.ino.0, self.removed.0)
    }
}

impl RemovedId {
    /// Reads what [`fmt::Display`] writes, and nothing else.
    pub fn parse(text: &[u8]) -> Option<RemovedId> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() == ID_LEN)?;
        let (ino, removed) = text.split_once('-')?;
        let number = |digits: &str| u64::from_str_radix(digits, 16).ok();
        let id = RemovedId { ino: Ino(number(ino)?), removed: Hlc(number(removed)?) };
        (id.to_string() == text).then_some(id)
    }
    /// The name that it has in each directory of a mount.
    pub fn hidden_name(self) -> String {
        format!("{}{self}", String::from_utf8_lossy(HIDDEN))
    }
    /// The removed name that a hidden one stands for.
    pub fn of_hidden_name(name: &[u8]) -> Option<RemovedId> {
        name.strip_prefix(HIDDEN).and_then(RemovedId::parse)
    }
}

/// A removed name, and what had it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovedName {
    /// Inode and time.
    pub id: RemovedId,
    /// Directory that the name was in. It may be removed, too.
    pub parent: Ino,
    /// The name.
    pub name: Name,
    /// Type of the inode.
    pub kind: FileKind,
    /// Its owner.
    pub uid: u32,
    /// Its size in bytes.
    pub size: u64,
    /// How long the trash surely still keeps it, in milliseconds.
    pub left_ms: u64,
}

/// The text of an extended attribute with these names: first the id of the next page, or nothing, then a line for each
/// name. NUL ends them.
pub fn page(names: &[RemovedName], next: Option<RemovedId>) -> Vec<u8> {
    let mut text = next.map_or_else(String::new, |id| id.to_string()).into_bytes();
    text.push(0);
    for n in names {
        let line = format!("{} {} {} {} {} {} ", n.id, n.parent.0, n.kind as u8, n.uid, n.size, n.left_ms);
        text.extend_from_slice(line.as_bytes());
        text.extend_from_slice(n.name.as_bytes());
        text.push(0);
    }
    text
}

/// Reads what [`page`] writes. Invalid: it is something else.
pub fn read_page(text: &[u8]) -> FsResult<(Vec<RemovedName>, Option<RemovedId>)> {
    let mut lines = text.strip_suffix(&[0]).ok_or(FsError::Invalid)?.split(|byte| *byte == 0);
    let next = match lines.next() {
        None | Some([]) => None,
        Some(id) => Some(RemovedId::parse(id).ok_or(FsError::Invalid)?),
    };
    Ok((lines.map(read_line).collect::<FsResult<_>>()?, next))
}

fn read_line(line: &[u8]) -> FsResult<RemovedName> {
    let mut words = line.splitn(7, |byte| *byte == b' ');
    let mut word = || words.next().ok_or(FsError::Invalid);
    Ok(RemovedName {
        id: RemovedId::parse(word()?).ok_or(FsError::Invalid)?,
        parent: Ino(number(word()?)?),
        kind: FileKind::from_dtype(number(word()?)?).ok_or(FsError::Invalid)?,
        uid: number(word()?)?,
        size: number(word()?)?,
        left_ms: number(word()?)?,
        name: Name::new(word()?.to_vec())?,
    })
}

fn number<T: FromStr>(digits: &[u8]) -> FsResult<T> {
    std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or(FsError::Invalid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits;

    #[test]
    fn hidden_names_are_those_of_removed_names_and_no_others() {
        let id = RemovedId { ino: Ino(0x2a), removed: Hlc(u64::MAX) };
        assert_eq!(id.hidden_name(), ".fusefs-trash-000000000000002a-ffffffffffffffff");
        assert_eq!(RemovedId::of_hidden_name(id.hidden_name().as_bytes()), Some(id));
        for other in ["", ".fusefs-trash-", "000000000000002a-ffffffffffffffff"] {
            assert_eq!(RemovedId::of_hidden_name(other.as_bytes()), None, "{other}");
        }
        for other in ["000000000000002A-ffffffffffffffff", "+00000000000002a-ffffffffffffffff", "2a-0"] {
            assert_eq!(RemovedId::parse(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn a_page_has_room_for_the_longest_names_and_says_all_of_them() {
        let removed = |n: u64| RemovedName {
            id: RemovedId { ino: Ino(u64::MAX - n), removed: Hlc(n) },
            parent: Ino(u64::MAX),
            name: Name::new(vec![b' '; limits::NAME_MAX]).unwrap(),
            kind: FileKind::Socket,
            uid: u32::MAX,
            size: u64::MAX,
            left_ms: u64::MAX,
        };
        let names: Vec<RemovedName> = (0..limits::TRASH_NAMES_MAX as u64).map(removed).collect();
        let text = page(&names, Some(names[0].id));
        assert!(text.len() <= limits::XATTR_VALUE_MAX, "{} bytes", text.len());
        assert_eq!(read_page(&text), Ok((names.clone(), Some(names[0].id))));
        assert_eq!(read_page(&page(&names[..1], None)), Ok((names[..1].to_vec(), None)));
        assert_eq!(read_page(&page(&[], None)), Ok((Vec::new(), None)));
        for damaged in [&text[..text.len() - 1], &b""[..], &b"x\0"[..], &b"\0x\0"[..]] {
            assert_eq!(read_page(damaged), Err(FsError::Invalid));
        }
    }

    #[test]
    fn a_trash_keeps_for_a_time_within_limits_or_not_at_all() {
        for (text, seconds) in [("0", 0), ("1m", 60), ("60s", 60), ("24h", 86_400), ("366d", 31_622_400)] {
            assert_eq!(parse_time(text), Some(seconds), "{text}");
        }
        for bad in ["", "24", "59s", "367d", "0h", "h", "-1h", "99999999999999999d"] {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_label_says_for_how_long() {
        let labels = |text: &str| vec![("team".to_owned(), "5".to_owned()), (TRASH_LABEL.to_owned(), text.to_owned())];
        let mut set = labels("60");
        assert_eq!((kept_seconds(&set), kept_seconds(&labels("x")), kept_seconds(&[])), (Some(60), None, None));
        set.push((TRASH_SET_LABEL.to_owned(), "0".to_owned()));
        assert_eq!(kept_seconds(&set), Some(0));
    }
}

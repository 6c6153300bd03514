//! The name of a mount's state directory. It is short enough for the path of a socket in there.

use std::path::Path;

/// Letters of the mount point's name in the directory's name, for users.
const LABEL_CHARS: usize = 24;

/// Directory name of the mount point: a readable part and a hash of the whole path (FNV-1a: it only has to be the same
/// in every version).
pub fn state_key(point: &Path, n: u32) -> String {
    let bytes = point.as_os_str().as_encoded_bytes();
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x100_0000_01b3));
    let name = point.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    let label: String = name.chars().filter(|c| c.is_ascii_alphanumeric()).take(LABEL_CHARS).collect();
    let base = format!("{label}-{hash:016x}");
    if n == 0 { base } else { format!("{base}-{n}") }
}

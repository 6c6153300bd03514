//! Which keys can be paths.

use fusefs_types::{FsResult, Name, limits};

/// Why a relative path cannot exist in a volume.
pub(crate) fn flaw_in(path: &str) -> Option<&'static str> {
    path.split('/').find_map(|name| match name {
        "" => Some("it has an empty component"),
        "." | ".." => Some("it has a component . or .."),
        _ if name.contains('\0') => Some("it has a NUL"),
        _ if name.len() > limits::NAME_MAX => Some("a component is longer than 255 bytes"),
        _ => None,
    })
}

/// The directory of a path, with its slash, and the last name.
pub(crate) fn split(path: &str) -> FsResult<(&str, Name)> {
    let (directory, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
    Ok((directory, Name::new(name.to_owned())?))
}

//! A mount of one directory of a volume, whose source is `VOLUME/DIR`.

use fusefs_meta_client::MetaClient;
use fusefs_types::{
    FileKind, FsError, Ino, Name,
    ops::{Read, ReadReply},
};

/// The source names no directory.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {reason}")]
pub struct NoDirectory {
    path: String,
    reason: String,
}

/// The volume of a source, and the path in it.
pub(crate) fn split(source: &str) -> (&str, &str) {
    source.split_once('/').filter(|(volume, _)| !volume.is_empty()).unwrap_or((source, ""))
}

/// The directory that a source names. None: the whole volume. Symbolic links are not followed.
pub(crate) async fn resolve(meta: &MetaClient, source: &str) -> Result<Option<Ino>, NoDirectory> {
    let (volume, path) = split(source);
    let (mut found, mut walked) = (None, volume.to_owned());
    for name in path.split('/').filter(|name| !["", "."].contains(name)) {
        walked = format!("{walked}/{name}");
        let next = child(meta, found.unwrap_or(meta.grant().root), name).await;
        found = Some(next.map_err(|reason| NoDirectory { path: walked.clone(), reason })?);
    }
    Ok(found)
}

async fn child(meta: &MetaClient, parent: Ino, name: &str) -> Result<Ino, String> {
    if name == ".." {
        return Err("write the path without `..`".into());
    }
    let name = Name::new(name.to_owned()).map_err(|e| e.to_string())?;
    match meta.read(Read::Lookup { parent, name, lease: false }).await.map_err(|e| e.to_string())? {
        ReadReply::Entry { entry: Some((ino, FileKind::Directory)), .. } => Ok(ino),
        ReadReply::Entry { entry: Some(_), .. } => Err("not a directory".into()),
        ReadReply::Entry { entry: None, .. } => Err("no such directory; create it in a mount of the volume".into()),
        _ => Err(FsError::Io.to_string()),
    }
}

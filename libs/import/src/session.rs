//! An importer's session, with typed calls.

use crate::request::{ImportError, ImportResult};
use bytes::Bytes;
use fusefs_meta_client::{Components, MetaClient, MetaSettings, SessionListener};
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Incarnation, Ino, MountId, Name, SessionId, Token,
    cluster::{IMPORTER, SessionRequest},
    external::{ExternalFile, ExternalObject, ExternalUse},
    limits,
    ops::{DirEntry, QueueCopy, Read, ReadReply, SetAttr, Supersede, Unlink, Write},
};
use futures::{Stream, stream};
use std::sync::Arc;

struct NoOpenFiles;

impl SessionListener for NoOpenFiles {
    fn holds(&self, _: Ino) -> bool {
        false
    }
    fn open_files(&self, _: u64) -> Result<Vec<Ino>, u64> {
        Ok(Vec::new())
    }
}

/// A pristine file under its name.
pub(crate) struct PristineFile {
    pub parent: Ino,
    pub name: Name,
    pub ino: Ino,
    pub object: ExternalObject,
}

/// See the module. One that is not closed expires with its lease.
pub struct ImportSession {
    pub(crate) meta: Arc<MetaClient>,
}

impl ImportSession {
    pub(crate) async fn open(
        settings: MetaSettings,
        world: Components,
        volume: &str,
        read_only: bool,
    ) -> ImportResult<ImportSession> {
        let request = SessionRequest {
            volume: volume.to_owned(),
            mount: MountId(world.rng.next_u128()),
            session: SessionId(0),
            token: Token { attach: 0, incarnation: Incarnation(1) },
            client: IMPORTER.to_owned(),
            read_only,
        };
        let meta = MetaClient::connect(settings, world, request).await.map_err(ImportError::Masters)?;
        meta.set_listener(Arc::new(NoOpenFiles));
        Ok(ImportSession { meta })
    }

    /// Ends it.
    pub async fn close(&self) {
        let _ = self.meta.close(0).await; // else it expires
    }

    /// The external data of all files, in pages of one partition.
    pub fn externals(&self) -> impl Stream<Item = FsResult<Vec<ExternalUse>>> {
        let first = |ranges: &[fusefs_types::KeyRange]| ranges.iter().map(|r| (r.start.ino.max(Ino::ROOT), 0)).min();
        let places: Vec<(Ino, u64)> = self.meta.map().partitions.iter().filter_map(|p| first(&p.ranges)).collect();
        stream::try_unfold(places, move |mut places| async move {
            let Some((ino, offset)) = places.pop() else { return Ok(None) };
            let ReadReply::Externals { uses, next } = self.meta.read(Read::Externals { ino, offset }).await? else {
                return Err(FsError::Io);
            };
            places.extend(next);
            Ok(Some((uses, places)))
        })
    }

    /// The files in the tree at a path from the root, sorted.
    pub async fn files_below(&self, path: &str) -> FsResult<Vec<Ino>> {
        let mut top = Ino::ROOT;
        for name in path.split_terminator('/') {
            top = self.lookup(top, &Name::new(name.to_owned())?).await?.ok_or(FsError::NotFound)?.0;
        }
        let (mut left, mut files) = (vec![(top, 0)], Vec::new());
        while let Some((ino, after)) = left.pop() {
            let (entries, next) = self.entries(ino, after).await?;
            left.extend(next.map(|after| (ino, after)));
            left.extend(entries.iter().filter(|x| x.kind == FileKind::Directory).map(|x| (x.ino, 0)));
            files.extend(entries.iter().filter(|x| x.kind == FileKind::Regular).map(|x| x.ino));
        }
        files.sort_unstable();
        Ok(files)
    }

    /// A page of a directory, and the cookie to go on from. A deleted directory is empty.
    pub(crate) async fn entries(&self, ino: Ino, after: u64) -> FsResult<(Vec<DirEntry>, Option<u64>)> {
        match self.meta.read(Read::ReadDir { ino, after, limit: limits::READDIR_ENTRIES_MAX as u32, plus: false }).await
        {
            Ok(ReadReply::Entries { entries, end, .. }) => {
                let next = entries.last().filter(|_| !end).map(|last| last.cookie);
                Ok((entries, next))
            }
            Err(FsError::NotFound) => Ok((Vec::new(), None)),
            other => Err(other.err().unwrap_or(FsError::Io)),
        }
    }

    /// Has the leader copy these files of one page.
    pub async fn queue_copy(&self, inos: Vec<Ino>) -> FsResult<()> {
        if inos.is_empty() {
            Ok(())
        } else {
            self.meta.write_internal(Write::QueueCopy(QueueCopy { inos })).await.map(drop)
        }
    }

    pub(crate) async fn lookup(&self, parent: Ino, name: &Name) -> FsResult<Option<(Ino, FileKind)>> {
        match self.meta.read(Read::Lookup { parent, name: name.clone(), lease: false }).await? {
            ReadReply::Entry { entry, .. } => Ok(entry),
            _ => Err(FsError::Io),
        }
    }

    pub(crate) async fn attr(&self, ino: Ino) -> FsResult<Attr> {
        match self.meta.read(Read::GetAttr { ino }).await? {
            ReadReply::Attr(attr) => Ok(attr),
            _ => Err(FsError::Io),
        }
    }

    pub(crate) async fn set_attr(&self, change: SetAttr) -> FsResult<()> {
        self.meta.write_internal(Write::SetAttr(change)).await.map(drop)
    }

    pub(crate) async fn link_target(&self, ino: Ino) -> FsResult<Bytes> {
        match self.meta.read(Read::ReadLink { ino }).await? {
            ReadReply::Target(target) => Ok(target),
            _ => Err(FsError::Io),
        }
    }

    /// The file, if it is pristine and has this key. A copy or a renamed file has another one, and is the user's.
    pub(crate) async fn pristine(
        &self,
        (parent, name, ino): (Ino, &Name, Ino),
        origin: (&str, &str),
    ) -> FsResult<Option<PristineFile>> {
        let ReadReply::Externals { mut uses, .. } = self.meta.read(Read::Pristine { ino }).await? else {
            return Err(FsError::Io);
        };
        let own = uses.pop().map(|found| found.object).filter(|object| (&*object.source, &*object.key) == origin);
        Ok(own.map(|object| PristineFile { parent, name: name.clone(), ino, object }))
    }

    pub(crate) async fn supersede(&self, old: &PristineFile, by: Option<&ExternalFile>) -> FsResult<()> {
        let entry = Unlink { parent: old.parent, name: old.name.clone(), directory: false };
        let x = Supersede { ino: old.ino, entry, expected: old.object.id(), by: by.cloned().map(Box::new), term: 0 };
        self.meta.write_internal(Write::Supersede(x)).await.map(drop)
    }
}

/// Attempts at a name that others change at the same time.
const ATTEMPTS: usize = 4;

/// Works on one name. The inner error says why it is skipped; the outer one ends the import.
pub(crate) async fn at_name<T, F: Future<Output = ImportResult<T>>>(
    attempt: impl Fn() -> F,
) -> ImportResult<Result<T, &'static str>> {
    for _ in 0..ATTEMPTS {
        let error = match attempt().await {
            Err(ImportError::Volume(error)) => error,
            done => return done.map(Ok),
        };
        return Ok(Err(match error {
            FsError::Exists | FsError::NotFound | FsError::WouldBlock | FsError::CrossDevice => continue,
            FsError::InUse => "its file is open, or a mount that may have it open does not respond",
            FsError::NotPermitted => "its file or directory is immutable",
            FsError::NotDirectory => "its path leads through a file or a symbolic link",
            FsError::NoSpace => return Err(ImportError::Full("the metanodes have no room for more files".into())),
            other => return Err(other.into()),
        }));
    }
    Ok(Err("its path was being changed in the volume"))
}

//! Metadata calls of the data path.

use super::icache::InodeCache;
use crate::{
    Meta,
    vfs::{VfsSettings, ns, unexpected},
};
use async_trait::async_trait;
use fusefs_data_path::{Deadline, ExtentMap, FileMetadata, ListedFile, metadata::appended};
use fusefs_types::{
    Attr, Clock, Extent, FileKind, FsError, FsResult, Ino,
    ids::{MountId, OpId, Origin},
    limits,
    ops::{Append, Commit, CommitFile, Read, ReadReply, Write, WriteReply},
};
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// Batches of [`fetch_attrs`] that are sent at a time.
const ATTR_REQUESTS_MAX: usize = 32;
/// Timeout for the sizes of spilled files. A partition that is down must not stop the read-ahead of other files.
const SIZES_WAIT: Duration = Duration::from_secs(2);

/// Finds the directory in which a file was last seen.
pub(crate) type DirectoryOf = Box<dyn Fn(Ino) -> Option<Ino> + Send + Sync>;

/// Carries commits to the partitions, and their replies into the inode cache before the dirty overlay is dropped.
pub(crate) struct CachedMetadata {
    meta: Arc<dyn Meta>,
    inodes: Arc<InodeCache>,
    clock: Arc<dyn Clock>,
    directory_of: DirectoryOf,
    mount: MountId,
    attr_validity: Duration,
    /// Commits that an earlier process sent and whose outcome is not known yet.
    old: Mutex<HashSet<u64>>,
}

impl CachedMetadata {
    /// One that fills `inodes`.
    pub(crate) fn new(
        settings: &VfsSettings,
        meta: Arc<dyn Meta>,
        inodes: Arc<InodeCache>,
        clock: Arc<dyn Clock>,
        directory_of: DirectoryOf,
    ) -> CachedMetadata {
        let (mount, attr_validity) = (settings.mount, settings.attr_validity);
        CachedMetadata { meta, inodes, clock, directory_of, mount, attr_validity, old: Mutex::default() }
    }

    fn op(&self, number: u64) -> OpId {
        OpId { mount: self.mount, origin: Origin::Journal, number, step: 0 }
    }

    async fn write(&self, op: OpId, write: Write) -> FsResult<(WriteReply, u64)> {
        let until = self.clock.boot_ns().saturating_add(ns(self.attr_validity));
        let reply = self.meta.write(op, write).await?;
        Ok((reply, until))
    }

    /// Attributes after a commit. `alone`: no other client can have changed the file since this one saw it last.
    fn committed(&self, number: u64, attr: Attr, until: u64, alone: bool) -> Attr {
        if self.old.lock().remove(&number) {
            // Perhaps a stored reply, and later operations have changed the attributes since. So they are not shown,
            // but keep out replies from before the commit that are still on their way.
            let valid = self.clock.boot_ns().saturating_add(ns(self.attr_validity));
            self.inodes.put_own(&attr, 0);
            self.inodes.expire(attr.ino, valid);
        } else if alone {
            self.inodes.put_own(&attr, until);
        } else {
            self.inodes.put(&attr, until);
        }
        attr
    }
}

/// The attributes of those inodes whose partitions reply in time. 1 RPC per 64 inodes of an inode range.
pub(crate) async fn fetch_attrs(meta: &dyn Meta, mut inos: Vec<Ino>, deadline: &Deadline) -> HashMap<Ino, Attr> {
    inos.sort_unstable();
    let mut batches: Vec<Vec<Ino>> = Vec::new();
    for range in inos.chunk_by(|a, b| a.0 / limits::RANGE_INOS == b.0 / limits::RANGE_INOS) {
        batches.extend(range.chunks(limits::GETATTR_ALSO_MAX).map(<[Ino]>::to_vec));
    }
    let (mut asked, mut found) = (FuturesUnordered::new(), HashMap::new());
    while !batches.is_empty() || !asked.is_empty() {
        while asked.len() < ATTR_REQUESTS_MAX {
            let Some(batch) = batches.pop() else { break };
            asked.push(attrs_of(meta, batch));
        }
        let Some(Some(attrs)) = deadline.wait(asked.next()).await else { break };
        for attr in attrs {
            found.insert(attr.ino, attr);
        }
    }
    found
}

/// The attributes that a single partition has of these inodes.
async fn attrs_of(meta: &dyn Meta, mut inos: Vec<Ino>) -> Vec<Attr> {
    while let Some(ino) = inos.pop() {
        let read = if inos.is_empty() { Read::GetAttr { ino } } else { Read::GetAttrs { ino, also: inos.clone() } };
        match meta.read(read).await {
            Ok(ReadReply::Attr(attr)) => return vec![attr],
            Ok(ReadReply::Attrs { attr, mut others }) => {
                others.push(attr);
                return others;
            }
            Err(FsError::NotFound) => {} // removed since the listing
            _ => break,                  // the reads of these files report it
        }
    }
    Vec::new()
}

#[async_trait]
impl FileMetadata for CachedMetadata {
    fn begin_commit(&self) -> u64 {
        self.meta.begin_commit()
    }

    fn resume_commits(&self, unfinished: &[u64]) {
        self.old.lock().extend(unfinished);
        self.meta.resume_commits(unfinished);
    }

    fn acknowledge(&self, number: u64) {
        self.meta.acknowledge(self.op(number));
    }

    async fn commit(&self, number: u64, file: CommitFile) -> FsResult<Attr> {
        match self.write(self.op(number), Write::Commit(Commit { files: vec![file] })).await? {
            (WriteReply::Committed(attrs), until) if attrs.len() == 1 => {
                Ok(self.committed(number, attrs[0], until, true))
            }
            _ => Err(unexpected("commit")),
        }
    }

    async fn commit_appended(&self, number: u64, file: CommitFile) -> FsResult<Attr> {
        let end = file.grow_to;
        match self.write(self.op(number), Write::Append(appended(file))).await? {
            (WriteReply::Appended { attr, .. }, until) => Ok(self.committed(number, attr, until, attr.size == end)),
            _ => Err(unexpected("append")),
        }
    }

    async fn append(&self, op: OpId, append: Append) -> FsResult<(u64, Attr)> {
        match self.write(op, Write::Append(append)).await? {
            (WriteReply::Appended { offset, attr }, until) => {
                self.inodes.put_own(&attr, until);
                Ok((offset, attr))
            }
            _ => Err(unexpected("append")),
        }
    }

    async fn extents(&self, ino: Ino, offset: u64, len: u64) -> FsResult<ExtentMap> {
        let until = self.clock.boot_ns().saturating_add(ns(self.attr_validity));
        match self.meta.read(Read::Extents { ino, offset, len, data: true }).await? {
            ReadReply::Extents { attr, extents, inline, end } => {
                self.inodes.put(&attr, until);
                Ok(ExtentMap { attr, extents, inline, end })
            }
            _ => Err(unexpected("extents")),
        }
    }

    async fn locate(&self, ino: Ino, offset: u64, len: u64) -> FsResult<Vec<Extent>> {
        match self.meta.read(Read::Extents { ino, offset, len, data: false }).await? {
            ReadReply::Extents { extents, .. } => Ok(extents),
            _ => Err(unexpected("extents")),
        }
    }

    fn directory_of(&self, ino: Ino) -> Option<Ino> {
        (self.directory_of)(ino)
    }

    async fn files_in(&self, dir: Ino, most: usize) -> FsResult<Vec<ListedFile>> {
        let (mut files, mut after, limit) = (Vec::new(), 0, limits::READDIR_ENTRIES_MAX as u32);
        let mut spilled = Vec::new();
        for _ in 0..most.div_ceil(limits::READDIR_ENTRIES_MAX) {
            let page = self.meta.read(Read::ReadDir { ino: dir, after, limit, plus: true }).await?;
            let ReadReply::Entries { entries, end, .. } = page else { return Err(unexpected("readdir")) };
            after = entries.last().map_or(after, |entry| entry.cookie);
            for entry in entries.into_iter().filter(|entry| entry.kind == FileKind::Regular) {
                if entry.attr.is_none() {
                    spilled.push(entry.ino);
                }
                files.push((entry.name.bytes().clone(), entry.ino, entry.attr.map(|attr| attr.size)));
            }
            if end {
                break;
            }
        }
        let attrs = fetch_attrs(&*self.meta, spilled, &Deadline::after(SIZES_WAIT)).await;
        let listed = files.into_iter().filter_map(|(name, ino, size)| {
            Some(ListedFile { name, ino, size: size.or_else(|| attrs.get(&ino).map(|attr| attr.size))? })
        });
        Ok(listed.collect())
    }
}

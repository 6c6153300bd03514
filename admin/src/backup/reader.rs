//! A read-only file system over a restore point, without a cluster.

use super::{
    age,
    choice::ChosenPoint,
    needs::memory_left,
    pin::{PinLease, UNPINNED},
};
use crate::externals;
use anyhow::{Context, Result, bail, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_data_path::DataSettings;
use fusefs_fuse_client::{Meta, Vfs, VfsSettings, meta::SessionListener, vfs::VfsParts};
use fusefs_metanode::LoadedPoint;
use fusefs_types::{
    Attr, FsError, FsResult, Incarnation, Ino, MountId, Name, SessionId, Source,
    cluster::{VolumeSpace, point_call::PointPin},
    ids::OpId,
    ops::{Read, ReadReply, Write, WriteReply},
    units,
};
use std::{ops::Range, sync::Arc};

/// Inodes and names that the file system caches. The point has them all in memory.
const CACHED: usize = 1 << 16;

/// A loaded point.
pub struct PointReader {
    /// Its file system, whose root is `top`.
    pub vfs: Arc<Vfs>,
    pub(super) meta: Arc<PointMeta>,
    /// What the path names.
    pub top: Attr,
}

impl ChosenPoint {
    /// Keeps it from expiring, or warns.
    pub async fn pin(&self) -> Result<Option<PinLease>> {
        let pin = PointPin { family: self.family.id, first: self.status.number, last: self.status.number };
        let lease = PinLease::take(self.cluster.as_ref(), pin).await?;
        if lease.is_none() && self.status.snapshots.is_empty() {
            self.bucket.env.notice(UNPINNED);
        }
        Ok(lease)
    }

    /// After an error: fails if the point has expired, or the store cannot be read at all.
    pub(super) async fn ensure_kept(&self) -> Result<()> {
        let is_kept =
            self.bucket.family(self.family.id).await?.is_some_and(|now| now.point(self.status.number).is_some());
        ensure!(is_kept, "{} has expired or was deleted while it was read; read a snapshot instead", self.name);
        Ok(())
    }

    async fn load(&self) -> Result<LoadedPoint> {
        let images = &self.family.point(self.status.number).context("the catalog lacks the point")?.images;
        let bytes = images.iter().fold(0_u64, |sum, image| sum.saturating_add(image.bytes));
        let age = age(&*self.bucket.env.world.clock, &self.status);
        self.bucket.env.notice(&format!(
            "loading {}, which is {age} old ({} of metadata)",
            self.name,
            units::about(bytes)
        ));
        // No refusal: the images also have small files, which go to the disk unless they are secret.
        if let Some(left) = memory_left().filter(|left| *left < bytes.saturating_mul(2)) {
            self.bucket.env.notice(&format!("warning: {} of memory may be too little for it", units::about(left)));
        }
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let scratch = tempfile::Builder::new().prefix("fusefs-point-").permissions(private).tempdir();
        let scratch = scratch.context("small files need a temporary directory; set TMPDIR")?;
        let mut progress = self.bucket.env.begin(("loaded", "partitions"), 0);
        let loaded = |done: usize| progress.at(done as u64, images.len() as u64);
        let spool = Some(scratch.path()).filter(|_| !self.bucket.record.coding().is_encrypted());
        match LoadedPoint::load_into(&*self.bucket.whole, (self.family.id, images), spool, loaded).await {
            Ok(point) => Ok(point),
            Err(why) => {
                self.ensure_kept().await?;
                bail!("{}: {why}; `fusefs backup verify` shows which points are sound", self.name)
            }
        }
    }

    /// Loads the point. `data` has the memory limits and the timeout of reads.
    pub async fn open(&self, path: &[u8], data: DataSettings) -> Result<PointReader> {
        let meta = Arc::new(PointMeta(self.load().await?));
        externals::warn(&*self.bucket.env.observer, &self.name, meta.0.usage().map(|usage| usage.external_bytes).sum());
        let sources = Some(super::imported::sources_of(self.cluster.as_ref(), &self.family));
        let top = meta.resolve(path).with_context(|| format!("{}/{}", self.name, String::from_utf8_lossy(path)))?;
        let parts = VfsParts {
            settings: VfsSettings {
                read_only: true,
                inodes: CACHED,
                dentries: CACHED,
                ..VfsSettings::new(MountId(1), top.ino)
            },
            meta: meta.clone(),
            store: self.bucket.data(&self.family)?,
            data: DataSettings { available_memory: None, sources, ..data },
            clock: self.bucket.env.world.clock.clone(),
            session: SessionId(0),
            incarnation: Incarnation(1),
            open: Default::default(),
            journal: None,
        };
        Ok(PointReader { vfs: Arc::new(Vfs::new(parts)), meta, top })
    }
}

/// The metadata of a point.
pub(super) struct PointMeta(LoadedPoint);

impl PointMeta {
    pub fn attr(&self, ino: Ino) -> FsResult<Attr> {
        match self.0.read(&Read::GetAttr { ino })? {
            ReadReply::Attr(attr) => Ok(attr),
            _ => Err(FsError::Io),
        }
    }

    pub fn xattrs(&self, ino: Ino) -> FsResult<Vec<(Bytes, Bytes)>> {
        let ReadReply::XattrNames(names) = self.0.read(&Read::ListXattr { ino })? else { return Err(FsError::Io) };
        let with_value = |name: Bytes| match self.0.read(&Read::GetXattr { ino, name: name.clone() })? {
            ReadReply::Xattr(value) => Ok((name, value)),
            _ => Err(FsError::Io),
        };
        names.into_iter().map(with_value).collect()
    }

    /// The ranges of a file that are no holes. `lseek` would read a whole page of extents for each of them.
    pub fn data_ranges(&self, attr: &Attr) -> FsResult<Vec<Range<u64>>> {
        let (mut ranges, mut offset) = (Vec::<Range<u64>>::new(), 0);
        while offset < attr.size {
            let page = Read::Extents { ino: attr.ino, offset, len: attr.size - offset, data: false };
            let ReadReply::Extents { extents, end, .. } = self.0.read(&page)? else { return Err(FsError::Io) };
            for extent in extents.iter().filter(|extent| extent.source != Source::Zero) {
                match ranges.last_mut() {
                    Some(last) if last.end == extent.offset => last.end = extent.end(),
                    _ => ranges.push(extent.offset..extent.end()),
                }
            }
            offset = Some(end).filter(|end| *end > offset).ok_or(FsError::Io)?;
        }
        Ok(ranges)
    }

    /// Follows no symbolic link.
    fn resolve(&self, path: &[u8]) -> FsResult<Attr> {
        let mut at = Ino::ROOT;
        for name in path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")) {
            let name = Name::new(Bytes::copy_from_slice(name))?;
            at = match self.0.read(&Read::Lookup { parent: at, name, lease: false })? {
                ReadReply::Entry { entry: Some((ino, _)), .. } => ino,
                _ => return Err(FsError::NotFound),
            };
        }
        self.attr(at)
    }
}

#[async_trait]
impl Meta for PointMeta {
    async fn write(&self, _: OpId, write: Write) -> FsResult<WriteReply> {
        self.write_internal(write).await
    }

    /// Programs such as SQLite lock what they read. Nothing can change, so every lock is granted.
    async fn write_internal(&self, write: Write) -> FsResult<WriteReply> {
        match write {
            Write::SetLock(lock) => Ok(WriteReply::Locked { attr: self.attr(lock.ino)?, quiet_ms: u32::MAX }),
            _ => Err(FsError::ReadOnly),
        }
    }

    async fn read(&self, read: Read) -> FsResult<ReadReply> {
        self.0.read(&read)
    }

    fn space(&self) -> VolumeSpace {
        let (used, used_inodes) = self.0.usage().fold((0, 0), |sum, u| (sum.0 + u.space(), sum.1 + u.inodes));
        VolumeSpace { capacity: used.max(1), inodes: used_inodes, used, used_inodes }
    }

    fn recount(&self) -> bool {
        false
    }

    fn lease_valid(&self) -> bool {
        true
    }

    async fn wait_lease(&self) -> FsResult<()> {
        Ok(())
    }

    fn begin_commit(&self) -> u64 {
        0
    }

    // A point has no sessions.
    fn tell_closes(&self) {}
    fn acknowledge(&self, _: OpId) {}
    fn resume_commits(&self, _: &[u64]) {}
    fn set_listener(&self, _: Arc<dyn SessionListener>) {}
}

//! The client's own caches of attributes and names, and the reads of metadata that go through them.

mod atimes;
mod dcache;
mod dir_version;
mod file_metadata;
mod ghosts;
mod icache;
mod overlay;
mod set_id;
mod use_order;

pub use atimes::AtimePolicy;
pub(crate) use dcache::KnownName;
pub(crate) use file_metadata::{CachedMetadata, fetch_attrs};
pub(crate) use ghosts::Ghosts;
pub(crate) use icache::InodeCache;
pub(crate) use overlay::overlay;
pub(crate) use set_id::{SetIdOrigin, is_set_id};

use super::{VfsSettings, ns, unexpected};
use crate::{Meta, meta::Forget};
use atimes::Atimes;
use bytes::Bytes;
use dcache::DentryCache;
use fusefs_data_path::DataPath;
use fusefs_types::{
    Attr, Clock, FileKind, FsError, FsResult, Ino, Name,
    acl::{Acl, AclKind},
    limits::GETATTR_ALSO_MAX,
    ops::{Read, ReadReply},
};
use overlay::Untold;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use use_order::UseOrder;

/// A name that is looked up again within this time is worth a lease.
const NAME_RECENCY_NS: u64 = 1_000_000_000;

/// See the module. All times are CLOCK_BOOTTIME nanoseconds.
pub(crate) struct MetaCache {
    pub settings: VfsSettings,
    pub meta: Arc<dyn Meta>,
    pub data: Arc<DataPath>,
    pub clock: Arc<dyn Clock>,
    pub inodes: Arc<InodeCache>,
    pub names: Arc<DentryCache>,
    pub atimes: Arc<Atimes>,
    /// Cached attributes that expire by this time are not used any more.
    attrs_void: AtomicU64,
    use_order: UseOrder,
    pub hits: AtomicU64,
    pub misses: AtomicU64,
}

impl MetaCache {
    pub(crate) fn new(
        settings: VfsSettings,
        meta: Arc<dyn Meta>,
        data: Arc<DataPath>,
        clock: Arc<dyn Clock>,
        inodes: Arc<InodeCache>,
    ) -> MetaCache {
        let atime = if settings.read_only { AtimePolicy::Never } else { settings.atime };
        let atimes = Arc::new(Atimes::new(atime, meta.clone(), clock.clone(), inodes.clone()));
        let names = Arc::new(DentryCache::new(settings.dentries));
        meta.on_loss(forget_lost(inodes.clone(), names.clone(), &data));
        let (attrs_void, hits, misses) = Default::default();
        MetaCache {
            settings,
            meta,
            data,
            clock,
            inodes,
            names,
            atimes,
            attrs_void,
            use_order: UseOrder::default(),
            hits,
            misses,
        }
    }

    /// Stops using the attributes that were read before this time.
    pub(crate) fn void_before(&self, time: u64) {
        self.attrs_void.fetch_max(self.attr_until(time), Ordering::SeqCst);
        self.use_order.note_handover(self.now());
    }

    /// The time that cached attributes must outlast to be used now.
    pub(crate) fn attr_horizon(&self, now: u64) -> u64 {
        now.max(self.attrs_void.load(Ordering::SeqCst))
    }

    /// The newest known attributes, valid or not, with dirty size and mtime.
    pub(crate) fn newest(&self, ino: Ino) -> Option<Attr> {
        let untold = self.untold(ino);
        Some(overlay(self.inodes.newest(ino)?, untold))
    }

    /// Whether the inode has this name now. 1 RPC.
    pub(crate) async fn leads_to(&self, (parent, name): &(Ino, Name), ino: Ino) -> FsResult<bool> {
        match self.meta.read(Read::Lookup { parent: *parent, name: name.clone(), lease: false }).await {
            Ok(ReadReply::Entry { entry, .. }) => Ok(entry.is_some_and(|(found, _)| found == ino)),
            Ok(_) => Err(unexpected("lookup")),
            Err(FsError::NotFound) => Ok(false),
            Err(e) => Err(e),
        }
    }

    pub(crate) fn now(&self) -> u64 {
        self.clock.boot_ns()
    }

    pub(crate) fn hit(&self) {
        self.hits.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    /// Attributes that were asked for before now are not used any more.
    pub(crate) fn expire(&self, ino: Ino) {
        self.inodes.expire(ino, self.attr_until(self.now()));
    }

    /// What a name was a moment ago. Only [`DentryCache::get_leased`] says what it is.
    pub(crate) fn known_name(&self, dir: Ino, name: &Name, now: u64) -> Option<KnownName> {
        self.names.get(dir, name, now).or_else(|| self.names.get_unchanged(dir, name, now))
    }

    /// Attributes that may be used now, and until when.
    pub(crate) fn known_attr(&self, ino: Ino, now: u64) -> Option<(Attr, u64)> {
        self.inodes.get(ino, self.attr_horizon(now))
    }

    pub(crate) fn attr_until(&self, sent: u64) -> u64 {
        sent.saturating_add(ns(self.settings.attr_validity))
    }

    pub(crate) fn entry_until(&self, sent: u64) -> u64 {
        sent.saturating_add(NAME_RECENCY_NS)
    }

    /// Attributes with dirty size and mtime, and until when they are valid. Where files are asked for one after the
    /// other, 1 RPC brings those of the next ones, too.
    pub(crate) async fn attr(&self, ino: Ino) -> FsResult<(Attr, u64)> {
        // The overlay must be read before the base: a commit that ends in between puts its result into the cache first.
        let untold = self.untold(ino);
        let now = self.now();
        if let Some((attr, until)) = self.known_attr(ino, now) {
            self.hit();
            self.use_order.note_use(ino, now);
            return Ok((overlay(attr, untold), until));
        }
        self.miss();
        let sent = self.now();
        let also = self.likely_next(ino, sent);
        self.use_order.note_use(ino, sent);
        let query = if also.is_empty() { Read::GetAttr { ino } } else { Read::GetAttrs { ino, also } };
        let attr = match self.meta.read(query).await? {
            ReadReply::Attr(attr) => attr,
            ReadReply::Attrs { attr, others } => {
                for other in &others {
                    self.learn_attr(other, sent);
                }
                attr
            }
            _ => return Err(unexpected("getattr")),
        };
        Ok((self.learn_attr(&attr, sent), self.attr_until(sent)))
    }

    /// A lookup has brought the attributes of an inode.
    pub(crate) fn note_use(&self, ino: Ino, now: u64) {
        self.use_order.note_use(ino, now);
    }

    /// Inodes without valid attributes that will probably be used after this one: those that followed it after the last
    /// lock handover, or else those with the next numbers.
    fn likely_next(&self, ino: Ino, now: u64) -> Vec<Ino> {
        let horizon = self.attr_horizon(now);
        let is_wanted = |next: &Ino| self.inodes.is_expired(*next, horizon) && self.meta.shares_partition(ino, *next);
        let successors = self.use_order.successors(ino, now).into_iter();
        let wanted: Vec<Ino> = successors.filter(is_wanted).take(GETATTR_ALSO_MAX).collect();
        if wanted.is_empty() { self.inodes.next_expired(ino, horizon) } else { wanted }
    }

    /// Attributes that a reply carried, sent for at `sent`: cached, checked against the directory's names and overlaid.
    pub(crate) fn learn_attr(&self, attr: &Attr, sent: u64) -> Attr {
        self.inodes.put(attr, self.attr_until(sent));
        self.learned(attr, sent)
    }

    /// Like `learn_attr`, for the reply to a change of the inode that this mount has made.
    pub(crate) fn learn_own_attr(&self, attr: &Attr, sent: u64) -> Attr {
        self.inodes.put_own(attr, self.attr_until(sent));
        self.learned(attr, sent)
    }

    fn learned(&self, attr: &Attr, sent: u64) -> Attr {
        let until = self.attr_until(sent);
        match attr.kind {
            FileKind::Directory => self.names.observe(attr, until),
            FileKind::Regular => {
                self.data.observe(attr);
                self.data.close_gap(attr.ino, || self.inodes.newest(attr.ino).map_or(u64::MAX, |a| a.size));
            }
            _ => {}
        }
        let untold = self.untold(attr.ino);
        // A later reply may have been faster; never show time running backwards.
        let newest = self.inodes.newest(attr.ino).filter(|a| a.change >= attr.change).unwrap_or(*attr);
        overlay(newest, untold)
    }

    /// What the cluster does not know yet of an inode.
    pub(crate) fn untold(&self, ino: Ino) -> Untold {
        Untold { dirty: self.data.dirty_attr(ino), read: self.atimes.get(ino) }
    }

    /// An inode that this mount knows was read through a handle with these flags. 0 RPCs.
    pub(crate) fn was_read(&self, ino: Ino, flags: i32) {
        let untold = self.untold(ino);
        if let Some(attr) = self.inodes.newest(ino) {
            self.atimes.read(&overlay(attr, untold), flags);
        }
    }

    /// Attributes as this mount shows them.
    pub(crate) async fn shown_attr(&self, ino: Ino) -> FsResult<Attr> {
        Ok(self.settings.users.shown(&self.attr(ino).await?.0))
    }

    pub(crate) async fn read_xattr(&self, ino: Ino, name: Bytes) -> FsResult<Bytes> {
        match self.meta.read(Read::GetXattr { ino, name }).await? {
            ReadReply::Xattr(value) => Ok(value),
            _ => Err(unexpected("getxattr")),
        }
    }

    /// An access control list as this mount shows it: it gives no right that its permission bits do not show. 0 RPCs
    /// where there is none, else 1.
    pub(crate) async fn acl(&self, attr: &Attr, kind: AclKind) -> FsResult<Option<Bytes>> {
        if attr.flags & kind.flag() == 0 {
            return Ok(None);
        }
        let value = match self.read_xattr(attr.ino, Bytes::from_static(kind.name().as_bytes())).await {
            Err(FsError::NoData | FsError::NotFound) => return Ok(None), // it has gone since
            other => other?,
        };
        let users = self.settings.users;
        if kind == AclKind::Default || users.umask == 0 {
            return Ok(Some(value));
        }
        Ok(Acl::parse(&value)?.map(|list| list.value(list.mode() & !users.umask)))
    }
}

/// Forgets what was cached of inodes whose last changes are lost. All that the partitions say of them now is older.
fn forget_lost(inodes: Arc<InodeCache>, names: Arc<DentryCache>, data: &DataPath) -> Forget {
    let forget_extents = data.invalidator();
    Arc::new(move |lost: &[Ino]| {
        for ino in lost {
            inodes.forget(*ino);
            names.forget(*ino);
            forget_extents(*ino);
        }
    })
}

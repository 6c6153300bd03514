//! The model's inodes, and the system calls on descriptors.

use super::Linux;
use bytes::Bytes;
use fusefs_fuse_client::vfs::{Change, OpenReply, VfsLock};
use fusefs_types::{
    Attr, FileKind, FsResult, Ino, Time,
    lock::{LOCK_END, LockOp},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};
use tokio::sync::{OwnedMutexGuard, RwLock};

const PAGE: u64 = 4096;
pub const ALL: Range<u64> = 0..u64::MAX;
/// Writeback and read-ahead have no calling thread.
const KERNEL_THREAD: u32 = 0;

/// Parts of `inval_mask`.
pub const MODE: u8 = 1;
const SIZE: u8 = 2;
pub const TIMES: u8 = 4;

struct Page {
    lock: Arc<tokio::sync::Mutex<()>>,
    state: Mutex<PageState>,
}

struct PageState {
    bytes: Vec<u8>,
    is_up_to_date: bool,
    is_dirty: bool,
}

pub struct Inode {
    pub ino: Ino,
    pub kind: FileKind,
    /// `i_rwsem`
    pub lock: RwLock<()>,
    /// A truncation holds it for writing (`fuse_set_nowrite`).
    writeback: RwLock<()>,
    state: Mutex<InodeState>,
}

#[derive(Default)]
struct InodeState {
    size: u64,
    mtime: Option<Time>,
    /// `attr_version`
    version: u64,
    valid_until: u64,
    invalid: u8,
    /// `FUSE_I_SIZE_UNSTABLE`
    is_unstable: bool,
    pages: BTreeMap<u64, Arc<Page>>,
    /// Handles through which pages can be written back.
    writers: Vec<u64>,
}

/// An open file.
pub struct Descriptor {
    inode: Arc<Inode>,
    thread: u32,
    flags: i32,
    opened: OpenReply,
}

impl Descriptor {
    pub fn is_direct(&self) -> bool {
        self.opened.direct_io
    }
}

impl Inode {
    pub fn new(ino: Ino, kind: FileKind) -> Inode {
        Inode { ino, kind, lock: RwLock::new(()), writeback: RwLock::new(()), state: Mutex::default() }
    }

    pub fn version(&self) -> u64 {
        self.state.lock().version
    }

    pub fn invalidate(&self, parts: u8) {
        self.state.lock().invalid |= parts;
    }

    pub fn invalidate_attrs(&self) {
        let mut state = self.state.lock();
        (state.version, state.invalid) = (state.version + 1, MODE | SIZE | TIMES);
    }

    /// `fuse_notify_store`
    pub fn store_beyond_end(&self, end: u64) {
        if end > self.size() {
            self.written(end);
        }
    }

    /// `fuse_write_update_attr`
    fn written(&self, end: u64) {
        let mut state = self.state.lock();
        (state.version, state.size) = (state.version + 1, state.size.max(end));
        state.invalid |= SIZE | TIMES;
    }

    fn size(&self) -> u64 {
        self.state.lock().size
    }

    fn has(&self, index: u64, page: &Arc<Page>) -> bool {
        self.state.lock().pages.get(&index).is_some_and(|cached| Arc::ptr_eq(cached, page))
    }

    fn page(&self, index: u64) -> Arc<Page> {
        let empty = || {
            let state = PageState { bytes: vec![0; PAGE as usize], is_up_to_date: false, is_dirty: false };
            Arc::new(Page { lock: Arc::default(), state: Mutex::new(state) })
        };
        self.state.lock().pages.entry(index).or_insert_with(empty).clone()
    }

    /// The page at an index, which is still cached when it has been locked.
    async fn lock_page(&self, index: u64) -> (Arc<Page>, OwnedMutexGuard<()>) {
        loop {
            let page = self.page(index);
            let locked = page.lock.clone().lock_owned().await;
            if self.has(index, &page) {
                return (page, locked);
            }
        }
    }

    fn pages_in(&self, bytes: &Range<u64>) -> Vec<(u64, Arc<Page>)> {
        let is_inside =
            |index: u64| !bytes.is_empty() && (bytes.start / PAGE..bytes.end.div_ceil(PAGE)).contains(&index);
        let state = self.state.lock();
        state.pages.iter().filter(|(index, _)| is_inside(**index)).map(|(index, page)| (*index, page.clone())).collect()
    }

    /// `truncate_pagecache`
    async fn truncate_pages(&self, size: u64) {
        for (index, page) in self.pages_in(&(size..u64::MAX)) {
            let _locked = page.lock.lock().await;
            if index * PAGE < size {
                page.state.lock().bytes[(size % PAGE) as usize..].fill(0);
            } else if self.has(index, &page) {
                self.state.lock().pages.remove(&index);
            }
        }
    }
}

impl Linux {
    /// `fuse_change_attributes`. `asked`: the inode's version when the request was sent, unless it always applies.
    pub async fn apply(&self, inode: &Inode, attr: &Attr, ttl: Duration, asked: Option<u64>) {
        let (old_size, old_mtime) = {
            let mut state = inode.state.lock();
            if asked.is_some_and(|version| state.version > version || state.is_unstable) {
                return;
            }
            (state.version, state.valid_until, state.invalid) = (state.version + 1, self.valid_until(ttl), 0);
            (std::mem::replace(&mut state.size, attr.size), state.mtime.replace(attr.mtime))
        };
        if old_size != attr.size {
            inode.truncate_pages(attr.size).await;
        }
        if old_size != attr.size || old_mtime != Some(attr.mtime) {
            self.drop_pages(inode, ALL).await;
        }
    }

    /// `fuse_update_get_attr`. Returns the size, which comes from the reply even if that is discarded.
    pub async fn refresh(&self, thread: u32, inode: &Inode, parts: u8) -> FsResult<u64> {
        let (ino, asked) = (inode.ino, inode.version());
        {
            let state = inode.state.lock();
            if state.invalid & parts == 0 && self.now() < state.valid_until {
                return Ok(state.size);
            }
        }
        let (attr, ttl) = self.request(thread, |vfs, rq| async move { vfs.getattr(&rq, ino).await }).await?;
        self.apply(inode, &attr, ttl, Some(asked)).await;
        Ok(attr.size)
    }

    /// `invalidate_inode_pages2_range`
    pub async fn drop_pages(&self, inode: &Inode, bytes: Range<u64>) {
        for (index, page) in inode.pages_in(&bytes) {
            let _locked = page.lock.lock().await;
            if inode.has(index, &page) {
                self.write_back(inode, index, &page).await;
                inode.state.lock().pages.remove(&index);
            }
        }
    }

    async fn write_back(&self, inode: &Inode, index: u64, page: &Page) {
        let was_dirty = std::mem::take(&mut page.state.lock().is_dirty);
        if !was_dirty {
            return;
        }
        let _allowed = inode.writeback.read().await;
        let (ino, offset, len) = (inode.ino, index * PAGE, inode.size().saturating_sub(index * PAGE).min(PAGE));
        let fh = inode.state.lock().writers[0];
        let data = Bytes::copy_from_slice(&page.state.lock().bytes[..len as usize]);
        self.send_write(KERNEL_THREAD, (ino, fh), offset, data, None).await.unwrap();
    }

    async fn write_all_back(&self, inode: &Inode, bytes: Range<u64>) {
        for (index, page) in inode.pages_in(&bytes) {
            let is_dirty = page.state.lock().is_dirty;
            if is_dirty {
                let _locked = page.lock.lock().await;
                self.write_back(inode, index, &page).await;
            }
        }
    }

    /// Without `flags` it is the writeback of a mapping.
    async fn send_write(
        &self,
        thread: u32,
        file: (Ino, u64),
        at: u64,
        data: Bytes,
        flags: Option<i32>,
    ) -> FsResult<u32> {
        let (ino, fh) = file;
        self.request(thread, move |vfs, rq| {
            let data = data.clone();
            async move {
                if flags.is_none() {
                    rq.set_mapped();
                }
                vfs.write_came(&rq, ino, at, data.len() as u64, flags.unwrap_or(0));
                vfs.write(&rq, ino, fh, at, data, flags.unwrap_or(0)).await
            }
        })
        .await
    }

    async fn send_read(&self, file: &Descriptor, at: u64, len: u64, fills_pages: bool) -> FsResult<Bytes> {
        let (ino, fh) = (file.inode.ino, file.opened.fh);
        let read = self.request(file.thread, |vfs, rq| async move {
            vfs.read_came(&rq, ino, at);
            if fills_pages {
                rq.set_fills_pages();
            }
            vfs.read(&rq, ino, fh, at, len as u32).await
        });
        read.await.inspect(|_| file.inode.invalidate(TIMES))
    }

    /// An up-to-date page. A short read lowers the size (`fuse_short_read`).
    async fn fill_page(&self, file: &Descriptor, index: u64) -> FsResult<Arc<Page>> {
        let (inode, cached) = (&file.inode, file.inode.page(index));
        if cached.state.lock().is_up_to_date {
            return Ok(cached);
        }
        let (page, _locked) = inode.lock_page(index).await;
        let (is_up_to_date, asked) = (page.state.lock().is_up_to_date, inode.version());
        if !is_up_to_date {
            let mut bytes = self.send_read(file, index * PAGE, PAGE, true).await?.to_vec();
            let (end, mut state) = (index * PAGE + bytes.len() as u64, inode.state.lock());
            if bytes.len() < PAGE as usize && end < state.size && state.version == asked && !state.is_unstable {
                (state.size, state.version) = (end, asked + 1);
            }
            bytes.resize(PAGE as usize, 0);
            *page.state.lock() = PageState { bytes, is_up_to_date: true, is_dirty: false };
        }
        Ok(page)
    }

    /// `fuse_finish_open`
    pub async fn opened(&self, thread: u32, inode: Arc<Inode>, flags: i32, opened: OpenReply) -> Descriptor {
        if flags & libc::O_ACCMODE == libc::O_RDWR {
            inode.state.lock().writers.push(opened.fh);
        }
        if !opened.keep_cache {
            self.drop_pages(&inode, ALL).await;
        }
        Descriptor { inode, thread, flags, opened }
    }

    /// `sendfile` or a read of a mapping, from an offset to the end.
    pub async fn copy(&self, file: &Descriptor, mut at: u64) -> FsResult<Vec<u8>> {
        let mut copied = Vec::new();
        while at < file.inode.size() {
            let (page, start) = (self.fill_page(file, at / PAGE).await?, at / PAGE * PAGE);
            let end = file.inode.size().clamp(at, start + PAGE);
            copied.extend_from_slice(&page.state.lock().bytes[(at - start) as usize..(end - start) as usize]);
            at = end;
        }
        Ok(copied)
    }

    /// `pread` from an offset to the end.
    pub async fn read(&self, file: &Descriptor, at: u64) -> FsResult<Vec<u8>> {
        if file.opened.direct_io {
            self.write_all_back(&file.inode, at..u64::MAX).await;
            return Ok(self.send_read(file, at, 1 << 20, false).await?.to_vec());
        }
        self.refresh(file.thread, &file.inode, SIZE).await?;
        self.copy(file, at).await
    }

    /// A store into a shared mapping.
    pub async fn store(&self, file: &Descriptor, at: u64, byte: u8) -> FsResult<()> {
        let page = self.fill_page(file, at / PAGE).await?;
        let mut state = page.state.lock();
        (state.bytes[(at % PAGE) as usize], state.is_dirty) = (byte, true);
        Ok(())
    }

    /// `pwrite`, which appends if the file was opened for that.
    pub async fn write(&self, file: &Descriptor, at: u64, data: &[u8]) -> FsResult<()> {
        let (inode, _locked) = (&file.inode, file.inode.lock.write().await);
        let mut at = if file.flags & libc::O_APPEND == 0 { at } else { inode.size() };
        let (mut rest, end) = (data, at + data.len() as u64);
        if file.opened.direct_io && self.options.maps_direct {
            self.drop_pages(inode, at..end).await;
        }
        let is_unstable = !file.opened.direct_io && end > inode.size();
        inode.state.lock().is_unstable = is_unstable;
        while !rest.is_empty() {
            let (len, _page) =
                if file.opened.direct_io { (rest.len(), None) } else { cache_write(inode, at, rest).await };
            let part = Bytes::copy_from_slice(&rest[..len]);
            self.send_write(file.thread, (inode.ino, file.opened.fh), at, part, Some(file.flags)).await?;
            (at, rest) = (at + len as u64, &rest[len..]);
        }
        inode.written(end);
        inode.state.lock().is_unstable = false;
        Ok(())
    }

    /// `ftruncate` (`fuse_do_setattr`)
    pub async fn truncate(&self, file: &Descriptor, size: u64) -> FsResult<()> {
        let (inode, ino, change) = (&file.inode, file.inode.ino, Change { size: Some(size), ..Change::default() });
        let (_locked, no_writeback) = (inode.lock.write().await, inode.writeback.write().await);
        inode.state.lock().is_unstable = true;
        let reply = self.request(file.thread, |vfs, rq| async move { vfs.setattr(&rq, ino, change).await }).await;
        drop(no_writeback);
        if let Ok((attr, ttl)) = &reply {
            inode.state.lock().mtime = Some(attr.mtime); // a new mtime alone drops no pages here
            self.apply(inode, attr, *ttl, None).await;
        }
        inode.state.lock().is_unstable = false;
        reply.map(drop)
    }

    /// The size that `fstat` reports.
    pub async fn fstat(&self, file: &Descriptor) -> FsResult<u64> {
        self.stat_inode(file.thread, &file.inode).await
    }

    pub async fn stat_inode(&self, thread: u32, inode: &Inode) -> FsResult<u64> {
        self.refresh(thread, inode, MODE | SIZE | TIMES).await
    }

    /// `lseek(SEEK_END)`
    pub async fn seek_end(&self, file: &Descriptor) -> FsResult<u64> {
        self.refresh(file.thread, &file.inode, SIZE).await.map(|_| file.inode.size())
    }

    pub async fn flock(&self, file: &Descriptor, op: LockOp) -> FsResult<()> {
        let (ino, fh) = (file.inode.ino, file.opened.fh);
        let lock = VfsLock { owner: fh, start: 0, end: LOCK_END, op, pid: 1 };
        self.request(file.thread, |vfs, rq| async move { vfs.setlk(&rq, ino, fh, lock, true, true).await }).await
    }

    pub async fn fsync(&self, file: &Descriptor) -> FsResult<()> {
        let ino = file.inode.ino;
        self.write_all_back(&file.inode, ALL).await;
        self.request(file.thread, |vfs, rq| async move { vfs.fsync(&rq, ino).await }).await
    }

    pub async fn close(&self, file: Descriptor) -> FsResult<()> {
        let (ino, fh) = (file.inode.ino, file.opened.fh);
        self.write_all_back(&file.inode, ALL).await;
        let flushed = self.request(file.thread, |vfs, rq| async move {
            vfs.data().write_ended(ino, Some(fh));
            vfs.flush(&rq, ino).await
        });
        let flushed = flushed.await;
        file.inode.state.lock().writers.retain(|writer| *writer != fh);
        self.request(KERNEL_THREAD, |vfs, rq| async move { vfs.release(&rq, ino, fh).await }).await;
        flushed
    }
}

/// `fuse_fill_write_pages`: copies bytes into the pages, up to and including the first page that is not up to date
/// afterwards. Returns their number, and that page's lock.
async fn cache_write(inode: &Inode, at: u64, data: &[u8]) -> (usize, Option<OwnedMutexGuard<()>>) {
    let mut done = 0;
    while done < data.len() {
        let (index, start) = ((at + done as u64) / PAGE, ((at + done as u64) % PAGE) as usize);
        let len = (data.len() - done).min(PAGE as usize - start);
        let (page, locked) = inode.lock_page(index).await;
        let mut state = page.state.lock();
        state.bytes[start..start + len].copy_from_slice(&data[done..done + len]);
        state.is_up_to_date |= len == PAGE as usize;
        done += len;
        if !state.is_up_to_date {
            return (done, Some(locked));
        }
    }
    (done, None)
}

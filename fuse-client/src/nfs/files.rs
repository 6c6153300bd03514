//! READ, WRITE and COMMIT. NFS 3 has no open, so a file is opened by its first read or write and closed when idle.

use super::context::NfsContext;
use crate::vfs::{Request, Vfs};
use fusefs_mount_host::point::IO_BYTES;
use fusefs_types::{FileKind, FsError, FsResult, Ino};
use nfs3_types::{nfs3::*, xdr_codec::Opaque};
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// A file without calls and without uncommitted bytes is closed after so long.
const IDLE: Duration = Duration::from_secs(5);

struct UsedFile {
    /// The handle of the vfs. Calls hold a clone while they run.
    fh: Arc<u64>,
    used: Instant,
}

/// The files that are open, by inode and flags.
pub(super) struct NfsFiles {
    open: Mutex<HashMap<(Ino, i32), UsedFile>>,
    /// When it changes, the client sends again what it has written and not committed.
    verifier: u64,
}

impl NfsFiles {
    pub(super) fn new(verifier: u64) -> NfsFiles {
        NfsFiles { open: Mutex::default(), verifier }
    }

    pub(super) fn verifier(&self) -> writeverf3 {
        writeverf3(self.verifier.to_be_bytes())
    }

    async fn open(&self, cx: &NfsContext<'_>, ino: Ino, flags: i32) -> FsResult<Arc<u64>> {
        if let Some(file) = self.open.lock().get_mut(&(ino, flags)) {
            file.used = Instant::now();
            return Ok(file.fh.clone());
        }
        if cx.attr(ino).await?.kind != FileKind::Regular {
            return Err(FsError::Invalid);
        }
        let own = cx.vfs.open(cx.rq, ino, flags).await?.fh;
        let new = || UsedFile { fh: Arc::new(own), used: Instant::now() };
        let fh = self.open.lock().entry((ino, flags)).or_insert_with(new).fh.clone();
        if *fh != own {
            cx.vfs.release(cx.rq, ino, own).await; // another call was faster
        }
        Ok(fh)
    }

    pub(super) async fn close_idle(&self, vfs: &Vfs) {
        let is_idle = |(ino, _): &(Ino, i32), file: &mut UsedFile| {
            Arc::strong_count(&file.fh) == 1 && file.used.elapsed() >= IDLE && vfs.data().dirty_attr(*ino).is_none()
        };
        let idle: Vec<_> = self.open.lock().extract_if(is_idle).collect();
        for ((ino, _), file) in idle {
            vfs.release(&Request::default(), ino, *file.fh).await;
        }
    }
}

pub(super) async fn read(cx: &NfsContext<'_>, files: &NfsFiles, args: READ3args) -> FsResult<READ3resok<'static>> {
    let (ino, wanted) = (cx.ino(&args.file)?, args.count.min(IO_BYTES));
    let fh = files.open(cx, ino, libc::O_RDONLY).await?;
    let bytes = cx.vfs.read(cx.rq, ino, *fh, args.offset, wanted).await?;
    let (count, attr) = (bytes.len() as u32, cx.attr(ino).await?);
    let eof = count < wanted || args.offset.saturating_add(count.into()) >= attr.size;
    Ok(READ3resok { file_attributes: cx.handles.after(Some(attr)), count, eof, data: Opaque::owned(bytes.into()) })
}

pub(super) async fn write(cx: &NfsContext<'_>, files: &NfsFiles, args: WRITE3args<'_>) -> FsResult<WRITE3resok> {
    let ino = cx.ino(&args.file)?;
    let fh = files.open(cx, ino, libc::O_WRONLY).await?;
    if !cx.vfs.is_privileged(cx.rq) {
        cx.rq.kill_privileges();
    }
    let (flags, committed) = match args.stable {
        stable_how::UNSTABLE => (0, stable_how::UNSTABLE),
        stable_how::DATA_SYNC | stable_how::FILE_SYNC => (libc::O_SYNC, stable_how::FILE_SYNC),
    };
    let before = cx.before(ino).await;
    let count = cx.vfs.write(cx.rq, ino, *fh, args.offset, args.data.into_owned().into(), flags).await?;
    let file_wcc = cx.handles.changed(before, cx.attr(ino).await.ok());
    Ok(WRITE3resok { file_wcc, count, committed, verf: files.verifier() })
}

pub(super) async fn commit(cx: &NfsContext<'_>, files: &NfsFiles, args: COMMIT3args) -> FsResult<COMMIT3resok> {
    let ino = cx.ino(&args.file)?;
    let before = cx.before(ino).await;
    cx.vfs.fsync(cx.rq, ino).await?;
    Ok(COMMIT3resok { file_wcc: cx.handles.changed(before, cx.attr(ino).await.ok()), verf: files.verifier() })
}

//! Reads that come while a write to the same place is under way: the kernel has its bytes, and the client has not. A
//! barrier holds the write back, as a truncation would.

use crate::cluster::{Client, Cluster};
use crate::kmount::{DEADLINE, Kept};
use crate::mounted::needs_fuse;
use crate::resume::{Process, until};
use bytes::Bytes;
use fusefs_fuse_client::fuse::kernel::Notification;
use fusefs_types::{FsResult, Ino};
use futures::poll;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::pin::pin;
use tokio::time::timeout;

/// Writes as a transport does it.
async fn write(client: &Client, (ino, fh): (Ino, u64), at: u64, data: &'static [u8], flags: i32) -> FsResult<u32> {
    let rq = client.rq();
    client.vfs.write_came(&rq, ino, at, data.len() as u64, flags);
    client.vfs.write(&rq, ino, fh, at, Bytes::from_static(data), flags).await
}

/// A failure must not wait for the barrier that the test itself holds.
async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(DEADLINE, work).await.expect("it waits for the write")
}

/// Checks: SEMANTICS following-a-file.
#[tokio::test]
async fn a_read_has_the_bytes_of_the_writes_that_came_before_it() {
    let cluster = Cluster::new();
    let a = cluster.client();
    for append in [0, libc::O_APPEND] {
        a.put("f", b"old;").await.unwrap();
        let (ino, reader) = a.open("f", libc::O_RDONLY).await.unwrap();
        let (_, writer) = a.open("f", libc::O_WRONLY | append).await.unwrap();
        let held = a.vfs.data().barrier(ino).await.unwrap();
        let mut writing = pin!(write(&a, (ino, writer), 4, b"new;", append));
        assert!(poll!(writing.as_mut()).is_pending());
        let mut reading = pin!(a.pread(ino, reader, 0, 4096));
        assert!(poll!(reading.as_mut()).is_pending(), "an answer without the new bytes would stay in the kernel");
        assert_eq!(soon(a.pread(ino, reader, 0, 4)).await.unwrap(), b"old;"[..], "nothing is written there");
        drop(held);
        let (written, read) = tokio::join!(writing, reading);
        assert_eq!(written, Ok(4));
        assert_eq!(read.unwrap(), b"old;new;"[..]);
        a.close(ino, writer).await.unwrap();
        a.close(ino, reader).await.unwrap();
    }
}

/// The kernel keeps nothing of what is read there. So a log can be read while its writer is stuck.
#[tokio::test]
async fn a_read_past_the_kernels_pages_waits_for_no_write() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.put("log", b"old;").await.unwrap();
    let (ino, writer) = a.open("log", libc::O_WRONLY | libc::O_APPEND).await.unwrap();
    let (_, reader) = a.open("log", libc::O_RDONLY).await.unwrap();
    let held = a.vfs.data().barrier(ino).await.unwrap();
    let mut writing = pin!(write(&a, (ino, writer), 4, b"new;", libc::O_APPEND));
    assert!(poll!(writing.as_mut()).is_pending());
    assert_eq!(soon(a.pread(ino, reader, 0, 4096)).await.unwrap(), b"old;"[..]);
    drop(held);
    assert_eq!(writing.await, Ok(4));
}

/// The first page of a file, mapped for reading: the kernel shows what it has, and asks for no attributes.
struct Mapped(usize);

impl Mapped {
    #[allow(unsafe_code)]
    fn new(file: &File) -> Mapped {
        // SAFETY: a new mapping at an address of the kernel's choice; the result is checked.
        let at =
            unsafe { libc::mmap(std::ptr::null_mut(), 4096, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        assert_ne!(at, libc::MAP_FAILED);
        Mapped(at as usize)
    }
    #[allow(unsafe_code)]
    fn byte(&self, at: usize) -> u8 {
        assert!(at < 4096);
        // SAFETY: mapped for 4096 bytes until it is dropped, and the file has a byte in this page.
        unsafe { (self.0 as *const u8).add(at).read_volatile() }
    }
}

impl Drop for Mapped {
    #[allow(unsafe_code)]
    fn drop(&mut self) {
        // SAFETY: mapped once, and not used any more.
        unsafe { libc::munmap(self.0 as *mut libc::c_void, 4096) };
    }
}

/// The kernel has the new bytes in its page, drops it, and reads it again before the write gets its reply.
/// Checks: SEMANTICS following-a-file.
#[test]
fn a_page_that_is_dropped_during_a_write_comes_back_with_its_bytes() {
    needs_fuse();
    for slots in [false, true] {
        let (cluster, dir) = (Cluster::new(), tempfile::tempdir().unwrap());
        let mut kept = Kept::mount(dir.path(), slots).unwrap();
        let process = Process::start(&cluster, &kept);
        std::fs::write(dir.path().join("f"), b"old;").unwrap();
        let file = File::options().read(true).write(true).open(dir.path().join("f")).unwrap();
        let (ino, page) = (Ino(file.metadata().unwrap().ino()), Mapped::new(&file));
        // A page that the kernel has read: it does not lock it while the write is under way.
        assert_eq!(page.byte(0), b'o');
        let barrier = process.runtime.block_on(process.client.vfs.data().barrier(ino)).unwrap();
        until("all else is answered", || process.serving.waiting() == 0);
        std::thread::scope(|s| {
            let _inside = process.runtime.enter();
            let held = barrier; // dropped also when this fails: the writer waits for it
            let writer = s.spawn(|| file.write_all_at(b"new;", 4));
            until("the write is under way", || process.serving.waiting() == 1);
            process.serving.notifier().send(&Notification::InvalInode { ino, offset: 0, len: 0 }).unwrap();
            let reader = s.spawn(|| page.byte(0));
            until("the page is asked for", || process.serving.waiting() == 2 || reader.is_finished());
            drop(held);
            writer.join().unwrap().unwrap();
            assert_eq!(reader.join().unwrap(), b'o');
        });
        let shown: Vec<u8> = (0..9).map(|at| page.byte(at)).collect();
        assert_eq!(shown, b"old;new;\0", "slots {slots}");
        drop((page, file));
        process.end(&mut kept);
    }
}

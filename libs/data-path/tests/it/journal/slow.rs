//! A disk that does not respond holds up the writes to it, and nothing else.

use super::{Disk, Life};
use bytes::Bytes;
use fusefs_data_path::{DataSettings, WriteContext};
use fusefs_types::Ino;
use std::{
    sync::mpsc,
    task::{Context, Poll, Waker},
    thread,
    time::Duration,
};

/// Only a failure takes this long.
const NEVER: Duration = Duration::from_secs(20);
const BYTES: Bytes = Bytes::from_static(b"on a slow disk");

/// Checks: SEMANTICS journal-disks.
#[test]
fn a_hung_disk_stops_neither_readers_nor_the_runtime() {
    let rt = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("runtime");
    let _in = rt.enter();
    let life = Life::begin(DataSettings::default(), 1, Disk::new(4, 128 << 10));
    (1..=8).for_each(|i| _ = life.metadata.create(Ino(i)));
    let (path, journal) = (life.path.clone(), life.path.journal().expect("journal").clone());
    assert_eq!(journal.system_call(), None);
    life.disk.stall(true);
    // The first reader of the kernel's requests meets the disk before the journal knows that it is slow.
    let (one, first) = (path.clone(), rt.handle().clone());
    let stuck = thread::spawn(move || {
        let _in = first.enter();
        one.try_write(Ino(1), 0, &BYTES, WriteContext::default())
    });
    while journal.system_call().is_none() {
        thread::yield_now();
    }
    let call = journal.system_call();
    // The second reader hands its writes over to the runtime.
    let (two, second, (tx, rx)) = (path.clone(), rt.handle().clone(), mpsc::channel());
    thread::spawn(move || {
        let _in = second.enter();
        for ino in 2..=5 {
            assert!(two.try_write(Ino(ino), 0, &BYTES, WriteContext::default()).is_none());
            let path = two.clone();
            let mut write = Box::pin(async move { path.write(Ino(ino), 0, BYTES, WriteContext::default()).await });
            assert_eq!(write.as_mut().poll(&mut Context::from_waker(Waker::noop())), Poll::Pending);
            tx.send(tokio::spawn(write)).expect("the test waits");
        }
    });
    let writes: Vec<_> = (2..=5).map(|_| rx.recv_timeout(NEVER).expect("a reader waits for the disk")).collect();
    // More of them wait than the runtime has threads, and it still takes turns.
    for _ in 0..50 {
        let (tx, rx) = mpsc::channel();
        tokio::spawn(async move { tx.send(()) });
        rx.recv_timeout(NEVER).expect("the runtime waits for the disk");
    }
    assert!(call.is_some() && journal.system_call() == call, "the watchdog can tell why");
    assert!(writes.iter().all(|w| !w.is_finished()), "nothing is acknowledged before it is in the journal");
    life.disk.stall(false);
    assert_eq!(stuck.join().expect("join"), Some(Ok(())));
    rt.block_on(async {
        for write in writes {
            write.await.expect("join").expect("write");
        }
        path.sync_all().await.expect("sync");
    });
    assert!((1..=5).all(|i| life.metadata.content(Ino(i), &life.bodies) == BYTES));
}

/// The first reader of the kernel's requests waits for the disk with the file's queue locked. Queries about the file
/// must not cost the second one.
/// Checks: SEMANTICS journal-disks.
#[test]
fn a_file_whose_write_hangs_holds_up_no_reader() {
    let rt = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("runtime");
    let _in = rt.enter();
    let life = Life::begin(DataSettings::default(), 1, Disk::new(4, 128 << 10));
    life.metadata.create(Ino(1));
    let (path, journal) = (life.path.clone(), life.path.journal().expect("journal").clone());
    assert_eq!(path.try_write(Ino(1), 0, &BYTES, WriteContext::default()), Some(Ok(())));
    life.disk.stall(true);
    let (one, first) = (path.clone(), rt.handle().clone());
    let stuck = thread::spawn(move || {
        let _in = first.enter();
        one.try_write(Ino(1), 0, &BYTES, WriteContext::default())
    });
    while journal.system_call().is_none() {
        thread::yield_now();
    }
    let (two, second, (tx, rx)) = (path.clone(), rt.handle().clone(), mpsc::channel());
    thread::spawn(move || {
        let _in = second.enter();
        let size = two.dirty_attr(Ino(1)).map(|d| d.size);
        let bytes = two.try_read(Ino(1), 0, BYTES.len());
        tx.send((size, bytes, None)).expect("the test waits");
        assert!(two.try_write(Ino(1), 0, &BYTES, WriteContext::default()).is_none(), "the runtime has to do it");
        let mut sync = Box::pin(async move { two.fsync(Ino(1)).await });
        assert!(sync.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        tx.send((None, None, Some(tokio::spawn(sync)))).expect("the test waits");
    });
    let (size, bytes, _) = rx.recv_timeout(NEVER).expect("a question waits for the disk");
    assert_eq!((size, bytes), (Some(BYTES.len() as u64), Some(BYTES)));
    let (.., sync) = rx.recv_timeout(NEVER).expect("a write or fsync holds up a reader");
    life.disk.stall(false);
    assert_eq!(stuck.join().expect("join"), Some(Ok(())));
    rt.block_on(async { sync.expect("a task").await.expect("join").expect("fsync") });
    assert_eq!(life.metadata.content(Ino(1), &life.bodies), BYTES);
}

//! Appends in the journal: each is in the file exactly once, whatever dies and whoever else appends.

use super::{Disk, Life, Torn};
use crate::rig::{append, body};
use fusefs_data_path::{DataSettings, FileMetadata, WriteContext, testing::OtherClient};
use fusefs_types::{
    Ino,
    ids::OpId,
    ops::{Append, Piece},
};

const F: Ino = Ino(100);

fn begin() -> Life {
    let life = Life::begin(DataSettings::default(), 1, Disk::new(5, 128 << 10));
    life.metadata.create(F);
    life
}

fn op(number: u64) -> OpId {
    OpId { number, ..OpId::default() }
}

/// Appends in the kernel's request `unique`, to a file that ends where the cluster and the client say.
async fn request(life: &Life, unique: u64, data: Vec<u8>, resent: bool) -> bool {
    let attr = life.metadata.attr(F).expect("attr");
    let at = attr.size.max(life.path.dirty_attr(F).map_or(0, |d| d.size));
    let cx = WriteContext { unique, resent, trunc_seq: attr.trunc_seq, change: attr.change, ..WriteContext::default() };
    append(&life.path, F, at, data, cx, op(unique)).await.expect("append")
}

async fn another_client(life: &Life, data: Vec<u8>) {
    let other = OtherClient::new(life.metadata.clone(), 1);
    let (len, pieces) = (data.len() as u64, vec![Piece::Inline { offset: 0, bytes: data.into() }]);
    other.append(op(2), Append::new(F, pieces, len)).await.expect("another client");
}

/// Dies in an fsync, when the partition has executed the commit and the journal does not say so.
async fn die_unanswered(life: &Life) {
    life.disk.kill_at(2, Torn::Nothing); // 1 = intent, 2 = done
    let disk = life.disk.clone();
    tokio::select! { biased; () = disk.died.notified() => {}, r = life.path.fsync(F) => panic!("{r:?}") }
}

/// Checks: PROTOCOL 38; SEMANTICS appends.
#[tokio::test(start_paused = true)]
async fn an_executed_append_is_not_executed_again() {
    for len in [500, 50_000] {
        for reboot in [false, true] {
            let mut life = begin();
            // A record has at most 31 KiB here: longer appends wait for the partition.
            let parts: Vec<Vec<u8>> = body(len, 1).chunks(25_000).map(Into::into).collect();
            for (part, n) in parts.into_iter().zip(1..) {
                assert!(!request(&life, 10 * n, part, false).await);
            }
            die_unanswered(&life).await;
            assert!(life.metadata.content(F, &life.bodies) == body(len, 1), "executed");
            if !reboot {
                another_client(&life, body(70, 2)).await;
                life.restart().expect("restart");
                assert_eq!(life.path.replayed().intents, 1);
            } else {
                assert_eq!(life.reboot(life.disk.image()).await, []);
                another_client(&life, body(70, 2)).await;
            }
            life.path.sync_all().await.expect("sync");
            let want = [body(len, 1), body(70, 2)].concat();
            assert!(life.metadata.content(F, &life.bodies) == want, "{len} bytes, reboot {reboot}");
            assert!(life.path.read(F, 0, 1 << 20).await.expect("read") == want);
        }
    }
}

/// The journal says where the end of the file was when the bytes were appended; others have appended since.
/// Checks: SEMANTICS appends.
#[tokio::test(start_paused = true)]
async fn replayed_appends_go_to_the_end_that_the_file_has_now() {
    let mut life = begin();
    request(&life, 10, body(500, 1), false).await;
    request(&life, 20, body(500, 2), false).await;
    life.disk.kill();
    another_client(&life, body(70, 3)).await;
    life.restart().expect("restart");
    assert_eq!(life.path.replayed().writes, 2);
    request(&life, 30, body(500, 4), false).await;
    life.path.sync_all().await.expect("sync");
    let want = [body(70, 3), body(500, 1), body(500, 2), body(500, 4)].concat();
    assert_eq!(life.metadata.content(F, &life.bodies), want);
    assert_eq!(life.path.read(F, 0, 1 << 20).await.expect("read"), want);
}

/// What the kernel sends again is in the journal, or it is not, and the partition may know it.
/// Checks: SEMANTICS appends.
#[tokio::test(start_paused = true)]
async fn a_repeated_append_happens_once() {
    let mut life = begin();
    request(&life, 10, body(500, 1), false).await;
    life.path.append(F, body(30, 2).into(), op(20)).await.expect("one that waited");
    life.kill();
    another_client(&life, body(70, 3)).await;
    assert!(!request(&life, 10, body(500, 1), true).await, "the journal has it");
    assert!(request(&life, 20, body(30, 2), true).await, "the partition has it");
    assert!(request(&life, 30, body(40, 4), true).await, "neither: this is the first time");
    let want = [body(500, 1), body(30, 2), body(70, 3), body(40, 4)].concat();
    assert_eq!(life.metadata.content(F, &life.bodies), want);
}

/// The reply follows the commit, when the journal may have no record of it any more: the partition must know the
/// request.
/// Checks: SEMANTICS appends.
#[tokio::test(start_paused = true)]
async fn a_synced_append_that_is_repeated_happens_once() {
    let mut life = begin();
    request(&life, 10, body(500, 1), false).await;
    let cx = WriteContext { unique: 20, sync: true, ..WriteContext::default() };
    assert!(append(&life.path, F, 500, body(30, 2), cx, op(20)).await.expect("append"), "it waits");
    assert_eq!(life.metadata.content(F, &life.bodies), [body(500, 1), body(30, 2)].concat(), "committed");
    life.kill();
    let cx = WriteContext { resent: true, ..cx };
    assert!(append(&life.path, F, 530, body(30, 2), cx, op(20)).await.expect("append"));
    assert_eq!(life.metadata.content(F, &life.bodies), [body(500, 1), body(30, 2)].concat());
}

/// The client is killed when the file was truncated and the journal does not say so. The kernel gets the truncation's
/// reply from the next client process; what was appended before must not come back.
/// Checks: SEMANTICS appends.
#[tokio::test(start_paused = true)]
async fn appends_before_a_truncation_do_not_come_back() {
    let mut life = begin();
    request(&life, 10, body(500, 1), false).await;
    life.path.fsync(F).await.expect("fsync");
    request(&life, 20, body(500, 2), false).await;
    let barrier = life.path.truncate_barrier(F, 0).await.expect("barrier");
    life.metadata.set_size(F, 0).expect("truncate");
    life.disk.kill();
    drop(barrier);
    life.restart().expect("restart");
    assert_eq!(life.path.replayed().writes, 1);
    life.path.sync_all().await.expect("sync");
    assert_eq!(life.metadata.attr(F).expect("attr").size, 0);
    request(&life, 30, body(5, 3), false).await;
    life.path.sync_all().await.expect("sync");
    assert_eq!(life.metadata.content(F, &life.bodies), body(5, 3));
}

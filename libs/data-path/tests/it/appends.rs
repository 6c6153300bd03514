//! O_APPEND writes that are acknowledged before the partition gives them their offset.

use crate::rig::{F, Rig, append, body, fresh_op};
use fusefs_data_path::{
    AppendPart, DataSettings, FileMetadata, WriteContext,
    testing::{MetadataFaults, OtherClient},
};
use fusefs_types::{
    FsError, Time,
    ops::{CommitFile, Piece},
};
use std::time::Duration;

async fn later(seconds: u64) {
    tokio::time::advance(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn appends_cost_no_request_until_they_are_committed() {
    let r = Rig::new(DataSettings::default());
    let mut want = Vec::new();
    for i in 0..150u8 {
        assert!(!r.append(body(100, i)).await);
        want.extend(body(100, i));
        assert_eq!(r.path.read(F, 0, 1 << 20).await.expect("read"), want);
    }
    assert_eq!((r.metadata.count("commit"), r.metadata.count("append")), (0, 0));
    assert_eq!(r.path.dirty_attr(F).map(|d| (d.size, d.appends)), Some((15_000, true)));
    r.path.fsync(F).await.expect("fsync");
    assert_eq!((r.metadata.count("commit"), r.metadata.count("append")), (1, 0));
    assert_eq!(r.committed(), want);
}

/// Appends, writes that overwrite, and writes that leave a gap: in order, whatever of it goes into objects.
#[tokio::test(start_paused = true)]
async fn appends_and_other_writes_of_one_client_keep_their_order() {
    let r = Rig::new(DataSettings::default());
    let mut want = Vec::new();
    for i in 0..30u8 {
        r.append(body(9_000, i)).await;
        want.extend(body(9_000, i));
        let at = want.len() - 4_000;
        r.write(at as u64, body(5_000 + 100 * usize::from(i), i ^ 7)).await.expect("write");
        want.truncate(at);
        want.extend(body(5_000 + 100 * usize::from(i), i ^ 7));
    }
    assert!(r.path.read(F, 0, 1 << 20).await.expect("read") == want);
    r.path.fsync(F).await.expect("fsync");
    assert!(r.committed() == want);
}

/// What others append in between comes first: nothing is overwritten, and the client reads what is there.
/// Checks: PROTOCOL 38; SEMANTICS appends.
#[tokio::test(start_paused = true)]
async fn appends_move_behind_what_others_have_appended() {
    for len in [100, 40_000] {
        let r = Rig::new(DataSettings::default());
        r.write(0, body(50, 0)).await.expect("write");
        r.path.fsync(F).await.expect("fsync");
        assert_eq!(r.path.read(F, 0, 100).await.expect("read").len(), 50, "the extents are known");
        assert!(!r.append(body(len, 1)).await);
        r.cold().append(F, body(70, 2).into(), fresh_op()).await.expect("another client");
        r.path.fsync(F).await.expect("fsync");
        let mut want = [body(50, 0), body(70, 2), body(len, 1)].concat();
        assert!(r.committed() == want);
        assert!(r.path.read(F, 0, 1 << 20).await.expect("read") == want);
        // For a while each append waits for its offset; longer when there is a sign of others again.
        for wait in [10, 20, 40] {
            for (later_by, waits) in [(0, true), (wait - 1, true), (2, false)] {
                later(later_by).await;
                assert_eq!(r.append(body(len, 3)).await, waits, "{wait} s, then {later_by} s later");
                want.extend(body(len, 3));
            }
            r.cold().append(F, body(70, 4).into(), fresh_op()).await.expect("another client");
            r.path.fsync(F).await.expect("fsync");
            let at = want.len() - len;
            want = [&want[..at], &body(70, 4), &want[at..]].concat();
            assert!(r.committed() == want);
        }
    }
}

async fn append_part(r: &Rig, seed: u8, part: AppendPart) {
    let (data, cx) = (body(100, seed).into(), WriteContext { append: true, ..r.cx() });
    let end = || r.committed().len() as u64;
    assert!(r.path.queue_append_part(F, end, &data, cx, part).await.expect("append"), "it is queued");
}

#[tokio::test(start_paused = true)]
async fn no_commit_parts_an_append_that_the_kernel_has_split() {
    let (r, mut want) = (Rig::new(DataSettings::default()), Vec::new());
    // In the second round the other client is known.
    for _ in 0..2 {
        append_part(&r, 1, AppendPart::First(7)).await;
        let rest = async {
            tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(100)).await;
            r.cold().append(F, body(70, 2).into(), fresh_op()).await.expect("another client");
            r.path.write_ended(F, Some(8));
            append_part(&r, 3, AppendPart::Rest).await;
        };
        tokio::join!(r.path.flush(F), rest).0.expect("flush");
        want.extend([body(70, 2), body(100, 1), body(100, 3)].concat());
        assert!(r.committed() == want);
    }
    for is_ended in [false, true] {
        let start = tokio::time::Instant::now();
        append_part(&r, 4, AppendPart::First(7)).await;
        if is_ended {
            r.path.write_ended(F, Some(7));
        }
        r.path.flush(F).await.expect("flush");
        want.extend(body(100, 4));
        assert!(r.committed() == want && (start.elapsed().as_millis() < 250) == is_ended);
    }
}

/// The client has learned that the file grew, and its extents are from before that: their end must not read as zeroes.
/// Checks: SEMANTICS following-a-file.
#[tokio::test(start_paused = true)]
async fn what_others_appended_before_is_not_read_as_zeroes() {
    let r = Rig::new(DataSettings::default());
    r.write(0, body(50, 0)).await.expect("write");
    r.path.fsync(F).await.expect("fsync");
    assert_eq!(r.path.read(F, 0, 100).await.expect("read").len(), 50, "the extents are known");
    r.cold().append(F, body(70, 2).into(), fresh_op()).await.expect("another client");
    r.append(body(10, 1)).await; // behind 120 bytes
    let want = [body(50, 0), body(70, 2), body(10, 1)].concat();
    assert_eq!(r.path.read(F, 0, 1000).await.expect("read"), want);
    assert_eq!(r.metadata.count("commit"), 1, "still not committed");
}

/// Checks: SEMANTICS appends.
#[tokio::test(start_paused = true)]
async fn records_of_two_clients_are_whole_and_in_order() {
    const LEN: usize = 100;
    let r = Rig::seeded(DataSettings { dirty_age: Duration::from_millis(200), ..DataSettings::default() }, 3);
    let latency_max = Duration::from_millis(10);
    r.metadata.faults(MetadataFaults { refused: 100, lost_replies: 100, latency_max, ..MetadataFaults::default() });
    let write = async |path: std::sync::Arc<fusefs_data_path::DataPath>, who: u8| {
        let mut waited = 0;
        for i in 0..400u16 {
            let record = [&[who, i as u8, (i >> 8) as u8][..], &[who; LEN - 3]].concat();
            let at = path.dirty_attr(F).map_or(0, |d| d.size); // what a client knows of others is old
            waited +=
                u32::from(append(&path, F, at, record, WriteContext::default(), fresh_op()).await.expect("append"));
            tokio::time::advance(Duration::from_millis(30 * u64::from(i % 7))).await;
        }
        path.fsync(F).await.expect("fsync");
        waited
    };
    let waited = tokio::join!(write(r.path.clone(), 1), write(r.cold(), 2));
    assert!(waited.0 > 0 && waited.0 < 400, "{waited:?}");
    let all = r.committed();
    assert_eq!(all.len(), 2 * 400 * LEN);
    for who in [1, 2] {
        let mine = all.chunks(LEN).filter(|record| record[0] == who);
        let numbers = mine.map(|record| {
            assert!(record[3..].iter().all(|b| *b == who), "a record is torn");
            u16::from(record[1]) | u16::from(record[2]) << 8
        });
        assert!(numbers.eq(0..400), "client {who}");
    }
}

/// An append that waits for the partition makes the others wait for nothing, and is no sign of another client.
#[tokio::test(start_paused = true)]
async fn a_large_append_and_small_ones_of_one_client_do_not_overlap() {
    let r = Rig::new(DataSettings::default());
    r.metadata.faults(MetadataFaults { latency_max: Duration::from_millis(100), ..MetadataFaults::default() });
    let (large, small) = (body(9 << 20, 1), body(100, 2));
    let (waits, at_once) = tokio::join!(r.append(large.clone()), r.append(small.clone()));
    assert!(waits && !at_once);
    let want = [large, small.clone()].concat();
    assert!(r.path.read(F, 0, 10 << 20).await.expect("read") == want, "in its place before it is committed");
    r.path.fsync(F).await.expect("fsync");
    assert!(r.committed() == want);
    assert!(!r.append(small).await);
}

#[tokio::test(start_paused = true)]
async fn truncation_takes_what_was_appended_before_it() {
    let r = Rig::new(DataSettings::default());
    r.append(body(900, 1)).await;
    r.truncate(0).await.expect("truncate");
    assert_eq!((r.metadata.count("commit"), r.path.dirty_bytes()), (0, 0), "dropped, not committed");
    r.append(body(900, 2)).await;
    r.truncate(500).await.expect("truncate");
    r.append(body(30, 3)).await;
    r.path.fsync(F).await.expect("fsync");
    assert_eq!(r.committed(), [&body(900, 2)[..500], &body(30, 3)].concat());
    // Others empty the file while an append waits for its commit: that comes after it.
    r.append(body(20, 4)).await;
    r.metadata.set_size(F, 0).expect("another client");
    r.path.fsync(F).await.expect("fsync");
    assert_eq!(r.committed(), body(20, 4));
    assert_eq!(r.path.read(F, 0, 1000).await.expect("read"), body(20, 4));
}

#[tokio::test(start_paused = true)]
async fn a_time_that_was_set_after_an_append_stays() {
    let r = Rig::new(DataSettings::default());
    r.append(body(900, 1)).await;
    let written = r.path.dirty_attr(F).and_then(|d| d.mtime);
    r.path.fsync(F).await.expect("fsync");
    assert_eq!(r.metadata.attr(F).map(|a| a.mtime), written, "when the application wrote");
    r.append(body(900, 2)).await;
    r.path.set_explicit_mtime(F).await;
    r.metadata.set_mtime(F, Time(5)).expect("utimens");
    r.path.fsync(F).await.expect("fsync");
    assert_eq!(r.metadata.attr(F).map(|a| a.mtime), Some(Time(5)));
}

/// The partition refuses a commit for good: the appended bytes stay, and go to the end that the file has later.
#[tokio::test(start_paused = true)]
async fn appends_wait_until_the_partition_takes_them() {
    let r = Rig::new(DataSettings::default());
    r.metadata.faults(MetadataFaults { always: Some(FsError::Quota), ..MetadataFaults::default() });
    r.append(body(30_000, 1)).await;
    r.append(body(30, 2)).await;
    assert_eq!(r.path.fsync(F).await, Err(FsError::Quota));
    r.metadata.faults(MetadataFaults::default());
    let other = OtherClient::new(r.metadata.clone(), 1);
    let piece = Piece::Inline { offset: 0, bytes: body(40, 3).into() };
    let file =
        CommitFile { ino: F, trunc_seq: 0, pieces: vec![piece], mtime: None, grow_to: 40, kill_priv: false, set: None };
    other.commit(other.begin_commit(), file).await.expect("another client");
    r.path.fsync(F).await.expect("fsync");
    let want = [body(40, 3), body(30_000, 1), body(30, 2)].concat();
    assert!(r.committed() == want && r.path.read(F, 0, 1 << 20).await.expect("read") == want);
}

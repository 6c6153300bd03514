//! Small writes: whatever their pattern, a file costs a bounded number of records per byte.

use crate::snapshot::round_trip;
use crate::util::*;
use fusefs_types::{Extent, Ino, ops::*};
use proptest::prelude::*;

const CHUNK: u64 = 16 << 10;
/// Extents of a chunk: those that wait to be joined, and one more.
const PER_CHUNK: usize = 9;

fn extents(r: &Rig, ino: Ino) -> Vec<Extent> {
    match r.read(Read::Extents { ino, offset: 0, len: u64::MAX, data: false }) {
        Ok(ReadReply::Extents { extents, end: u64::MAX, .. }) => extents,
        other => panic!("{other:?}"),
    }
}

fn assert_few(r: &Rig, ino: Ino) {
    let all = extents(r, ino);
    for chunk in all.chunk_by(|a, b| a.offset / CHUNK == b.offset / CHUNK) {
        assert!(chunk.len() <= PER_CHUNK, "{} extents in the chunk of {}", chunk.len(), chunk[0].offset);
    }
    assert!(r.blobs.len() <= all.len(), "{} puts for {} extents", r.blobs.len(), all.len());
}

/// What an application does to one file.
#[derive(Clone, Debug)]
enum Step {
    Append(u16),
    Write(u32, u16),
    Hole(u32, u16),
    Truncate(u32),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let at = 0..50_000u32;
    let len = prop_oneof![8 => 1..300u16, 1 => 1..16_385u16];
    prop_oneof![
        30 => len.clone().prop_map(Step::Append),
        30 => (at.clone(), len.clone()).prop_map(|(at, len)| Step::Write(at, len)),
        // Neighbours, so that runs of adjacent and of nearly adjacent extents arise.
        30 => (0..400u32, 1..60u16).prop_map(|(at, len)| Step::Write(16_000 + at * 2, len)),
        4 => (at.clone(), len).prop_map(|(at, len)| Step::Hole(at, len)),
        1 => at.prop_map(Step::Truncate),
        1 => Just(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases.min(2_000) / 4, ..Default::default() })]
    /// Bytes, size and links of counters stay right, and no chunk has more than a few extents.
    /// Checks: SEMANTICS file-sizes.
    #[test]
    fn a_file_of_small_writes_is_a_byte_vector_with_few_extents(steps in prop::collection::vec(step(), 1..250)) {
        let mut r = Rig::new();
        let f = r.file(ROOT, "f");
        let mut want: Vec<u8> = Vec::new();
        for (i, step) in steps.into_iter().enumerate() {
            let byte = i as u8 | 1;
            let seq = r.attr(f).trunc_seq;
            match step {
                Step::Append(len) => {
                    let bytes = vec![byte; usize::from(len)];
                    r.write(Write::Append(Append::new(f, vec![inline(0, &bytes)], len.into()))).unwrap();
                    want.extend(bytes);
                }
                Step::Write(at, len) => {
                    let (at, len) = (at as usize, usize::from(len));
                    r.commit(f, seq, vec![inline(at as u64, &vec![byte; len])]).unwrap();
                    want.resize(want.len().max(at + len), 0);
                    want[at..at + len].fill(byte);
                }
                Step::Hole(at, len) => {
                    r.commit(f, seq, vec![Piece::Hole { offset: at.into(), len: len.into() }]).unwrap();
                    let end = want.len();
                    want[(at as usize).min(end)..(at as usize + usize::from(len)).min(end)].fill(0);
                }
                Step::Truncate(size) => {
                    r.truncate(f, size.into()).unwrap();
                    want.resize(size as usize, 0);
                }
                Step::Restart => r.p = round_trip(&r.p),
            }
            assert_few(&r, f);
        }
        prop_assert!(r.content(f) == want);
        r.clean();
        r.truncate(f, 0).unwrap();
        prop_assert_eq!((r.blobs.len(), r.p.usage().inline_bytes, r.p.usage().bytes), (0, 0, 0));
    }
}

/// A log that is written line by line.
/// Checks: SEMANTICS file-sizes.
#[test]
fn appended_records_cost_one_extent_per_chunk() {
    const RECORDS: u64 = 20_000;
    let mut r = Rig::new();
    let f = r.file(ROOT, "log");
    let (mut copied, mut most) = (0, 0);
    for i in 0..RECORDS {
        let pieces = vec![inline(0, &[i as u8; 100])];
        r.write(Write::Append(Append::new(f, pieces, 100))).unwrap();
        let put: usize =
            r.last.as_ref().unwrap().blobs.iter().map(|b| r.blobs.get(&b.key).map_or(0, |b| b.len())).sum();
        (copied, most) = (copied + put as u64, most.max(put));
    }
    let chunks = RECORDS * 100 / CHUNK;
    let got = extents(&r, f).len() as u64;
    assert!((chunks..=chunks + PER_CHUNK as u64).contains(&got), "{got} extents for {chunks} chunks");
    assert!(most <= 2 * CHUNK as usize, "{most} bytes in one command");
    assert!(copied <= 16 * RECORDS * 100, "{copied} bytes written for {}", RECORDS * 100);
    assert!(r.content(f).chunks(100).zip(0u64..).all(|(record, i)| record == [i as u8; 100]));
    r.clean();
}

//! Feeds each parser mutations of sound input, for `FUSEFS_FUZZ_SECONDS`. Checksums are made to fit, so that the code
//! behind them runs.

use super::{
    block::{BlockCodec, RAW},
    coder::ObjectCoder,
    data::DataCoder,
    data_format::DataFormat,
    metadata::MetadataCoder,
    tests::{KEY, object},
    zstd::Zstd,
    *,
};
use crate::{
    ObjectStore, PutMode,
    layout::{FRAME, STRIDE},
    object::{MemoryStore, retry::mix},
    sums::crc,
};
use tokio::time::Instant;

struct Mutator(u64);

impl Mutator {
    fn below(&mut self, end: usize) -> usize {
        self.0 = mix(self.0.wrapping_add(1));
        self.0 as usize % end.max(1)
    }

    fn mutate(&mut self, sound: &[u8]) -> Vec<u8> {
        let mut bytes = sound.to_vec();
        for _ in 0..self.below(4) {
            let reach = [16, 80, bytes.len()][self.below(3)].min(bytes.len());
            let (at, byte) = (self.below(reach), [0, 1, 255, self.below(256) as u8][self.below(4)]);
            match self.below(8) {
                0 => bytes.truncate(at),
                1 => bytes.insert(at, byte),
                n => bytes.iter_mut().skip(at).take(n * n / 6 + 1).for_each(|old| *old = byte),
            }
        }
        bytes
    }
}

/// `case` says whether its input was accepted.
async fn fuzz(mut case: impl AsyncFnMut(&mut Mutator) -> bool) {
    let seconds = std::env::var("FUSEFS_FUZZ_SECONDS").map_or(0, |text| text.parse().unwrap());
    let (begun, mut random, mut counts) = (Instant::now(), Mutator(seconds), [0_u64; 2]);
    while counts[0] + counts[1] < 1000 || begun.elapsed().as_secs() < seconds {
        counts[usize::from(case(&mut random).await)] += 1;
    }
    println!("{} refused, {} accepted", counts[0], counts[1]);
    assert!(!counts.contains(&0));
}

fn summed(bytes: &[u8]) -> Vec<u8> {
    [bytes, &crc(bytes).to_le_bytes()].concat()
}

#[tokio::test]
async fn key_files_and_keyrings() {
    let text = format!("{}=\n", "A".repeat(43)).into_bytes();
    let master = MasterKey::parse(&text, "").unwrap();
    let sound = Keyring::wrap(&KEY, &master, true, 1).unwrap().encode();
    fuzz(async |random| {
        let (given, bytes) =
            (MasterKey::parse(&random.mutate(&text), ""), summed(&random.mutate(&sound[..sound.len() - 4])));
        let opened = Keyring::decode(&bytes).and_then(|ring| ring.open(given.as_ref().unwrap_or(&master)));
        opened.inspect(|key| assert!(*key == KEY && bytes == sound)).is_ok()
    })
    .await;
}

#[tokio::test]
async fn objects_of_file_data() {
    let (store, plain, format) = (MemoryStore::new(), object(300), DataFormat { key: None, is_compressed: true });
    let [header, frame] = ["header", "frame"].map(|label| BlockCodec::new(None, label, "a").unwrap());
    let packed = Zstd::default().compress(&plain[64..]).unwrap();
    fuzz(async |random| {
        let block = frame.encode(0, &random.mutate(&packed), [0, 0, 200, RAW][random.below(4)]).unwrap();
        let table = [&(block.len() as u32).to_le_bytes()[..], &[0; 252]].concat();
        let head = [summed(&random.mutate(&plain[..60])), random.mutate(&table)].concat();
        let mut stored = [&b"FUSEFSO2"[..], &header.encode(0, &head, RAW).unwrap(), &block].concat();
        stored.resize(stored.len().next_multiple_of(SIZE_MODULUS as usize), 0);
        store.put("a", stored.into(), PutMode::Any).await.unwrap();
        let start = random.below(200) as u64;
        let range = [None, Some(start..start + random.below(2 * FRAME as usize) as u64)][random.below(2)].clone();
        let read = DataCoder::new(format.clone()).read(&*store, "a", range).await;
        read.inspect(|bytes| assert!(bytes.len() as u64 <= 64 + STRIDE)).is_ok()
    })
    .await;
}

#[tokio::test]
async fn envelopes() {
    let (store, packed) = (MemoryStore::new(), Zstd::default().compress(&object(3000)).unwrap());
    let coder = MetadataCoder { key: Some(KEY), fingerprint: Fingerprint::default(), is_compressed: true };
    let codec = BlockCodec::new(Some(&KEY), "metadata", "a").unwrap();
    fuzz(async |random| {
        let block = codec.encode(0, &random.mutate(&packed), [0, 0, 250, RAW][random.below(4)]).unwrap();
        let sound = [&b"FFCT\x80\0\0\0\0\0\0\0\0"[..], &block].concat();
        let stored = random.mutate(&sound);
        store.put("a", summed(&stored).into(), PutMode::Any).await.unwrap();
        coder.read(&*store, "a", None).await.inspect(|bytes| assert!(stored == sound && bytes.len() <= 4 << 20)).is_ok()
    })
    .await;
}

use super::{block::BlockCodec, zstd::Zstd, *};
use crate::{
    ObjectStore, PutMode, StoreError,
    layout::{self, FRAME, STRIDE},
    object::{Kept, MemoryStore, clip, retry::mix},
};
use bytes::Bytes;
use fusefs_types::{Incarnation, Ino, ObjectId, SessionId, StoreId, VolumeId, cluster::*};
use parking_lot::Mutex;
use std::{collections::BTreeSet, ops::Range, process::Command, sync::Arc};

pub const KEY: SecretKey = SecretKey([7; 32]);
/// Encrypted, compressed.
const CODINGS: [(bool, bool); 3] = [(true, false), (false, true), (true, true)];
const IMAGE: &str = "fusefs-meta/images/1/2/3.0";

fn record((is_encrypted, is_compressed): (bool, bool)) -> StoreRecord {
    let (name, endpoint, region, bucket, prefix, path_style, credential, probe) = Default::default();
    let (id, kind) = (StoreId(1), StoreKind::Memory);
    StoreRecord { id, name, kind, endpoint, region, bucket, prefix, path_style, credential, probe }
        .with_coding(&StoreCoding::given(is_compressed.then_some(ZSTD), is_encrypted.then_some("key")).unwrap())
}

fn with(key: CodingKey) -> StoreCredentials {
    StoreCredentials { coding: Some(key), ..StoreCredentials::default() }
}

/// Notes the size of each response.
struct Observed(Arc<MemoryStore>, Mutex<Vec<u64>>);

#[async_trait::async_trait]
impl ObjectStore for Observed {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.0.put(key, body, mode).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        tokio::task::yield_now().await;
        self.0.get(key, range).await.inspect(|body| self.1.lock().push(body.len() as u64))
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.0.delete_each(keys).await
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.0.list(prefix, after, limit).await
    }
}

fn data_store(coding: (bool, bool)) -> (Arc<Observed>, Arc<dyn ObjectStore>) {
    let raw = Arc::new(Observed(MemoryStore::new(), Mutex::default()));
    (raw.clone(), coded_data(raw, &record(coding), &with(CodingKey::Store(KEY))).unwrap())
}

/// Frames 2 to 8 of every 20 do not compress.
pub fn object(len: u64) -> Bytes {
    let byte = |at: u64| if (2..9).contains(&(at / FRAME % 20)) { mix(at) as u8 } else { mix(at / 9) as u8 };
    let id = ObjectId { session: SessionId(1), incarnation: Incarnation(1), counter: 1 };
    layout::encode(&id, Ino(2), len, [&Vec::from_iter((0..len).map(byte))[..]].into_iter())
}

/// Returns what is stored.
async fn put(raw: &dyn ObjectStore, coded: &dyn ObjectStore, key: &str, plain: &Bytes) -> Bytes {
    coded.put(key, plain.clone(), PutMode::Any).await.unwrap();
    raw.get(key, None).await.unwrap()
}

async fn listed(store: &dyn ObjectStore, key: &str) -> u64 {
    store.list(key, None, 1).await.unwrap()[0].1
}

#[tokio::test]
async fn every_range_is_that_of_the_plain_object() {
    for (coding, len) in CODINGS.into_iter().flat_map(|c| [1, FRAME, 3 * FRAME + 1, 64 * FRAME].map(|len| (c, len))) {
        let ((raw, coded), plain) = (data_store(coding), object(len));
        let (stored, end) = (put(&raw, &coded, "a", &plain).await, plain.len() as u64);
        assert!(coded.get("a", None).await.unwrap() == plain && listed(&coded, "a").await >= end);
        assert!(len < 64 * FRAME || (stored.len() as u64) < if coding.1 { end / 4 * 3 } else { end + end / 1000 });
        let random = (0..40).map(|n| mix(n) % end).map(|start| start..start + mix(start) % (3 * STRIDE));
        let frames = [0..1, 2..5, 63..64, 60..70, 70..71].map(|frames| layout::byte_range(&frames));
        for range in random.chain(frames).chain([0..1, 0..u64::MAX, end - 1..end, end..end + 1, 99..99]) {
            let want = clip(&Some(range.clone()), end);
            let want = &plain[want.start as usize..want.end as usize];
            assert!(coded.get("a", Some(range.clone())).await.unwrap() == want, "{coding:?} {len} {range:?}");
            let parts = coded.get_parts("a", range, STRIDE as usize).await.unwrap();
            assert!(parts.parts().iter().eq(want.chunks(STRIDE as usize)));
        }
        assert!(coded.put("b", plain.slice(..plain.len() - 1), PutMode::Any).await.is_err());
    }
}

#[tokio::test]
async fn a_frame_costs_one_request_and_readers_share_that_for_the_lengths() {
    for (coding, frames, requests) in
        [((true, false), [30, 40], 2), ((true, true), [30, 40], 3), ((true, true), [0, 40], 2)]
    {
        let (raw, coded) = data_store(coding);
        coded.put("a", object(64 * FRAME), PutMode::Any).await.unwrap();
        let reads = frames.map(|n| coded.get_parts("a", layout::byte_range(&(n..n + 1)), STRIDE as usize));
        futures::future::try_join_all(reads).await.unwrap();
        let sizes = raw.1.lock();
        assert!(sizes.len() == requests && sizes.iter().all(|size| *size < STRIDE + 400), "{sizes:?}");
    }
}

#[tokio::test]
async fn flipped_cut_swapped_and_plain_objects_are_damaged() {
    for coding in CODINGS {
        let ((raw, coded), plain) = (data_store(coding), object(5 * FRAME));
        let (stored, other) = (put(&raw, &coded, "a", &plain).await, put(&raw, &coded, "b", &plain).await);
        let format = data_format::DataFormat {
            key: data_key(&record(coding), &with(CodingKey::Store(KEY))).unwrap(),
            is_compressed: coding.1,
        };
        let blocks = format.decode_head("a", &stored).unwrap().blocks(&(2..4));
        let mut swapped = stored.to_vec();
        swapped[blocks[0].start as usize..blocks[1].end as usize].rotate_left(format.stride() as usize);
        let places = (0..400).chain((400..stored.len()).step_by(9973)).chain([stored.len() - 1]);
        let flipped = places.map(|at| Bytes::from([&stored[..at], &[stored[at] ^ 1], &stored[at + 1..]].concat()));
        let cut = [0, 50, blocks[1].end as usize, stored.len() - 1].map(|len| stored.slice(..len));
        for bad in flipped.chain([swapped.into(), other, plain.clone()]).chain(cut.clone()) {
            raw.put("a", bad.clone(), PutMode::Any).await.unwrap();
            assert_eq!(coded.get("a", None).await.err(), Some(StoreError::Damaged), "{coding:?}");
            let part = coded.get("a", Some(64..u64::MAX)).await;
            assert!(part.map_or_else(|e| e == StoreError::Damaged, |part| plain[64..].starts_with(&part)));
            assert!(!cut.contains(&bad) || listed(&coded, "a").await < plain.len() as u64);
        }
    }
}

#[tokio::test]
async fn a_listing_shows_the_size_of_metadata_and_no_object_passes_for_another() {
    for coding in CODINGS {
        let (raw, plain) = (MemoryStore::new(), object(5000));
        let coded = coded_metadata(raw.clone(), &record(coding), &with(CodingKey::Store(KEY))).unwrap();
        let (image, len) = (put(&raw, &coded, IMAGE, &plain).await, plain.len() as u64);
        assert_eq!(image.len() < plain.len(), coding.1);
        assert_eq!(listed(&coded, IMAGE).await % SIZE_MODULUS, len % SIZE_MODULUS);
        assert!(coded.get(IMAGE, None).await.unwrap() == plain);
        put(&raw, &coded, "catalog", &plain).await;
        assert!(listed(&coded, "catalog").await == len && coded.get("catalog", Some(0..len)).await.unwrap() == plain);
        for bad in [image, plain] {
            raw.put("catalog", bad, PutMode::Any).await.unwrap();
            assert_eq!(coded.get("catalog", None).await.err(), Some(StoreError::Damaged));
        }
    }
}

#[tokio::test]
async fn a_data_key_opens_only_its_family_and_no_key_opens_nothing() {
    let (raw, store, all) = (MemoryStore::new(), record((true, false)), with(CodingKey::Store(KEY)));
    let [own, other] = [1, 2].map(|volume| store.part_of(VolumeId(volume)));
    let mount = with(CodingKey::Data(data_key(&own, &all).unwrap().unwrap()));
    for (part, is_read) in [(own, true), (other, false)] {
        put(&raw, &coded_data(raw.clone(), &part, &all).unwrap(), "a", &object(9)).await;
        assert_eq!(coded_data(raw.clone(), &part, &mount).unwrap().get("a", None).await.is_ok(), is_read);
    }
    assert!(coded_metadata(raw.clone(), &store, &mount).is_err());
    assert!(coded_data(raw, &store, &StoreCredentials::default()).is_err());
    assert!(!format!("{all:?} {:?}", all.coding).contains('7'));
}

#[tokio::test]
async fn no_nonce_is_used_twice() {
    let ((raw, coded), mut nonces) = (data_store((true, false)), BTreeSet::new());
    for _ in 0..2 {
        let stored = put(&raw, &coded, "a", &object(3 * FRAME)).await;
        nonces.extend(stored.rchunks(STRIDE as usize + 1 + SEAL_BYTES).map(|block| *block.last_chunk::<12>().unwrap()));
    }
    assert_eq!(nonces.len(), 8);
}

#[tokio::test]
async fn the_key_of_another_store_is_no_damage() {
    let raw = MemoryStore::new();
    let open = |key| coded_metadata(raw.clone(), &record((true, true)), &with(CodingKey::Store(key))).unwrap();
    put(&raw, &open(KEY), IMAGE, &object(9)).await;
    assert!(matches!(open(SecretKey([8; 32])).get(IMAGE, None).await, Err(StoreError::Config(_))));
}

#[test]
fn a_block_unpacks_to_a_bounded_size() {
    let (codec, mut zstd) = (BlockCodec::new(Some(&KEY), "frame", "a").unwrap(), Zstd::default());
    let block = codec.encode(0, &zstd.compress(&[0; 1000]).unwrap(), 0).unwrap();
    assert!(codec.decode(0, block.clone(), &mut zstd, 1000).is_some());
    assert!(codec.decode(0, block, &mut zstd, 999).is_none());
}

#[test]
fn a_keyring_opens_with_its_key_file_however_that_was_saved() {
    let text = MasterKey::generate().unwrap();
    let parse = |text: &str| MasterKey::parse(text.as_bytes(), "the.key");
    let (master, other) = (parse(&text).unwrap(), parse(&MasterKey::generate().unwrap()).unwrap());
    let mut ring = Keyring::decode(&Keyring::wrap(&KEY, &master, true, 1).unwrap().encode()).unwrap();
    assert_eq!(ring.open(&parse(&format!("\u{feff} {}\t\r\n\r\n", text.trim())).unwrap()), Ok(KEY));
    for bad in ["", "correct horse battery staple", &text[4..], &text.repeat(2), &"a".repeat(64)] {
        assert!(parse(bad).unwrap_err().to_string().starts_with("the key file the.key is malformed"));
    }
    assert!(ring.open(&other).unwrap_err().to_string().ends_with(&format!("needs {}", master.fingerprint)));
    ring.is_compressed = false;
    assert!(ring.open(&master).is_err(), "its settings are authenticated");
}

/// Checks: PROTOCOL 103.
#[test]
fn injected_bugs_of_the_coding_are_caught() {
    for (bug, test) in [
        ("plain-without-key", "a_data_key_opens_only_its_family"),
        ("fixed-nonce", "no_nonce_is_used_twice"),
        ("key-is-damage", "the_key_of_another_store"),
        ("unbounded-block", "a_block_unpacks"),
    ] {
        let run = Command::new(std::env::current_exe().unwrap()).arg(test).env("FUSEFS_PLANT", bug).output().unwrap();
        assert!(String::from_utf8_lossy(&run.stdout).contains("0 passed; 1 failed"), "{bug}: {run:?}");
    }
}

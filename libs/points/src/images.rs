//! The objects of an image (docs/reference/FORMATS.md). An image is a chain of parts, and each part is cut into objects
//! named `<part>-<part before>.<n>`: a listing of the chain's directory gives their order.

use bytes::{BufMut, Bytes};
use fusefs_data_path::{ObjectStore, StoreError, object::list_all};
use fusefs_types::{FamilyId, backup::PartitionImage};
use std::collections::BTreeMap;

const MAGIC: &[u8; 4] = b"FFIM";
const VERSION: u8 = 1;
/// Magic number, version, and whether it is the last object of its part.
const HEADER_BYTES: usize = 6;
/// Most payload of one object. An upload has three in memory.
pub const PAYLOAD_BYTES: usize = 2 << 20;

/// Key of an object without its number. `before` is 0 for the first part of a chain.
pub fn part_key(dir: &str, part: u64, before: u64) -> String {
    format!("{dir}{part:016x}-{before:016x}")
}

/// The checksum covers the key, so that no object passes for another.
fn checksum(key: &str, body: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key.as_bytes()), body).to_le_bytes()
}

/// The body of the object with this key.
pub fn seal(key: &str, payload: Vec<u8>, is_last: bool) -> Bytes {
    let mut body = Vec::with_capacity(HEADER_BYTES + payload.len() + 4);
    body.put_slice(MAGIC);
    body.put_slice(&[VERSION, u8::from(is_last)]);
    body.put_slice(&payload);
    let crc = checksum(key, &body);
    body.put_slice(&crc);
    body.into()
}

/// One object of an image.
#[derive(Clone, Debug)]
pub struct ImageObject {
    part: String,
    n: u32,
    /// The listing has no later object of its part.
    is_last: bool,
}

impl ImageObject {
    /// Its key in the store.
    pub fn key(&self) -> String {
        format!("{}.{}", self.part, self.n)
    }

    /// Its payload, verified.
    pub async fn read(&self, store: &dyn ObjectStore) -> Result<Bytes, String> {
        let key = self.key();
        let bytes = store.get(&key, None).await.map_err(|error| match error {
            StoreError::NotFound => missing(&key),
            error => format!("cannot read the image {key}: {error}"),
        })?;
        let whole = bytes.split_last_chunk::<4>().filter(|(body, crc)| checksum(&key, body) == **crc);
        match whole.and_then(|(body, _)| body.strip_prefix(MAGIC)) {
            Some([VERSION, 0, ..]) if self.is_last => Err(missing(&format!("{}.{}", self.part, self.n + 1))),
            Some([VERSION, is_last, ..]) if *is_last == u8::from(self.is_last) => {
                Ok(bytes.slice(HEADER_BYTES..bytes.len() - 4))
            }
            Some([version, ..]) if *version > VERSION => {
                Err(format!("the image {key} has format version {version}, which needs a newer fusefs"))
            }
            _ => Err(format!("the image {key} is damaged or incomplete")),
        }
    }
}

fn missing(key: &str) -> String {
    format!("the image {key} is missing")
}

/// Part, part before and number of an object.
fn parse(name: &str) -> Option<(u64, u64, u16)> {
    let (part, rest) = name.split_once('-')?;
    let (before, n) = rest.split_once('.')?;
    Some((u64::from_str_radix(part, 16).ok()?, u64::from_str_radix(before, 16).ok()?, n.parse().ok()?))
}

/// The objects of an image, in the order in which they are read.
pub async fn list(
    store: &dyn ObjectStore,
    family: FamilyId,
    image: &PartitionImage,
) -> Result<Vec<ImageObject>, String> {
    let dir = image.chain.dir(family);
    let keys = list_all(store, &dir).await.map_err(|error| format!("cannot list the image {dir}: {error}"))?;
    let mut parts: BTreeMap<u64, (u64, u16)> = BTreeMap::new();
    for (part, before, n) in keys.iter().filter_map(|(key, _)| parse(key.strip_prefix(&dir)?)) {
        let known = parts.entry(part).or_insert((before, n));
        known.1 = known.1.max(n);
    }
    let (mut objects, mut part) = (Vec::new(), image.part);
    while part != 0 {
        let (before, last) = parts.remove(&part).ok_or_else(|| missing(&format!("{dir}{part:016x}-*")))?;
        let object = |n: u16| ImageObject { part: part_key(&dir, part, before), n: n.into(), is_last: n == last };
        objects.extend((0..=last).rev().map(object));
        part = before;
    }
    objects.reverse();
    Ok(objects)
}

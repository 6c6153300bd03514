//! Images, catalogs and the like, each as one block in an envelope.

use super::{
    KEYRINGS, SIZE_MODULUS,
    block::{BlockCodec, RAW},
    coder::{ObjectCoder, compute},
    keys::Fingerprint,
    zstd::Zstd,
};
use crate::{
    ObjectStore, StoreError,
    object::{ObjectBody, probe::MARKER},
    sums::{crc, crc_append},
};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_types::{cluster::SecretKey, hooks, limits};
use std::ops::Range;

/// An envelope looks like a catalog of this version, so that earlier programs do not take it for a damaged one.
pub const ENVELOPE_VERSION: u8 = 128;
const MAGIC: [u8; 5] = [b'F', b'F', b'C', b'T', ENVELOPE_VERSION];
/// Magic number, version and fingerprint.
pub const ENVELOPE_HEAD_BYTES: usize = MAGIC.len() + size_of::<Fingerprint>();
/// Prefixes of the objects that hold nothing of a volume, and are read without a key, as markers are.
const PLAIN: [&str; 4] = [KEYRINGS, "fusefs-probe/", "fusefs-meta/copied/", "fusefs-meta/receipt-"];
/// Prefix of the objects that are compressed. A listing gives the exact size of the others.
const IMAGES: &str = "fusefs-meta/images/";

/// The fingerprint of the store key in the first bytes of an envelope.
pub fn store_of_envelope(head: &[u8]) -> Option<Fingerprint> {
    head.strip_prefix(&MAGIC)?.first_chunk().copied().map(Fingerprint)
}

fn is_plain(key: &str) -> bool {
    key.ends_with(MARKER) || PLAIN.iter().any(|prefix| key.starts_with(prefix))
}

/// Codes everything but file data.
#[derive(Clone)]
pub(super) struct MetadataCoder {
    /// The store key.
    pub key: Option<SecretKey>,
    pub fingerprint: Fingerprint,
    pub is_compressed: bool,
}

impl MetadataCoder {
    fn overhead(&self) -> u64 {
        (ENVELOPE_HEAD_BYTES + BlockCodec::overhead(self.key.is_some()) + size_of::<u32>()) as u64
    }

    fn wrap(&self, name: &str, plain: &[u8]) -> Result<ObjectBody, StoreError> {
        let codec = BlockCodec::new(self.key.as_ref(), "metadata", name)?;
        let is_tried = self.is_compressed && name.starts_with(IMAGES) && plain.len() <= limits::OBJECT_BYTES_MAX;
        let block = match is_tried.then(|| Zstd::default().compress(plain)).flatten() {
            Some(mut packed) => {
                let padding = (plain.len() - packed.len()) % SIZE_MODULUS as usize;
                packed.resize(packed.len() + padding, 0);
                codec.encode(0, &packed, padding as u8)?
            }
            None => codec.encode(0, plain, RAW)?,
        };
        let head = [&MAGIC[..], &self.fingerprint.0].concat();
        let sum = crc_append(crc(&head), &block).to_le_bytes().to_vec();
        Ok(ObjectBody::new([head, block, sum].map(Bytes::from).into()))
    }

    fn open(&self, name: &str, stored: &[u8]) -> Result<Bytes, StoreError> {
        let whole = stored.split_last_chunk().filter(|(body, sum)| crc(body) == u32::from_le_bytes(**sum));
        let (body, _) = whole.ok_or(StoreError::Damaged)?;
        if matches!(body, [b'F', b'F', b'C', b'T', version, ..] if *version > ENVELOPE_VERSION) {
            return Err(StoreError::Config(format!("{name} needs a newer fusefs")));
        }
        if store_of_envelope(body).ok_or(StoreError::Damaged)? != self.fingerprint && !hooks::injected("key-is-damage")
        {
            return Err(StoreError::Config(format!("{name} belongs to another store than the keyring")));
        }
        let (codec, block) = (BlockCodec::new(self.key.as_ref(), "metadata", name)?, &body[ENVELOPE_HEAD_BYTES..]);
        let plain = codec.decode(0, block.to_vec(), &mut Zstd::default(), limits::OBJECT_BYTES_MAX);
        plain.map(Bytes::from).ok_or(StoreError::Damaged)
    }
}

#[async_trait]
impl ObjectCoder for MetadataCoder {
    async fn encode(&self, key: &str, plain: ObjectBody) -> Result<ObjectBody, StoreError> {
        if is_plain(key) {
            return Ok(plain);
        }
        let (coder, name) = (self.clone(), key.to_owned());
        compute(true, move || coder.wrap(&name, &plain.join())).await
    }

    /// A range must cover the whole object. It lifts the bound on a response's size.
    async fn read(&self, store: &dyn ObjectStore, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        if is_plain(key) {
            return store.get(key, range).await;
        }
        let stored = store.get(key, range.map(|all| all.start..all.end.saturating_add(self.overhead()))).await?;
        let (coder, name) = (self.clone(), key.to_owned());
        compute(true, move || coder.open(&name, &stored)).await
    }

    /// That of a compressed image is too small by a multiple of [`SIZE_MODULUS`].
    fn plain_size(&self, key: &str, stored: u64) -> u64 {
        if is_plain(key) { stored } else { stored.saturating_sub(self.overhead()) }
    }
}

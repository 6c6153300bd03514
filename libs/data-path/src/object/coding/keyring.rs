//! A store's settings and its key, wrapped by the master key.

use super::{
    cipher::{Cipher, SEAL_BYTES},
    keys::{Fingerprint, MasterKey},
};
use crate::{StoreError, sums::crc};
use fusefs_types::cluster::{SecretKey, StoreCoding};

/// Prefix of the keyrings in a store.
pub const KEYRINGS: &str = "fusefs-meta/keys/";
const MAGIC: &[u8; 4] = b"FFKR";
const VERSION: u8 = 1;
const COMPRESSED: u8 = 1;
const ENCRYPTED: u8 = 2;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyring {
    pub is_compressed: bool,
    /// Of the store key, which never changes.
    pub store: Fingerprint,
    /// Of the master key.
    pub master: Fingerprint,
    /// Above that of each keyring that the bucket had when this one was made.
    pub sequence: u32,
    /// The encrypted store key with its seal.
    wrapped: Option<([u8; 32], [u8; SEAL_BYTES])>,
}

impl Keyring {
    /// That of a store that is only compressed.
    pub fn keyless() -> Keyring {
        Keyring {
            is_compressed: true,
            store: Fingerprint::default(),
            master: Fingerprint::default(),
            sequence: 0,
            wrapped: None,
        }
    }

    /// Each call gives other bytes, and so other [`Keyring::object_keys`].
    pub fn wrap(
        key: &SecretKey,
        master: &MasterKey,
        is_compressed: bool,
        sequence: u32,
    ) -> Result<Keyring, StoreError> {
        let (store, mut bytes) = (Fingerprint::of(key)?, key.0);
        let ring = Keyring { is_compressed, store, master: master.fingerprint, sequence, wrapped: None };
        let seal = Cipher::new(&master.secret, "keyring", "")?.encrypt(&ring.head(true), &mut bytes)?;
        Ok(Keyring { wrapped: Some((bytes, seal)), ..ring })
    }

    /// The store key.
    pub fn open(&self, master: &MasterKey) -> Result<SecretKey, StoreError> {
        let MasterKey { secret, fingerprint, origin } = master;
        let why = match self.wrapped {
            None => "the store is not encrypted".to_owned(),
            Some(_) if *fingerprint != self.master => {
                format!("it has the fingerprint {fingerprint}, and the store needs {}", self.master)
            }
            Some((mut key, seal)) => {
                match Cipher::new(secret, "keyring", "")?.decrypt(&self.head(true), &mut key, &seal) {
                    Some(()) => return Ok(SecretKey(key)),
                    None => "the store's keyring was altered".to_owned(),
                }
            }
        };
        Err(StoreError::Config(format!("the key file {origin} does not fit: {why}")))
    }

    /// Whether it has a key.
    pub fn is_encrypted(&self) -> bool {
        self.wrapped.is_some()
    }

    /// Whether both open the same objects.
    pub fn is_like(&self, other: &Keyring) -> bool {
        (self.is_compressed, self.store) == (other.is_compressed, other.store)
    }

    /// The settings of its store. `key_name` counts if that is encrypted.
    pub fn coding(&self, key_name: &str) -> StoreCoding {
        let key_name = self.is_encrypted().then(|| key_name.to_owned());
        StoreCoding { is_compressed: self.is_compressed, key_name, keyring: self.encode() }
    }

    /// Where its two copies are.
    pub fn object_keys(&self) -> [String; 2] {
        let unique = self.wrapped.and_then(|(_, seal)| seal.last_chunk().copied()).map_or(0, u64::from_be_bytes);
        ["a", "b"].map(|copy| format!("{KEYRINGS}{}-{unique:016x}.{copy}", self.master))
    }

    fn head(&self, is_encrypted: bool) -> Vec<u8> {
        let flags = u8::from(self.is_compressed) * COMPRESSED + u8::from(is_encrypted) * ENCRYPTED;
        [&MAGIC[..], &[VERSION, flags], &self.store.0, &self.master.0, &self.sequence.to_le_bytes()].concat()
    }

    /// Its bytes in the store and in the masters' log.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.head(self.is_encrypted());
        bytes.extend(self.wrapped.iter().flat_map(|(key, seal)| key.iter().chain(seal)));
        bytes.extend(crc(&bytes).to_le_bytes());
        bytes
    }

    /// Reads what [`Keyring::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<Keyring, StoreError> {
        let whole = bytes.split_last_chunk().filter(|(body, sum)| crc(body) == u32::from_le_bytes(**sum));
        match whole.and_then(|(body, _)| body.strip_prefix(MAGIC)) {
            Some([VERSION, flags, rest @ ..]) => {
                Keyring::parse(*flags, rest).filter(|ring| ring.encode() == bytes).ok_or(StoreError::Damaged)
            }
            Some([version, ..]) if *version > VERSION => {
                Err(StoreError::Config(format!("the keyring has format version {version}, which needs a newer fusefs")))
            }
            _ => Err(StoreError::Damaged),
        }
    }

    fn parse(flags: u8, rest: &[u8]) -> Option<Keyring> {
        if flags & ENCRYPTED == 0 {
            return Some(Keyring::keyless());
        }
        let (store, rest) = rest.split_first_chunk()?;
        let (master, rest) = rest.split_first_chunk()?;
        let (sequence, rest) = rest.split_first_chunk()?;
        let (key, seal) = rest.split_first_chunk()?;
        let (store, master, wrapped) = (Fingerprint(*store), Fingerprint(*master), Some((*key, seal.try_into().ok()?)));
        Some(Keyring {
            is_compressed: flags & COMPRESSED != 0,
            store,
            master,
            sequence: u32::from_le_bytes(*sequence),
            wrapped,
        })
    }
}

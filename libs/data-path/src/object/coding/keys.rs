//! Key files, and the keys that are derived from others.

use crate::StoreError;
use base64::{Engine, engine::general_purpose::STANDARD};
use fusefs_types::cluster::{CodingKey, SecretKey, StoreCredentials, StoreRecord};
use ring::{
    hkdf::{HKDF_SHA256, Salt},
    rand::{SecureRandom, SystemRandom},
};
use std::{fmt, fs::File, io::Read, path::Path};

/// More than a key with any blanks around it.
const FILE_BYTES_MAX: u64 = 4096;

pub(super) fn failed(_: ring::error::Unspecified) -> StoreError {
    StoreError::Config("the cryptographic library or the system's random generator has failed".into())
}

pub(super) fn random<const N: usize>() -> Result<[u8; N], StoreError> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(failed)?;
    Ok(bytes)
}

/// A new key from the operating system.
pub fn random_key() -> Result<SecretKey, StoreError> {
    random().map(SecretKey)
}

/// Each use of a key has its own `label`.
pub(super) fn derive(key: &SecretKey, label: &'static str, input: &[u8]) -> Result<SecretKey, StoreError> {
    let (mut out, info) = ([0; 32], [&[label.len() as u8], label.as_bytes(), input]);
    let extracted = Salt::new(HKDF_SHA256, b"fusefs").extract(&key.0);
    extracted.expand(&info, HKDF_SHA256).and_then(|derived| derived.fill(&mut out)).map_err(failed)?;
    Ok(SecretKey(out))
}

pub(super) fn no_key(record: &StoreRecord) -> StoreError {
    StoreError::Config(format!("store {} is encrypted, and this process has not got its key", record.name))
}

/// The key of the file data in this part of a store. None: the store is not encrypted.
pub fn data_key(part: &StoreRecord, credentials: &StoreCredentials) -> Result<Option<SecretKey>, StoreError> {
    match &credentials.coding {
        _ if !part.coding().is_encrypted() => Ok(None),
        Some(CodingKey::Data(key)) => Ok(Some(key.clone())),
        Some(CodingKey::Store(key)) => {
            let place = [part.part().map_or(0, |volume| volume.0), part.id.0.into()];
            derive(key, "data", place.map(u64::to_le_bytes).as_flattened()).map(Some)
        }
        None if fusefs_types::hooks::injected("plain-without-key") => Ok(None),
        None => Err(no_key(part)),
    }
}

/// Names a key without revealing it. The default stands for no key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub(super) [u8; 8]);

impl Fingerprint {
    pub(super) fn of(key: &SecretKey) -> Result<Fingerprint, StoreError> {
        let derived = derive(key, "fingerprint", &[])?;
        Ok(Fingerprint(std::array::from_fn(|n| derived.0[n])))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

/// The key that an operator keeps. It only wraps the keys of stores.
#[derive(Clone, Debug)]
pub struct MasterKey {
    pub(super) secret: SecretKey,
    pub fingerprint: Fingerprint,
    /// Its file, for messages.
    pub(super) origin: String,
}

impl MasterKey {
    /// The contents of a new key file.
    pub fn generate() -> Result<String, StoreError> {
        Ok(STANDARD.encode(random_key()?.0) + "\n")
    }

    /// Reads the contents of a key file. No error quotes them.
    pub fn parse(bytes: &[u8], origin: &str) -> Result<MasterKey, StoreError> {
        let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes).trim_ascii();
        let Some(secret) = STANDARD.decode(text).ok().and_then(|key| key.try_into().ok()).map(SecretKey) else {
            let wanted = "32 bytes in base64, as `fusefs key create` writes them";
            return Err(StoreError::Config(format!("the key file {origin} is malformed: it must hold {wanted}")));
        };
        Ok(MasterKey { fingerprint: Fingerprint::of(&secret)?, secret, origin: origin.to_owned() })
    }

    /// Reads a key file.
    pub fn read(file: &Path) -> Result<MasterKey, StoreError> {
        let (mut bytes, origin) = (Vec::new(), file.display().to_string());
        let read = File::open(file).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
        read.map_err(|error| StoreError::Config(format!("cannot read the key file {origin}: {error}")))?;
        MasterKey::parse(&bytes, &origin)
    }
}

//! The coding of a store: whether fusefs compresses and encrypts its objects (`docs/design/coding.md`).
//!
//! Like [`super::StoreSse`], the settings are checks of the store's probe, so earlier versions can list the store.

use super::{ProbeCheck, StoreRecord};
use std::fmt;

const COMPRESSION_CHECK: &str = "compression";
const ENCRYPTION_CHECK: &str = "encryption";
const KEYRING_CHECK: &str = "keyring";
/// The only compression.
pub const ZSTD: &str = "zstd";
const KEY_NAME_BYTES_MAX: usize = 253;

/// The settings. The default is a plain store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreCoding {
    /// With [`ZSTD`].
    pub is_compressed: bool,
    /// Name of the master key. None: not encrypted.
    pub key_name: Option<String>,
    /// The encoded keyring, which is no secret. A request has none.
    pub keyring: Vec<u8>,
}

impl StoreCoding {
    /// Checks what a user has given.
    pub fn given(compress: Option<&str>, key_name: Option<&str>) -> Result<StoreCoding, String> {
        if compress.is_some_and(|name| name != ZSTD) {
            return Err(format!("--compress takes {ZSTD}"));
        }
        let is_name = |name: &str| {
            (1..=KEY_NAME_BYTES_MAX).contains(&name.len())
                && !name.starts_with('.')
                && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
        };
        // The text is not quoted: it may be the key itself.
        if !key_name.is_none_or(is_name) {
            return Err("give the key's NAME, whose file is NAME.key in the masters' --credentials-dir".into());
        }
        Ok(StoreCoding { is_compressed: compress.is_some(), key_name: key_name.map(String::from), keyring: Vec::new() })
    }

    /// Whether objects are encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.key_name.is_some()
    }

    /// Whether objects are stored as they are.
    pub fn is_plain(&self) -> bool {
        !self.is_compressed && !self.is_encrypted()
    }

    /// Whether the same options of `store add` ask for both.
    pub fn has_options_of(&self, other: &StoreCoding) -> bool {
        (self.is_compressed, &self.key_name) == (other.is_compressed, &other.key_name)
    }

    /// A probe with these settings in the place of its own.
    pub(super) fn in_probe(&self, probe: &[ProbeCheck]) -> Vec<ProbeCheck> {
        let own = [
            (COMPRESSION_CHECK, self.is_compressed.then(|| ZSTD.to_owned())),
            (ENCRYPTION_CHECK, self.key_name.clone()),
            (KEYRING_CHECK, (!self.keyring.is_empty()).then(|| hex::encode(&self.keyring))),
        ];
        let own = own.into_iter().filter_map(|(name, detail)| {
            Some(ProbeCheck { name: name.into(), ok: true, required: false, detail: detail?, fault: None })
        });
        own.chain(probe.iter().filter(|check| !check.is_coding()).cloned()).collect()
    }
}

/// As options of `store add`.
impl fmt::Display for StoreCoding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encrypt = self.key_name.as_ref().map_or("no --encrypt".into(), |name| format!("--encrypt {name}"));
        write!(f, "{encrypt} and {}", if self.is_compressed { "--compress zstd" } else { "no --compress" })
    }
}

impl ProbeCheck {
    pub(super) fn is_coding(&self) -> bool {
        [COMPRESSION_CHECK, ENCRYPTION_CHECK, KEYRING_CHECK].contains(&self.name.as_str())
    }
}

impl StoreRecord {
    fn detail_of(&self, name: &str) -> Option<&str> {
        self.probe.iter().find(|check| check.name == name).map(|check| check.detail.as_str())
    }

    /// Its settings. Malformed ones never pass for a plain store's.
    pub fn coding(&self) -> StoreCoding {
        StoreCoding {
            is_compressed: self.detail_of(COMPRESSION_CHECK).is_some(),
            key_name: self.detail_of(ENCRYPTION_CHECK).map(String::from),
            keyring: self.detail_of(KEYRING_CHECK).and_then(|text| hex::decode(text).ok()).unwrap_or_default(),
        }
    }

    /// The same as a request, checked.
    pub fn asked_coding(&self) -> Result<StoreCoding, String> {
        StoreCoding::given(self.detail_of(COMPRESSION_CHECK), self.detail_of(ENCRYPTION_CHECK))
    }

    /// The same store with other settings.
    pub fn with_coding(&self, coding: &StoreCoding) -> StoreRecord {
        StoreRecord { probe: super::sse::put_first(coding.in_probe(&self.probe)), ..self.clone() }
    }

    /// The record for callers. A keyring that they keep would still open with a master key that was retired.
    pub fn without_keyring(&self) -> StoreRecord {
        let probe = self.probe.iter().filter(|check| check.name != KEYRING_CHECK).cloned().collect();
        StoreRecord { probe, ..self.clone() }
    }

    /// A probe with all settings of this store in the place of its own.
    pub fn settings_in(&self, probe: &[ProbeCheck]) -> Vec<ProbeCheck> {
        super::with_signing(self.sse().in_probe(&self.coding().in_probe(probe)), self.signing())
    }
}

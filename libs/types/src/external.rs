//! Objects of other buckets that hold the data of imported files (`docs/design/import.md`).

use crate::{FsError, FsResult, Ino, Time, limits};
use sha2::{Digest, Sha256};
use std::fmt;

/// Longest key, ETag or version.
pub const EXTERNAL_TEXT_MAX: usize = 1024;
/// Files in one request or reply about external data.
pub const EXTERNAL_FILES_MAX: usize = 256;

/// 127 bits of the SHA-256 of an [`ExternalObject`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ExternalId(pub u128);

/// One version of an object in a source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalObject {
    /// Name of the source.
    pub source: String,
    /// Key below the source's prefix.
    pub key: String,
    /// Bytes.
    pub size: u64,
    /// Without quotes.
    pub etag: String,
    /// Empty = not pinned.
    pub version: String,
}

impl ExternalObject {
    /// Its form in records and on the wire (`docs/reference/FORMATS.md`).
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.size.to_le_bytes().to_vec();
        for text in [&self.source, &self.key, &self.etag, &self.version] {
            out.extend_from_slice(&u16::try_from(text.len()).unwrap_or(u16::MAX).to_le_bytes());
            out.extend_from_slice(text.as_bytes());
        }
        out
    }

    /// Inverse of [`ExternalObject::encode`]. Errors: Invalid.
    pub fn decode(bytes: &[u8]) -> FsResult<ExternalObject> {
        let read = || {
            let (size, mut rest) = bytes.split_first_chunk()?;
            let mut text = || {
                let (len, behind) = rest.split_first_chunk()?;
                let (text, behind) = behind.split_at_checked(u16::from_le_bytes(*len).into())?;
                rest = behind;
                String::from_utf8(text.to_vec()).ok()
            };
            let (source, key, etag, version) = (text()?, text()?, text()?, text()?);
            rest.is_empty().then_some(ExternalObject { source, key, size: u64::from_le_bytes(*size), etag, version })
        };
        read().filter(ExternalObject::is_valid).ok_or(FsError::Invalid)
    }

    /// Whether a file may refer to it. A key with `..` could lead out of the source's prefix.
    pub fn is_valid(&self) -> bool {
        [&self.source, &self.key, &self.etag, &self.version].iter().all(|text| text.len() <= EXTERNAL_TEXT_MAX)
            && self.key.split('/').all(|name| !matches!(name, "" | "." | ".."))
            && !self.etag.is_empty()
            && self.size <= limits::FILE_SIZE_MAX
    }

    /// Its name in extents and caches.
    pub fn id(&self) -> ExternalId {
        let hash = Sha256::digest(self.encode());
        ExternalId(hash.iter().take(16).fold(0, |id: u128, byte| id << 8 | u128::from(*byte)) >> 1)
    }
}

impl fmt::Display for ExternalObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {:?} of source {}", self.key, self.source.escape_debug())
    }
}

/// The content of a file that is being imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalFile {
    /// Its data.
    pub object: ExternalObject,
    /// When the object was written.
    pub mtime: Time,
}

/// Data that a file has in an external object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalUse {
    /// File.
    pub ino: Ino,
    /// Object.
    pub object: ExternalObject,
    /// How much.
    pub bytes: u64,
    /// The partition's leader is going to copy it.
    pub is_queued: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object() -> ExternalObject {
        ExternalObject { source: "s".into(), key: "a/ä".into(), size: 5, etag: "e".into(), version: "v".into() }
    }

    #[test]
    fn the_encoding_is_fixed_and_every_cut_is_refused() {
        let bytes = b"\x05\0\0\0\0\0\0\0\x01\0s\x04\0a/\xc3\xa4\x01\0e\x01\0v";
        assert_eq!((&object().encode()[..], ExternalObject::decode(bytes)), (&bytes[..], Ok(object())));
        assert_eq!(object().id(), ExternalId(0x14ea_d0a4_c05e_7377_bda4_a0ef_a463_2bfb));
        assert!((0..bytes.len()).all(|len| ExternalObject::decode(&bytes[..len]).is_err()));
    }

    #[test]
    fn no_key_leads_out_of_its_source() {
        for key in ["", "/a", "a/../../b", "./a", "a/"] {
            let bytes = ExternalObject { key: key.into(), ..object() }.encode();
            assert_eq!(ExternalObject::decode(&bytes), Err(FsError::Invalid), "{key}");
        }
    }
}

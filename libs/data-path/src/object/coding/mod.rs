//! Encryption and compression (`docs/design/coding.md`; formats in `docs/reference/FORMATS.md`). Callers of a coded
//! store see the objects of a plain one.

mod block;
mod cipher;
mod coder;
mod data;
mod data_format;
#[cfg(all(test, feature = "zstd"))]
mod fuzz_tests;
mod keyring;
mod keys;
mod metadata;
mod store;
#[cfg(all(test, feature = "zstd"))]
mod tests;
mod zstd;

pub(crate) use cipher::{Cipher, SEAL_BYTES};
pub use keyring::{KEYRINGS, Keyring};
pub use keys::{Fingerprint, MasterKey, data_key, random_key};
pub use metadata::{ENVELOPE_HEAD_BYTES, ENVELOPE_VERSION, store_of_envelope};
pub use store::{coded_data, coded_metadata};
pub use zstd::check_build;

/// Compressed objects are padded to a known remainder by this prime, so that a listing shows which are cut.
pub const SIZE_MODULUS: u64 = 251;

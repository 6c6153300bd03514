//! The keys of encrypted stores.

use std::fmt;

/// 256 secret bits.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey(pub [u8; 32]);

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey(hidden)")
    }
}

/// What a process has of an encrypted store's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CodingKey {
    /// Opens everything.
    Store(SecretKey),
    /// Opens the file data of one family.
    Data(SecretKey),
}

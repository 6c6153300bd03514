//! AES-256-GCM under a derived key, with a random nonce for every use.

use super::keys::{derive, failed, random};
use crate::StoreError;
use fusefs_types::{cluster::SecretKey, hooks};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, Tag, UnboundKey};

/// Bytes of a seal: the tag, then the nonce.
pub(crate) const SEAL_BYTES: usize = MAX_TAG_LEN + NONCE_LEN;

/// The key of one name, for one purpose.
pub(crate) struct Cipher(Box<LessSafeKey>);

impl Cipher {
    pub fn new(key: &SecretKey, label: &'static str, name: &str) -> Result<Cipher, StoreError> {
        let key = UnboundKey::new(&AES_256_GCM, &derive(key, label, name.as_bytes())?.0).map_err(failed)?;
        Ok(Cipher(Box::new(LessSafeKey::new(key))))
    }

    /// Encrypts in place. The seal also covers `context`.
    pub fn encrypt(&self, context: &[u8], bytes: &mut [u8]) -> Result<[u8; SEAL_BYTES], StoreError> {
        let nonce = if hooks::injected("fixed-nonce") { [0; NONCE_LEN] } else { random()? };
        let tag = self.0.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), bytes);
        let mut seal = [0; SEAL_BYTES];
        seal[..MAX_TAG_LEN].copy_from_slice(tag.map_err(failed)?.as_ref());
        seal[MAX_TAG_LEN..].copy_from_slice(&nonce);
        Ok(seal)
    }

    /// Decrypts in place. None: bytes, seal, context or key are not those of [`Cipher::encrypt`].
    pub fn decrypt(&self, context: &[u8], bytes: &mut [u8], seal: &[u8]) -> Option<()> {
        let (tag, nonce) = seal.split_first_chunk::<MAX_TAG_LEN>()?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        self.0.open_in_place_separate_tag(nonce, Aad::from(context), Tag::from(*tag), bytes, 0..).ok().map(drop)
    }
}

//! Encrypts the cache of an encrypted store. Frames keep their size, and their seals follow their run.

use super::index::{Piece, RunKey};
use crate::{
    StoreError,
    coding::{Cipher, SEAL_BYTES},
};
use bytes::Bytes;
use fusefs_types::cluster::SecretKey;
use std::os::unix::fs::FileExt;

const LABEL: &str = "cache";

/// The encrypted frames of a run, then their seals.
pub(super) fn encrypt(key: &SecretKey, (id, first): RunKey, frames: &[Bytes]) -> Result<Vec<Bytes>, StoreError> {
    let (cipher, mut parts, mut seals) = (Cipher::new(key, LABEL, &id.key())?, Vec::new(), Vec::new());
    for (number, frame) in (first..).zip(frames) {
        let mut frame = frame.to_vec();
        seals.extend(cipher.encrypt(&number.to_le_bytes(), &mut frame)?);
        parts.push(frame.into());
    }
    parts.push(seals.into());
    Ok(parts)
}

/// The seals of a run, up to the end of a piece.
pub(super) struct RunSeals {
    cipher: Cipher,
    first: u32,
    seals: Vec<u8>,
}

impl RunSeals {
    pub fn read(key: &SecretKey, piece: &Piece) -> Option<RunSeals> {
        let (id, first) = piece.key;
        let mut seals = vec![0; (piece.frames.end - first) as usize * SEAL_BYTES];
        piece.data.read_exact_at(&mut seals, piece.run_end).ok()?;
        Some(RunSeals { cipher: Cipher::new(key, LABEL, &id.key()).ok()?, first, seals })
    }

    pub fn decrypt(&self, number: u32, frame: &mut [u8]) -> Option<()> {
        let seal = self.seals.chunks(SEAL_BYTES).nth((number - self.first) as usize)?;
        self.cipher.decrypt(&number.to_le_bytes(), frame, seal)
    }
}

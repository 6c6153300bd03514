//! The compression library, which the slim build leaves out.

use crate::StoreError;

/// Fails if this program cannot use a compressed store.
pub fn check_build() -> Result<(), StoreError> {
    let lack = "this build has no compression; build with --features zstd, or give scripts/dev --compress zstd";
    if cfg!(feature = "zstd") { Ok(()) } else { Err(StoreError::Config(lack.into())) }
}

/// Contexts that are made on their first use, and serve the blocks of one request.
#[derive(Default)]
pub(super) struct Zstd {
    #[cfg(feature = "zstd")]
    compressor: Option<zstd::zstd_safe::CCtx<'static>>,
    #[cfg(feature = "zstd")]
    decompressor: Option<zstd::zstd_safe::DCtx<'static>>,
}

#[cfg(feature = "zstd")]
impl Zstd {
    const LEVEL: i32 = 1;

    /// None: it saves less than an eighth.
    pub fn compress(&mut self, plain: &[u8]) -> Option<Vec<u8>> {
        let mut packed = Vec::with_capacity(zstd::zstd_safe::compress_bound(plain.len()));
        self.compressor.get_or_insert_default().compress(&mut packed, plain, Self::LEVEL).ok()?;
        (packed.len() <= plain.len() / 8 * 7).then_some(packed)
    }

    /// None: it is malformed, or has more than `most` bytes.
    pub fn decompress(&mut self, packed: &[u8], most: usize) -> Option<Vec<u8>> {
        let len = usize::try_from(zstd::zstd_safe::get_frame_content_size(packed).ok()??).ok()?;
        if len > most && !fusefs_types::hooks::injected("unbounded-block") {
            return None;
        }
        let mut plain = Vec::with_capacity(len);
        self.decompressor.get_or_insert_default().decompress(&mut plain, packed).ok()?;
        Some(plain)
    }
}

/// Not reached, because of [`check_build`].
#[cfg(not(feature = "zstd"))]
impl Zstd {
    pub fn compress(&mut self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    pub fn decompress(&mut self, _: &[u8], _: usize) -> Option<Vec<u8>> {
        None
    }
}

//! Server-side encryption (SSE) that uploads ask of a bucket.
//!
//! The setting is the first check of its store's probe, as per-volume credentials have one. So it reaches every
//! process that gets the record, in a form that earlier versions can decode.

use super::{ProbeCheck, StoreKind, StoreRecord};
use std::fmt;

const SSE_CHECK: &str = "sse";
/// Values of `x-amz-server-side-encryption`. All but the first take a key.
pub const SSE_MODES: [&str; 3] = ["AES256", "aws:kms", "aws:kms:dsse"];
/// The mode without a header, which leaves encryption to the bucket's default.
pub const SSE_NONE: &str = "none";
/// Longer than any ARN of a key or an alias.
const KEY_BYTES_MAX: usize = 512;

/// A valid setting. The default is [`SSE_NONE`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreSse {
    mode: Option<&'static str>,
    key: Option<String>,
}

impl StoreSse {
    /// Checks what a user has given. None: neither. A key alone means `aws:kms`.
    pub fn given(mode: Option<&str>, key: Option<&str>) -> Result<Option<StoreSse>, String> {
        let Some(asked) = mode.or(key.and(Some(SSE_MODES[1]))) else { return Ok(None) };
        let mode = SSE_MODES.into_iter().find(|known| known.eq_ignore_ascii_case(asked));
        if mode.is_none() && !asked.eq_ignore_ascii_case(SSE_NONE) {
            return Err(format!("--sse takes {} or {SSE_NONE}", SSE_MODES.join(", ")));
        }
        if key.is_some() && mode.is_none_or(|mode| mode == SSE_MODES[0]) {
            return Err("--sse-key names a KMS key, so it needs --sse aws:kms".into());
        }
        let is_name = |key: &str| (1..=KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(|b| b.is_ascii_graphic());
        if !key.is_none_or(is_name) {
            return Err("--sse-key takes the ID, alias or ARN of a KMS key, without spaces".into());
        }
        Ok(Some(StoreSse { mode, key: key.map(String::from) }))
    }

    /// Reads what [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Result<StoreSse, String> {
        let (mode, key) = text.split_once(' ').map_or((text, None), |(mode, key)| (mode, Some(key)));
        StoreSse::given(Some(mode), key).map(Option::unwrap_or_default)
    }

    /// One of [`SSE_MODES`].
    pub fn mode(&self) -> Option<&'static str> {
        self.mode
    }

    /// None: the store chooses the key.
    pub fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// A probe with this setting in the place of its own.
    pub fn in_probe(&self, probe: &[ProbeCheck]) -> Vec<ProbeCheck> {
        let others = probe.iter().filter(|check| check.name != SSE_CHECK).cloned();
        self.mode.map(|_| self.check()).into_iter().chain(others).collect()
    }

    fn check(&self) -> ProbeCheck {
        ProbeCheck { name: SSE_CHECK.into(), ok: true, required: false, detail: self.to_string(), fault: None }
    }
}

impl fmt::Display for StoreSse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.mode.unwrap_or(SSE_NONE))?;
        self.key.iter().try_for_each(|key| write!(f, " {key}"))
    }
}

/// Restores the setting's place in a probe.
pub(super) fn put_first(mut probe: Vec<ProbeCheck>) -> Vec<ProbeCheck> {
    probe.sort_by_key(|check| check.name != SSE_CHECK);
    probe
}

impl StoreRecord {
    /// The record of a request, which has no probe. With None, a store that exists keeps its setting.
    pub fn asking_for(self, sse: Option<&StoreSse>) -> StoreRecord {
        StoreRecord { probe: sse.map(StoreSse::check).into_iter().chain(self.coding().in_probe(&[])).collect(), ..self }
    }

    /// What [`StoreRecord::asking_for`] was given, or the setting of a store.
    pub fn asked_sse(&self) -> Result<Option<StoreSse>, String> {
        let Some(check) = self.probe.iter().find(|check| check.name == SSE_CHECK) else { return Ok(None) };
        if self.kind != StoreKind::S3 {
            return Err("--sse needs a bucket; a directory is not encrypted".into());
        }
        StoreSse::parse(&check.detail).map(Some)
    }

    /// The setting of a store that the masters have accepted.
    pub fn sse(&self) -> StoreSse {
        self.asked_sse().ok().flatten().unwrap_or_default()
    }

    /// The same store with another setting.
    pub fn with_sse(&self, sse: &StoreSse) -> StoreRecord {
        StoreRecord { probe: sse.in_probe(&self.probe), ..self.clone() }
    }

    /// Whether it has the results of a probe.
    pub fn is_probed(&self) -> bool {
        self.probe.iter().any(|check| check.name != SSE_CHECK && !check.is_coding())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_checked_and_survives_as_text() {
        let text = |mode, key| StoreSse::given(mode, key).map(|sse| sse.map(|sse| sse.to_string()));
        assert_eq!(text(None, None), Ok(None));
        assert_eq!(text(Some("aes256"), None), Ok(Some("AES256".into())));
        assert_eq!(text(None, Some("alias/a")), Ok(Some("aws:kms alias/a".into())));
        for good in ["none", "aws:kms", "aws:kms:dsse arn:aws:kms:eu-north-1:1:key/2"] {
            assert_eq!(StoreSse::parse(good).unwrap().to_string(), good);
        }
        for bad in ["", "kms", "AES256 key", "none key", "aws:kms ", "aws:kms a b", "aws:kms a\r\n"] {
            assert!(StoreSse::parse(bad).is_err(), "{bad}");
        }
    }
}

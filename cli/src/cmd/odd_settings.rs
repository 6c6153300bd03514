//! Settings of a server that are implausible, which only warns, or invalid, which has an exit code of its own.

use crate::misuse::Misuse;
use anyhow::Error;
use fusefs_master::SettingsError;
use serde::Serialize;

/// Keys, the unit of their bare numbers, and the least plausible value.
const PLAUSIBLE: &[(&[&str], &str, u64)] = &[
    (&["memory", "capacity"], "bytes", 16 << 20),
    (&["partition_bytes", "log_segment_bytes", "blob_segment_bytes", "checkpoint_bytes"], "bytes", 64 << 10),
    (&["inline_bytes"], "bytes", 1 << 20),
    (&["move_bytes_per_s"], "bytes per second", 64 << 10),
    (&["backup_keep_ms", "session_ttl_ms", "second_sweep_ms"], "milliseconds", 600_000),
    (&["sweep_grace_ms", "object_grace_ms", "heal_grace_ms", "balance_after_ms"], "milliseconds", 10_000),
    (&["backup_ms", "lease_ms", "node_silent_ms", "replace_after_ms", "level_after_ms"], "milliseconds", 1000),
    (&["heartbeat_ms", "background_ms"], "milliseconds", 20),
];

/// Keys for which 0 means off or unlimited.
const ZERO_IS_OFF: &[&str] =
    &["memory", "capacity", "move_bytes_per_s", "backup_ms", "heal_grace_ms", "balance_after_ms"];

fn warnings(settings: &impl Serialize) -> Vec<String> {
    let settings = serde_json::to_value(settings).unwrap_or_default();
    let keys = PLAUSIBLE.iter().flat_map(|(keys, unit, least)| keys.iter().map(move |key| (*key, unit, *least)));
    keys.filter_map(|(key, unit, least)| {
        let value =
            settings[key].as_u64().filter(|value| (u64::from(ZERO_IS_OFF.contains(&key))..least).contains(value))?;
        if value == 0 {
            return Some(format!("{key} is 0 {unit}, which does not turn it off"));
        }
        let example = if key.ends_with("_ms") { "7d or 30s" } else { "4G" };
        Some(format!("{key} is only {value} {unit}; if that is a mistake, add a unit, as in {example}"))
    })
    .collect()
}

/// Logs the values that look as if another unit was meant.
pub(super) fn warn(settings: &impl Serialize) {
    warnings(settings).iter().for_each(|text| tracing::warn!("{text}"));
}

/// systemd does not restart a server after a [`Misuse`]. An unusable certificate is none, as it may be being renewed.
pub(super) fn of_master(error: fusefs_master::StartError) -> Error {
    match error {
        fusefs_master::StartError::Settings(SettingsError::Invalid(text)) => Misuse::error(text),
        other => other.into(),
    }
}

pub(super) fn of_metanode(error: fusefs_metanode::StartError) -> Error {
    match error {
        fusefs_metanode::StartError::Settings(text) => Misuse::error(text),
        other => other.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_master::MasterSettings;
    use fusefs_metanode::MetanodeSettings;

    #[test]
    fn numbers_in_the_wrong_unit_are_named_and_defaults_are_not() {
        let master = warnings(&MasterSettings { backup_keep_ms: 7, backup_ms: 0, ..MasterSettings::new("d") });
        assert!(master.len() == 1 && master[0].starts_with("backup_keep_ms is only 7 milliseconds"), "{master:?}");
        let zero = warnings(&MasterSettings { session_ttl_ms: 0, ..MasterSettings::new("d") });
        assert_eq!(zero, ["session_ttl_ms is 0 milliseconds, which does not turn it off"]);
        let metanode = warnings(&MetanodeSettings { memory: 4096, ..MetanodeSettings::new("d") });
        assert!(metanode.len() == 1 && metanode[0].starts_with("memory is only 4096 bytes"), "{metanode:?}");
    }
}

//! Values of flags that may have a unit. A bare number keeps the unit that its flag has.

use fusefs_types::units;
use nix::unistd::{Group, User};
use std::ops::RangeInclusive;

/// Without a limit of its own.
pub const ANY: u64 = u64::MAX;

fn within<T: TryFrom<u64>>(text: &str, value: u64, range: RangeInclusive<u64>, unit: &str) -> Result<T, String> {
    let refused = || format!("`{text}` is not within {} to {} {unit}", range.start(), range.end());
    T::try_from(value).ok().filter(|_| range.contains(&value)).ok_or_else(refused)
}

fn time(text: &str, unit_ms: u64, unit: &str) -> Result<u64, String> {
    let whole = || units::millis(text).filter(|ms| ms.is_multiple_of(unit_ms)).map(|ms| ms / unit_ms);
    text.parse()
        .ok()
        .or_else(whole)
        .ok_or_else(|| format!("invalid duration `{text}`; give whole {unit}, as in 30, 90s, 1h30m or 1w"))
}

/// `250`, `2s`.
pub fn millis(text: &str) -> Result<u64, String> {
    time(text, 1, "milliseconds")
}

/// `30`, `30s`, `1h30m`.
pub fn seconds<T: TryFrom<u64>, const LEAST: u64, const MOST: u64>(text: &str) -> Result<T, String> {
    within(text, time(text, 1000, "seconds")?, LEAST..=MOST, "seconds")
}

/// `30`, `30d`, `2w`.
pub fn days(text: &str) -> Result<u32, String> {
    within(text, time(text, 86_400_000, "days")?, 0..=u32::MAX.into(), "days")
}

/// `256`, `1G`. A size is rounded up to whole MiB.
pub fn mib<const LEAST: u64, const MOST: u64>(text: &str) -> Result<u64, String> {
    let value = text.parse().or_else(|_| super::parse_size(text).map(|bytes| bytes.div_ceil(1 << 20)))?;
    within(text, value, LEAST..=MOST, "MiB")
}

/// `1000`, `1M`.
pub fn count(text: &str) -> Result<u64, String> {
    units::count(text).ok_or_else(|| format!("`{text}` is no count; try 5000, 10k or 1M"))
}

/// A user of this machine, or a number.
pub fn uid(text: &str) -> Result<u32, String> {
    let known = || User::from_name(text).ok().flatten().map(|user| user.uid.as_raw());
    text.parse().ok().or_else(known).ok_or_else(|| format!("this machine knows no user `{text}`; give the number"))
}

/// A group of this machine, or a number.
pub fn gid(text: &str) -> Result<u32, String> {
    let known = || Group::from_name(text).ok().flatten().map(|group| group.gid.as_raw());
    text.parse().ok().or_else(known).ok_or_else(|| format!("this machine knows no group `{text}`; give the number"))
}

#[cfg(test)]
mod tests {
    use crate::args::{Cli, CliCommand, MountArgs};
    use clap::Parser;

    fn mount(options: &str) -> Option<MountArgs> {
        let words = ["fusefs", "mount", "v", "/m", "--master", "a, b"].into_iter().chain(options.split(' '));
        let CliCommand::Mount(args) = Cli::try_parse_from(words).ok()?.command else { return None };
        Some(*args)
    }

    #[test]
    fn units_and_bare_numbers_mean_the_same() {
        let units =
            "--io-timeout 1h30m --attr-validity 2s --cache-mib 1G --cache-inodes 1M --keep-parked 1w --uid root";
        let bare =
            "--io-timeout 5400 --attr-validity 2000 --cache-mib 1024 --cache-inodes 1000000 --keep-parked 7 --uid 0";
        let (units, bare) = (mount(units).unwrap(), mount(bare).unwrap());
        assert_eq!(format!("{units:?}"), format!("{bare:?}"));
        assert_eq!((bare.options.io_timeout, bare.cluster.master), (5400, vec!["a:7000".to_owned(), "b:7000".into()]));
        for bad in ["--io-timeout 1500ms", "--keep-parked 1h", "--journal-mib 1T", "--gid no-such-group"] {
            assert!(mount(bad).is_none(), "{bad}");
        }
    }
}

//! Sizes as users write and read them: `10GiB` is 10 x 2^30 bytes, `10GB` is 10^10 bytes. Also durations: `90d`.

use crate::{FsError, FsResult};

/// Units of 1024, the smallest first.
const BINARY: [(u64, &str); 6] =
    [(1 << 10, "KiB"), (1 << 20, "MiB"), (1 << 30, "GiB"), (1 << 40, "TiB"), (1 << 50, "PiB"), (1 << 60, "EiB")];
/// Units of 1000, the smallest first.
const DECIMAL: [(u64, &str); 6] = [
    (1_000, "kB"),
    (1_000_000, "MB"),
    (1_000_000_000, "GB"),
    (1_000_000_000_000, "TB"),
    (1_000_000_000_000_000, "PB"),
    (1_000_000_000_000_000_000, "EB"),
];
/// Digits behind the point that a size may have.
const FRACTION_DIGITS_MAX: usize = 9;
/// Units of time, in milliseconds.
const TIMES: [(&str, u64); 6] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000), ("w", 604_800_000)];
/// A size is given in a unit only if it has fewer of them: `97656250 KiB` tells a reader nothing.
const SHORT: u64 = 10_000;

/// Bytes of a size: `4096`, `512MiB`, `1.5 TB`. `K`, `M`, `G` and so on alone are units of 1024, as for `ls` and `df`.
/// Small and large letters are the same. Invalid: anything else, also behind the unit. TooBig: 2^64 bytes and more.
pub fn parse(text: &str) -> FsResult<u64> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let unit = factor(unit.trim_start()).ok_or(FsError::Invalid)?;
    let (whole, fraction) = match number.split_once('.') {
        // There is no half byte.
        Some((_, fraction)) if unit == 1 || !(1..=FRACTION_DIGITS_MAX).contains(&fraction.len()) => {
            return Err(FsError::Invalid);
        }
        Some(parts) => parts,
        None => (number, ""),
    };
    let digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    if whole.is_empty() || !digits(whole) || !digits(fraction) {
        return Err(FsError::Invalid);
    }
    let whole: u64 = whole.parse().map_err(|_| FsError::TooBig)?;
    let part = fraction.parse::<u128>().unwrap_or(0) * u128::from(unit) / 10u128.pow(fraction.len() as u32);
    u64::try_from(u128::from(whole) * u128::from(unit) + part).map_err(|_| FsError::TooBig)
}

fn factor(unit: &str) -> Option<u64> {
    let is = |name: &str| unit.eq_ignore_ascii_case(name);
    if unit.is_empty() || is("B") || is("bytes") {
        return Some(1);
    }
    // KiB, Ki and K.
    let binary = BINARY.iter().find(|(_, name)| (1..=name.len()).any(|n| is(&name[..n])));
    binary.or_else(|| DECIMAL.iter().find(|(_, name)| is(name))).map(|(bytes, _)| *bytes)
}

/// A size in the unit in which it is a short number, exactly; None = there is no such unit.
fn short(n: u64) -> Option<String> {
    let fits = |unit: u64| n >= unit && n / unit < SHORT && (u128::from(n) * 10).is_multiple_of(u128::from(unit));
    let largest = |units: &'static [(u64, &'static str)]| units.iter().rev().find(|(unit, _)| fits(*unit));
    let (unit, name) = largest(&BINARY).or_else(|| largest(&DECIMAL))?;
    let tenths = u128::from(n) * 10 / u128::from(*unit);
    Some(match tenths % 10 {
        0 => format!("{} {name}", tenths / 10),
        tenth => format!("{}.{tenth} {name}", tenths / 10),
    })
}

/// A size without rounding, for limits and refusals: `100 GB`, `1.5 TiB`, or the bytes. [`parse`] reads it.
pub fn exact(n: u64) -> String {
    short(n).unwrap_or_else(|| format!("{n} bytes"))
}

/// A size in units of 1024, rounded to a tenth: `93.1 GiB`.
pub fn about(n: u64) -> String {
    match BINARY.iter().rev().find(|(unit, _)| n >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", n as f64 / *unit as f64),
        None => format!("{n} B"),
    }
}

/// A volume's capacity for tables, 0 = unlimited: exact where that is short.
pub fn capacity(n: u64) -> String {
    if n == 0 { "unlimited".into() } else { short(n).unwrap_or_else(|| about(n)) }
}

/// Milliseconds of numbers with units: `250ms`, `30m`, `1w`, `1h30m`.
pub fn millis(text: &str) -> Option<u64> {
    let (mut rest, mut sum) = (text, 0_u64);
    loop {
        let (number, behind) = rest.split_at(rest.find(|c: char| c.is_ascii_alphabetic())?);
        let (behind, unit) = TIMES.iter().find_map(|(name, unit)| Some((behind.strip_prefix(name)?, *unit)))?;
        (rest, sum) = (behind, sum.checked_add(number.parse::<u64>().ok()?.checked_mul(unit)?)?);
        if rest.is_empty() {
            return Some(sum);
        }
    }
}

/// The same in seconds, if it is a whole number of them.
pub fn seconds(text: &str) -> Option<u64> {
    millis(text).filter(|ms| ms.is_multiple_of(1000)).map(|ms| ms / 1000)
}

/// A number of things: `500`, `10k`, `1.5M`. Its units are powers of 1000.
pub fn count(text: &str) -> Option<u64> {
    let has_unit = text.ends_with(['k', 'K', 'M', 'G', 'T']);
    if has_unit { parse(&format!("{text}B")).ok() } else { text.parse().ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_elsewhere_and_to_their_end() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("10B", 10),
            ("10GiB", 10 << 30),
            ("10Gi", 10 << 30),
            ("10g", 10 << 30),
            ("100GB", 100_000_000_000),
            ("100 gb", 100_000_000_000),
            ("1.5TiB", 3 << 39),
            ("0.5kB", 500),
            ("15EiB", 15 << 60),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        for text in [
            "", "x", "GiB", "1GiBB", "1GiBi", "1BB", "1iB", "1 GiB ", " 1", "-1", "+1", "1.5", "1.GiB", ".5GiB",
            "1.2.3GiB",
        ] {
            assert_eq!(parse(text), Err(FsError::Invalid), "{text}");
        }
        for text in ["16EiB", "99999999999T", "99999999999999999999"] {
            assert_eq!(parse(text), Err(FsError::TooBig), "{text}");
        }
    }

    #[test]
    fn times_and_counts_take_units() {
        assert_eq!(["250ms", "1h30m", "1w"].map(millis), [250, 5_400_000, 604_800_000].map(Some));
        assert_eq!(["", "5", "h", "1h5", "1x", "1.5h", "-1s", "1 s", "99999999999999w"].map(millis), [None; 9]);
        assert_eq!(["2000ms", "1500ms"].map(seconds), [Some(2), None]);
        assert_eq!(["7", "10k", "1.5M"].map(count), [7, 10_000, 1_500_000].map(Some));
        assert_eq!(["", "M", "1MB", "1.5", "1m"].map(count), [None; 5]);
    }

    #[test]
    fn people_get_short_numbers_and_refusals_exact_ones() {
        for (n, text) in [
            (5, "5 bytes"),
            (100 << 30, "100 GiB"),
            (100_000_000_000, "100 GB"),
            (3 << 39, "1.5 TiB"),
            (1025 << 20, "1025 MiB"),
            ((1 << 24) + 1, "16777217 bytes"),
            (u64::MAX, "18446744073709551615 bytes"),
        ] {
            assert_eq!((exact(n), parse(text)), (text.to_owned(), Ok(n)));
        }
        assert_eq!((about(100_000_000_000), about(1023)), ("93.1 GiB".into(), "1023 B".into()));
        assert_eq!((capacity(0), capacity(100_000_000_000)), ("unlimited".into(), "100 GB".into()));
        assert_eq!(capacity((1 << 30) + 1), "1.0 GiB");
    }
}

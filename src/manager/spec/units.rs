//! Durations with days and weeks, and sizes with units. etcd's flags accept neither, so a flag's
//! value is converted before it reaches a node.

use std::time::Duration;

use base::flags::{self, Kind};

const DAY: u64 = 24 * 60 * 60;
/// Units that Go's durations lack, in seconds, largest first.
const LONG_UNITS: [(char, u64); 2] = [('w', 7 * DAY), ('d', DAY)];
/// The longest duration that Go can represent.
const DURATION_MAX: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());
/// A bare `G` or `M` is not accepted, because tools disagree on its base.
const SIZE_UNITS: [(&str, u64); 9] = [
    ("B", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

/// Parses a Go duration that may start with weeks and days, such as `1w2d12h`.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    let (mut rest, mut seconds) = (text, 0_u64);
    for (letter, unit) in LONG_UNITS {
        if let Some((number, after)) = rest.split_once(letter) {
            seconds = seconds.checked_add(scaled(number, unit)?)?;
            rest = after;
        }
    }
    let is_complete = rest.is_empty() && !text.is_empty();
    let short = if is_complete { Duration::ZERO } else { flags::parse_duration(rest).ok()? };
    Duration::from_secs(seconds).checked_add(short).filter(|total| *total <= DURATION_MAX)
}

/// Parses a size such as `50GiB`, `8 GB` or `1.5MiB` into bytes.
pub(crate) fn size(text: &str) -> Option<u64> {
    let (number, name) = text.split_at(text.find(|letter: char| letter.is_ascii_alphabetic())?);
    let (_, unit) = SIZE_UNITS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
    scaled(number.trim_end(), *unit)
}

/// Multiplies a decimal number by `unit`, rounding down.
fn scaled(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{fraction}");
    if !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    u64::try_from(digits.parse::<u128>().ok()?.checked_mul(unit.into())? / divisor).ok()
}

/// A flag's value in etcd's syntax, if it is written with a unit that etcd does not accept.
pub(crate) fn for_etcd(name: &str, value: &str) -> Option<String> {
    let flag = flags::setting(name).filter(|flag| flag.validate(value).is_err())?;
    match flag.kind {
        Kind::Integer { .. } if name.ends_with("-bytes") => Some(size(value)?.to_string()),
        Kind::Duration | Kind::Retention => {
            let nanos = duration(value)?.as_nanos();
            let units = [("h", 3_600_000_000_000), ("s", 1_000_000_000), ("ns", 1)];
            let (unit, length) =
                units.into_iter().find(|(_, length)| nanos.is_multiple_of(*length))?;
            Some(format!("{}{unit}", nanos / length))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::parse;

    const SPEC: &str = "[cluster]\nname = \"c\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n";

    #[test]
    fn durations_take_weeks_and_days_before_smaller_units() {
        for (text, hours) in [("1d", 24), ("2w", 336), ("1w1d2h", 194), ("1.5d", 36), ("3h", 3)] {
            assert_eq!(duration(text), Some(Duration::from_secs(hours * 3600)), "{text}");
        }
        for text in ["", "d", "1", "-1d", "1d1w", "1h1d", "1d2", "1dd", "1 d", "999999999w"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_take_decimal_and_binary_units() {
        for (text, bytes) in [("8GB", 8_000_000_000), ("50GiB", 50 << 30), ("1.5 kib", 1536)] {
            assert_eq!(size(text), Some(bytes), "{text}");
        }
        for text in ["", "GB", "8", "8G", "-1GB", "1.2.3GB", "8GBs", "99999999999TiB"] {
            assert_eq!(size(text), None, "{text}");
        }
    }

    #[test]
    fn a_value_with_a_unit_means_the_same_as_without() {
        let spec = |more: &str| parse("/c.toml".as_ref(), &format!("{SPEC}{more}")).unwrap().spec;
        for (old, new) in [
            ("[apply]\ndeadline = \"720h\"", "[apply]\ndeadline = \"30d\""),
            ("[log]\nmax-bytes = 1048576", "[log]\nmax-bytes = \"1MiB\""),
            (
                "[node.flags]\nquota-backend-bytes = 8000000000",
                "[node.flags]\nquota-backend-bytes = \"8GB\"",
            ),
            (
                "[defaults.flags]\nauto-compaction-retention = \"24h\"",
                "[defaults.flags]\nauto-compaction-retention = \"1d\"",
            ),
        ] {
            assert_eq!(spec(old), spec(new));
        }
    }

    #[test]
    fn a_size_with_a_unit_is_checked_against_its_range() {
        for wrong in ["1kB", "2TiB", "much"] {
            let text = format!("{SPEC}[log]\nmax-bytes = \"{wrong}\"");
            assert!(parse("/c.toml".as_ref(), &text).is_err(), "{wrong}");
        }
    }
}

//! Points in time as the v2 store has them: nanoseconds since 1970, written as Go's RFC 3339.

use jiff::Timestamp;

pub(super) const NANOS: i64 = 1_000_000_000;
/// Go's zero time: a node that does not expire.
pub(super) const NEVER: &str = "0001-01-01T00:00:00Z";
/// Expirations before the year 2000 mean none, as in etcd.
pub(super) const EXPIRATION_MIN: i64 = 946_684_800 * NANOS;

/// Formats in UTC, without trailing zeroes in the fraction.
pub(super) fn format(nanos: i64) -> String {
    Timestamp::from_nanosecond(nanos.into())
        .expect("jiff covers every i64 of nanoseconds")
        .to_string()
}

/// Parses a Go timestamp in any zone. The outer None is an error, the inner one Go's zero time.
pub(super) fn parse(text: &str) -> Option<Option<i64>> {
    if text == NEVER {
        return Some(None);
    }
    let time: Timestamp = text.parse().ok()?;
    i64::try_from(time.as_nanosecond()).ok().map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_instants_both_ways() {
        for (nanos, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (EXPIRATION_MIN, "2000-01-01T00:00:00Z"),
            (1_709_210_096_500_000_000, "2024-02-29T12:34:56.5Z"),
            (1_709_210_096_000_000_001, "2024-02-29T12:34:56.000000001Z"),
            (-1, "1969-12-31T23:59:59.999999999Z"),
        ] {
            assert_eq!(format(nanos), text);
            assert_eq!(parse(text), Some(Some(nanos)), "{text}");
        }
    }

    #[test]
    fn zones_are_understood_and_nonsense_is_not() {
        assert_eq!(parse("1970-01-01T02:00:00+02:00"), Some(Some(0)));
        assert_eq!(parse("1969-12-31T22:30:00.25-01:30"), Some(Some(NANOS / 4)));
        assert_eq!(parse(NEVER), Some(None));
        for text in ["", "yesterday", "1970-01-01", "1970-01-01T00:00:00", "1970-01-01T00:00:00.Z9"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn every_day_of_four_centuries_survives() {
        for day in -73_050..73_050 {
            let nanos = day * 86_400 * NANOS;
            assert_eq!(parse(&format(nanos)), Some(Some(nanos)));
        }
    }
}

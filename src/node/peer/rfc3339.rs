//! The RFC 3339 timestamps in probe responses.

use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

/// Formats a time in UTC with nine decimals, such as `2026-11-23T04:05:06.000000007Z`.
pub(crate) fn format(time: SystemTime) -> String {
    let time = Timestamp::try_from(time.max(UNIX_EPOCH)).unwrap_or(Timestamp::MAX);
    format!("{time:.9}")
}

/// Parses a timestamp that ends in `Z` or an offset. Returns `None` if it is malformed or before 1970.
pub(crate) fn parse(text: &str) -> Option<SystemTime> {
    let time: Timestamp = text.parse().ok()?;
    SystemTime::try_from(time).ok().filter(|time| *time >= UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    fn at(seconds: u64, nanos: u32) -> SystemTime {
        UNIX_EPOCH + Duration::new(seconds, nanos)
    }

    #[test]
    fn known_moments_are_written_as_go_writes_them() {
        assert_eq!(format(at(0, 0)), "1970-01-01T00:00:00.000000000Z");
        assert_eq!(format(at(951_827_696, 7)), "2000-02-29T12:34:56.000000007Z");
        assert_eq!(format(at(4_107_542_400, 0)), "2100-03-01T00:00:00.000000000Z");
    }

    #[test]
    fn offsets_and_short_decimals_are_read() {
        assert_eq!(parse("2000-02-29T14:34:56.5+02:00"), Some(at(951_827_696, 500_000_000)));
        assert_eq!(parse("2000-02-29T11:34:56-01:00"), Some(at(951_827_696, 0)));
    }

    #[test]
    fn anything_else_is_refused() {
        for bad in [
            "",
            "T",
            "2000-02-29",
            "2000-02-29T12:34:56",
            "2000-13-01T00:00:00Z",
            "1969-12-31T00:00:00Z",
            "2000-00-01T00:00:00Z",
            "2000-01-01T24:00:00Z",
            "2000-01-01T00:00:00.1234567890Z",
            "+200-01-01T00:00:00Z",
            "1970-01-01T00:00:00+01:00",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn timestamps_round_trip(seconds in 0_u64..250_000_000_000, nanos in 0_u32..1_000_000_000) {
            prop_assert_eq!(parse(&format(at(seconds, nanos))), Some(at(seconds, nanos)));
        }

        #[test]
        fn no_text_makes_it_panic(text in "[0-9TZ:.+-]{0,40}") {
            let _ = parse(&text);
        }
    }
}

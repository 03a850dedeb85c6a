//! Computes the next time of a cron expression in a time zone, and gives advice for unsupported
//! dialects.

use std::time::SystemTime;

use cronexpr::ParseOptions;
use jiff::{
    SignedDuration, Timestamp,
    tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase},
};

const FIELDS: usize = 5;
const SECOND: SignedDuration = SignedDuration::from_secs(1);

const SHORT: [(&str, &str); 7] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
];

/// Why a schedule is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScheduleError {
    #[error("the time zone goes after the fields, as in {0:?}")]
    ZonePrefix(String),
    #[error("an interval is written with the key `every`, as in every = \"1h\"")]
    Interval,
    #[error("`{0}` is not one of @hourly, @daily, @weekly, @monthly and @yearly")]
    Word(String),
    #[error("systemd calendar events are not supported")]
    Systemd,
    #[error(
        "it has {0} fields, but five are expected: minute, hour, day, month, weekday (0 is Sunday). Remove the seconds (Quartz, Spring) and the year (Quartz, EventBridge)"
    )]
    ExtraFields(usize),
    #[error("`?` is Quartz syntax: write `*`, and count weekdays from 0 for Sunday")]
    QuestionMark,
    #[error("only a time zone may follow the five fields, and no user or command")]
    Command,
    #[error("unknown time zone {0:?}")]
    Zone(String),
    #[error("expected five fields (minute, hour, day, month, weekday), found {0}")]
    MissingFields(usize),
    #[error(transparent)]
    Field(cronexpr::Error),
    #[error("it never matches a date")]
    Never,
}

/// Expands a shorthand such as `@daily` to its five fields.
pub(crate) fn spelled_out(expression: &str) -> String {
    let (first, rest) = expression.split_once(' ').unwrap_or((expression, ""));
    let found = SHORT.iter().find(|(short, _)| *short == first);
    let spelled = found.map(|(_, fields)| format!("{fields} {rest}").trim_end().to_owned());
    spelled.unwrap_or_else(|| expression.to_owned())
}

/// The first time after `last` that the expression names; `hash` is the value of `H`.
///
/// As in Vixie cron, a time that a clock change skips is due at the change, and one that it repeats
/// is due once. If the hour field starts with `*`, the schedule follows the clock instead.
pub(crate) fn next_time(
    expression: &str,
    hash: u64,
    last: SystemTime,
) -> Result<SystemTime, ScheduleError> {
    let words: Vec<&str> = expression.split_whitespace().collect();
    let (fields, zone) = fields_and_zone(&words)?;
    let mut options = ParseOptions::default();
    options.hashed_value = Some(hash);
    // The fields are matched against wall-clock times, written as if they were UTC.
    let crontab = cronexpr::parse_crontab_with(&format!("{} UTC", fields.join(" ")), options)
        .map_err(ScheduleError::Field)?;
    let has_fixed_hours = !fields[1].starts_with('*');
    let next = || {
        let mut after = Timestamp::try_from(last).ok()?;
        let mut offset = zone.to_offset(after);
        let mut changes = zone.following(after).peekable();
        loop {
            let wall = Offset::UTC.to_timestamp(offset.to_datetime(after)).ok()?;
            let wall = crontab.find_next(wall).ok()?.datetime();
            let due = offset.to_timestamp(wall).ok()?;
            let kind = has_fixed_hours.then(|| zone.to_ambiguous_timestamp(wall).offset());
            match (changes.next_if(|change| change.timestamp() <= due), kind) {
                (Some(change), Some(AmbiguousOffset::Gap { .. }))
                    if zone.to_offset(due) == change.offset()
                        && wall < change.offset().to_datetime(change.timestamp()) =>
                {
                    return Some(change.timestamp());
                }
                (Some(change), _) => {
                    (after, offset) =
                        (change.timestamp().checked_sub(SECOND).ok()?, change.offset());
                }
                (None, Some(AmbiguousOffset::Fold { after: second, .. })) if offset == second => {
                    after = due;
                }
                (None, _) => return Some(due),
            }
        }
    };
    next().and_then(|due| SystemTime::try_from(due).ok()).ok_or(ScheduleError::Never)
}

/// Other dialects are rejected with advice instead of translated, because agents of 1.3 must read
/// the same spec.
fn fields_and_zone<'a>(words: &'a [&'a str]) -> Result<(&'a [&'a str], TimeZone), ScheduleError> {
    let first = words.first().copied().unwrap_or_default();
    if let Some(zone) = first.strip_prefix("CRON_TZ=").or_else(|| first.strip_prefix("TZ=")) {
        return Err(ScheduleError::ZonePrefix(format!("{} {zone}", words[1..].join(" "))));
    }
    if first == "@every" || first.starts_with("rate(") {
        return Err(ScheduleError::Interval);
    }
    if first.starts_with('@') {
        return Err(ScheduleError::Word(first.to_owned()));
    }
    if words.len() < FIELDS {
        let is_systemd = words.iter().any(|word| word.contains(':'));
        return Err(if is_systemd {
            ScheduleError::Systemd
        } else {
            ScheduleError::MissingFields(words.len())
        });
    }
    let (fields, rest) = words.split_at(FIELDS);
    let extra = rest.iter().take_while(|word| is_field(word)).count();
    // The bundled database: a zone that one host accepts must exist on all.
    let zone = match rest {
        _ if extra > 0 => Err(ScheduleError::ExtraFields(FIELDS + extra)),
        _ if fields.contains(&"?") => Err(ScheduleError::QuestionMark),
        [] => Ok(TimeZone::UTC),
        [name] if !name.starts_with('/') => TimeZoneDatabase::bundled()
            .get(name)
            .map_err(|_unknown| ScheduleError::Zone((*name).to_owned())),
        _ => Err(ScheduleError::Command),
    };
    Ok((fields, zone?))
}

/// Whether a word after the fifth looks like a weekday or year field, and not like a time zone.
fn is_field(word: &str) -> bool {
    let weekdays = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
    word.starts_with(|letter: char| letter.is_ascii_digit() || "*?".contains(letter))
        || word
            .split(['-', ',', '#'])
            .next()
            .is_some_and(|day| weekdays.iter().any(|weekday| day.eq_ignore_ascii_case(weekday)))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    /// The next runs after `from`, as day and time in UTC. Each backup ends a moment after it is due.
    fn runs(expression: &str, from: &str, count: usize) -> String {
        let mut last = humantime::parse_rfc3339(&format!("{from}:00Z")).unwrap();
        let runs = (0..count).map(|_| {
            let next = next_time(expression, 0, last).unwrap();
            last = next + Duration::from_millis(1500);
            Timestamp::try_from(next).unwrap().strftime("%dT%H:%M").to_string()
        });
        runs.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_fixed_time_is_due_exactly_once_on_both_changeover_days() {
        for (expression, from, expected) in [
            ("30 2 * * * Europe/Berlin", "2027-03-26T12:00", "27T01:30 28T01:00 29T00:30"),
            ("30 2 * * * Europe/Berlin", "2027-10-29T12:00", "30T00:30 31T00:30 01T01:30"),
            ("0 2 * * * Europe/Berlin", "2027-10-29T12:00", "30T00:00 31T00:00 01T01:00"),
            ("0 3 * * * Europe/Berlin", "2027-03-26T12:00", "27T02:00 28T01:00 29T01:00"),
            ("0 3 * * * Europe/Berlin", "2027-10-29T12:00", "30T01:00 31T02:00 01T02:00"),
            ("0,30 2 * * * Europe/Berlin", "2027-03-27T12:00", "28T01:00 29T00:00 29T00:30"),
            ("0 0 * * * America/Santiago", "2027-09-03T12:00", "04T04:00 05T04:00 06T03:00"),
            // Two changes lie between the last run and the skipped time.
            ("30 2 28 3 * Europe/Berlin", "2026-04-01T00:00", "28T01:00 28T00:30 28T00:30"),
        ] {
            assert_eq!(runs(expression, from, 3), expected, "{expression} from {from}");
        }
    }

    #[test]
    fn an_hourly_schedule_stays_hourly_across_both_changes() {
        let hourly = "30 * * * * Europe/Berlin";
        assert_eq!(runs(hourly, "2027-03-28T00:00", 3), "28T00:30 28T01:30 28T02:30");
        assert_eq!(runs(hourly, "2027-10-31T00:00", 3), "31T00:30 31T01:30 31T02:30");
    }

    #[test]
    fn the_last_day_of_the_month_includes_december() {
        assert_eq!(runs("0 2 L * *", "2027-11-01T00:00", 4), "30T02:00 31T02:00 31T02:00 29T02:00");
        assert_eq!(runs("0 2 * * 5L", "2027-11-01T00:00", 3), "26T02:00 31T02:00 28T02:00");
    }

    #[test]
    fn other_dialects_are_named() {
        for (expression, advice) in [
            ("CRON_TZ=Europe/Berlin 30 2 * * *", "\"30 2 * * * Europe/Berlin\""),
            ("TZ=UTC @daily", "\"@daily UTC\""),
            ("0 30 2 * * *", "6 fields"),
            ("0 30 2 * * MON-FRI Europe/Berlin", "6 fields"),
            ("0 30 2 ? * * 2027", "7 fields"),
            ("cron(30 2 * * ? *)", "EventBridge"),
            ("30 2 * * ?", "Quartz"),
            ("@every 1h", "`every`"),
            ("@reboot", "`@reboot` is not"),
            ("*-*-* 02:30:00", "systemd"),
            ("30 2 * * * root /bin/backup", "command"),
            ("30 2 * * * Europe/Bonn", "unknown time zone"),
            ("", "found 0"),
            ("30 2 31 2 *", "never matches"),
        ] {
            let error = next_time(expression, 0, UNIX_EPOCH).unwrap_err().to_string();
            assert!(error.contains(advice), "{expression}: {error}");
        }
    }
}

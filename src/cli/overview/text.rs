//! Short forms of numbers, times and events for the live views. Pure.

use agent::layout::duration;
use control::Event;
use jiff::Timestamp;

/// The time from `from_ms` to `to_ms`, such as `5m 6s`; `0s` if it is negative.
pub(crate) fn elapsed(from_ms: u64, to_ms: u64) -> String {
    duration(to_ms.saturating_sub(from_ms).saturating_add(500) / 1000)
}

/// `1 failure`, `2 failures`
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The time in UTC: `14:03:09` on the day of `now_ms`, else `Dec 26 14:03`.
pub(crate) fn clock_time(at_ms: u64, now_ms: u64) -> String {
    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    let format = if at_ms / DAY_MS == now_ms / DAY_MS { "%H:%M:%S" } else { "%b %d %H:%M" };
    let at = i64::try_from(at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    at.map_or_else(|| "-".to_owned(), |at| at.strftime(format).to_string())
}

/// `0.4`, `17`, `1.2k`, `35k`
pub(crate) fn rate(per_s: f64) -> String {
    match per_s {
        ..9.95 => format!("{per_s:.1}"),
        ..999.5 => format!("{per_s:.0}"),
        ..9950.0 => format!("{:.1}k", per_s / 1000.0),
        _ => format!("{:.0}k", per_s / 1000.0),
    }
}

/// `0.4ms`, `17ms`, `1.2s`
pub(crate) fn latency(ms: f64) -> String {
    if ms < 999.5 { format!("{}ms", rate(ms)) } else { format!("{}s", rate(ms / 1000.0)) }
}

/// The event's subject, description and outcome. The usual outcome of a single occurrence, `done`,
/// is omitted.
pub(crate) fn event_summary(event: &Event) -> String {
    let is_about_agent = ["agent", "leader"].contains(&event.kind.as_str());
    let subject = if is_about_agent { &event.host } else { &event.node };
    let subject = if subject.is_empty() { String::new() } else { format!("{subject}: ") };
    let is_implied =
        event.outcome == "done" && event.kind != "step" || event.what.ends_with(&event.outcome);
    let outcome = if is_implied { String::new() } else { format!(": {}", event.outcome) };
    format!("{subject}{}{outcome}", event.what.trim_end())
}

//! Short forms of numbers, times and events for the live views. Pure.

use base::layout::duration;
use control::Event;
use control::EventKind;
use control::EventOutcome;
use host::{MemberReport, MemberState};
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

/// `<0.1ms`, `0.4ms`, `17ms`, `1.2s`
pub(crate) fn latency(ms: f64) -> String {
    match ms {
        ..0.05 => "<0.1ms".to_owned(),
        ..999.5 => format!("{}ms", rate(ms)),
        _ => format!("{}s", rate(ms / 1000.0)),
    }
}

/// The member's health, or its process state if that explains why it is not healthy.
pub(crate) fn condition(member: &MemberReport) -> &str {
    let is_explained = !member.is_healthy() && member.state != MemberState::Running;
    if is_explained { member.state.as_str() } else { member.health.as_str() }
}

/// The outcome of a step or request in everyday terms. The stored words are part of the JSON output.
pub(crate) fn outcome_label(outcome: &EventOutcome) -> &str {
    match outcome {
        EventOutcome::Begun => "started",
        EventOutcome::Reached => "completed",
        other => other.as_str(),
    }
}

/// The event's subject, description and outcome. The usual outcome of a single occurrence, `done`,
/// is omitted.
pub(crate) fn event_summary(event: &Event) -> String {
    let is_about_agent = matches!(event.kind, EventKind::Agent | EventKind::Leader);
    let subject = if is_about_agent { &event.host } else { &event.node };
    let subject = if subject.is_empty() { String::new() } else { format!("{subject}: ") };
    let is_implied = event.outcome == EventOutcome::Done && event.kind != EventKind::Step
        || event.what.ends_with(event.outcome.as_str());
    let outcome =
        if is_implied { String::new() } else { format!(": {}", outcome_label(&event.outcome)) };
    format!("{subject}{}{outcome}", event.what.trim_end())
}

#[cfg(test)]
mod tests {
    use host::MemberHealth;

    use super::*;
    use crate::overview::tests::{events, report};

    #[test]
    fn a_fast_sync_is_not_shown_as_zero() {
        assert_eq!([0.002, 0.06].map(latency), ["<0.1ms", "0.1ms"]);
    }

    #[test]
    fn a_stopped_member_is_shown_as_stopped() {
        let mut member = report().members.remove(0);
        member.health = MemberHealth::Unhealthy;
        assert_eq!(condition(&member), "unhealthy");
        member.state = MemberState::Stopped;
        assert_eq!(condition(&member), "stopped");
    }

    #[test]
    fn a_request_is_started_and_completed() {
        let rows = [("request", "stop n3", "begun"), ("settled", "stop n3", "reached")];
        let summaries: Vec<String> = events(&rows).iter().map(event_summary).collect();
        assert_eq!(summaries, ["stop n3: started", "stop n3: completed"]);
    }
}

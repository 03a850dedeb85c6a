//! Compares the hosts' clocks, using the timestamps of their answers. Pure.

use agent::doctor::{Check, Finding, HostDiagnosis};

/// A larger difference is a problem, as it is for etcd.
const APART_MAX_MS: i128 = 1000;

/// The bounds on how far a host's clock is ahead of this machine's, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading<'a> {
    host: &'a str,
    least: i128,
    most: i128,
}

impl<'a> Reading<'a> {
    /// The host received the request after `started_ms`, and answered before `ended_ms`.
    pub(super) fn of(host: &'a str, started_ms: u64, ended_ms: u64, found: &HostDiagnosis) -> Self {
        let least = i128::from(found.answered_ms) - i128::from(ended_ms);
        Self { host, least, most: i128::from(found.received_ms) - i128::from(started_ms) }
    }
}

/// Compares each clock with the median. `host_count` includes the hosts without a reading.
pub(super) fn evaluate(readings: &[Reading<'_>], host_count: usize) -> Vec<Finding> {
    if host_count < 2 || readings.is_empty() {
        return Vec::new();
    }
    if readings.len() < 2 {
        let remedy = "run `doctor` for all hosts while at least two agents answer";
        return vec![Finding::not_checked(
            Check::Clocks,
            "there is only one clock to compare",
            remedy,
        )];
    }
    let mut sorted = readings.to_vec();
    sorted.sort_by_key(|it| it.least + it.most);
    // Of two medians, trust the one that is closer to this machine's clock.
    let [low, high] = [sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2]];
    let median =
        if (low.least + low.most).abs() <= (high.least + high.most).abs() { low } else { high };
    let others = readings.iter().filter(|reading| reading.host != median.host);
    others.map(|reading| compare(reading, &median).on(reading.host)).collect()
}

fn compare(reading: &Reading<'_>, median: &Reading<'_>) -> Finding {
    let (least, most) = (reading.least - median.most, reading.most - median.least);
    let other = median.host;
    if least > APART_MAX_MS || most < -APART_MAX_MS {
        let tenths = ((least + most).abs() / 2 + 50) / 100;
        let side = if least > 0 { "ahead of" } else { "behind" };
        let text = format!("its clock is {}.{} s {side} that of {other}", tenths / 10, tenths % 10);
        return Finding::problem(
            Check::Clocks,
            text,
            "synchronize the clocks of all hosts with NTP",
        );
    }
    let bound = least.abs().max(most.abs());
    if bound > APART_MAX_MS {
        let text = format!("the answers were too slow to compare its clock with that of {other}");
        return Finding::not_checked(Check::Clocks, text, "run `doctor` again");
    }
    Finding::passed(Check::Clocks, format!("its clock is within {bound} ms of that of {other}"))
}

#[cfg(test)]
mod tests {
    use agent::doctor::CheckStatus;

    use super::*;

    #[test]
    fn only_a_proven_difference_is_a_problem_and_only_a_proven_match_passes() {
        let results = |least: i128, most: i128| {
            let good = |host| Reading { host, least: 59_990, most: 60_010 };
            let third = Reading { host: "c", least: 60_000 + least, most: 60_000 + most };
            let findings = evaluate(&[good("a"), good("b"), third], 3);
            findings.into_iter().find(|it| it.host == "c").unwrap().result
        };
        assert_eq!(results(100, 200), CheckStatus::Passed);
        assert_eq!(results(-5100, -5000), CheckStatus::Problem);
        assert_eq!(results(-100, 3000), CheckStatus::NotChecked);
        let alone = evaluate(&[Reading { host: "a", least: 0, most: 0 }], 3);
        assert_eq!(alone[0].result, CheckStatus::NotChecked);
    }
}

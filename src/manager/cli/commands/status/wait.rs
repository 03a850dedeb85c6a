//! `status --wait`: polls until the cluster is healthy. Each poll selects an agent again, so the wait
//! outlasts agents that restart or have not started yet. `status --check` only waits for an election.

use std::{path::Path, time::Duration};

use agent::StatusReport;
use base::Clock;
use ops::{
    connect,
    outcome::{BAD_SPEC, Failure, REFUSED, USAGE},
    reporter::Reporter,
};

use super::verdict::{Verdict, one_line};

const PAUSE: Duration = Duration::from_secs(1);
/// The time limit of one poll. An agent's host may lose power in the middle of a call.
const POLL_MAX: Duration = Duration::from_secs(20);
/// The least time between progress lines.
const PROGRESS_PAUSE: Duration = Duration::from_secs(5);
/// Two of the agents' longest election timeouts.
const ELECTION_MAX: Duration = Duration::from_secs(6);

/// Polls again while the agent knows no leader although most agents answer. That is normal just
/// after an agent's restart. Returns the last status that arrived within `limit`.
pub(super) fn past_election(
    limit: Duration,
    clock: &dyn Clock,
    mut poll: impl FnMut(Duration) -> Result<Option<StatusReport>, Failure>,
) -> Result<Option<StatusReport>, Failure> {
    let started = clock.now();
    let elapsed = || clock.now().saturating_duration_since(started);
    let Some(mut report) = poll(limit)? else { return Ok(None) };
    let until = limit.min(elapsed() + ELECTION_MAX);
    while report.control_quorum_lost
        && report.hosts.iter().filter(|host| host.answers).count() > report.hosts.len() / 2
        && elapsed() + PAUSE < until
    {
        clock.sleep(PAUSE);
        if let Ok(Some(next)) = poll(limit.saturating_sub(elapsed())) {
            report = next;
        }
    }
    Ok(Some(report))
}

/// Blocks until `poll`, which takes a time limit, returns the status of a healthy cluster.
pub(super) fn until_healthy(
    timeout: Duration,
    file: &Path,
    clock: &dyn Clock,
    reporter: &mut dyn Reporter,
    mut poll: impl FnMut(Duration) -> Result<Option<StatusReport>, Failure>,
) -> Result<StatusReport, Failure> {
    let started = clock.now();
    let elapsed = || clock.now().saturating_duration_since(started);
    let (mut reason, mut printed, mut print_at) = (String::new(), String::new(), Duration::ZERO);
    while let Some(left) = timeout.checked_sub(elapsed()).filter(|left| !left.is_zero()) {
        reason = match poll(left.min(POLL_MAX)) {
            Ok(Some(report)) => match Verdict::of(&report) {
                Verdict { is_ready: true, .. } => return Ok(report),
                Verdict { text, .. } => one_line(&text),
            },
            // The deadline cut this poll short, so the previous one has the better reason.
            Ok(None) if left < POLL_MAX && !reason.is_empty() => break,
            Ok(None) => "no agent has responded".to_owned(),
            Err(failure) if is_permanent(&failure, file) => return Err(failure),
            Err(failure) => one_line(&failure.text),
        };
        if reason != printed && elapsed() >= print_at {
            reporter.error(&format!("waiting: {reason}"));
            printed.clone_from(&reason);
            print_at = elapsed() + PROGRESS_PAUSE;
        }
        clock.sleep(PAUSE.min(timeout.saturating_sub(elapsed())));
    }
    let timeout = humantime::format_duration(timeout);
    Err(Failure::failed(format!(
        "the cluster is not healthy after {timeout}. Last result: {reason}"
    )))
}

/// Whether waiting cannot help. Without a spec file, a service on this machine may still create
/// the socket that identifies the cluster.
fn is_permanent(failure: &Failure, file: &Path) -> bool {
    matches!(failure.code, USAGE | REFUSED)
        || failure.code == BAD_SPEC && !connect::is_missing(file)
}

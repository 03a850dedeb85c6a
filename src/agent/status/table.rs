//! Renders the status document as text.

use std::{
    fmt::Write,
    time::{Duration, UNIX_EPOCH},
};

use base::shown_bytes;
use host::MemberReport;

use crate::status::{Advice, BackupReport, StatusReport, TrialReport, space::is_quota_full};

const COLUMNS: [&str; 12] = [
    "MEMBER", "ID", "STATE", "ROLE", "HEALTH", "TERM", "INDEX", "LAG", "DB SIZE", "VERSION", "PID",
    "UPTIME",
];

/// Renders a heading, one row per member, and then warnings, notes and the next step.
#[must_use]
pub fn status_table(report: &StatusReport) -> String {
    let advice = report.advice.as_ref().map(advice_lines).unwrap_or_default();
    // An unmanaged cluster, or a cloned machine.
    if report.members.is_empty() && !advice.is_empty() {
        return advice;
    }
    let separator = if advice.is_empty() { "" } else { "\nNext: " };
    format!("{}{separator}{advice}", cluster_lines(report))
}

fn advice_lines(Advice { text, command }: &Advice) -> String {
    command
        .as_ref()
        .map_or_else(|| format!("{text}.\n"), |command| format!("{text}:\n  {command}\n"))
}

fn cluster_lines(report: &StatusReport) -> String {
    let mut text = String::new();
    let mut line = |line: String| {
        text.push_str(line.trim_end());
        text.push('\n');
    };
    line(heading(report));
    if let Some(pause) = &report.paused {
        line(format!("{}: run `etcd-manager resume` to allow changes", pause.text));
    }
    if let Some(last) = report.last.as_ref().filter(|_| !report.converged && report.goal.is_none())
        && last.rolled_back.is_some()
    {
        line(format!("the last change was rolled back: {}", last.reason));
    }
    for trial in &report.trials {
        line(trial_line(trial));
    }
    if let Some(backup) = report.backup.as_ref().and_then(backup_line) {
        line(backup);
    }
    line(String::new());
    let mut rows: Vec<Vec<String>> =
        vec![COLUMNS.iter().chain(&["RESTARTS"]).map(|&name| name.to_owned()).collect()];
    rows.extend(report.members.iter().map(row));
    line(base::table(&rows));
    for member in report.members.iter().filter(|member| member.health != "healthy") {
        let reason = member.reason.as_deref().unwrap_or("reason unknown");
        line(format!("\n{}: {reason}", member.name));
        // A requested stop explains nothing about a process that runs again.
        let explains = |end: &&host::LastExit| member.pid.is_none() || end.cause != "stopped";
        if let Some(end) = member.last_exit.as_ref().filter(explains) {
            line(format!("  last exit: {} ({})", end.text, end.remedy));
        }
    }
    for (at, warning) in all_warnings(report).into_iter().enumerate() {
        line(format!("{}warning: {warning}", if at == 0 { "\n" } else { "" }));
    }
    for host in report.hosts.iter().filter(|host| !host.answers) {
        let reason = host.reason.as_deref().unwrap_or("reason unknown");
        line(format!("\nagent on {} is unreachable: {reason}", host.host));
    }
    if let Some(leader) = report.hosts.iter().find(|host| host.role == "leader") {
        let (all, there) =
            (report.hosts.len(), report.hosts.iter().filter(|it| it.answers).count());
        // Without a quorum, the recorded leader is stale.
        let is_led = !report.agents_lack_quorum();
        let leads = if is_led {
            format!("; leader: {}", leader.host)
        } else {
            "; no quorum. If a majority is permanently lost, run `etcd-manager control recover`"
                .to_owned()
        };
        line(format!("\n{there} of {all} agents reachable{leads}"));
    }
    if let Some(builds) = &report.builds {
        line(builds.clone());
    }
    if !report.notes.is_empty() {
        line("\nDifferences from the spec:".to_owned());
    }
    for note in &report.notes {
        line(format!("  {note}"));
    }
    text
}

fn trial_line(trial: &TrialReport) -> String {
    let since = UNIX_EPOCH + Duration::from_millis(trial.since_ms);
    let since = humantime::format_rfc3339_seconds(since);
    let node = &trial.node;
    trial.failure.as_ref().map_or_else(
        || format!("{node} has been running an unconfirmed change since {since}"),
        |failure| format!("{node} is being rolled back: {failure}"),
    )
}

/// The certificate warnings, each with its owner, followed by all other warnings.
pub(crate) fn all_warnings(report: &StatusReport) -> Vec<String> {
    let members = report.members.iter().map(|it| (it.name.clone(), &it.certificate));
    let agents = report.hosts.iter();
    let agents = agents.map(|it| (format!("agent on {}", it.host), &it.certificate));
    let certificates = members.chain(agents).filter_map(|(whose, certificate)| {
        let warning = certificate.as_ref()?.warning.as_ref()?;
        Some(format!("{whose}: {warning}"))
    });
    certificates.chain(report.warnings.iter().cloned()).collect()
}

fn heading(report: &StatusReport) -> String {
    if let Some(destroyed) = report.destroyed.as_ref().filter(|_| report.cluster.is_empty()) {
        let at = UNIX_EPOCH + Duration::from_millis(destroyed.at_ms);
        let at = humantime::format_rfc3339_seconds(at);
        let (cluster, uuid) = (&destroyed.cluster, &destroyed.uuid);
        return if destroyed.released {
            format!("cluster {cluster} was released at {at} and is no longer managed")
        } else {
            format!(
                "cluster {cluster} (UUID {uuid}) was destroyed at {at}; its data is in the archives"
            )
        };
    }
    if report.cluster.is_empty() {
        return "no cluster yet. Create one with `etcd-manager apply cluster.toml`, or take over a running one with `etcd-manager adopt`".to_owned();
    }
    let mut heading = format!("cluster {}", report.cluster);
    if let Some(id) = &report.cluster_id {
        write!(heading, " ({id})").unwrap_or_default();
    }
    let quorum = report.quorum;
    let survives = match quorum.tolerance {
        ..0 => "NO QUORUM".to_owned(),
        _ if is_quota_full(report) => "NO WRITES (space quota full)".to_owned(),
        0 => "survives no further failure".to_owned(),
        1 => "survives 1 failure".to_owned(),
        more => format!("survives {more} failures"),
    };
    let converged = match (&report.goal, report.converged) {
        (Some(goal), _) => format!("{goal} in progress"),
        (None, true) => "converged".to_owned(),
        (None, false) => "not converged".to_owned(),
    };
    let (healthy, voters) = (quorum.healthy, quorum.voters);
    let unknown = match report.members.iter().filter(|member| member.health == "unknown").count() {
        0 => String::new(),
        count => format!(" ({count} unknown)"),
    };
    format!(
        "{heading}: {healthy} of {voters} voters healthy{unknown}, {survives}; spec revision {}, {converged}",
        report.spec_revision
    )
}

fn row(member: &MemberReport) -> Vec<String> {
    let number = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |n| n.to_string());
    let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".to_owned());
    vec![
        member.name.clone(),
        text(&member.id),
        member.state.clone(),
        text(&member.role),
        member.health.clone(),
        number(member.term),
        number(member.index),
        number(member.lag),
        member.db_bytes.map_or_else(|| "-".to_owned(), shown_bytes),
        text(&member.version),
        member.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
        member.uptime_s.map_or_else(|| "-".to_owned(), duration),
        member.restarts.to_string(),
    ]
}

/// The lines about backups and uploads. The backup's ID includes its time.
fn backup_line(backup: &BackupReport) -> Option<String> {
    let id = backup.id.as_ref()?;
    let mut line = match &backup.verified {
        Some(verified) if verified == id => format!("last backup {id}, verified"),
        Some(verified) => format!("last backup {id}; last verified {verified}"),
        None => format!("last backup {id}, not verified"),
    };
    if let Some(at_ms) = backup.recorded_ms {
        let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms));
        line.push_str(&format!("; writes recorded until {at}"));
    }
    if let Some(range) = backup.restorable {
        let since = UNIX_EPOCH + Duration::from_millis(range.first_ms);
        let (first, last) = (range.first_revision, range.last_revision);
        let since = humantime::format_rfc3339_seconds(since);
        line.push_str(&format!("\nrestorable: revisions {first} ({since}) to {last}"));
    }
    for store in &backup.uploads {
        let has = store.backup.as_ref().zip(store.uploaded_ms).map(|(id, at_ms)| {
            let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms));
            format!("backup {id} and writes until {at}")
        });
        let has = has.as_deref().unwrap_or("no confirmed upload");
        line.push_str(&format!("\n{}: {has}", store.url));
        line.extend(store.progress.as_ref().map(|progress| format!("; uploading {progress}")));
        line.extend(store.deletion_denied.then(|| format!("; {}", bucket::Caveat::DeletionDenied)));
    }
    Some(line)
}

/// `3d 4h`, `4h 5m`, `5m 6s`, `6s`
fn duration(seconds: u64) -> String {
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m {}s", seconds % 60),
        (0, ..) => format!("{hours}h {}m", minutes % 60),
        _ => format!("{days}d {}h", hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_well() {
        assert_eq!(duration(59), "59s");
        assert_eq!(duration(61), "1m 1s");
        assert_eq!(duration(7_260), "2h 1m");
        assert_eq!(duration(90_000), "1d 1h");
    }
}

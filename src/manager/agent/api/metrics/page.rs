//! Renders the agent's metrics in Prometheus text format 0.0.4, from one status document and the
//! control state.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base::metrics::Page;
use control::EventKind;
use control::{ControlState, Leadership};
use host::{
    CertificateReport, MemberReport, MemberState,
    archives::{self, Sizes},
    problem::ProblemCode,
    serde_name,
};
use parking_lot::Mutex;
use spec::BackupSpec;

use crate::{
    cluster::{AgentContext, delta_state::Gap},
    status::{StatusReport, gather::gather, problems::of_certificates},
};

/// Renders all metrics. `sizes` caches the sizes of archives between scrapes.
pub(crate) async fn render(cluster: &Arc<AgentContext>, sizes: &Arc<Mutex<Sizes>>) -> String {
    let report = gather(cluster).await;
    let state = cluster.control.state();
    let mut page = Page::with_prefix("etcd_manager_");
    agents(&mut page, cluster, &state);
    let now = cluster.host.settings.clock.wall();
    nodes(&mut page, &report, now);
    problems(&mut page, &report);
    node_states(&mut page, &report);
    databases(&mut page, &report);
    comparison(&mut page, &report);
    agent_certificates(&mut page, &report, now);
    client_certificates(&mut page, &report, now);
    clocks(&mut page, &report);
    requests(&mut page, &report, &state);
    backups(&mut page, &report, &state);
    rebuild(&mut page, &report);
    events(&mut page, &state);
    tasks(&mut page, cluster);
    if let Ok(Some(spec)) = cluster.spec() {
        if let Some((desired, backup)) = spec.backup.as_ref().zip(report.backup.as_ref()) {
            backup_schedule(&mut page, desired, backup.at_ms);
            gap(&mut page, cluster.backups.deltas.lock().gap.as_ref(), base::unix_ms(now));
        }
        // Walking a large directory must not block the other tasks of this thread.
        let sizes = sizes.clone();
        let count = move || sizes.lock().total(&archives::dirs(&spec));
        if let Ok(Ok((count, bytes))) = tokio::task::spawn_blocking(count).await {
            page.gauge("archives", "Number of archived data directories on this host.", count);
            page.gauge("archives_bytes", "Total size of the archives on this host.", bytes);
        }
    }
    page.into_text()
}

fn agents(page: &mut Page, cluster: &AgentContext, state: &ControlState) {
    page.gauge("up", "Always 1 while the agent is running.", 1_u8);
    page.head("build_info", "gauge", "The agent's build.");
    page.sample("build_info", &[("version", control::build_name())], 1_u8);
    let leadership = cluster.control.leadership();
    let leads = u8::from(matches!(leadership, Leadership::Own(_)));
    page.gauge("control_leader", "Whether this agent is the leader agent.", leads);
    let quorum = u8::from(matches!(leadership, Leadership::Own(_) | Leadership::Other(_)));
    page.gauge("control_has_quorum", "Whether the control group has a quorum.", quorum);
    // An embedded agent is a group of one.
    let members = state.group.voters.len().max(usize::from(cluster.group.is_none()));
    page.gauge("control_members", "Number of voting agents.", members);
    page.gauge(
        "control_applied_index",
        "Index of the last control log entry applied by this agent.",
        state.applied,
    );
    page.gauge("paused", "Whether cluster changes are paused.", u8::from(state.paused.is_some()));
    let drain = state.drain.as_ref();
    page.gauge("drained", "Whether a host holds the drain lock.", u8::from(drain.is_some()));
    let age = drain.map_or(0, |it| cluster.now_ms().saturating_sub(it.since_ms) / 1000);
    page.gauge("drain_age_seconds", "Age of the drain lock; 0 without one.", age);
}

fn tasks(page: &mut Page, cluster: &AgentContext) {
    let tasks = cluster.tasks.all();
    page.head("task_stalled", "gauge", "Whether a background task of this agent is overdue.");
    for (name, task) in &tasks {
        page.sample("task_stalled", &[("task", name)], u8::from(task.is_stalled()));
    }
    page.head("task_failing", "gauge", "Whether the task's last round could not do its work.");
    for (name, task) in &tasks {
        page.sample("task_failing", &[("task", name)], u8::from(task.is_failing()));
    }
}

fn nodes(page: &mut Page, report: &StatusReport, now: SystemTime) {
    page.head(
        "node_healthy",
        "gauge",
        "Whether a linearizable read through the node succeeds and no alarm blocks writes.",
    );
    for member in &report.members {
        let healthy = u8::from(member.is_healthy());
        page.sample("node_healthy", &[("node", &member.name)], healthy);
    }
    page.head(
        "node_restarts_total",
        "counter",
        "Restarts after unexpected exits since the node's last planned start.",
    );
    // A 0 for an unreachable host would look like a counter reset, and its return like new restarts.
    for member in report.members.iter().filter(|member| member.state != MemberState::Unknown) {
        page.sample("node_restarts_total", &[("node", &member.name)], member.restarts);
    }
    page.head(
        "certificate_expiry_seconds",
        "gauge",
        "Time until the node's earliest certificate expiry; negative if expired.",
    );
    for member in &report.members {
        if let Some(seconds) = left(member.certificate.as_ref(), now) {
            page.sample("certificate_expiry_seconds", &[("node", &member.name)], seconds);
        }
    }
    page.gauge("voters", "Number of voting members.", report.quorum.voters);
    page.gauge("voters_healthy", "Number of healthy voting members.", report.quorum.healthy);
    page.gauge(
        "failure_tolerance",
        "Further failures that the cluster survives; negative without a quorum.",
        report.quorum.tolerance,
    );
}

fn problems(page: &mut Page, report: &StatusReport) {
    let problems = report.problems();
    let known = ProblemCode::ALL.iter().map(|code| ((code.as_str(), code.severity()), 0_usize));
    let mut counts = BTreeMap::from_iter(known);
    for problem in &problems {
        *counts.entry((problem.code.as_str(), problem.severity)).or_default() += 1;
    }
    page.head("problems", "gauge", "Number of problems that `etcd-manager status` lists.");
    for ((code, severity), count) in counts {
        page.sample("problems", &[("code", code), ("severity", &serde_name(&severity))], count);
    }
    let of_certificates = of_certificates(report).len();
    page.gauge(
        "warnings",
        "Number of warnings shown by `etcd-manager status`.",
        report.warnings.len() + of_certificates,
    );
    page.gauge(
        "certificate_warnings",
        "Number of those warnings that are about a certificate.",
        of_certificates,
    );
}

fn node_states(page: &mut Page, report: &StatusReport) {
    page.head("nodes", "gauge", "Nodes by state.");
    for state in MemberState::ALL {
        let count = report.members.iter().filter(|member| member.state == *state).count();
        page.sample("nodes", &[("state", state.as_str())], count);
    }
    page.head("node_state", "gauge", "Always 1; gives the node's state.");
    for member in &report.members {
        page.sample(
            "node_state",
            &[("node", &member.name), ("state", member.state.as_str())],
            1_u8,
        );
    }
}

fn comparison(page: &mut Page, report: &StatusReport) {
    page.head("node_divergent", "gauge", "Whether the node's data differs from the majority's.");
    for member in &report.members {
        let is_divergent = u8::from(report.divergent.contains(&member.name));
        page.sample("node_divergent", &[("node", &member.name)], is_divergent);
    }
    let Some(comparison) = &report.comparison else { return };
    page.gauge(
        "comparison_disputed",
        "Whether members hold different data and no majority decides.",
        u8::from(comparison.disputed),
    );
    if let Some(at_ms) = comparison.compared_ms {
        page.gauge(
            "comparison_timestamp_seconds",
            "Unix time of the last data comparison of all voters.",
            at_ms / 1000,
        );
    }
}

fn clocks(page: &mut Page, report: &StatusReport) {
    page.head(
        "clock_ahead_seconds",
        "gauge",
        "How far the host's clock is ahead of this one's; negative if it is behind.",
    );
    for host in &report.hosts {
        let Some(ahead) = host.clock_ahead_ms else { continue };
        let sign = if ahead < 0 { "-" } else { "" };
        let ms = ahead.unsigned_abs();
        let seconds = format!("{sign}{}.{:03}", ms / 1000, ms % 1000);
        page.sample("clock_ahead_seconds", &[("host", &host.host)], seconds);
    }
}

fn databases(page: &mut Page, report: &StatusReport) {
    let each = |page: &mut Page, name: &str, value: fn(&MemberReport) -> Option<u64>| {
        // An unknown value has no sample.
        for (member, value) in report.members.iter().filter_map(|it| Some((it, value(it)?))) {
            page.sample(name, &[("node", &member.name)], value);
        }
    };
    page.head("node_db_bytes", "gauge", "Size of the node's database.");
    each(page, "node_db_bytes", |it| it.db_bytes);
    page.head("node_db_in_use_bytes", "gauge", "Database bytes in use, excluding free pages.");
    each(page, "node_db_in_use_bytes", |it| it.db_in_use_bytes);
    page.head("node_quota_bytes", "gauge", "The node's space quota; 0 if unlimited.");
    each(page, "node_quota_bytes", |it| it.quota_bytes);
    page.head(
        "node_quota_full_seconds",
        "gauge",
        "Estimated time until the space quota is full, at the last day's growth rate.",
    );
    each(page, "node_quota_full_seconds", |it| it.quota_full_s);
    page.head("node_quota_exceeded", "gauge", "Whether the node reports the NOSPACE alarm.");
    each(page, "node_quota_exceeded", |it| {
        it.db_bytes.map(|_| u64::from(host::reports_full_quota(&it.errors)))
    });
    page.head("node_disk_free_bytes", "gauge", "Free space on the node's data disk.");
    each(page, "node_disk_free_bytes", |it| it.disk_free_bytes);
}

fn agent_certificates(page: &mut Page, report: &StatusReport, now: SystemTime) {
    page.head(
        "agent_certificate_expiry_seconds",
        "gauge",
        "Time until the agent's certificate expires; negative if expired.",
    );
    for host in &report.hosts {
        if let Some(seconds) = left(host.certificate.as_ref(), now) {
            page.sample("agent_certificate_expiry_seconds", &[("host", &host.host)], seconds);
        }
    }
}

fn client_certificates(page: &mut Page, report: &StatusReport, now: SystemTime) {
    page.head(
        "client_certificate_expiry_seconds",
        "gauge",
        "Time until a user's or application's newest certificate expires; negative if expired.",
    );
    for it in &report.client_certificates {
        if let Some(seconds) = until(&it.expires, now) {
            page.sample(
                "client_certificate_expiry_seconds",
                &[("holder", &it.holder), ("role", &it.role)],
                seconds,
            );
        }
    }
}

fn left(certificate: Option<&CertificateReport>, now: SystemTime) -> Option<i64> {
    until(certificate?.expires.as_deref()?, now)
}

fn until(expires: &str, now: SystemTime) -> Option<i64> {
    let seconds = |time: SystemTime| {
        time.duration_since(UNIX_EPOCH).ok().and_then(|since| i64::try_from(since.as_secs()).ok())
    };
    Some(seconds(humantime::parse_rfc3339_weak(expires).ok()?)? - seconds(now)?)
}

fn requests(page: &mut Page, report: &StatusReport, state: &ControlState) {
    page.gauge("converged", "Whether the cluster matches the spec.", u8::from(report.converged));
    page.gauge(
        "request_under_way",
        "Whether a request is in progress.",
        u8::from(state.goal.is_some()),
    );
    page.gauge("spec_revision_recorded", "Revision of the desired spec.", state.spec_revision());
    page.gauge(
        "spec_revision_applied",
        "Latest spec revision that was fully applied.",
        state.reached_revision,
    );
    let Some(last) = &report.last else { return };
    page.head("last_request", "gauge", "Goal and outcome of the last finished request.");
    page.sample(
        "last_request",
        &[("goal", last.goal.as_str()), ("outcome", last.outcome.as_str())],
        1_u8,
    );
    if let Some(seconds) = duration(state) {
        page.gauge(
            "last_request_duration_seconds",
            "Duration of the last finished request.",
            seconds,
        );
    }
}

/// The duration of the last finished request; `None` if its events are no longer retained.
fn duration(state: &ControlState) -> Option<f64> {
    let mut newest = state.events.iter().rev();
    let ended = newest.find(|event| event.kind == EventKind::Settled)?;
    let started = newest.find(|event| event.kind == EventKind::Request)?;
    let took = Duration::from_millis(ended.at_ms.saturating_sub(started.at_ms));
    Some(took.as_secs_f64())
}

fn backups(page: &mut Page, report: &StatusReport, state: &ControlState) {
    let Some(backup) = &report.backup else { return };
    let failure = state.backup.as_ref().and_then(|record| record.failure.as_ref());
    let seconds = |at_ms: Option<u64>| at_ms.unwrap_or(0) / 1000;
    page.gauge(
        "backup_timestamp_seconds",
        "Unix time of the last backup; 0 before the first.",
        seconds(backup.at_ms),
    );
    page.gauge(
        "backup_verified_timestamp_seconds",
        "Unix time of the last successful verification; 0 before the first.",
        seconds(backup.verified_ms),
    );
    page.gauge(
        "backup_verification_level",
        "Level of the last successful verification: 3 full, 2 data, 1 checksums, 0 none or unknown.",
        backup.verification_level.unwrap_or_default() as u8,
    );
    page.gauge(
        "backup_recorded_timestamp_seconds",
        "Unix time up to which all writes are stored on this host; 0 if deltas have a gap or are disabled.",
        seconds(backup.recorded_ms),
    );
    page.gauge(
        "backup_restorable_revision",
        "Latest revision that can be restored from the reachable hosts and stores; 0 if there is none.",
        backup.restorable.map_or(0, |range| range.last_revision),
    );
    page.gauge(
        "backup_restorable_since_timestamp_seconds",
        "Unix time at which the latest range of restorable revisions starts; 0 if there is none.",
        seconds(backup.restorable.map(|range| range.first_ms)),
    );
    page.gauge("backup_bytes", "Stored size of the last backup.", backup.bytes.unwrap_or(0));
    page.gauge(
        "backup_failed",
        "Whether the last backup failed, cannot be restored, or could not be verified.",
        u8::from(backup.failure.is_some()),
    );
    page.gauge(
        "backup_unverifiable",
        "Whether the verification of the last backup could not run.",
        u8::from(failure.is_some_and(control::BackupFailure::is_inconclusive)),
    );
    if backup.uploads.is_empty() {
        return;
    }
    page.head(
        "backup_uploaded_timestamp_seconds",
        "gauge",
        "Unix time up to which all writes are in the object store; 0 if unknown.",
    );
    for store in &backup.uploads {
        page.sample(
            "backup_uploaded_timestamp_seconds",
            &[("store", &store.url)],
            seconds(store.uploaded_ms),
        );
    }
    page.head("backup_upload_failed", "gauge", "Whether uploading to the object store fails.");
    for store in &backup.uploads {
        page.sample(
            "backup_upload_failed",
            &[("store", &store.url)],
            u8::from(store.failure.is_some()),
        );
    }
}

fn rebuild(page: &mut Page, report: &StatusReport) {
    let Some(rebuild) = report.backup.as_ref().and_then(|it| it.rebuild.as_ref()) else { return };
    page.gauge(
        "rebuild_configured",
        "Whether the spec sets `include-ca`.",
        u8::from(rebuild.configured),
    );
    page.gauge(
        "rebuild_ready",
        "Whether a backup destination has everything that a rebuild needs.",
        u8::from(rebuild.ready),
    );
}

/// Lets alert rules follow the spec instead of assuming its defaults.
fn backup_schedule(page: &mut Page, desired: &BackupSpec, last_ms: Option<u64>) {
    let due = last_ms.map(|at_ms| desired.next_after(UNIX_EPOCH + Duration::from_millis(at_ms)));
    page.gauge(
        "backup_due_timestamp_seconds",
        "Unix time at which the next backup is due; 0 before the first.",
        due.map_or(0, base::unix_ms) / 1000,
    );
    if let Some(every) = desired.deltas {
        page.gauge(
            "backup_delta_interval_seconds",
            "Interval at which deltas are stored.",
            every.as_secs_f64(),
        );
    }
}

/// A backup closes a gap within seconds, so a gauge for an open gap would rarely be scraped.
fn gap(page: &mut Page, gap: Option<&Gap>, now_ms: u64) {
    page.gauge(
        "backup_gap_timestamp_seconds",
        "Unix time at which this host's deltas last had an open gap; 0 if there is none.",
        gap.map_or(0, |gap| gap.closed.map_or(now_ms, |closed| closed.at_ms)) / 1000,
    );
}

fn events(page: &mut Page, state: &ControlState) {
    page.head("events_total", "counter", "Total number of events in the control log.");
    page.sample("events_total", &[], state.event_number);
    let mut kept: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for event in &state.events {
        *kept.entry((event.kind.as_str(), event.outcome.as_str())).or_default() += 1;
    }
    page.head(
        "events_kept",
        "gauge",
        "Number of retained events by kind and outcome (docs/monitoring/events-json.md).",
    );
    for ((kind, outcome), count) in kept {
        page.sample("events_kept", &[("kind", kind), ("outcome", outcome)], count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_to_expiry_is_negative_once_it_is_over() {
        let now = humantime::parse_rfc3339_weak("2026-11-23T00:00:10Z").unwrap();
        assert_eq!(until("2026-11-23T00:01:10Z", now), Some(60));
        assert_eq!(until("2026-11-23T00:00:00Z", now), Some(-10));
        assert_eq!(until("soon", now), None);
    }

    #[test]
    fn every_metric_is_on_its_page_and_none_else() {
        let page = &std::fs::read_to_string("../../../docs/monitoring/metrics.md").unwrap();
        let source = include_str!("page.rs");
        let source = source.split_once("#[cfg(test)]").unwrap().0;
        let named = |call: &str| -> Vec<String> {
            let parts = source.split(call).skip(1);
            let quoted = |rest: &str| {
                Some(rest.trim_start().strip_prefix('"')?.split_once('"')?.0.to_owned())
            };
            parts.filter_map(quoted).collect()
        };
        let names: Vec<String> = [named("page.head("), named("page.gauge(")].concat();
        assert!(names.len() > 20, "{names:?}");
        for name in &names {
            assert!(
                page.contains(&format!("| `etcd_manager_{name}` |")),
                "docs/monitoring/metrics.md lacks {name}"
            );
        }
        let rows = page.lines().filter(|line| line.starts_with("| `etcd_manager_")).count();
        assert_eq!(rows, names.len());
    }
}

//! Formats the inspection report as text.

use std::fmt::Write as _;

use super::report::{Integrity, Managed, Report};

/// Formats the main fields of a report for a terminal.
#[must_use]
pub fn table(report: &Report) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: &str| {
        writeln!(text, "{name:<14} {value}").expect("writing to a String cannot fail");
    };
    line("data dir", &format!("{} ({})", report.data_dir, word(&report.kind)));
    line("verdict", &word(&report.verdict));
    line("member", report.member_id.as_deref().unwrap_or("-"));
    line("cluster", report.cluster_id.as_deref().unwrap_or("-"));
    if let Some(managed) = &report.managed {
        let Managed { cluster_uuid, epoch, record, .. } = managed;
        line("managed", &format!("epoch {epoch} of cluster {cluster_uuid}; record {record}"));
    }
    let position = |at: Option<super::Position>| {
        at.map_or_else(|| "-".to_owned(), |at| format!("{} of term {}", at.index, at.term))
    };
    line("last entry", &position(report.last));
    if let Some(state) = &report.hard_state {
        let vote = state.vote.as_deref().unwrap_or("none");
        line("hard state", &format!("term {}, vote {vote}, commit {}", state.term, state.commit));
    }
    line("applied", &report.applied.map_or_else(|| "-".to_owned(), |index| index.to_string()));
    line("starts from", &position(report.start));
    line("log", &format!("{}; {}", describe(&report.wal.integrity), segments(report)));
    let snaps = &report.snapshots;
    line("snapshots", &format!("{}; {} files", describe(&snaps.integrity), snaps.files.len()));
    line("backend", &format!("{}; {}", describe(&report.backend.integrity), backend(report)));
    rows(&mut text, report);
    for finding in &report.findings {
        writeln!(text, "! {finding}").expect("writing to a String cannot fail");
    }
    text
}

fn rows(text: &mut String, report: &Report) {
    if let Some(known) = &report.membership {
        let version = known.cluster_version.as_deref().unwrap_or("-");
        writeln!(text, "\nmembers (from the {}; cluster version {version})", known.source)
            .expect("writing to a String cannot fail");
        for member in &known.members {
            let role = if member.is_learner { "learner" } else { "voter" };
            let name = if member.name.is_empty() { "(not started)" } else { &member.name };
            let urls = member.peer_urls.join(",");
            writeln!(text, "  {:<16} {role:<8} {name} {urls}", member.id)
                .expect("writing to a String cannot fail");
        }
    }
    if !report.configurations.is_empty() {
        text.push_str("\nconfigurations\n");
    }
    for one in &report.configurations {
        let learners = match one.learners.as_slice() {
            [] => String::new(),
            learners => format!(", learners {}", learners.join(" ")),
        };
        let (voters, index, term) = (one.voters.join(" "), one.index, one.term);
        writeln!(text, "  {:<11} {index} of term {term}: voters {voters}{learners}", one.state)
            .expect("writing to a String cannot fail");
    }
    for change in &report.pending {
        let state = if change.committed { "committed" } else { "uncommitted" };
        writeln!(
            text,
            "  pending     {} of term {}: {} {} ({state})",
            change.index, change.term, change.change, change.member_id
        )
        .expect("writing to a String cannot fail");
    }
}

fn segments(report: &Report) -> String {
    let bytes: u64 = report.wal.segments.iter().filter_map(|segment| segment.bytes).sum();
    let records: u64 = report.wal.segments.iter().map(|segment| segment.records).sum();
    format!("{} segments, {bytes} bytes, {records} valid records", report.wal.segments.len())
}

fn backend(report: &Report) -> String {
    let store = &report.backend;
    let Some(revision) = store.revision else { return word(&store.engine) };
    let compacted = store
        .compacted_revision
        .map_or_else(String::new, |revision| format!(" (compacted up to {revision})"));
    let alarms: String =
        store.alarms.iter().map(|alarm| format!(", ALARM {}", alarm.kind)).collect();
    let bytes = store.bytes.unwrap_or_default();
    format!("{}, {bytes} bytes, revision {revision}{compacted}{alarms}", word(&store.engine))
}

fn describe(integrity: &Integrity) -> String {
    let mut text = word(&integrity.state);
    if let Some(bytes) = integrity.cut_bytes {
        write!(text, ", {bytes} bytes would be truncated")
            .expect("writing to a String cannot fail");
    }
    if let Some(path) = &integrity.path {
        write!(text, ", {path}").expect("writing to a String cannot fail");
    }
    if let Some(offset) = integrity.offset {
        write!(text, " at {offset}").expect("writing to a String cannot fail");
    }
    if let Some(what) = &integrity.what {
        write!(text, ": {what}").expect("writing to a String cannot fail");
    }
    text
}

/// Returns an enum's name as it appears in the JSON report.
fn word(value: &impl serde::Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(text)) => text,
        _ => "-".to_owned(),
    }
}

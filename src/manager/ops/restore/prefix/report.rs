//! The plan and the final report of a prefix restore, as text or JSON lines.

use backup::BackupId;
use serde::Serialize;
use wire::{agentpb::progress::Outcome as Verdict, mvccpb::KeyValue};

use super::{
    plan::{Action, Summary, Tally},
    selection::KeySelection,
};
use crate::{
    catalog::{
        key_text::{escape, key_count},
        read_keys::timestamp,
    },
    outcome::Outcome,
    reporter::outcome_name,
    session::Session,
};

const RESUME: &str = "Run the same command again to resume.";

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum SourceKind {
    Backup,
    Snapshot,
    /// The running cluster's own history.
    Cluster,
}

/// The state that is restored.
#[derive(Debug, Serialize)]
pub(super) struct Origin {
    /// The cluster that is written to.
    pub(super) cluster: String,
    /// The prefix that all selected keys share.
    pub(super) prefix: String,
    pub(super) prefixes: Vec<String>,
    pub(super) namespace: Option<String>,
    pub(super) source: SourceKind,
    /// `None` unless the source is a backup, like `backup`.
    pub(super) epoch: Option<u64>,
    pub(super) revision: i64,
    pub(super) at_ms: Option<u64>,
    pub(super) backup: Option<BackupId>,
    pub(super) verified: bool,
    pub(super) notes: Vec<String>,
}

/// The result for every key of the earlier state. Each key is in exactly one tally, or counted in `remaining`.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    pub(super) created: Tally,
    pub(super) overwritten: Tally,
    /// Another client wrote the key after the preview.
    pub(super) conflicts: Tally,
    kept_changed: Tally,
    pub(super) lease_expired: Tally,
    pub(crate) too_large: Tally,
    /// Sent without a definite response.
    pub(super) unknown: Tally,
    unchanged: Tally,
    /// The number of writes in the plan.
    pub(super) planned: u64,
    /// Planned writes without a result.
    pub(crate) remaining: u64,
    first_revision: Option<i64>,
    last_revision: Option<i64>,
}

/// Why the command stopped.
#[derive(Debug)]
pub(super) enum Ending {
    DryRun,
    NothingToWrite,
    Finished,
    Interrupted,
    TimedOut,
    Failed(String),
}

impl Report {
    pub(crate) fn new(summary: &Summary) -> Self {
        Self {
            kept_changed: summary.keep_changed.clone(),
            lease_expired: summary.lease_expired.clone(),
            unchanged: summary.unchanged.clone(),
            planned: summary.writes(),
            remaining: summary.writes(),
            ..Self::default()
        }
    }

    pub(super) fn record_write(&mut self, write: &KeyValue, revision: i64) {
        let tally = if write.mod_revision == 0 { &mut self.created } else { &mut self.overwritten };
        tally.add(&write.key);
        self.first_revision =
            Some(self.first_revision.map_or(revision, |first| first.min(revision)));
        self.last_revision = self.last_revision.max(Some(revision));
    }

    fn written(&self) -> String {
        let keys = key_count(self.created.count + self.overwritten.count);
        match self.first_revision.zip(self.last_revision) {
            Some((first, last)) if first < last => format!("{keys} in revisions {first} to {last}"),
            Some((only, _)) => format!("{keys} in revision {only}"),
            None => keys,
        }
    }

    fn conclusion(&self, ending: &Ending) -> (Verdict, String) {
        let written = self.written();
        match ending {
            Ending::DryRun => (Verdict::Converged, "Dry run: nothing was written.".to_owned()),
            Ending::NothingToWrite => (Verdict::Converged, "Nothing to write.".to_owned()),
            Ending::Finished if self.too_large.count > 0 => (
                Verdict::Failed,
                format!(
                    "Restored {written}, but the cluster rejected {} as too large. Raise max-request-bytes in the spec and apply it, or in the flags of an unmanaged etcd. {RESUME}",
                    key_count(self.too_large.count)
                ),
            ),
            Ending::Finished => (Verdict::Converged, format!("Restored {written}.")),
            Ending::Interrupted => {
                (Verdict::Held, format!("Interrupted after restoring {written}. {RESUME}"))
            }
            Ending::TimedOut => {
                (Verdict::Failed, format!("Reached --timeout after restoring {written}. {RESUME}"))
            }
            Ending::Failed(why) => {
                (Verdict::Failed, format!("Stopped after restoring {written}: {why}. {RESUME}"))
            }
        }
    }
}

#[derive(Serialize)]
struct PlanLine<'a> {
    #[serde(flatten)]
    origin: &'a Origin,
    #[serde(flatten)]
    summary: &'a Summary,
}

#[derive(Serialize)]
struct EndLine<'a> {
    outcome: &'static str,
    text: &'a str,
    dry_run: bool,
    #[serde(flatten)]
    report: &'a Report,
}

/// One line of `--keys`. The actions have the names of the plan's tallies.
pub(super) fn print_key(action: Action, key: &[u8], session: &mut Session) {
    let action = match action {
        Action::Create => "create",
        Action::Overwrite { .. } => "overwrite",
        Action::KeepChanged => "keep_changed",
        Action::LeaseExpired => "lease_expired",
        Action::Unchanged => return,
    };
    if session.is_json() {
        session.json_line("key", serde_json::json!({ "action": action, "key": escape(key) }));
    } else {
        session.line(&format!("{action:<13} {}", escape(key)));
    }
}

/// Like the announcement of a full restore, the text goes to standard error, next to the question.
pub(super) fn print_plan(
    origin: &Origin,
    selection: &KeySelection,
    summary: &Summary,
    session: &mut Session,
) {
    if session.is_json() {
        return session.json_line("plan", PlanLine { origin, summary });
    }
    session.clear();
    let Origin { cluster, revision, backup, .. } = origin;
    let time = origin.at_ms.map_or_default(|at_ms| format!(" ({})", timestamp(at_ms)));
    let verified = if origin.verified { "verified" } else { "NOT verified" };
    let basis = match (backup, origin.source) {
        (Some(backup), _) => format!("based on backup {backup} ({verified})"),
        (None, SourceKind::Cluster) => "read from etcd's own history".to_owned(),
        (None, _) => "from a snapshot file".to_owned(),
    };
    session.aside(&format!("Source: revision {revision}{time}, {basis}"));
    origin.notes.iter().for_each(|note| session.aside(note));
    session.aside(&format!(
        "Plan for {} with {selection} in cluster {cluster}:",
        key_count(summary.keys())
    ));
    let rows = [
        (&summary.create, "to create"),
        (&summary.overwrite, "changed since, to overwrite"),
        (&summary.keep_changed, "changed since, kept (see --overwrite)"),
        (&summary.lease_expired, "skipped, lease expired"),
        (&summary.unchanged, "unchanged"),
    ];
    table(&rows).iter().for_each(|row| session.aside(row));
    let is_cut = |it: &Tally| it.count > it.examples.len() as u64;
    if !selection.lists_keys && (is_cut(&summary.create) || is_cut(&summary.overwrite)) {
        session.aside("Add --keys to list every key.");
    }
    if summary.writes() > 0 {
        session.aside(
            "No key is deleted. The restore is not atomic: clients see the keys return in batches.",
        );
    }
}

pub(super) fn print_end(report: &Report, ending: &Ending, session: &mut Session) -> Outcome {
    let (verdict, text) = report.conclusion(ending);
    if session.is_json() {
        let dry_run = matches!(ending, Ending::DryRun);
        session.json_line(
            "end",
            EndLine { outcome: outcome_name(verdict), text: &text, dry_run, report },
        );
        return Outcome::Verdict(verdict);
    }
    if !matches!(ending, Ending::DryRun | Ending::NothingToWrite) {
        let remaining = Tally { count: report.remaining, examples: Vec::new() };
        let rows = [
            (&report.created, "created"),
            (&report.overwritten, "overwritten"),
            (&report.conflicts, "kept, modified by another client after the preview"),
            (&report.kept_changed, "kept, changed since"),
            (&report.lease_expired, "skipped, lease expired"),
            (&report.too_large, "not written, too large"),
            (&report.unknown, "unconfirmed, may have been written"),
            (&remaining, "not written yet"),
            (&report.unchanged, "unchanged"),
        ];
        session.line("Result:");
        table(&rows).iter().for_each(|row| session.line(row));
    }
    if verdict == Verdict::Converged {
        session.line(&text);
    } else {
        session.aside(&text);
    }
    Outcome::Verdict(verdict)
}

/// One line per tally that is not empty.
fn table(rows: &[(&Tally, &str)]) -> Vec<String> {
    let line = |(tally, label): &(&Tally, &str)| {
        let Tally { count, examples } = tally;
        let colon = if examples.is_empty() { "" } else { ": " };
        let more = if !examples.is_empty() && *count > examples.len() as u64 { " ..." } else { "" };
        format!("{count:>9} {label}{colon}{}{more}", examples.join(" "))
    };
    rows.iter().filter(|(tally, _)| tally.count > 0).map(line).collect()
}

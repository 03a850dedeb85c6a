//! Renders the recovery plan (`recover`) and the recovery report (`report`) for an operator.

use std::fmt::Write as _;

use control::recovery::{Built, Phase, Recovery};
use lineage::Authority;

use crate::recovery::{
    archives,
    outcome::Outcome,
    view::{Conclusion, ConfigurationView, LossView, View, VoterClass, name},
};

impl View {
    /// The recovery plan: the evidence, then the conclusion.
    pub(crate) fn text(&self) -> String {
        format!("{}\n{}", self.evidence_text(), self.conclusion_text())
    }

    fn evidence_text(&self) -> String {
        let mut text = format!("Cluster {}, epoch {}\n\n", self.cluster, self.replaces);
        line(&mut text, &format!("{:<12} {:<16} {:<10} DETAILS", "VOTER", "HOST", "DATA"));
        for voter in &self.voters {
            let (node, reason) = (&voter.node, &voter.reason);
            let host = if voter.host.is_empty() { "this machine" } else { &voter.host };
            let class = class_text(voter.class);
            let running = if voter.runs { " (running)" } else { "" };
            line(&mut text, &format!("{node:<12} {host:<16} {class:<10} {reason}{running}"));
        }
        // The checks concern a recovery, and would only alarm the operator of a healthy cluster.
        for one in self.configurations.iter().filter(|_| self.verdict != Conclusion::Serves) {
            let (voters, index) = (one.voters.join(", "), one.index);
            // Index 0 stands for the voters in the manager's records.
            let origin = if index == 0 { "on record" } else { &format!("as of log entry {index}") };
            line(&mut text, &format!("\nSafety checks for {voters} (the voters {origin}):"));
            for check in safety_checks(one) {
                line(&mut text, &format!("  {check}"));
            }
        }
        list(&mut text, "Assumption:", self.assumption.as_slice());
        list(&mut text, "Backups and deltas:", &self.outlook.source_lines());
        text
    }

    fn conclusion_text(&self) -> String {
        let mut text = String::new();
        let seed = self.seed.as_deref().unwrap_or("an unknown member");
        let end = self.seed_end.unwrap_or(0);
        let plan = match (self.verdict, &self.snapshot) {
            (Conclusion::Serves, _) => {
                "No recovery is needed: the cluster has a quorum.".to_owned()
            }
            (Conclusion::Restart, _) => {
                "No recovery is planned: enough voters may have intact data to form a quorum. \
                 Start the nodes with `etcd-manager start`."
                    .to_owned()
            }
            (Conclusion::Wait, _) => "A recovery is not possible yet.".to_owned(),
            (Conclusion::Adopt, _) => {
                format!("Plan: finish an earlier recovery, which chose the data of {seed}.")
            }
            // A restore has no loss bound, and its file is a temporary copy.
            (Conclusion::Choose, Some(_)) if self.loss.is_none() => {
                "Plan: rebuild the cluster from the selected backup.".to_owned()
            }
            (Conclusion::Choose, Some(snapshot)) => {
                format!("Plan: rebuild the cluster from the snapshot {snapshot}")
            }
            (Conclusion::Choose, None) => format!(
                "Plan: rebuild the cluster from the log of {seed}, which ends at entry {end}."
            ),
        };
        line(&mut text, &plan);
        if self.verdict == Conclusion::Serves
            && self.voters.iter().any(|voter| voter.runs && voter.class == VoterClass::Lost)
        {
            let warning = "Warning: a running voter has lost its data. Do not stop any node, and run `etcd-manager status` for the next step.";
            line(&mut text, warning);
        }
        if matches!(self.verdict, Conclusion::Choose | Conclusion::Adopt) {
            let loss = match self.loss {
                Some(loss) if loss.entries.is_some_and(|entries| entries > 0) => format!(
                    "{loss}. This is only an upper bound: it covers writes of which no trace may survive."
                ),
                Some(loss) => loss.to_string(),
                None => "all writes after the restored revision".to_owned(),
            };
            line(&mut text, &format!("Possible data loss: {loss}"));
        }
        for remark in self.outlook.remarks() {
            line(&mut text, &remark);
        }
        list(&mut text, "Warning:", &self.outlook.warnings);
        list(&mut text, "Blocked because:", &self.missing);
        list(&mut text, "These nodes are left out, and join later as new members:", &self.left_out);
        list(&mut text, "To proceed, do one of the following:", &self.unblocked_by);
        text
    }
}

const fn class_text(class: VoterClass) -> &'static str {
    match class {
        VoterClass::Live => "intact",
        VoterClass::Lost => "lost",
        VoterClass::Fenced => "host lost",
        VoterClass::Amnesiac => "no record",
        VoterClass::Unknown => "unknown",
    }
}

/// The conditions for replacing a voter set. The second is only a note, because `lineage::decide`
/// also accepts the manager's own record of the membership.
fn safety_checks(voters: &ConfigurationView) -> [&'static str; 3] {
    [
        if voters.blocked {
            "ok      the old cluster cannot form a quorum once the reachable nodes are stopped"
        } else {
            "failed  the voters that cannot be stopped could still form a quorum"
        },
        if voters.witnessed {
            "ok      no later membership change can have been missed"
        } else {
            "note    the reachable voters alone cannot rule out a later membership change"
        },
        match voters.authority {
            Some(Authority::Majority) => {
                "ok      the agents of a majority of the voters can take part"
            }
            Some(Authority::NobodyElse) => {
                "ok      the agents of all remaining voters can take part"
            }
            None => "failed  too few of the voters' agents answer with a trusted member record",
        },
    ]
}

/// Appends a titled list, unless it is empty.
fn list(text: &mut String, title: &str, items: &[String]) {
    if !items.is_empty() {
        line(text, &format!("\n{title}"));
    }
    for item in items {
        line(text, &format!("  - {item}"));
    }
}

fn line(text: &mut String, line: &str) {
    // Writing to a `String` cannot fail.
    writeln!(text, "{line}").unwrap_or_default();
}

/// The lines of a report that name the source of the data and, unless [`Outcome`] itemizes it, the loss.
fn decision(recovery: &Recovery) -> Vec<String> {
    let (request, Some(chosen)) = (&recovery.request, &recovery.chosen) else {
        return Vec::new();
    };
    let (from, loss) = match &request.snapshot {
        // The file of a restore is a temporary copy, with any deltas already applied.
        Some(_) if chosen.choice.is_of_snapshot() && request.restores() => {
            let revision = recovery.image.as_ref().map_or_else(
                || "the selected revision".to_owned(),
                |image| format!("revision {}", image.revision),
            );
            let reached = match recovery.highest_revision() {
                ..=1 => String::new(),
                last => format!(
                    "; the replaced cluster had reached at least revision {last}, and its most complete archive keeps those writes"
                ),
            };
            let reached = if request.prepared.is_some() && recovery.phase.has_opened() {
                &*reached
            } else {
                ""
            };
            (
                format!("the backed-up state at {revision}"),
                format!("all writes after {revision}{reached}"),
            )
        }
        Some(file) if chosen.choice.is_of_snapshot() => {
            (format!("the snapshot {file}"), "all writes after the snapshot".to_owned())
        }
        _ => {
            let (seed, end) = (name(request, chosen.choice.seed), chosen.choice.image_end.index);
            let from = format!("the log of {seed}, which ends at entry {end}");
            (from, LossView::from(chosen.loss).to_string())
        }
    };
    let decision = format!("decision: build epoch {} from {from}", chosen.choice.lineage.epoch);
    let loss = Outcome::of(recovery).is_none().then(|| format!("possible loss: {loss}"));
    [decision].into_iter().chain(loss).collect()
}

/// The lines of a report that describe the content of the image.
fn content(recovery: &Recovery) -> Vec<String> {
    let outcome = Outcome::of(recovery);
    let mut lines = Vec::new();
    if let Some(salvage) = &recovery.salvage {
        lines.push(format!("content: {salvage}"));
        lines.extend(salvage.warnings.iter().map(|warning| format!("warning: {warning}")));
    } else if outcome.is_some() {
        let is_adopted = recovery.chosen.as_ref().is_some_and(|chosen| chosen.is_adopted);
        let why = if is_adopted {
            "it finished an earlier attempt"
        } else {
            "an agent ran an older version"
        };
        lines.push(format!("content: backups and deltas were not used because {why}"));
    }
    lines.extend(outcome.iter().flat_map(Outcome::lines));
    lines
}

/// The written report of a recovery.
pub(crate) fn report(recovery: &Recovery) -> String {
    let at = |at_ms: u64| {
        let at = std::time::UNIX_EPOCH + std::time::Duration::from_millis(at_ms);
        humantime::format_rfc3339_millis(at).to_string()
    };
    let Recovery { id, attempt, request, .. } = recovery;
    let state = match recovery.phase {
        Phase::Gathering => "in progress (stopping the nodes and inspecting their data)",
        Phase::Chosen => "in progress (building the new data directories)",
        Phase::Opened => "in progress (starting the recovered cluster)",
        Phase::Closed => "completed",
        Phase::Failed => "failed after the new data was installed",
        Phase::Aborted => "aborted",
    };
    let mut text = format!("recovery {id}: {state}\n");
    let how = if request.manual { "by an operator" } else { "automatically" };
    line(&mut text, &format!("started {how}: {}", request.why));
    line(&mut text, &format!("epoch: {} to {}", request.replaces, attempt.epoch));
    for part in decision(recovery) {
        line(&mut text, &part);
    }
    for part in content(recovery) {
        line(&mut text, &part);
    }
    if let Some(image) = &recovery.image {
        line(
            &mut text,
            &format!(
                "recovered database: {} bytes, revision {}, sha256 {}",
                image.bytes, image.revision, image.sha256
            ),
        );
    }
    for (node, built) in &recovery.built {
        if let Built::Installed(path) = built {
            line(&mut text, &format!("{node}: {path}"));
        }
    }
    if let Some(part) = archives::report_line(recovery) {
        line(&mut text, &part);
    }
    line(&mut text, "\ntimeline:");
    for event in &recovery.timeline {
        line(&mut text, &format!("  {}  {}", at(event.at_ms), event.text));
    }
    // Once a source is chosen, the lines above supersede the plan and its bound for the log alone.
    let view = View::of(recovery);
    let evidence = if recovery.chosen.is_some() { view.evidence_text() } else { view.text() };
    line(&mut text, &format!("\nevidence:\n{evidence}"));
    text
}

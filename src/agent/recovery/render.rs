//! Renders the recovery plan (`recover`) and the recovery report (`report`) for an operator.

use std::fmt::Write as _;

use control::recovery::{Built, Recovery};
use lineage::Loss;

use crate::recovery::{
    outcome::Outcome,
    view::{Conclusion, View, name},
};

impl View {
    /// For people.
    pub(crate) fn text(&self) -> String {
        let mut text = format!("cluster {}, lineage {}\n\n", self.cluster, self.replaces);
        for voter in &self.voters {
            let runs = if voter.runs { "  (runs)" } else { "" };
            let why = &voter.reason;
            let why = if why.is_empty() { String::new() } else { format!(": {why}") };
            line(
                &mut text,
                &format!(
                    "{:<12} {:<16} {}{why}{runs}",
                    voter.node,
                    voter.host,
                    voter.class.as_str()
                ),
            );
        }
        text.push('\n');
        for one in &self.configurations {
            let yes = |is: bool| if is { "yes" } else { "no" };
            let (blocked, witnessed) = (yes(one.blocked), yes(one.witnessed));
            let right = one.authority.unwrap_or("none");
            let voters = one.voters.join(", ");
            line(
                &mut text,
                &format!(
                    "voters since entry {}: {voters}; blocked: {blocked}, witnessed: {witnessed}, right to decide: {right}",
                    one.index
                ),
            );
        }
        let sources = self.outlook.source_lines();
        if !sources.is_empty() {
            line(&mut text, "\nbackups and deltas:");
        }
        for source in sources {
            line(&mut text, &format!("  {source}"));
        }
        text + &self.verdict_text()
    }

    fn verdict_text(&self) -> String {
        let mut text = String::new();
        let seed = self.seed.as_deref().unwrap_or("nobody");
        let end = self.seed_end.unwrap_or(0);
        let loss = match self.loss {
            Some(loss) => loss.to_string(),
            None if self.snapshot.is_some() => "what came after it".to_owned(),
            None => "not known".to_owned(),
        };
        let then = match self.verdict {
            Conclusion::Serves => "none is needed: a quorum answers".to_owned(),
            Conclusion::Restart => {
                "no recovery: the intact logs are a quorum, or may be; start the nodes (etcd-manager start)".to_owned()
            }
            Conclusion::Wait => "no recovery now".to_owned(),
            Conclusion::Adopt => {
                format!(
                    "go on with the choice of {seed} that was accepted before; may be lost: {loss}"
                )
            }
            _ if self.snapshot.is_some() => {
                let snapshot = self.snapshot.as_deref().unwrap_or_default();
                format!("a new lineage from the snapshot {snapshot}; may be lost: {loss}")
            }
            Conclusion::Choose => format!(
                "a new lineage from the log of {seed}, which ends at entry {end}; may be lost: {loss}"
            ),
        };
        line(&mut text, &format!("\nverdict: {then}"));
        for remark in self.outlook.remarks() {
            line(&mut text, &format!("  {remark}"));
        }
        for missing in &self.missing {
            line(&mut text, &format!("  in the way: {missing}"));
        }
        for node in &self.left_out {
            line(&mut text, &format!("  joins later, as a new member: {node}"));
        }
        for step in &self.unblocked_by {
            line(&mut text, &format!("  would unblock it: {step}"));
        }
        text
    }
}

fn line(text: &mut String, line: &str) {
    // A String takes everything.
    writeln!(text, "{line}").unwrap_or_default();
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
            "the choice of an earlier attempt was adopted"
        } else {
            "an agent was of an earlier build"
        };
        lines.push(format!("content: backups and deltas were not considered, because {why}"));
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
    let Recovery { id, attempt, question, .. } = recovery;
    let mut text = format!(
        "recovery {id}: {}, epoch {}, in the place of lineage {}\n",
        recovery.phase.word(),
        attempt.epoch,
        question.replaces
    );
    let who =
        if question.by_hand { "a person asked for it" } else { "the cluster began it by itself" };
    line(&mut text, &format!("{who}: {}", question.why));
    if let Some(chosen) = &recovery.chosen {
        let seed = name(question, chosen.choice.seed);
        let epoch = chosen.choice.lineage.epoch;
        let from = match &question.snapshot {
            Some(file) if chosen.choice.is_of_snapshot() => format!("the snapshot {file}"),
            _ => {
                let end = chosen.choice.image_end.index;
                format!("the log of {seed}, which ends at entry {end}")
            }
        };
        line(&mut text, &format!("decision: lineage {epoch} from {from}"));
        let unit = match chosen.loss {
            Loss::None => "; nothing that was acknowledged",
            Loss::AtMost { .. } => "; a bound, not a count",
            Loss::Unknown => "",
        };
        line(&mut text, &format!("loss: {}{unit}", question.loss_words(chosen.loss)));
    }
    for part in content(recovery) {
        line(&mut text, &part);
    }
    if let Some(image) = &recovery.image {
        line(
            &mut text,
            &format!(
                "image: {} bytes, revision {}, sha256 {}",
                image.bytes, image.revision, image.sha256
            ),
        );
    }
    for (node, built) in &recovery.built {
        if let Built::Installed(place) = built {
            line(&mut text, &format!("archived: {node}: {place}"));
        }
    }
    line(&mut text, "\ntimeline:");
    for told in &recovery.timeline {
        line(&mut text, &format!("  {}  {}", at(told.at_ms), told.text));
    }
    line(&mut text, &format!("\nevidence:\n{}", View::of(recovery).text()));
    text
}

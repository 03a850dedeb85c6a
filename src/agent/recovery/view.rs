//! What a person is shown of evidence and of what follows from it: `recover --dry-run` and `report`. docs/recovery.md

use std::{
    collections::BTreeSet,
    fmt::{self, Write as _},
};

use base::MemberId;
use control::recovery::{Built, Recovery, RecoveryRequest, evidence};
use lineage::{
    Candidates, Evidence, Loss, Step, Verdict, VoterReport, authority, decide, is_blocked,
    is_witnessed, unblocked_by,
};
use plan::Observation;
use serde::{Deserialize, Serialize};

use crate::recovery::{
    outcome::Outcome,
    outlook::Outlook,
    preview::{self, Preview},
};

const SCHEMA: u32 = 1;

/// The evidence and its consequence.
#[derive(Debug, Serialize)]
pub(crate) struct View {
    /// Version of this document.
    pub(crate) schema: u32,
    /// UUID of the cluster.
    pub(crate) cluster: String,
    /// Epoch of the lineage that would be replaced.
    pub(crate) replaces: u64,
    /// Each voter.
    pub(crate) voters: Vec<VoterView>,
    /// Every configuration that may be in force.
    pub(crate) configurations: Vec<ConfigurationView>,
    /// `serves`, `restart`, `choose`, `adopt` or `wait`.
    pub(crate) verdict: &'static str,
    /// Node whose log the new lineage would begin with.
    pub(crate) seed: Option<String>,
    /// The snapshot file in the place of a log.
    pub(crate) snapshot: Option<String>,
    /// The index at which that log ends.
    pub(crate) seed_end: Option<u64>,
    /// What may be lost.
    pub(crate) loss: Option<LossView>,
    /// What forbids it.
    pub(crate) missing: Vec<String>,
    /// Nodes that answer and could not be built anew, and why: they join later.
    pub(crate) left_out: Vec<String>,
    /// Each line by itself would end the waiting.
    pub(crate) unblocked_by: Vec<String>,
    /// Backups and deltas.
    #[serde(flatten)]
    pub(crate) outlook: Outlook,
}

/// One voter.
#[derive(Debug, Serialize)]
pub(crate) struct VoterView {
    /// Its node.
    pub(crate) node: String,
    /// Its host.
    pub(crate) host: String,
    /// Its id.
    pub(crate) member: String,
    /// `LIVE`, `LOST`, `FENCED`, `AMNESIAC` or `UNKNOWN`.
    pub(crate) class: String,
    /// Why.
    pub(crate) reason: String,
    /// Whether its process runs.
    pub(crate) runs: bool,
    /// How far it may have acknowledged, by its record.
    pub(crate) reserved: Option<u64>,
}

/// What may be lost of what was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossView {
    /// How well it is known.
    pub(crate) kind: LossKind,
    /// The most log entries; none if no bound is known.
    pub entries: Option<u64>,
}

/// How well a loss is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LossKind {
    /// Nothing is lost.
    None,
    /// A bound, not a count.
    AtMost,
    /// No bound.
    Unknown,
}

impl From<Loss> for LossView {
    fn from(loss: Loss) -> Self {
        let (kind, entries) = match loss {
            Loss::None => (LossKind::None, Some(0)),
            Loss::AtMost { entries, .. } => (LossKind::AtMost, Some(entries)),
            Loss::Unknown => (LossKind::Unknown, None),
        };
        Self { kind, entries }
    }
}

impl fmt::Display for LossView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.entries {
            Some(0) => write!(f, "nothing"),
            Some(entries) => write!(f, "at most {entries} log entries"),
            None => write!(f, "nobody knows how much"),
        }
    }
}

/// One configuration that may be in force.
#[derive(Debug, Serialize)]
pub(crate) struct ConfigurationView {
    /// The log entry that makes it.
    pub(crate) index: u64,
    /// Its voters, by node where that is known.
    pub(crate) voters: Vec<String>,
    /// Whether the voters that may run could form no quorum.
    pub(crate) blocked: bool,
    /// Whether no newer configuration can have come unseen.
    pub(crate) witnessed: bool,
    /// By what right it may be decided: `majority`, `nobody-else`, or by none.
    pub(crate) authority: Option<&'static str>,
}

impl View {
    /// Of a look without fences, at the evidence and at the nodes themselves.
    pub(crate) fn of_look(preview: &Preview, observation: &Observation) -> Self {
        let Preview { question, attempt, words, running, .. } = preview;
        let mut view = Self::new(question, &evidence(question, *attempt, words.clone()), running);
        if observation.members.known().is_some() && !question.restores() {
            view.verdict = "serves"; // R1
            (view.seed, view.seed_end, view.loss) = (None, None, None);
            view.missing.clear();
            view.unblocked_by.clear();
            return view;
        }
        for (member, why) in preview::obstacles(question, preview.store_bytes, observation) {
            let text = format!("{}: {why}", name(question, member));
            // Who wants an earlier state can wait until all hosts can take it.
            if question.restores() || view.seed == Some(name(question, member)) {
                view.verdict = "wait";
                view.missing.push(text);
            } else {
                view.left_out.push(text);
            }
        }
        view
    }

    /// Of what a recovery has gathered.
    pub(crate) fn of(recovery: &Recovery) -> Self {
        let view = Self::new(&recovery.question, &recovery.evidence(), &[]);
        Self { outlook: Outlook::of(recovery), ..view }
    }

    fn new(question: &RecoveryRequest, evidence: &Evidence, running: &[MemberId]) -> Self {
        let name = |member: MemberId| name(question, member);
        let candidates = Candidates::of(evidence);
        let agents: BTreeSet<MemberId> = evidence.witnesses().map(|(member, _)| member).collect();
        let names = |voters: &BTreeSet<MemberId>| {
            let names: BTreeSet<String> = voters.iter().map(|voter| name(*voter)).collect();
            names.into_iter().collect()
        };
        let configuration = |one: &lineage::Configuration| ConfigurationView {
            index: one.index.get(),
            voters: names(&one.voters),
            blocked: is_blocked(one, evidence),
            witnessed: is_witnessed(one, evidence),
            authority: authority(one, evidence, &agents).map(|authority| match authority {
                lineage::Authority::Majority => "majority",
                lineage::Authority::NobodyElse => "nobody-else",
            }),
        };
        let mut view = Self {
            schema: SCHEMA,
            cluster: evidence.cluster.to_string(),
            replaces: evidence.replaces.get(),
            voters: question
                .voters
                .keys()
                .map(|it| voter(question, evidence, *it, running))
                .collect(),
            configurations: candidates.iter().map(configuration).collect(),
            verdict: "restart",
            seed: None,
            snapshot: None,
            seed_end: None,
            loss: None,
            missing: Vec::new(),
            left_out: Vec::new(),
            unblocked_by: Vec::new(),
            outlook: Outlook::default(),
        };
        view.voters.sort_by(|one, other| one.node.cmp(&other.node));
        view.conclude(question, evidence);
        view
    }

    /// What follows.
    fn conclude(&mut self, question: &RecoveryRequest, evidence: &Evidence) {
        let name = |member: MemberId| name(question, member);
        if let Some((snapshot, _)) = question.begins_with_snapshot(evidence) {
            self.verdict = "choose";
            self.snapshot = Some(snapshot.to_string());
            self.loss = (!question.restores()).then(|| Loss::Unknown.into());
            return;
        }
        match decide(evidence) {
            Verdict::Restart => {}
            Verdict::Choose { seed, log, loss } => {
                self.verdict = "choose";
                self.seed = Some(name(seed));
                self.seed_end = Some(log.last.index.get());
                self.loss = Some(loss.into());
            }
            Verdict::Adopt { choice, loss } => {
                self.verdict = "adopt";
                self.seed = Some(name(choice.seed));
                self.seed_end = Some(choice.image_end.index.get());
                self.loss = Some(loss.into());
            }
            Verdict::Wait { missing } => {
                self.verdict = "wait";
                self.missing =
                    missing.iter().map(|one| named(question, &one.to_string())).collect();
                self.unblocked_by = steps(question, evidence);
                let open = evidence.unknown();
                if question.snapshot.is_some() && !open.is_empty() {
                    let open = open.into_iter().map(name).collect::<Vec<_>>().join(", ");
                    self.missing.push(format!(
                        "the log of {open} may be whole, so no backup takes its place yet (--confirm-lost HOST)"
                    ));
                }
                if lineage::lacks_only_a_log(evidence) {
                    let backup = "a backup takes the place of the logs (etcd-manager restore, or --from-snapshot FILE)";
                    self.unblocked_by.push(backup.to_owned());
                }
            }
        }
    }

    /// For people.
    pub(crate) fn text(&self) -> String {
        let mut text = format!("cluster {}, lineage {}\n\n", self.cluster, self.replaces);
        for voter in &self.voters {
            let runs = if voter.runs { "  (runs)" } else { "" };
            let why = &voter.reason;
            let why = if why.is_empty() { String::new() } else { format!(": {why}") };
            line(
                &mut text,
                &format!("{:<12} {:<16} {}{why}{runs}", voter.node, voter.host, voter.class),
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
            "serves" => "none is needed: a quorum answers".to_owned(),
            "restart" => {
                "no recovery: the intact logs are a quorum, or may be; start the nodes (etcd-manager start)".to_owned()
            }
            "wait" => "no recovery now".to_owned(),
            "adopt" => {
                format!(
                    "go on with the choice of {seed} that was accepted before; may be lost: {loss}"
                )
            }
            _ if self.snapshot.is_some() => {
                let snapshot = self.snapshot.as_deref().unwrap_or_default();
                format!("a new lineage from the snapshot {snapshot}; may be lost: {loss}")
            }
            _ => format!(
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

fn name(question: &RecoveryRequest, member: MemberId) -> String {
    let asked = question.voters.get(&member);
    asked.map_or_else(|| format!("member {member}"), |asked| asked.node.clone())
}

/// With names in the place of ids.
fn named(question: &RecoveryRequest, text: &str) -> String {
    question.voters.iter().fold(text.to_owned(), |text, (member, asked)| {
        text.replace(&member.to_string(), &asked.node)
    })
}

fn voter(
    question: &RecoveryRequest,
    evidence: &Evidence,
    member: MemberId,
    running: &[MemberId],
) -> VoterView {
    let told = evidence.class(member).to_string();
    let (class, reason) = told.split_once(": ").unwrap_or((&told, ""));
    let asked = question.voters.get(&member);
    let reserved = match evidence.words.get(&member) {
        Some(VoterReport::Attested(word)) => word.reservation.map(|it| it.index.get()),
        _ => None,
    };
    VoterView {
        node: name(question, member),
        host: asked.map(|asked| asked.host.clone()).unwrap_or_default(),
        member: member.to_string(),
        class: class.to_owned(),
        reason: reason.to_owned(),
        runs: running.contains(&member),
        reserved,
    }
}

fn steps(question: &RecoveryRequest, evidence: &Evidence) -> Vec<String> {
    let place = |member: MemberId| {
        let asked = question.voters.get(&member);
        let host = asked.map(|asked| asked.host.clone()).filter(|host| !host.is_empty());
        host.unwrap_or_else(|| name(question, member))
    };
    let step = |step: &Step| match step {
        Step::Answer(member) => {
            format!(
                "the agent of {} answers, with the log of {}",
                place(*member),
                name(question, *member)
            )
        }
        Step::AnswerLost(member) => format!("the agent of {} answers", place(*member)),
        Step::Confirm(member) => {
            format!(
                "it is confirmed that {} is off for good (--confirm-lost {})",
                place(*member),
                place(*member)
            )
        }
    };
    let both = |set: &Vec<Step>| set.iter().map(step).collect::<Vec<_>>().join(", and ");
    unblocked_by(evidence).iter().map(both).collect()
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

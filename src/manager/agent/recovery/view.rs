//! The recovery plan: the evidence and the conclusion from it. It is also the JSON document of
//! `recover --dry-run`. `render` turns it into text.

use std::{collections::BTreeSet, fmt};

use base::MemberId;
use control::recovery::{Addresses, Recovery, RecoveryRequest, evidence};
use lineage::{
    Authority, Candidates, Class, Evidence, Loss, RecoveryVerdict, Step, VoterReport, authority,
    is_blocked, is_witnessed, unblocked_by,
};
use plan::{DataDir, NodeObservation, Observation};
use serde::{Deserialize, Serialize};

use crate::recovery::{
    backup_evidence::Outlook,
    preview::{self, Preview},
    records,
};

const SCHEMA: u32 = 1;

pub(crate) const NO_AUTOMATIC_RESTORE: &str =
    "no voter has an intact log, and a backup is never restored automatically";

/// The evidence and the conclusion.
#[derive(Debug, Serialize)]
pub(crate) struct View {
    /// Version of this document.
    pub(crate) schema: u32,
    /// UUID of the cluster.
    pub(crate) cluster: String,
    /// The epoch that the recovery would replace.
    pub(crate) replaces: u64,
    pub(crate) voters: Vec<VoterView>,
    /// Every voter set that may be the current one.
    pub(crate) configurations: Vec<ConfigurationView>,
    pub(crate) verdict: Conclusion,
    /// The node whose log the recovery would keep.
    pub(crate) seed: Option<String>,
    /// The snapshot file that the recovery would use instead of a log.
    pub(crate) snapshot: Option<String>,
    /// The last index of the seed's log.
    pub(crate) seed_end: Option<u64>,
    pub(crate) loss: Option<LossView>,
    /// The conditions that block a recovery.
    pub(crate) missing: Vec<String>,
    /// Reachable nodes that cannot be rebuilt, with the reasons. They join later as new members.
    pub(crate) left_out: Vec<String>,
    /// Alternative actions, each of which would allow a recovery.
    pub(crate) unblocked_by: Vec<String>,
    /// The one of those actions that is `--trust-records`.
    #[serde(skip)]
    pub(crate) confirmation: Option<String>,
    /// What the recovery relies on without proof.
    pub(crate) assumption: Option<String>,
    #[serde(flatten)]
    pub(crate) outlook: Outlook,
}

/// The `verdict` of the JSON document: [`RecoveryVerdict`] without its data, and one more case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Conclusion {
    /// The cluster has a quorum.
    Serves,
    /// Restarting the nodes may restore the quorum.
    Restart,
    /// A recovery can start, from a log or a snapshot.
    Choose,
    /// A recovery can start, and must continue with the seed that an earlier attempt chose.
    Adopt,
    /// A recovery would not be safe yet.
    Wait,
}

impl Conclusion {
    /// Whether an agent of any build means this verdict by `name`.
    #[must_use]
    pub fn is(self, name: &str) -> bool {
        self.as_str() == name
    }

    /// The name in JSON and in the API.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Serves => "serves",
            Self::Restart => "restart",
            Self::Choose => "choose",
            Self::Adopt => "adopt",
            Self::Wait => "wait",
        }
    }
}

/// The `class` of a voter in the JSON document: [`Class`] without its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum VoterClass {
    Live,
    Lost,
    Fenced,
    Amnesiac,
    Unknown,
}

impl VoterClass {
    /// Whether an agent of any build means this class by `name`.
    #[must_use]
    pub fn is(self, name: &str) -> bool {
        host::serde_name(&self) == name
    }

    const fn of(class: &Class) -> Self {
        match class {
            Class::Live(_) => Self::Live,
            Class::Lost(_) => Self::Lost,
            Class::Fenced => Self::Fenced,
            Class::Amnesiac => Self::Amnesiac,
            Class::Unknown(_) => Self::Unknown,
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct VoterView {
    pub(crate) node: String,
    pub(crate) host: String,
    /// The member ID.
    pub(crate) member: String,
    pub(crate) class: VoterClass,
    /// The reason for the class.
    pub(crate) reason: String,
    pub(crate) runs: bool,
    /// The highest index that the voter may have acknowledged, according to its member record.
    pub(crate) reserved: Option<u64>,
}

/// The possible loss of acknowledged writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossView {
    pub(crate) kind: LossKind,
    /// An upper bound in log entries, or `None` if there is none.
    pub entries: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LossKind {
    None,
    /// An upper bound, not a count.
    AtMost,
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
            Some(0) => write!(f, "none"),
            Some(entries) => write!(f, "at most {entries} log entries"),
            None => write!(f, "unknown"),
        }
    }
}

/// A voter set that may be the current one.
#[derive(Debug, Serialize)]
pub(crate) struct ConfigurationView {
    /// The index of the log entry that established it.
    pub(crate) index: u64,
    /// Node names, or member IDs where the node is unknown.
    pub(crate) voters: Vec<String>,
    /// Whether the voters that may still run are too few for a quorum.
    pub(crate) blocked: bool,
    /// Whether no later voter set can have been missed.
    pub(crate) witnessed: bool,
    /// Which agents can approve a recovery: `majority`, `nobody-else` (all that are not lost), or
    /// none.
    pub(crate) authority: Option<Authority>,
}

/// Why intact logs cannot be moved to new addresses yet.
pub(crate) fn lacks_reports(request: &RecoveryRequest, evidence: &Evidence) -> String {
    let causes =
        request.voters.iter().filter_map(|(member, voter)| match evidence.class(*member) {
            Class::Unknown(cause) => Some(format!("; {} on {}: {cause}", voter.node, voter.host)),
            _ => None,
        });
    let causes: String = causes.collect();
    format!("a change of addresses needs a trusted report from every voter's host{causes}")
}

impl View {
    /// Builds the plan from a preview and a current observation.
    pub(crate) fn of_preview(preview: &Preview, observation: &Observation) -> Self {
        let Preview { request, attempt, reports, running, .. } = preview;
        let mut view = Self::new(request, &evidence(request, *attempt, reports.clone()), running);
        view.mark_missing_logs(observation);
        if observation.members.known().is_some() && !request.restores() {
            view.verdict = Conclusion::Serves; // R1
            (view.seed, view.seed_end, view.loss, view.assumption) = (None, None, None, None);
            view.missing.clear();
            view.unblocked_by.clear();
            return view;
        }
        for (node, cause) in host::mount_problems(observation) {
            view.outlook.warnings.push(format!(
                "The data of {node} may be intact: {cause}. If you can, correct that first."
            ));
        }
        for (member, why) in
            preview::obstacles(request, preview.store_bytes, preview.skips_space_check, observation)
        {
            let text = format!("{}: {why}", name(request, member));
            // A restore is not urgent, so it waits until every host can take part.
            if request.restores() || view.seed == Some(name(request, member)) {
                view.verdict = Conclusion::Wait;
                view.missing.push(text);
            } else {
                view.left_out.push(text);
            }
        }
        // A recovery stops the seed, which would destroy the last copy.
        if let Some(seed) = view.seed.clone()
            && observation.node(&seed).is_some_and(NodeObservation::runs_without_data)
            && view.voters.iter().all(|voter| voter.class != VoterClass::Live)
        {
            view.block(save_last_copy(&seed));
        }
        view
    }

    /// Corrects the class of running voters whose WAL is gone, because a preview only asks their
    /// processes. The verdict still counts them: they can be part of a quorum until they exit (R1).
    fn mark_missing_logs(&mut self, observation: &Observation) {
        for voter in self.voters.iter_mut().filter(|it| it.runs && it.class == VoterClass::Live) {
            let reason = match observation.node(&voter.node).and_then(|it| it.data_dir.known()) {
                Some(DataDir::Empty | DataDir::Emptied) => "the data directory is empty",
                Some(DataDir::Damaged | DataDir::Foreign) => "the WAL is missing or damaged",
                _ => continue,
            };
            (voter.class, voter.reason) = (VoterClass::Lost, reason.to_owned());
        }
    }

    /// Builds the view from the evidence that a recovery has recorded.
    pub(crate) fn of(recovery: &Recovery) -> Self {
        let view = Self::new(&recovery.request, &recovery.evidence(), &[]);
        Self { outlook: Outlook::of(recovery), ..view }
    }

    /// A warning if the plan does without a voter whose log may be intact.
    pub(crate) fn unread_logs(&self) -> Option<String> {
        let unread = self.voters.iter().filter(|voter| voter.class == VoterClass::Unknown);
        let nodes = unread.map(|voter| voter.node.as_str()).collect::<Vec<_>>().join(", ");
        (self.verdict == Conclusion::Choose && !nodes.is_empty()).then(|| format!(
            "The data of {nodes} was not read, and may hold later writes. If it can be made available, do that first."
        ))
    }

    /// The next step if an automatic attempt could only abort. It would block the operator meanwhile.
    pub(crate) fn needs_operator(&self) -> Option<&'static str> {
        if self.verdict != Conclusion::Wait {
            return None;
        }
        if self.voters.iter().all(|it| matches!(it.class, VoterClass::Lost | VoterClass::Fenced)) {
            return Some(NO_AUTOMATIC_RESTORE);
        }
        self.confirmation
            .as_ref()
            .map(|_| "a recovery needs an operator's confirmation. Run `etcd-manager recover`")
    }

    /// Blocks the recovery for a reason that no further evidence can remove.
    pub(crate) fn block(&mut self, reason: String) {
        self.verdict = Conclusion::Wait;
        self.missing = vec![reason];
        self.unblocked_by.clear();
    }

    fn new(request: &RecoveryRequest, evidence: &Evidence, running: &[MemberId]) -> Self {
        let name = |member: MemberId| name(request, member);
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
            authority: authority(one, evidence, &agents),
        };
        let mut view = Self {
            schema: SCHEMA,
            cluster: evidence.cluster.to_string(),
            replaces: evidence.replaces.get(),
            voters: request
                .voters
                .keys()
                .map(|it| voter(request, evidence, *it, running))
                .collect(),
            configurations: candidates.iter().map(configuration).collect(),
            verdict: Conclusion::Restart,
            seed: None,
            snapshot: None,
            seed_end: None,
            loss: None,
            missing: Vec::new(),
            left_out: Vec::new(),
            unblocked_by: Vec::new(),
            confirmation: records::confirmation(request, evidence.attempt, &evidence.reports),
            assumption: records::assumption(request, &evidence.reports),
            outlook: Outlook::default(),
        };
        view.voters.sort_by(|one, other| one.node.cmp(&other.node));
        view.conclude(request, evidence);
        view
    }

    /// Sets the verdict and the fields that depend on it.
    fn conclude(&mut self, request: &RecoveryRequest, evidence: &Evidence) {
        let name = |member: MemberId| name(request, member);
        if let Some((snapshot, _)) = request.begins_with_snapshot(evidence) {
            self.verdict = Conclusion::Choose;
            self.snapshot = Some(snapshot.to_string());
            self.loss = (!request.restores()).then(|| Loss::Unknown.into());
            return;
        }
        match request.decide(evidence) {
            RecoveryVerdict::Restart if request.addresses == Addresses::Changed => {
                self.block(lacks_reports(request, evidence));
                self.unblocked_by.extend(self.confirmation.clone());
            }
            RecoveryVerdict::Restart => {}
            RecoveryVerdict::Choose { seed, log, loss } => {
                self.verdict = Conclusion::Choose;
                self.seed = Some(name(seed));
                self.seed_end = Some(log.last.index.get());
                self.loss = Some(loss.into());
            }
            RecoveryVerdict::Adopt { choice, loss } => {
                self.verdict = Conclusion::Adopt;
                if lacks_source(request, evidence, &choice) {
                    self.outlook.warnings.push(format!("{SOURCE_GONE}."));
                }
                self.seed = Some(name(choice.seed));
                self.seed_end = Some(choice.image_end.index.get());
                self.loss = Some(loss.into());
            }
            RecoveryVerdict::Wait { missing } => {
                self.verdict = Conclusion::Wait;
                self.missing = missing.iter().map(|one| named(request, &one.to_string())).collect();
                self.unblocked_by = steps(request, evidence);
                self.unblocked_by.extend(self.confirmation.clone());
                let open = evidence.unknown();
                if request.snapshot.is_some() && !open.is_empty() {
                    let open = open.into_iter().map(name).collect::<Vec<_>>().join(", ");
                    self.missing.push(format!(
                        "the log of {open} may be intact, so a backup cannot be used yet; if its \
                         host is permanently lost, add `--lost HOST`"
                    ));
                }
                if lineage::lacks_only_a_log(evidence) {
                    let backup = "restore a backup with `etcd-manager restore`, or pass `--from-snapshot \
                         FILE`";
                    let rescue = "without a backup, make that file from the damaged data with `etcd-manager rescue DATA-DIR...` (docs/handbook/rescue.md)";
                    self.unblocked_by.extend([backup, rescue].map(str::to_owned));
                }
            }
        }
    }
}

pub(super) const SOURCE_GONE: &str = "The source of an earlier attempt is gone, so this recovery only ends that attempt, and no node can start. Then run `etcd-manager restore`, with `--from-snapshot DATA-DIR` if a member still has its old data";

/// Whether the image of an earlier attempt's choice can no longer be made.
pub(super) fn lacks_source(
    request: &RecoveryRequest,
    evidence: &Evidence,
    choice: &lineage::Choice,
) -> bool {
    let has_file = choice.is_of_snapshot() && request.snapshot.is_some();
    !has_file && lineage::has_lost_source(evidence, choice)
}

/// The advice if the data exists only in the open files of running nodes, such as `node`.
pub(crate) fn save_last_copy(node: &str) -> String {
    format!(
        "no member has data on disk, so do not stop {node}. Unless its disk is only unmounted or hidden by another mount, stop all writes, run \
         `etcd-manager ctl snapshot save PATH --endpoints URL` with the client URL of {node} now, then `etcd-manager restore --from-snapshot PATH`"
    )
}

pub(super) fn name(request: &RecoveryRequest, member: MemberId) -> String {
    let location = request.voters.get(&member);
    location.map_or_else(|| format!("member {member}"), |location| location.node.clone())
}

/// Replaces the member IDs in `text` with node names.
fn named(request: &RecoveryRequest, text: &str) -> String {
    request.voters.iter().fold(text.to_owned(), |text, (member, location)| {
        text.replace(&member.to_string(), &location.node)
    })
}

fn voter(
    request: &RecoveryRequest,
    evidence: &Evidence,
    member: MemberId,
    running: &[MemberId],
) -> VoterView {
    let class = evidence.class(member);
    let text = class.to_string();
    // The text repeats the class before the reason.
    let reason = text.split_once(": ").map_or("", |(_, reason)| reason);
    let location = request.voters.get(&member);
    let reserved = match evidence.reports.get(&member) {
        Some(VoterReport::Attested(report)) => report.reservation.map(|it| it.index.get()),
        _ => None,
    };
    VoterView {
        node: name(request, member),
        host: location.map_or_default(|location| location.host.clone()),
        member: member.to_string(),
        class: VoterClass::of(&class),
        reason: reason.to_owned(),
        runs: running.contains(&member),
        reserved,
    }
}

fn steps(request: &RecoveryRequest, evidence: &Evidence) -> Vec<String> {
    let location = |member: MemberId| {
        let voter_location = request.voters.get(&member);
        let host = voter_location
            .map(|voter_location| voter_location.host.clone())
            .filter(|host| !host.is_empty());
        host.unwrap_or_else(|| name(request, member))
    };
    let step = |step: &Step| match step {
        Step::Answer(member) => {
            format!(
                "start the agent on {}, if the log of {} is intact",
                location(*member),
                name(request, *member)
            )
        }
        Step::AnswerLost(member) => format!("start the agent on {}", location(*member)),
        Step::Confirm(member) => {
            format!(
                "if {} is permanently lost, power it off and add `--lost {}`",
                location(*member),
                location(*member)
            )
        }
    };
    let both = |set: &Vec<Step>| set.iter().map(step).collect::<Vec<_>>().join(", and ");
    unblocked_by(evidence).iter().map(both).collect()
}

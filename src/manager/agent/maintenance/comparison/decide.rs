//! Decides which steps follow from the last two comparisons. Pure.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use control::Finding;
use verdict::{Comparison, HashVerdict, Majority};

/// The state of a voter's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VoterProcess {
    /// It runs and answers.
    Answering {
        pid: u32,
    },
    /// It runs and does not answer, as before a quorum forms.
    Starting,
    /// Its last run failed the initial corruption check, at this time.
    Barred {
        ended_ms: u64,
    },
    Stopped,
    /// It is stopped, and its data is lost or damaged.
    Lost,
    /// Its host does not answer.
    Unknown,
}

/// The cluster state that a comparison depends on. A change makes the last comparison obsolete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ComparisonInput {
    /// The number of all voters.
    pub(super) voters: usize,
    pub(super) nodes: BTreeMap<String, VoterProcess>,
    /// Whether a member reports the CORRUPT alarm in its status. etcd 3.3 never does.
    pub(super) reports_alarm: bool,
    pub(super) has_learner: bool,
}

/// A comparison and its circumstances.
#[derive(Debug, Clone)]
pub(super) struct Round {
    pub(super) input: ComparisonInput,
    pub(super) comparison: Comparison,
    /// Whether the CORRUPT alarm is raised; none if that could not be found out.
    pub(super) alarm: Option<bool>,
}

/// A node's record in the control state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Record {
    /// Its current member was outvoted.
    Current {
        finding: Option<Finding>,
        /// Whether enough of the members that outvoted it are healthy to form a quorum.
        majority_serves: bool,
    },
    /// That member has been replaced.
    Replaced,
}

/// Which actions the manager may take unattended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mandate {
    Paused,
    /// `[recovery] mode` is `ask` or `off`. An outvoted member is still stopped, which destroys nothing.
    Report,
    Auto,
}

/// An action for the leader agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Record {
        node: String,
        finding: Option<Finding>,
    },
    Resolve(String),
    /// Stop an outvoted member.
    TakeOut(String),
    StartUnchecked(String),
    /// Clear the alarm that a recorded member explains.
    Disarm,
    /// Clear an alarm that no member explains any more.
    DisarmUnexplained,
}

/// Everything a decision is based on.
#[derive(Debug)]
pub(super) struct DecisionInput<'a> {
    pub(super) input: &'a ComparisonInput,
    pub(super) previous: Option<&'a Round>,
    pub(super) latest: Option<&'a Round>,
    pub(super) records: &'a BTreeMap<String, Record>,
    pub(super) mandate: Mandate,
}

impl ComparisonInput {
    pub(super) fn barred(&self) -> impl Iterator<Item = &String> {
        let barred = self.nodes.iter().filter(|(_, it)| matches!(it, VoterProcess::Barred { .. }));
        barred.map(|(node, _)| node)
    }

    fn running(&self) -> Vec<(&String, &VoterProcess)> {
        let runs = |it: &VoterProcess| {
            matches!(it, VoterProcess::Answering { .. } | VoterProcess::Starting)
        };
        self.nodes.iter().filter(|(_, it)| runs(it)).collect()
    }
}

impl Round {
    pub(super) const fn majority(&self) -> Option<&Majority> {
        self.comparison.verdict.majority()
    }

    /// Whether the same processes gave the same result at the same compaction revision.
    pub(super) fn repeats(&self, previous: &Self) -> bool {
        let same = match (&self.comparison.verdict, &previous.comparison.verdict) {
            (HashVerdict::Majority(new), HashVerdict::Majority(old)) => {
                (&new.agreeing, &new.outvoted, new.digest.compacted)
                    == (&old.agreeing, &old.outvoted, old.digest.compacted)
            }
            (new, old) => new == old,
        };
        same && self.input.running() == previous.input.running()
    }

    fn agrees(&self, node: &str) -> bool {
        self.majority().is_some_and(|it| it.agreeing.iter().any(|other| other == node))
    }

    /// Whether every process that may answer a peer's initial check belongs to the majority.
    fn is_unanimous(&self) -> bool {
        let is_down = |it: &VoterProcess| {
            matches!(it, VoterProcess::Barred { .. } | VoterProcess::Stopped | VoterProcess::Lost)
        };
        let ComparisonInput { voters, nodes, has_learner, .. } = &self.input;
        !has_learner
            && nodes.len() == *voters
            && nodes.iter().all(|(node, it)| is_down(it) || self.agrees(node))
    }
}

impl DecisionInput<'_> {
    pub(super) fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        if let Some((previous, latest)) = self.repeated() {
            steps.extend(self.new_records(previous, latest));
            steps.extend(self.disarm(latest));
        }
        steps.extend(self.records.iter().filter_map(|(node, it)| self.follow_up(node, *it)));
        if self.needs_the_barred() {
            let unrecorded = self.input.barred().filter(|node| !self.is_divergent(node));
            steps.extend(unrecorded.cloned().map(Step::StartUnchecked));
        }
        steps
    }

    /// The last two rounds, if they have the same result and it still applies (R8).
    pub(super) fn repeated(&self) -> Option<(&Round, &Round)> {
        let (previous, latest) = self.previous.zip(self.latest)?;
        (latest.input == *self.input && latest.repeats(previous)).then_some((previous, latest))
    }

    fn is_divergent(&self, node: &str) -> bool {
        matches!(self.records.get(node), Some(Record::Current { .. }))
    }

    fn new_records(&self, previous: &Round, latest: &Round) -> Vec<Step> {
        let Some(majority) = latest.majority() else { return Vec::new() };
        let failed_again = |node: &&String| {
            let before = previous.input.nodes.get(*node);
            matches!(before, Some(VoterProcess::Barred { .. }))
                && before != latest.input.nodes.get(*node)
                && previous.is_unanimous()
                && latest.is_unanimous()
        };
        let barred = latest.input.barred().filter(failed_again);
        let outvoted = majority.outvoted.iter().map(|node| (node, None));
        outvoted
            .chain(barred.map(|node| (node, Some(Finding::FailsInitialCheck))))
            .filter(|(node, _)| !self.is_divergent(node))
            .map(|(node, finding)| Step::Record { node: node.clone(), finding })
            .collect()
    }

    fn disarm(&self, latest: &Round) -> Option<Step> {
        let is_agreed = latest.majority().is_some_and(|it| it.outvoted.is_empty());
        if latest.alarm != Some(true) || !is_agreed || self.mandate == Mandate::Paused {
            return None;
        }
        let nodes = &self.input.nodes;
        if self.records.is_empty() {
            let is_cleared = |(node, it): (&String, &VoterProcess)| {
                *it == VoterProcess::Lost || latest.agrees(node)
            };
            let is_sound = latest.comparison.is_level && nodes.iter().all(is_cleared);
            return (is_sound && self.mandate == Mandate::Auto).then_some(Step::DisarmUnexplained);
        }
        let is_harmless = |(node, process): (&String, &VoterProcess)| match process {
            VoterProcess::Answering { .. } | VoterProcess::Starting => latest.agrees(node),
            VoterProcess::Unknown => !self.is_divergent(node),
            VoterProcess::Barred { .. } | VoterProcess::Stopped | VoterProcess::Lost => true,
        };
        nodes.iter().all(is_harmless).then_some(Step::Disarm)
    }

    fn follow_up(&self, node: &str, record: Record) -> Option<Step> {
        let latest = self.repeated().map(|(_, latest)| latest);
        // The record explains the alarm, so it stays until that is cleared.
        let is_quiet = latest.is_some_and(|it| it.alarm == Some(false));
        let resolve = Step::Resolve(node.to_owned());
        let Record::Current { finding, majority_serves } = record else {
            return is_quiet.then_some(resolve);
        };
        if self.latest.is_some_and(|it| it.agrees(node)) || finding == Some(Finding::Matches) {
            return is_quiet.then_some(resolve);
        }
        let is_active = matches!(
            self.input.nodes.get(node),
            Some(
                VoterProcess::Answering { .. }
                    | VoterProcess::Starting
                    | VoterProcess::Barred { .. }
            )
        );
        let may_stop = self.mandate != Mandate::Paused && majority_serves;
        (is_active && may_stop).then(|| Step::TakeOut(node.to_owned()))
    }

    /// Stock etcd refuses to start if any peer has a different hash, so one bad member can block
    /// all the good ones. They skip that check if a correct majority is possible with them, unless
    /// the running members have already shown one.
    fn needs_the_barred(&self) -> bool {
        let (running, quorum) = (self.input.running().len(), self.input.voters / 2 + 1);
        let disagree = self.latest.is_some_and(|it| {
            it.input.running() == self.input.running() && it.comparison.verdict.has_disagreement()
        });
        // At least one of the running and barred members is wrong.
        running + self.input.barred().count() > quorum && (running < quorum || disagree)
    }
}

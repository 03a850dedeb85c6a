//! The state that the control log adds up to: a pure fold over its entries, and what a snapshot of
//! the group holds.

pub(crate) mod agents;
mod divergence;
pub(crate) mod events;
pub(crate) mod lineage;
mod recovery;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
};

use base::{ClusterId, MemberId};
use serde::{Deserialize, Serialize};
use spec::{Ancestry, ApplyOptions, DataPlace, Goal, Lineage, Relocation};

use crate::{
    backup::{BackupEntry, BackupRecord},
    divergence::Divergence,
    entry::{ENTRY_VERSION, Entry, Envelope, Trial, is_zero},
    recovery::Recovery,
    state::{
        agents::{GroupRecord, OrderEnd, OrderRecord, Pause},
        events::Event,
        lineage::{Destroyed, Settled},
    },
};

/// Journal lines kept.
const JOURNAL_MAX: usize = 200;
/// Replaced members kept.
const REPLACEMENTS_MAX: usize = 50;
/// Earlier specs kept.
const EARLIER_SPECS_MAX: usize = 10;
/// Larger ones are not.
const EARLIER_SPEC_BYTES_MAX: usize = 32 * 1024;

/// Everything the committed entries say.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlState {
    /// The wanted spec.
    pub spec: Option<SpecRevision>,
    /// Those that were in force before, oldest first. Builds that do not know them drop them from what they save.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub earlier_specs: VecDeque<EarlierSpec>,
    /// What is to be done and not settled yet.
    pub goal: Option<Goal>,
    /// How the last goal ended.
    pub settled: Option<Settled>,
    /// The cluster's lineage and how far its bootstrap came.
    pub lineage: Option<LineageRecord>,
    /// Whether its nodes serve no keys, and no backups are taken, until one was restored. Since version 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_restore: bool,
    /// The step that was begun and whose outcome is not known.
    pub intent: Option<String>,
    /// Whether the agent that led did that step itself: a call of it may still be under way.
    pub intent_is_direct: bool,
    /// The agent that did it; 0 if that is not known.
    pub intent_by: u64,
    /// The random number of its process then.
    #[serde(rename = "intent_life")]
    pub intent_process: u64,
    /// What is recorded of each node.
    pub nodes: BTreeMap<String, NodeRecord>,
    /// Why it was begun.
    pub intent_reason: String,
    /// The newest events, oldest first.
    pub events: VecDeque<Event>,
    /// Number of the newest event.
    pub event_number: u64,
    /// The newest journal lines, oldest first.
    pub journal: VecDeque<JournalLine>,
    /// Number of the newest goal, counted up.
    pub goal_number: u64,
    /// A goal that waits for a host to answer again, or for the agent that asked for it.
    pub deferred: Option<Goal>,
    /// The newest revision of the spec that an apply has reached.
    pub reached_revision: u64,
    /// The newest revision of the spec that a step was done for: it was not refused as a whole. Agents of builds before
    /// version 6 do not count it; without it a plan is judged as if nothing had been done, which refuses more.
    #[serde(default)]
    pub begun_revision: u64,
    /// Whether nothing is to be changed, since when and why.
    pub paused: Option<Pause>,
    /// The last cluster that was destroyed; its spec is in force no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destroyed: Option<Destroyed>,
    /// The recovery under way, since version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// Those that are over, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recoveries: Vec<Recovery>,
    /// The highest epoch that a recovery was begun with: never used again.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub recovery_epoch: u64,
    /// Number of the newest recovery.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub recovery_number: u64,
    /// Nodes on hosts that were confirmed to be off for good, with those hosts: until an agent says that it is there.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lost: BTreeMap<String, String>,
    /// What is known of the cluster's backups, since version 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupRecord>,
    /// Members that the cluster has replaced by itself, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<Replacement>,
    /// Outvoted members by node. A record outlives its member until the CORRUPT alarm is cleared. Since version 12.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub divergent: BTreeMap<String, Divergence>,
    /// The agents and who leads them.
    pub group: GroupRecord,
    /// What agents are to do and have not reported done, by node.
    pub orders: BTreeMap<String, OrderRecord>,
    /// Number of the newest order, counted up.
    pub order_number: u64,
    /// Index of the last entry in it.
    pub applied: u64,
    /// Highest version of an entry in it: a build that does not understand that has no use for it. 0 in states of
    /// builds that did not count.
    #[serde(default)]
    pub entry_version: u32,
}

/// A member that was replaced without an apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// Its node.
    pub node: String,
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
}

/// A spec and its number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecRevision {
    /// Counted up with each new content.
    pub revision: u64,
    /// Content.
    pub text: String,
    /// Digest of the content.
    pub digest: String,
    /// Where it was read from.
    pub source: String,
}

/// A spec that is in force no more. A file that was made from it would undo what came since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierSpec {
    /// Its number.
    pub revision: u64,
    /// Content.
    pub text: String,
}

/// The lineage and how far its bootstrap came (R2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineageRecord {
    /// Identity, token, member set; its initial state follows `phase`.
    pub lineage: Lineage,
    /// How far the bootstrap came.
    #[serde(rename = "latch")]
    pub phase: BootstrapPhase,
}

/// How far a bootstrap came. It only ever moves forward within a lineage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BootstrapPhase {
    /// Recorded; nothing was started.
    Prepared,
    /// Some node may have been started as `new`.
    Started,
    /// The cluster answered.
    Formed,
}

/// What is recorded of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Whether it is to run: `Some(false)` if the operator stopped it, none if nobody said.
    pub wanted: Option<bool>,
    /// Automatic restarts since it was last started on purpose.
    pub restarts: u64,
    /// The last run whose end is known; 0 if none.
    pub ended_run: u64,
    /// Cluster and member that its data dir was seen to hold, as numbers.
    pub member: Option<(u64, u64)>,
    /// Where it was last started.
    pub data_dir: Option<String>,
    /// Its WAL dir there, if outside.
    pub wal_dir: Option<String>,
    /// The move of its data that was ordered, until it is done or the node was started without it; and its label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<(Relocation, String)>,
    /// The host that it was last started on; none in an embedded agent's records.
    pub host: Option<String>,
    /// How its last order ended.
    pub order: Option<OrderEnd>,
    /// What it is being tried with, since version 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial: Option<Trial>,
}

impl NodeRecord {
    /// The member that its data dir was seen to hold.
    #[must_use]
    pub fn member(&self) -> Option<(ClusterId, MemberId)> {
        self.member.map(|(cluster, member)| (cluster.into(), member.into()))
    }

    /// Where its data was last; nothing if it never had any.
    #[must_use]
    pub fn place(&self) -> Option<DataPlace> {
        let wal_dir = self.wal_dir.as_ref().map(Into::into);
        Some(DataPlace { data_dir: self.data_dir.as_ref()?.into(), wal_dir })
    }

    fn set_place(&mut self, place: &DataPlace) {
        let text = |dir: &Path| dir.to_string_lossy().into_owned();
        self.data_dir = Some(text(&place.data_dir));
        self.wal_dir = place.wal_dir.as_deref().map(text);
        self.moving = None;
    }
}

/// A line of the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalLine {
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
    /// The node; empty for the agent.
    pub node: String,
    /// What happened.
    pub text: String,
}

/// A committed entry that has no effect, and why. The proposer is told.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// Written by a newer build: nothing after it can be understood.
    #[error("control entry of version {0}: this build understands up to {ENTRY_VERSION}")]
    TooNew(u32),
    /// Another spec was committed in between.
    #[error("the spec was changed meanwhile: it is at revision {actual}, not {base}")]
    SpecChanged {
        /// What the proposer saw.
        base: u64,
        /// What it is.
        actual: u64,
    },
    /// R2.
    #[error("a cluster was formed already (lineage {0}): nothing is started as new again")]
    AlreadyFormed(uuid::Uuid),
    /// An epoch is never used twice.
    #[error("epoch {0} was used already")]
    EpochUsed(base::Epoch),
    /// There is no lineage to move.
    #[error("no bootstrap was prepared")]
    NotPrepared,
    /// R2: a lineage ends by the operator's word only, and when all of it is put away.
    #[error("the lineage does not end: {0}")]
    NotOver(String),
    /// Members come and go only once there is a cluster.
    #[error("no cluster was formed")]
    NotFormed,
    /// What it is about is over, or not there yet.
    #[error("{0}")]
    NotNow(String),
    /// Another agent leads meanwhile: the proposer's decision is void.
    #[error("another agent leads by now (term {actual}, not {term})")]
    Deposed {
        /// Term of the proposer.
        term: u64,
        /// Term in force.
        actual: u64,
    },
}

impl ControlState {
    /// Revision of the spec in force; 0 if there is none.
    #[must_use]
    pub fn spec_revision(&self) -> u64 {
        let last = self.destroyed.as_ref().map_or(0, |it| it.spec_revision);
        self.spec.as_ref().map_or(last, |spec| spec.revision)
    }

    /// What a spec file is, beside the one in force.
    #[must_use]
    pub fn ancestry(&self, text: &str) -> Ancestry {
        let earlier = self.earlier_specs.iter().map(|spec| (spec.revision, spec.text.as_str()));
        self.spec
            .as_ref()
            .map_or(Ancestry::Newest, |spec| spec::ancestry(text, &spec.text, earlier))
    }

    fn remember(&mut self, replaced: Option<SpecRevision>) {
        let Some(SpecRevision { revision, text, .. }) = replaced else { return };
        if text.len() > EARLIER_SPEC_BYTES_MAX {
            return;
        }
        if self.earlier_specs.len() == EARLIER_SPECS_MAX {
            self.earlier_specs.pop_front();
        }
        self.earlier_specs.push_back(EarlierSpec { revision, text });
    }

    /// The lineage, if one was prepared.
    #[must_use]
    pub fn lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref().map(|record| &record.lineage)
    }

    /// Whether the nodes that were kept last were given back: they run without this manager.
    #[must_use]
    pub fn is_released(&self) -> bool {
        self.lineage.is_none() && self.destroyed.as_ref().is_some_and(|last| last.is_released)
    }

    /// The lineage, once its cluster was formed.
    #[must_use]
    pub fn formed_lineage(&self) -> Option<&Lineage> {
        let is_formed = |record: &&LineageRecord| record.phase == BootstrapPhase::Formed;
        self.lineage.as_ref().filter(is_formed).map(|record| &record.lineage)
    }

    /// The same once clients are served: only then is there anything to back up.
    #[must_use]
    pub fn serving_lineage(&self) -> Option<&Lineage> {
        self.formed_lineage().filter(|_| !self.awaits_restore)
    }

    /// What is recorded of a node.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&NodeRecord> {
        self.nodes.get(name)
    }

    /// Whether a node is to run.
    #[must_use]
    pub fn is_wanted(&self, name: &str) -> bool {
        self.node(name).is_some_and(|node| node.wanted == Some(true))
    }

    fn apply_entry(&mut self, envelope: &Envelope) -> Result<(), Rejected> {
        if envelope.version > ENTRY_VERSION {
            return Err(Rejected::TooNew(envelope.version));
        }
        self.check_term(envelope)?;
        match &envelope.entry {
            Entry::Spec { base, text, digest, source, .. } => {
                let actual = self.spec_revision();
                if *base != actual {
                    return Err(Rejected::SpecChanged { base: *base, actual });
                }
                let before = self.spec.replace(SpecRevision {
                    revision: actual + 1,
                    text: text.clone(),
                    digest: digest.clone(),
                    source: source.clone(),
                });
                self.remember(before);
                // The goal follows at once; if its proposer is lost before, whoever leads next goes on.
                let revision = actual + 1;
                self.deferred =
                    Some(Goal::Converge(ApplyOptions { revision, ..ApplyOptions::default() }));
                self.log(envelope, "", format!("spec revision {} from {source}", actual + 1));
            }
            Entry::Goal(goal) => {
                self.forget_stops(goal);
                self.goal = Some(goal.clone());
                self.goal_number += 1;
                self.deferred = None;
            }
            Entry::Settled { outcome, reason, rolled_back } => {
                self.settle(*outcome, reason, rolled_back.as_deref());
            }
            Entry::LineagePrepared { .. }
            | Entry::Adopted { .. }
            | Entry::LineageStarted
            | Entry::LineageFormed => self.advance_bootstrap(&envelope.entry)?,
            Entry::RestoreAwaited => self.await_restore()?,
            Entry::Intent { step, reason, direct } => {
                self.intent = Some(step.clone());
                self.intent_reason.clone_from(reason);
                self.intent_is_direct = *direct;
                self.intent_by = self.group.leader.map_or(0, |leader| leader.member);
                self.intent_process = envelope.process_nonce;
                self.note_begun();
            }
            Entry::Outcome { done, text } => {
                let step = self.intent.take().unwrap_or_default();
                let verb = if *done { "done" } else { "failed" };
                self.log(envelope, "", format!("{step}: {verb}: {text}"));
            }
            Entry::MemberSeen { .. }
            | Entry::Joined { .. }
            | Entry::Promoted { .. }
            | Entry::Left { .. }
            | Entry::PutAway { .. }
            | Entry::Happened { .. } => self.apply_node_entry(envelope)?,
            Entry::AutoReplaced { node, why } => self.note_replacement(envelope, node, why),
            Entry::LineageEnded | Entry::Released { .. } => self.end_lineage(envelope)?,
            Entry::Paused { .. } | Entry::Resumed => self.pause_or_resume(envelope),
            Entry::Trial { .. } | Entry::TrialEnded { .. } => self.apply_trial(envelope),
            Entry::Recovery(entry) => self.apply_recovery(envelope, entry)?,
            Entry::Backup(entry) => self.note_backup(envelope.at_ms, entry),
            Entry::Divergence { node, entry } => self.apply_divergence(envelope, node, entry),
            Entry::LeaderElected { .. }
            | Entry::GroupGivenUp { .. }
            | Entry::EpochUsed { .. }
            | Entry::Agent { .. }
            | Entry::Order { .. }
            | Entry::OrderDone { .. } => self.apply_group_entry(&envelope.entry)?,
        }
        Ok(())
    }

    fn apply_node_entry(&mut self, envelope: &Envelope) -> Result<(), Rejected> {
        match &envelope.entry {
            Entry::MemberSeen { node, cluster, member } => {
                self.node_mut(node).member = Some((cluster.get(), member.get()));
            }
            Entry::Joined { node, member, .. } => {
                self.join(&envelope.entry)?;
                self.log(envelope, node, format!("joined as member {member}, without a vote yet"));
            }
            Entry::Promoted { node } => {
                if let Some(joined) = self.formed_mut()?.joined.get_mut(node) {
                    joined.votes = true;
                }
            }
            Entry::Left { node, archived } => {
                self.leave(node)?;
                let place = archived.as_deref().unwrap_or("nowhere: it had none");
                self.log(envelope, node, format!("is no member any more; its data is in {place}"));
            }
            Entry::PutAway { node, archived } => {
                self.put_away(envelope, node, archived.as_deref())?;
            }
            Entry::Happened { node, text, restarts, ended_run } => {
                if !node.is_empty() {
                    let state = self.node_mut(node);
                    state.restarts = *restarts;
                    state.ended_run = state.ended_run.max(ended_run.unwrap_or(0));
                }
                self.log(envelope, node, text.clone());
            }
            _ => {}
        }
        Ok(())
    }

    fn note_backup(&mut self, at_ms: u64, entry: &BackupEntry) {
        self.backup.get_or_insert_default().apply(at_ms, entry);
    }

    fn note_replacement(&mut self, envelope: &Envelope, node: &str, why: &str) {
        if self.replaced.len() == REPLACEMENTS_MAX {
            self.replaced.remove(0);
        }
        self.replaced.push(Replacement { node: node.to_owned(), at_ms: envelope.at_ms });
        self.log(envelope, node, format!("is replaced: {why}"));
    }

    fn node_mut(&mut self, name: &str) -> &mut NodeRecord {
        self.nodes.entry(name.to_owned()).or_default()
    }

    fn log(&mut self, envelope: &Envelope, node: &str, text: String) {
        if self.journal.len() == JOURNAL_MAX {
            self.journal.pop_front();
        }
        self.journal.push_back(JournalLine { at_ms: envelope.at_ms, node: node.to_owned(), text });
    }
}

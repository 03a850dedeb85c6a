//! The control state: a pure fold over the entries of the control log. Snapshots of the control
//! group store it as JSON.

mod accounts;
pub(crate) mod agents;
mod divergence;
mod drain;
pub(crate) mod events;
mod hung;
pub(crate) mod lineage;
mod recovery;
mod rejected;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
};

use base::{ClusterId, MemberId};
use serde::{Deserialize, Serialize};
use spec::{Ancestry, ApplyOptions, DataPaths, Goal, Lineage, Relocation};

pub(crate) use self::rejected::Rejected;
use crate::{
    backup::{BackupEntry, BackupRecord},
    divergence::Divergence,
    drain::Drain,
    entry::{Defragmentation, ENTRY_VERSION, Entry, Envelope, UnconfirmedRestart, is_zero},
    recovery::Recovery,
    state::{
        accounts::AccountRecord,
        agents::{Conversion, GroupRecord, Pause, TaskEnd, TaskRecord},
        events::Event,
        lineage::{Destroyed, Settled},
    },
    trust::TrustRecord,
};

/// Journal lines kept.
const JOURNAL_MAX: usize = 200;
/// Automatic replacements kept.
const REPLACEMENTS_MAX: usize = 50;
/// Earlier specs kept.
const EARLIER_SPECS_MAX: usize = 10;
/// Earlier specs above this size are not kept.
const EARLIER_SPEC_BYTES_MAX: usize = 32 * 1024;

/// The result of applying all committed entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlState {
    /// The desired spec.
    pub spec: Option<SpecRevision>,
    /// Previous specs, oldest first. Builds that predate this field drop it from their snapshots.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub earlier_specs: VecDeque<EarlierSpec>,
    /// The goal in progress.
    pub goal: Option<Goal>,
    /// How the last goal ended.
    pub settled: Option<Settled>,
    /// The current cluster generation and its bootstrap phase.
    pub lineage: Option<LineageRecord>,
    /// While set, nodes serve no keys and no backups are taken. A restore clears it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_restore: bool,
    /// The etcd users and roles.
    #[serde(default, skip_serializing_if = "AccountRecord::is_empty")]
    pub accounts: AccountRecord,
    /// The step that has started and has no recorded outcome yet.
    pub intent: Option<String>,
    /// Whether the leader executed that step itself. If so, its call to etcd may still be in
    /// flight.
    pub intent_is_direct: bool,
    /// The control member ID of that leader; 0 if unknown.
    pub intent_by: u64,
    /// The nonce of that leader's process.
    #[serde(rename = "intent_life")]
    pub intent_process: u64,
    /// The record of each node, by name.
    pub nodes: BTreeMap<String, NodeRecord>,
    /// The reason for the step in `intent`.
    pub intent_reason: String,
    /// The newest events, oldest first.
    pub events: VecDeque<Event>,
    /// Number of the newest event.
    pub event_number: u64,
    /// The newest journal lines, oldest first.
    pub journal: VecDeque<JournalLine>,
    /// The sequence number of the latest goal.
    pub goal_number: u64,
    /// A goal that resumes later, for example when an unreachable host responds.
    pub deferred: Option<Goal>,
    /// The latest spec revision that was applied completely.
    pub reached_revision: u64,
    /// The latest spec revision for which a step has started, which shows that its plan was not
    /// refused. An early build's state lacks it. A plan is then validated as if no
    /// step had run, which is stricter.
    #[serde(default)]
    #[serde(rename = "begun_revision")]
    pub started_revision: u64,
    /// Set while cluster changes are paused.
    pub paused: Option<Pause>,
    /// The holder of the drain lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
    /// The last cluster that was destroyed or released. Its spec no longer applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destroyed: Option<Destroyed>,
    /// The recovery in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// Finished recoveries, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recoveries: Vec<Recovery>,
    /// The highest epoch that any recovery has claimed. It is never reused.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub recovery_epoch: u64,
    /// Number of the newest recovery.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub recovery_number: u64,
    /// Maps nodes to their hosts that are confirmed permanently off. An entry is removed when an
    /// agent announces itself on that host.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lost: BTreeMap<String, String>,
    /// The backup status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupRecord>,
    /// Members that were replaced automatically, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<Replacement>,
    /// The wall times of the latest restarts of hung processes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hung_restarts_ms: Vec<u64>,
    /// Outvoted members by node. A record outlives its member until the CORRUPT alarm is cleared.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub divergent: BTreeMap<String, Divergence>,
    /// The hosts' issuers and the revoked certificates.
    #[serde(default, skip_serializing_if = "TrustRecord::is_empty")]
    pub trust: TrustRecord,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defragmentation: Option<Defragmentation>,
    /// The agents and their leader.
    pub group: GroupRecord,
    /// The pending task of each node.
    #[serde(rename = "orders")]
    pub tasks: BTreeMap<String, TaskRecord>,
    /// The sequence number of the latest task.
    #[serde(rename = "order_number")]
    pub task_number: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The highest version of any applied entry. A build that does not understand this version must
    /// not load the state. 0 if written by a build that did not track it.
    #[serde(default)]
    pub entry_version: u32,
}

/// An automatic replacement of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub node: String,
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
}

/// A committed spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecRevision {
    /// Incremented for each committed spec.
    pub revision: u64,
    pub text: String,
    pub digest: String,
    /// Where the spec was read from.
    pub source: String,
}

/// A superseded spec. It is kept to detect a stale file, which would undo later changes if applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierSpec {
    pub revision: u64,
    pub text: String,
}

/// A cluster generation and its bootstrap phase (R2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineageRecord {
    /// The identity, token and members. Its initial cluster state follows `phase`.
    pub lineage: Lineage,
    #[serde(rename = "latch")]
    pub phase: BootstrapPhase,
}

/// The progress of a bootstrap. It only moves forward within a cluster generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BootstrapPhase {
    /// The generation is recorded, and no node has started.
    Prepared,
    /// Some node may have been started as `new`.
    Started,
    /// The cluster has responded.
    Formed,
}

/// The control group's record of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Whether the node should run. `Some(false)` if an operator stopped it; `None` if undecided.
    #[serde(rename = "wanted")]
    pub desired: Option<bool>,
    /// Automatic restarts since the last deliberate start.
    pub restarts: u64,
    /// The number of the last run whose exit is recorded; 0 if none.
    pub ended_run: u64,
    /// The cluster ID and member ID last found in the data directory.
    pub member: Option<(u64, u64)>,
    /// The data directory that the node was last started with.
    pub data_dir: Option<String>,
    /// The WAL directory, if it is outside the data directory.
    pub wal_dir: Option<String>,
    /// A pending move of the data, and its archive name. Cleared when the move completes or the
    /// node is started without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<(Relocation, String)>,
    /// The host that the node was last started on; `None` for an embedded agent.
    pub host: Option<String>,
    /// The result of the node's last task.
    #[serde(rename = "order")]
    pub last_task: Option<TaskEnd>,
    /// The node's unconfirmed restart, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "trial")]
    pub unconfirmed: Option<UnconfirmedRestart>,
    /// The latest conversion of the node's data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<Conversion>,
}

impl NodeRecord {
    /// Returns the cluster and member last found in the data directory.
    #[must_use]
    pub fn member(&self) -> Option<(ClusterId, MemberId)> {
        self.member.map(|(cluster, member)| (cluster.into(), member.into()))
    }

    /// Returns the last known location of the node's data, or `None` if it never had any.
    #[must_use]
    pub fn paths(&self) -> Option<DataPaths> {
        let wal_dir = self.wal_dir.as_ref().map(Into::into);
        Some(DataPaths { data_dir: self.data_dir.as_ref()?.into(), wal_dir })
    }

    fn set_paths(&mut self, paths: &DataPaths) {
        let text = |dir: &Path| dir.to_string_lossy().into_owned();
        self.data_dir = Some(text(&paths.data_dir));
        self.wal_dir = paths.wal_dir.as_deref().map(text);
        self.moving = None;
    }
}

/// A line of the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalLine {
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
    /// Empty if the line concerns no particular node.
    pub node: String,
    pub text: String,
}

impl ControlState {
    /// Returns the revision of the current spec, or of the last destroyed cluster's spec; 0 if
    /// there was none.
    #[must_use]
    pub fn spec_revision(&self) -> u64 {
        let last = self.destroyed.as_ref().map_or(0, |it| it.spec_revision);
        self.spec.as_ref().map_or(last, |spec| spec.revision)
    }

    /// Determines whether the spec file `text` derives from the current spec or from an earlier
    /// one.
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

    /// Returns the cluster generation, if one was prepared.
    #[must_use]
    pub fn lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref().map(|record| &record.lineage)
    }

    /// Whether the last cluster was released and now runs without this manager.
    #[must_use]
    pub fn is_released(&self) -> bool {
        self.lineage.is_none() && self.destroyed.as_ref().is_some_and(|last| last.is_released)
    }

    /// Returns the cluster generation, if it has formed.
    #[must_use]
    pub fn formed_lineage(&self) -> Option<&Lineage> {
        let is_formed = |record: &&LineageRecord| record.phase == BootstrapPhase::Formed;
        self.lineage.as_ref().filter(is_formed).map(|record| &record.lineage)
    }

    /// Returns the cluster generation, if it has formed and is open to clients. Only then
    /// is there data to back up.
    #[must_use]
    pub fn serving_lineage(&self) -> Option<&Lineage> {
        self.formed_lineage().filter(|_| !self.awaits_restore && !self.accounts.is_opening)
    }

    #[must_use]
    pub fn node(&self, name: &str) -> Option<&NodeRecord> {
        self.nodes.get(name)
    }

    /// Whether the node should be running.
    #[must_use]
    pub fn is_desired(&self, name: &str) -> bool {
        self.is_desired_in_boot(name, None)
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
                // The goal normally follows at once. If its proposer fails first, the next leader
                // resumes from here.
                let revision = actual + 1;
                self.deferred =
                    Some(Goal::Converge(ApplyOptions { revision, ..ApplyOptions::default() }));
                self.log(envelope, "", format!("spec revision {} from {source}", actual + 1));
            }
            Entry::Goal(goal) => {
                self.forget_stops(goal);
                (self.goal, self.deferred) = (Some(goal.clone()), None);
                self.goal_number += 1;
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
                self.note_intent(envelope, step, reason, *direct);
            }
            Entry::Outcome { done, text } => self.note_outcome(envelope, *done, text),
            Entry::MemberSeen { .. }
            | Entry::Joined { .. }
            | Entry::Promoted { .. }
            | Entry::Left { .. }
            | Entry::Archived { .. }
            | Entry::Event { .. } => self.apply_node_entry(envelope)?,
            Entry::HungRestart { checked_at, .. } => self.note_hung(*checked_at, envelope.at_ms)?,
            Entry::AutoReplaced { node, why } => self.note_replacement(envelope, node, why),
            Entry::LineageEnded | Entry::Released { .. } | Entry::Ejected { .. } => {
                self.end_lineage(envelope)?;
            }
            Entry::Paused { .. } | Entry::Resumed => self.pause_or_resume(envelope),
            Entry::UnconfirmedRestart { .. } | Entry::RestartConcluded { .. } => {
                self.apply_restart(envelope);
            }
            Entry::Recovery(entry) => self.apply_recovery(envelope, entry)?,
            Entry::Backup(entry) => self.note_backup(envelope.at_ms, entry),
            Entry::Defragmentation { running } => self.defragmentation.clone_from(running),
            it @ (Entry::Accounts { .. } | Entry::AuthAwaited { .. }) => self.accounts.apply(it),
            Entry::Drain(entry) => self.apply_drain(entry)?,
            Entry::Trust(entry) => self.trust.apply(entry),
            Entry::Divergence { node, entry } => self.apply_divergence(envelope, node, entry),
            Entry::LeaderElected { .. }
            | Entry::GroupAbandoned { .. }
            | Entry::EpochUsed { .. }
            | Entry::Agent { .. }
            | Entry::Task { .. }
            | Entry::TaskDone { .. } => self.apply_group_entry(&envelope.entry)?,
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
                self.log(envelope, node, format!("joined as learner {member}"));
            }
            Entry::Promoted { node } => {
                if let Some(joined) = self.formed_mut()?.joined.get_mut(node) {
                    joined.votes = true;
                }
            }
            Entry::Left { node, archived } => {
                self.leave(node)?;
                let archive = lineage::describe_archive(archived.as_deref());
                self.log(envelope, node, format!("removed from the cluster; {archive}"));
            }
            Entry::Archived { node, archived } => {
                self.note_archived(envelope, node, archived.as_deref())?;
            }
            Entry::Event { node, text, restarts, ended_run } => {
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

    fn note_intent(&mut self, envelope: &Envelope, step: &str, reason: &str, direct: bool) {
        self.intent = Some(step.to_owned());
        reason.clone_into(&mut self.intent_reason);
        self.intent_is_direct = direct;
        self.intent_by = self.group.leader.map_or(0, |leader| leader.member);
        self.intent_process = envelope.process_nonce;
        self.note_started();
    }

    fn note_outcome(&mut self, envelope: &Envelope, done: bool, text: &str) {
        let step = self.intent.take().unwrap_or_default();
        let verb = if done { "done" } else { "failed" };
        self.log(envelope, "", format!("{step}: {verb}: {text}"));
    }

    fn note_backup(&mut self, at_ms: u64, entry: &BackupEntry) {
        self.backup.get_or_insert_default().apply(at_ms, entry);
    }

    fn note_replacement(&mut self, envelope: &Envelope, node: &str, why: &str) {
        if self.replaced.len() == REPLACEMENTS_MAX {
            self.replaced.remove(0);
        }
        self.replaced.push(Replacement { node: node.to_owned(), at_ms: envelope.at_ms });
        self.log(envelope, node, format!("is being replaced: {why}"));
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

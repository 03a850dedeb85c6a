//! Applies recovery entries to the control state. Whichever of `Open` and `Abort` is committed
//! first wins, and no epoch is used twice.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use base::{Epoch, MemberId};
use lineage::{Attempt, Class, VoterReport};
use spec::{ApplyOptions, Goal, Lineage};

use crate::{
    entry::Envelope,
    recovery::{
        Addresses, Built, Phase, Recovery, RecoveryEntry, RecoveryRequest, SeedChoice,
        TimelineEvent,
    },
    state::{BootstrapPhase, ControlState, LineageRecord, NodeRecord, Rejected},
};

/// Finished recoveries kept, for their reports.
const PAST_MAX: usize = 20;
/// Lines of a timeline kept.
const TIMELINE_MAX: usize = 300;

impl ControlState {
    /// The recipe of the restore that created the present epoch, if one did.
    #[must_use]
    pub fn epoch_recipe(&self) -> Option<&str> {
        let last = self.recoveries.iter().rfind(|it| it.phase == Phase::Closed)?;
        let chosen = last.chosen.as_ref().filter(|it| !it.is_adopted)?;
        let file = last.request.snapshot.as_ref().filter(|it| it.restores)?;
        (chosen.choice.lineage.epoch == self.lineage()?.epoch).then_some(&file.recipe)
    }

    /// Returns the recovery with this number, whether in progress or finished.
    #[must_use]
    pub fn recovery_of(&self, id: u64) -> Option<&Recovery> {
        self.recovery.iter().chain(&self.recoveries).find(|recovery| recovery.id == id)
    }

    /// Whether `attempt` is known to have finished without a new cluster generation, so that hosts
    /// may lift its fence.
    #[must_use]
    pub fn has_abandoned(&self, attempt: Attempt) -> bool {
        let is_open = self.recovery.as_ref().is_some_and(|it| it.attempt == attempt);
        let is_known = attempt.epoch.get() <= self.recovery_epoch;
        let in_force = self.lineage().map(|lineage| lineage.epoch);
        is_known && !is_open && in_force.is_some_and(|epoch| epoch < attempt.epoch)
    }

    /// Returns an epoch higher than every epoch used so far.
    #[must_use]
    pub fn next_epoch(&self) -> Epoch {
        let lineage = self.lineage().map_or(0, |lineage| lineage.epoch.get());
        let destroyed = self.destroyed.as_ref().map_or(0, |it| it.epoch);
        Epoch::new(self.recovery_epoch.max(lineage).max(destroyed) + 1)
    }

    /// Returns the event text for `entry`, or `None` if the entry belongs to another attempt or
    /// adds nothing new.
    pub(crate) fn recovery_line(&self, entry: &RecoveryEntry) -> Option<String> {
        if let RecoveryEntry::Begin { attempt, request } = entry {
            return Some(format!("recovery to epoch {}: {}", attempt.epoch, request.why));
        }
        timeline_text(self.recovery.as_ref().filter(|it| it.attempt == entry.attempt())?, entry)
    }

    pub(crate) fn apply_recovery(
        &mut self,
        envelope: &Envelope,
        entry: &RecoveryEntry,
    ) -> Result<(), Rejected> {
        if let RecoveryEntry::Begin { attempt, request } = entry {
            return self.begin_recovery(envelope.at_ms, *attempt, request);
        }
        let recovery = self.in_phase(entry.attempt(), phases_of(entry))?;
        let is_unverified = recovery.image.as_ref().is_some_and(|image| image.is_unverified);
        if is_unverified && matches!(entry, RecoveryEntry::Open { .. }) {
            return Err(Rejected::NotNow(
                "the recovery image has not been verified yet".to_owned(),
            ));
        }
        if let Some(text) = timeline_text(recovery, entry) {
            if recovery.timeline.len() == TIMELINE_MAX {
                recovery.timeline.remove(0);
            }
            recovery.timeline.push(TimelineEvent { at_ms: envelope.at_ms, text });
        }
        note(recovery, entry);
        let lost = recovery.request.confirmed.iter();
        let lost = lost.filter_map(|member| recovery.request.voters.get(member));
        let lost: BTreeMap<String, String> =
            lost.map(|location| (location.node.clone(), location.host.clone())).collect();
        let is_of_snapshot = recovery.choice().is_some_and(lineage::Choice::is_of_snapshot);
        let has_moved = recovery.request.addresses == Addresses::Changed;
        let applies_users = recovery.request.applies_users;
        if recovery.phase.is_over() {
            recovery.ended_ms = Some(envelope.at_ms);
            if self.recoveries.len() == PAST_MAX {
                self.recoveries.remove(0);
            }
            self.recoveries.extend(self.recovery.take());
        }
        if let RecoveryEntry::Open { lineage, .. } = entry {
            self.awaits_restore &= !is_of_snapshot;
            self.accounts.awaits_auth |= applies_users;
            if has_moved {
                // The nodes' previous settings have the old addresses, so they must not be kept.
                self.reached_revision = self.spec_revision();
            }
            self.open_lineage(lineage, lost);
        }
        Ok(())
    }

    fn begin_recovery(
        &mut self,
        at_ms: u64,
        attempt: Attempt,
        request: &RecoveryRequest,
    ) -> Result<(), Rejected> {
        if let Some(open) = &self.recovery {
            return Err(Rejected::NotNow(format!("recovery {} is in progress", open.id)));
        }
        let record = self.lineage.as_ref().filter(|record| record.phase == BootstrapPhase::Formed);
        let lineage = &record.ok_or(Rejected::NotFormed)?.lineage;
        if lineage.epoch != request.replaces || lineage.uuid != request.cluster {
            let text = format!(
                "the cluster has changed since the request and is now at epoch {}",
                lineage.epoch
            );
            return Err(Rejected::NotNow(text));
        }
        if attempt.epoch < self.next_epoch() {
            return Err(Rejected::EpochUsed(attempt.epoch));
        }
        self.recovery_epoch = attempt.epoch.get();
        self.recovery_number += 1;
        let by = if request.manual { "an operator" } else { "the fence program" }.to_owned();
        let reports = request
            .confirmed
            .iter()
            .map(|member| (*member, VoterReport::Confirmed { by: by.clone(), attempt }));
        let location =
            if request.manual { "requested by an operator" } else { "started automatically" };
        self.recovery = Some(Recovery {
            id: self.recovery_number,
            started_ms: at_ms,
            timeline: vec![TimelineEvent { at_ms, text: format!("{location}: {}", request.why) }],
            ..Recovery::new(attempt, request.clone(), reports.collect())
        });
        Ok(())
    }

    fn in_phase(&mut self, attempt: Attempt, phases: &[Phase]) -> Result<&mut Recovery, Rejected> {
        let epoch = attempt.epoch;
        let over = || Rejected::NotNow(format!("the recovery to epoch {epoch} is not in progress"));
        let recovery =
            self.recovery.as_mut().filter(|it| it.attempt == attempt).ok_or_else(over)?;
        if phases.contains(&recovery.phase) {
            return Ok(recovery);
        }
        let text = format!(
            "this step is not possible while the recovery to epoch {epoch} is in phase `{}`",
            recovery.phase.as_str()
        );
        Err(Rejected::NotNow(text))
    }

    /// Replaces the old cluster generation permanently (R3).
    ///
    /// Nodes of the new generation lose their old member IDs. Other nodes keep theirs, which
    /// identify their outdated directories. Records of nodes on lost hosts are reset, so that their
    /// replacements may start anywhere.
    fn open_lineage(&mut self, lineage: &Lineage, mut lost: BTreeMap<String, String>) {
        // A host whose agent has rejoined is no longer lost.
        lost.retain(|_, host| self.group.of_host(host).is_none());
        let lineage = lineage.sealed();
        for (name, record) in &mut self.nodes {
            if lost.contains_key(name) {
                *record = NodeRecord { ended_run: record.ended_run, ..NodeRecord::default() };
            }
            record.unconfirmed = None;
            if lineage.member(name).is_some() {
                record.member = None;
                record.moving = None;
            }
        }
        self.retain_drained(|node| lineage.member(node).is_some());
        self.lost.extend(lost);
        self.lineage = Some(LineageRecord { lineage, phase: BootstrapPhase::Formed });
        // Grow the cluster back to the spec, unless the spec's last apply was incomplete.
        let revision = self.spec_revision();
        if self.goal.is_none() && self.reached_revision == revision {
            // A log from before version 15 has no users in its spec, and must replay to the same state.
            let keeps_accounts = self.entry_version >= 15;
            self.deferred = Some(Goal::Converge(ApplyOptions {
                revision,
                keeps_accounts,
                ..ApplyOptions::default()
            }));
        }
    }
}

const fn phases_of(entry: &RecoveryEntry) -> &'static [Phase] {
    match entry {
        RecoveryEntry::Begin { .. } => &[],
        RecoveryEntry::Attested { .. }
        | RecoveryEntry::Unreachable { .. }
        | RecoveryEntry::Chosen { .. } => &[Phase::Gathering],
        RecoveryEntry::Accepted { .. }
        | RecoveryEntry::Salvaged { .. }
        | RecoveryEntry::Verified { .. }
        | RecoveryEntry::Imaged { .. }
        | RecoveryEntry::Staged { .. }
        | RecoveryEntry::Open { .. } => &[Phase::Chosen],
        RecoveryEntry::Installed { .. }
        | RecoveryEntry::Closed { .. }
        | RecoveryEntry::Failed { .. } => &[Phase::Opened],
        RecoveryEntry::Flushed { .. } | RecoveryEntry::Abort { .. } => {
            &[Phase::Gathering, Phase::Chosen]
        }
        RecoveryEntry::TimelineEvent { .. } => &[Phase::Gathering, Phase::Chosen, Phase::Opened],
    }
}

fn note(recovery: &mut Recovery, entry: &RecoveryEntry) {
    match entry {
        RecoveryEntry::Begin { .. } | RecoveryEntry::TimelineEvent { .. } => {}
        RecoveryEntry::Attested { member, attestation, .. } => {
            recovery.reports.insert(*member, VoterReport::Attested(attestation.clone()));
        }
        RecoveryEntry::Unreachable { member, reason, .. } => {
            if !recovery.has_heard(*member) {
                recovery
                    .reports
                    .insert(*member, VoterReport::Unreachable { reason: reason.clone() });
            }
        }
        RecoveryEntry::Chosen { choice, loss, is_adopted, .. } => {
            let (choice, loss, is_adopted) = (choice.clone(), *loss, *is_adopted);
            recovery.chosen = Some(SeedChoice { choice, loss, is_adopted });
            recovery.phase = Phase::Chosen;
        }
        RecoveryEntry::Accepted { member, .. } => {
            recovery.accepted.insert(*member);
        }
        RecoveryEntry::Flushed { host, access, .. } => {
            recovery.recorders.entry(host.clone()).or_insert(*access);
        }
        RecoveryEntry::Salvaged { salvage, .. } => recovery.salvage = Some((**salvage).clone()),
        RecoveryEntry::Verified { .. } => {
            if let Some(image) = &mut recovery.image {
                image.is_unverified = false;
            }
        }
        RecoveryEntry::Imaged { image, .. } => recovery.image = Some(image.clone()),
        RecoveryEntry::Staged { node, with, .. } => {
            recovery.built.insert(node.clone(), Built::Staged(with.clone()));
        }
        RecoveryEntry::Open { .. } => recovery.phase = Phase::Opened,
        RecoveryEntry::Installed { node, text, .. } => {
            recovery.built.insert(node.clone(), Built::Installed(text.clone()));
        }
        RecoveryEntry::Closed { .. } => recovery.phase = Phase::Closed,
        RecoveryEntry::Failed { .. } => recovery.phase = Phase::Failed,
        RecoveryEntry::Abort { .. } => recovery.phase = Phase::Aborted,
    }
}

/// Returns the timeline text for `entry`, or `None` if it adds nothing new.
fn timeline_text(recovery: &Recovery, entry: &RecoveryEntry) -> Option<String> {
    let name = |member: &MemberId| {
        let location = recovery.request.voters.get(member);
        location.map_or_else(|| member.to_string(), |location| location.node.clone())
    };
    Some(match entry {
        RecoveryEntry::Begin { .. } | RecoveryEntry::Flushed { .. } => return None,
        RecoveryEntry::Attested { member, attestation, .. } => {
            let mut reports = recovery.reports.clone();
            reports.insert(*member, VoterReport::Attested(attestation.clone()));
            let after = Recovery { reports, ..recovery.clone() }.evidence();
            let evidence = match after.class(*member) {
                Class::Live(log) => {
                    let (term, index) = (log.last.term, log.last.index);
                    format!("its log is intact and ends at term {term}, index {index}")
                }
                class => class.to_string(),
            };
            format!("{} is stopped and fenced: {evidence}", name(member))
        }
        RecoveryEntry::Unreachable { member, reason, .. } => match recovery.reports.get(member) {
            Some(_) => return None,
            None => format!("{} is unreachable: {reason}", name(member)),
        },
        RecoveryEntry::Chosen { choice, loss, is_adopted, .. } => {
            let how =
                if *is_adopted { "source reused from an earlier attempt" } else { "source chosen" };
            let (seed, epoch) = (name(&choice.seed), choice.lineage.epoch);
            let loss = recovery.request.describe_loss(*loss);
            match &recovery.request.snapshot {
                Some(file) if choice.is_of_snapshot() => {
                    format!("{how}: epoch {epoch} starts from snapshot {file}; loss: {loss}")
                }
                _ => {
                    let end = choice.image_end.index;
                    format!(
                        "{how}: epoch {epoch} starts from {seed}, whose log ends at index {end}; \
                         loss: {loss}"
                    )
                }
            }
        }
        RecoveryEntry::Accepted { member, .. } if recovery.accepted.contains(member) => {
            return None;
        }
        RecoveryEntry::Accepted { member, .. } => format!("{} accepted the source", name(member)),
        RecoveryEntry::Salvaged { salvage, .. } => salvage.to_string(),
        RecoveryEntry::Verified { .. } => "recovery image verified".to_owned(),
        RecoveryEntry::Imaged { image, .. } => {
            let serves = if image.is_unverified { "" } else { " and verified" };
            let (bytes, revision) = (image.bytes, image.revision);
            format!("recovery image built{serves}: {bytes} bytes, revision {revision}")
        }
        RecoveryEntry::Staged { node, .. } => format!("new data directory built for {node}"),
        RecoveryEntry::Open { lineage, .. } => {
            let names: Vec<&str> = lineage.members().collect();
            format!("switched to epoch {} with members {}", lineage.epoch, names.join(", "))
        }
        RecoveryEntry::Installed { node, text, .. } => {
            format!("new data directory installed for {node}: {text}")
        }
        RecoveryEntry::Closed { text, .. } => format!("finished: {text}"),
        RecoveryEntry::Abort { reason, .. } => format!("aborted: {reason}"),
        RecoveryEntry::TimelineEvent { text, .. } | RecoveryEntry::Failed { reason: text, .. } => {
            text.clone()
        }
    })
}

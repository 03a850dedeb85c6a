//! The event history: one record for each notable control entry, of which the newest are kept.
//! docs/monitoring/events-json.md describes the format.

use serde::{Deserialize, Serialize};
use spec::Goal;

use crate::{
    backup::BackupEntry,
    entry::{Entry, Envelope, GoalOutcome, RestartOutcome},
    event_terms::{EventKind, EventOutcome},
    recovery::RecoveryEntry,
    state::{ControlState, Rejected, lineage::describe_archive},
};

/// Events kept.
const EVENTS_MAX: usize = 500;
/// Events of successful backups are dropped first, down to this number.
const BACKUP_EVENTS_MIN: usize = 100;
const HUNG_RESTART: &str = "restarting: it has not answered any host for `restart-hung-after`";

/// A decision, action or observation in the event history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Ascending, starting at 1. Dropped events leave gaps.
    pub number: u64,
    /// Wall time on the proposing agent, in milliseconds since 1970.
    pub at_ms: u64,
    pub kind: EventKind,
    /// The host of the deciding agent; empty for an embedded agent.
    pub host: String,
    /// Empty if the event concerns the whole cluster.
    pub node: String,
    /// A description of the step, request or observation.
    pub what: String,
    /// The reason; empty if none was given.
    pub why: String,
    pub outcome: EventOutcome,
    /// Details of the result; may be empty.
    pub result: String,
    /// The certificate or Unix user that requested the change; absent for other events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requester: Option<String>,
}

impl ControlState {
    /// Applies one committed entry and records its event.
    ///
    /// # Errors
    /// [`Rejected`] if the entry has no effect. Rejection is deterministic, so every replay rejects
    /// the entry too.
    pub fn apply(&mut self, envelope: &Envelope) -> Result<(), Rejected> {
        let event = self.event_of(envelope);
        self.apply_entry(envelope)?;
        self.entry_version = self.entry_version.max(envelope.version);
        let Some(event) = event else { return Ok(()) };
        if self.events.len() == EVENTS_MAX {
            self.events.remove(self.first_to_drop());
        }
        self.event_number += 1;
        let (at_ms, requester) = (envelope.at_ms, envelope.requester.clone());
        self.events.push_back(Event { number: self.event_number, at_ms, requester, ..event });
        Ok(())
    }

    /// Regular backups would otherwise displace all other events within days.
    fn first_to_drop(&self) -> usize {
        let is_routine =
            |it: &Event| it.kind == EventKind::Backup && it.outcome == EventOutcome::Done;
        let has_spare = self.events.iter().filter(|it| is_routine(it)).count() > BACKUP_EVENTS_MIN;
        self.events.iter().position(|it| !has_spare || is_routine(it)).unwrap_or(0)
    }

    fn event_of(&self, envelope: &Envelope) -> Option<Event> {
        let (kind, what, outcome) = match &envelope.entry {
            Entry::Spec { source, .. } => (
                EventKind::Spec,
                format!("revision {} from {source}", self.spec_revision() + 1),
                EventOutcome::Done,
            ),
            Entry::Goal(goal) => (EventKind::Request, desired(goal), EventOutcome::Begun),
            Entry::Settled { outcome, .. } => {
                (EventKind::Settled, desired(self.goal.as_ref()?), (*outcome).into())
            }
            Entry::Intent { step, .. } => (EventKind::Step, step.clone(), EventOutcome::Begun),
            Entry::Outcome { done, .. } => (
                EventKind::Step,
                self.intent.clone()?,
                if *done { EventOutcome::Done } else { EventOutcome::Failed },
            ),
            Entry::Event { text, .. } if envelope.requester.is_some() => {
                (EventKind::Request, text.clone(), EventOutcome::Begun)
            }
            Entry::Event { text, .. } => (EventKind::Node, text.clone(), EventOutcome::Done),
            Entry::Paused { .. } => (EventKind::Pause, "paused".to_owned(), EventOutcome::Done),
            Entry::Resumed => (EventKind::Pause, "resumed".to_owned(), EventOutcome::Done),
            Entry::UnconfirmedRestart { .. } => {
                (EventKind::Node, "trying a new configuration".to_owned(), EventOutcome::Begun)
            }
            Entry::RestartConcluded { end, .. } => {
                let (what, outcome) = restart_outcome(end);
                (EventKind::Node, what.to_owned(), outcome)
            }
            Entry::Recovery(entry) => {
                (EventKind::Recovery, self.recovery_line(entry)?, outcome_of(entry))
            }
            Entry::Backup(entry) => entry.event(),
            Entry::Drain(entry) => entry.event(),
            Entry::Trust(entry) => entry.event(),
            Entry::Divergence { entry, .. } => entry.event(),
            Entry::LeaderElected { term, .. } => (
                EventKind::Leader,
                format!("became the leader agent in term {term}"),
                EventOutcome::Done,
            ),
            Entry::HungRestart { .. } => {
                (EventKind::Node, HUNG_RESTART.to_owned(), EventOutcome::Begun)
            }
            Entry::AutoReplaced { .. } => {
                (EventKind::Recovery, "automatic replacement".to_owned(), EventOutcome::Begun)
            }
            Entry::GroupAbandoned { group, .. } => (
                EventKind::Agent,
                format!("replaced control group {group:x} with a new group"),
                EventOutcome::Done,
            ),
            Entry::Agent { address, build, .. } => {
                (EventKind::Agent, format!("at {address}, build {build}"), EventOutcome::Done)
            }
            other => of_membership(other)?,
        };
        let (why, result) = self.circumstances(&envelope.entry);
        let (host, node) = (self.host_of(&envelope.entry), node_of(&envelope.entry));
        Some(Event { kind, host, node, what, why, outcome, result, ..Event::default() })
    }

    /// Returns the `why` and `result` fields of the entry's event.
    fn circumstances(&self, entry: &Entry) -> (String, String) {
        let none = String::new;
        match entry {
            Entry::Drain(entry) => (entry.why().to_owned(), none()),
            Entry::Intent { reason, .. } => (reason.clone(), none()),
            Entry::Outcome { text, .. } => (self.intent_reason.clone(), text.clone()),
            Entry::Settled { reason, .. }
            | Entry::Paused { reason }
            | Entry::GroupAbandoned { reason, .. }
            | Entry::Backup(BackupEntry::Failed { reason, .. })
            | Entry::AutoReplaced { why: reason, .. } => (reason.clone(), none()),
            Entry::RestartConcluded {
                end: RestartOutcome::Failed { reason } | RestartOutcome::TakenBack { reason },
                ..
            } => (reason.clone(), none()),
            Entry::Left { archived, .. } | Entry::Archived { archived, .. } => {
                (none(), archived.as_deref().map_or_else(none, |path| describe_archive(Some(path))))
            }
            _ => (none(), none()),
        }
    }

    fn host_of(&self, entry: &Entry) -> String {
        let host = match entry {
            Entry::Agent { host, .. } => Some(host.clone()),
            Entry::Event { node, .. } | Entry::HungRestart { node, .. } => {
                self.node(node).and_then(|record| record.host.clone())
            }
            Entry::LeaderElected { member, .. } => self.host_of_agent(*member),
            _ => self.group.leader.and_then(|leader| self.host_of_agent(leader.member)),
        };
        host.unwrap_or_default()
    }

    fn host_of_agent(&self, member: u64) -> Option<String> {
        self.group.agents.get(&member).map(|agent| agent.host.clone())
    }
}

/// The event of an entry that changes the cluster generation or its members.
fn of_membership(entry: &Entry) -> Option<(EventKind, String, EventOutcome)> {
    let (kind, what) = match entry {
        Entry::LineagePrepared { lineage } => {
            (EventKind::Lineage, format!("prepared a new cluster (epoch {})", lineage.epoch))
        }
        Entry::Adopted { .. } => (EventKind::Lineage, "adopted an existing cluster".to_owned()),
        Entry::Released { .. } | Entry::Ejected { .. } => {
            (EventKind::Lineage, "released the cluster from management".to_owned())
        }
        Entry::RestoreAwaited => (EventKind::Lineage, "waiting for a restore".to_owned()),
        Entry::LineageStarted => (EventKind::Lineage, "starting the first node".to_owned()),
        Entry::LineageFormed => (EventKind::Lineage, "formed the cluster".to_owned()),
        Entry::Joined { member, .. } => (EventKind::Member, format!("joined as learner {member}")),
        Entry::Promoted { .. } => (EventKind::Member, "promoted to voter".to_owned()),
        Entry::Left { .. } => (EventKind::Member, "removed from the cluster".to_owned()),
        Entry::Archived { .. } => (EventKind::Member, "data archived".to_owned()),
        Entry::LineageEnded => (EventKind::Lineage, "destroyed the cluster".to_owned()),
        _ => return None,
    };
    Some((kind, what, EventOutcome::Done))
}

fn desired(goal: &Goal) -> String {
    let list = |nodes: &std::collections::BTreeSet<String>| {
        nodes.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
    };
    match goal {
        Goal::Converge(_) => goal.kind().to_string(),
        Goal::Stop { nodes } | Goal::Start { nodes } => {
            format!("{} {}", goal.kind(), list(nodes))
        }
        Goal::Restart { node, .. } => format!("{} {node}", goal.kind()),
        Goal::Destroy { cluster } => format!("{} {cluster}", goal.kind()),
    }
}

/// Returns the `what` and `outcome` fields of the event.
const fn restart_outcome(end: &RestartOutcome) -> (&'static str, EventOutcome) {
    match end {
        RestartOutcome::Kept => ("new configuration confirmed", EventOutcome::Done),
        RestartOutcome::Failed { .. } => {
            ("rolling back to the previous configuration", EventOutcome::Begun)
        }
        RestartOutcome::TakenBack { .. } => {
            ("rolled back to the previous configuration", EventOutcome::Failed)
        }
        RestartOutcome::Void => ("new configuration not tried", EventOutcome::Done),
    }
}

const fn outcome_of(entry: &RecoveryEntry) -> EventOutcome {
    match entry {
        RecoveryEntry::Begin { .. } => EventOutcome::Begun,
        RecoveryEntry::Abort { .. }
        | RecoveryEntry::Failed { .. }
        | RecoveryEntry::Unreachable { .. } => EventOutcome::Failed,
        _ => EventOutcome::Done,
    }
}

impl From<GoalOutcome> for EventOutcome {
    fn from(outcome: GoalOutcome) -> Self {
        match outcome {
            GoalOutcome::Reached => Self::Reached,
            GoalOutcome::Failed => Self::Failed,
            GoalOutcome::Refused => Self::Refused,
            GoalOutcome::Interrupted => Self::Held,
            GoalOutcome::Deferred => Self::Deferred,
            GoalOutcome::Postponed => Self::Postponed,
        }
    }
}

fn node_of(entry: &Entry) -> String {
    match entry {
        Entry::Joined { node, .. }
        | Entry::AutoReplaced { node, .. }
        | Entry::HungRestart { node, .. }
        | Entry::Divergence { node, .. }
        | Entry::Promoted { node }
        | Entry::Left { node, .. }
        | Entry::Archived { node, .. }
        | Entry::UnconfirmedRestart { node, .. }
        | Entry::RestartConcluded { node, .. }
        | Entry::Event { node, .. } => node.clone(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(state: &mut ControlState, at_ms: u64, entry: Entry) {
        let version = crate::entry::ENTRY_VERSION;
        let envelope = Envelope {
            version,
            proposal: at_ms,
            process_nonce: 1,
            leader_term: None,
            requester: None,
            at_ms,
            entry,
        };
        state.apply(&envelope).unwrap();
    }

    fn intent() -> Entry {
        Entry::Intent { step: "start n1".into(), reason: "it is down".into(), direct: false }
    }

    #[test]
    fn a_step_event_has_its_reason_and_result() {
        let mut state = ControlState::default();
        apply(&mut state, 5, Entry::Goal(Goal::Converge(Default::default())));
        apply(&mut state, 6, intent());
        apply(&mut state, 7, Entry::Outcome { done: false, text: "no such file".into() });
        let reason = "start n1: no such file".to_owned();
        apply(
            &mut state,
            8,
            Entry::Settled { outcome: GoalOutcome::Failed, reason, rolled_back: None },
        );
        let lines: Vec<_> = state
            .events
            .iter()
            .map(|it| format!("{} {} {} {} {}", it.number, it.at_ms, it.kind, it.what, it.outcome))
            .collect();
        assert_eq!(
            lines,
            [
                "1 5 request converge begun",
                "2 6 step start n1 begun",
                "3 7 step start n1 failed",
                "4 8 settled converge failed"
            ]
        );
        assert_eq!(state.events[2].why, "it is down");
        assert_eq!(state.events[2].result, "no such file");
    }

    #[test]
    fn the_oldest_events_are_dropped_and_numbering_continues() {
        let mut state = ControlState::default();
        for at_ms in 0..=u64::try_from(EVENTS_MAX).unwrap() {
            apply(&mut state, at_ms, intent());
        }
        assert_eq!(state.events.len(), EVENTS_MAX);
        assert_eq!(state.events[0].number, 2);
    }

    #[test]
    fn successful_backups_do_not_displace_other_events() {
        let mut state = ControlState::default();
        let routine =
            Event { kind: EventKind::Backup, outcome: EventOutcome::Done, ..Event::default() };
        let failed = Event { outcome: EventOutcome::Failed, ..routine.clone() };
        state.events.push_back(failed.clone());
        state.events.resize(EVENTS_MAX, routine);
        for _ in BACKUP_EVENTS_MIN + 1..EVENTS_MAX {
            apply(&mut state, 0, intent());
        }
        assert_eq!((state.events.len(), &state.events[0]), (EVENTS_MAX, &failed));
        apply(&mut state, 0, intent());
        assert_ne!(state.events[0], failed, "the newest backups stay");
    }

    #[test]
    fn every_event_field_is_documented() {
        let page = &std::fs::read_to_string("../../../docs/monitoring/events-json.md").unwrap();
        let event = Event { requester: Some(String::new()), ..Event::default() };
        let event = serde_json::to_value(event).unwrap();
        let fields = event.as_object().unwrap();
        for field in fields.keys() {
            assert!(
                page.contains(&format!("| `{field}` |")),
                "docs/monitoring/events-json.md lacks {field}"
            );
        }
        let rows = page.lines().filter(|line| line.starts_with("| `")).count();
        assert_eq!(rows, fields.len(), "and nothing else");
        assert!(page.contains(&format!("newest {EVENTS_MAX}")));
    }
}

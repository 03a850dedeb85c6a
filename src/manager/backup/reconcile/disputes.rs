//! Finds deltas that were recorded from a corrupt member, and gets them out of use. Pure.
//!
//! All hosts record the same revisions, so each compares its deltas with the others'. A disagreement
//! or an outvoted member makes the deltas suspect, which triggers a backup. Each location then loses
//! the deltas that this backup contradicts. A disagreement is a warning until it is resolved.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use base::Backoff;

use super::{
    places::{Host, Places},
    settings::{Context, Effect},
    task::{Action, Comparison, Finding, Kind, Task},
};
use crate::{
    catalog::{Conflict, RevisionRange},
    contradicted::Contradicted,
    delta::DeltaId,
    id::BackupId,
    manifest::Manifest,
};

/// The interval between routine comparisons. Each needs the hosts' listings, so it grows with those.
const ROUTINE: Duration = Duration::from_secs(20);
const ROUTINE_PER_DELTA: Duration = Duration::from_millis(20);
/// The pauses between comparisons after a disagreement. The first gives the other hosts time to
/// replace their deltas.
const UNSETTLED: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(5 * 60));

#[derive(Debug, Default)]
pub(super) struct Disputes {
    /// The revision up to which the routine comparisons have covered this host's deltas.
    compared: i64,
    /// When the last routine comparison ended.
    routine: Option<Duration>,
    /// Since when a comparison has waited for the hosts' listings.
    asked: Option<Duration>,
    /// By object store, the start of the turn as uploader in which its deltas were compared.
    taken_over: BTreeMap<PathBuf, Duration>,
    /// The revision from which they are compared. A backup during the first listing does not move it.
    takeover_base: Option<i64>,
    /// The other hosts' deltas that are known to have been set aside.
    set_aside: BTreeSet<DeltaId>,
    /// By location, the backup with which its deltas were last tested.
    tested: BTreeMap<PathBuf, BackupId>,
    /// When the suspect deltas are compared again, and the pause before that.
    unsettled: Option<(Duration, Duration)>,
    conflict: Option<Conflict>,
}

/// The latest local backup whose hash a second member has confirmed.
fn reference<'a>(places: &'a Places, context: &Context) -> Option<&'a Manifest> {
    let all = places.directories().flat_map(|it| &it.listed.inventory.backups);
    let trusted = all.filter(|it| it.is_trusted(context.settings.rules.verify));
    let trusted = trusted.filter_map(|it| it.whole()).filter(|it| it.confirmed(true).is_ok());
    trusted.filter(|it| it.id.epoch == context.settings.epoch).max_by_key(|it| it.id)
}

impl Disputes {
    pub(super) fn suspect(&mut self, state: BackupId, context: &mut Context) {
        context.saved.suspect = context.saved.suspect.max(Some(state));
        self.unsettled = None;
    }

    /// Whether suspect deltas still await a backup, or the test against it.
    pub(super) fn is_testing(&self, context: &Context) -> bool {
        context.saved.suspect.is_some() && self.unsettled.is_none()
    }

    pub(super) fn warning(&self, context: &Context) -> Option<String> {
        let conflict = self.conflict.as_ref()?;
        Some(if self.is_testing(context) {
            format!(
                "{}. The agents find the wrong one with a new backup, and take it out of use",
                conflict.summary()
            )
        } else {
            conflict.to_string()
        })
    }

    /// The tests and comparisons that are due, each with its location.
    pub(super) fn step(
        &mut self,
        places: &mut Places,
        context: &mut Context,
    ) -> Vec<(PathBuf, Action)> {
        let Some(first) = places.directories().find(|it| it.listing().is_some()) else {
            return Vec::new();
        };
        let (dir, is_comparing) =
            (first.listed.store.dir().to_owned(), first.work.runs(Kind::Compare));
        let count = u32::try_from(first.listed.inventory.deltas.len()).unwrap_or(u32::MAX);
        let mut actions = self.tests(places, context);
        let due = self.comparison(places, ROUTINE + ROUTINE_PER_DELTA * count, context);
        match (due.filter(|_| !is_comparing), self.asked) {
            (None, _) => self.asked = None,
            (Some(_), None) if !places.hosts.is_empty() => {
                places.poll_hosts(context.now);
                self.asked = Some(context.now);
            }
            (Some(_), Some(asked)) if !places.has_listed_hosts_since(asked) => {}
            (Some((mut range, purpose)), _) => {
                if purpose == Comparison::Routine {
                    // The last revisions wait until another host has them.
                    let others = places.hosts.iter().flat_map(Host::directories);
                    let ends = others.filter_map(|it| Some(it.inventory.deltas.last()?.0.end));
                    let end = ends.filter(|it| it.epoch == range.epoch).map(|it| it.revision).max();
                    range.until = range.until.min(end.unwrap_or(0));
                }
                actions.push((dir, Action::Compare { range, purpose }));
            }
        }
        actions
    }

    fn tests(&mut self, places: &Places, context: &mut Context) -> Vec<(PathBuf, Action)> {
        let Some(suspect) = context.saved.suspect else { return Vec::new() };
        let Some(backup) = reference(places, context).filter(|it| it.id >= suspect) else {
            return Vec::new();
        };
        let kept = places.own.iter().filter(|it| it.is_kept() && it.listing().is_some());
        let due = kept.filter_map(|location| {
            let dir = location.listed.store.dir();
            // An object store's deltas must be downloaded, so only a disagreement is worth that.
            let after = if location.is_store() { self.conflict.as_ref()?.revision - 1 } else { 0 };
            let is_due = self.tested.get(dir).is_none_or(|with| *with < suspect);
            is_due
                .then(|| (dir.to_owned(), Action::Test { backup: Box::new(backup.clone()), after }))
        });
        let due = Vec::from_iter(due);
        let is_tested =
            places.directories().all(|it| due.iter().all(|(dir, _)| dir != it.listed.store.dir()));
        if is_tested && self.unsettled.is_none() {
            let pause = UNSETTLED.after(None);
            self.unsettled = Some((context.now + pause, pause));
        }
        if places.knows_hosts() { due } else { Vec::new() }
    }

    fn comparison(
        &mut self,
        places: &Places,
        interval: Duration,
        context: &Context,
    ) -> Option<(RevisionRange, Comparison)> {
        let epoch = context.settings.epoch;
        let from = |after| RevisionRange { epoch, after, until: i64::MAX };
        if self.unsettled.is_some_and(|(at, _)| context.is_due(at)) {
            let after = self.conflict.as_ref().map_or(0, |it| it.revision - 1);
            return Some((from(after), Comparison::Unsettled));
        }
        places.hosts.first()?;
        let backups = places.directories().flat_map(|it| &it.listed.inventory.backups);
        let backups = backups.filter(|it| it.id.epoch == epoch);
        let trusted = backups.clone().filter(|it| it.is_trusted(context.settings.rules.verify));
        let base =
            trusted.map(|it| it.id).max().or_else(|| backups.map(|it| it.id).min())?.revision;
        // A host that has set deltas aside may have uploaded them while it was the leader.
        let all =
            places.hosts.iter().flat_map(Host::directories).flat_map(|it| &it.inventory.set_aside);
        let new =
            Vec::from_iter(all.filter(|it| it.end.epoch == epoch && !self.set_aside.contains(it)));
        if let Some(after) = new.iter().map(|it| it.after).min() {
            self.set_aside.extend(new);
            self.takeover_base = Some(after.min(self.takeover_base.unwrap_or(base)));
            self.taken_over.clear();
        }
        let stores = places.own.iter().filter(|it| it.is_store() && it.is_kept());
        let mut new =
            stores.filter(|it| self.taken_over.get(it.listed.store.dir()) != Some(&it.since));
        self.takeover_base = new.clone().next().map(|_| self.takeover_base.unwrap_or(base));
        if !places.own.iter().any(|it| it.is_store() && it.is_kept()) {
            self.set_aside.clear();
        }
        if let Some(base) = self.takeover_base.filter(|_| new.any(|it| it.listing().is_some())) {
            return Some((from(base), Comparison::Takeover));
        }
        let recorded = places.directories().filter_map(|it| it.listed.inventory.recorded).max();
        let until = recorded.filter(|it| it.epoch == epoch)?.revision;
        let covered = context.saved.suspect.map_or(0, |it| it.revision);
        let after = covered.max(if self.compared == 0 { base } else { self.compared });
        let is_due = after < until && self.routine.is_none_or(|at| context.is_due(at + interval));
        is_due.then_some((RevisionRange { epoch, after, until }, Comparison::Routine))
    }

    pub(super) fn finish(
        &mut self,
        task: &Task,
        finding: &Finding,
        has_failed: bool,
        places: &mut Places,
        context: &mut Context,
    ) {
        let dir = task.at.store.dir();
        match (&task.action, finding) {
            (Action::Compare { range, purpose }, Finding::Compared { conflict, is_complete })
                if range.epoch == context.settings.epoch =>
            {
                self.asked = None;
                self.note_comparison(
                    *range,
                    *purpose,
                    (conflict.as_ref(), *is_complete),
                    places,
                    context,
                );
            }
            (Action::CopyDeltas { .. }, Finding::Skipped { conflict: Some(conflict), .. }) => {
                self.note_conflict(conflict, conflict.revision, context);
            }
            (
                Action::Test { backup, .. },
                Finding::Contradicted(Contradicted { deltas, copied }),
            ) => {
                if !has_failed {
                    self.tested.insert(dir.to_owned(), backup.id);
                }
                let Some((location, (first, _))) = places.find(dir).zip(deltas.first()) else {
                    return;
                };
                if location.is_store() {
                    return location.memory.contradicted.clone_from(deltas);
                }
                let more = if deltas.len() > 1 {
                    format!(" and {} more", deltas.len() - 1)
                } else {
                    String::new()
                };
                context.announce(format!(
                    "{}: backup {} contradicts delta {first}{more}, probably recorded from a corrupt member. Renamed to *.wrong; revisions copied from other sources: {copied}",
                    context.name(&task.at.store),
                    backup.id
                ));
            }
            _ => {}
        }
    }

    fn note_comparison(
        &mut self,
        range: RevisionRange,
        purpose: Comparison,
        (conflict, is_complete): (Option<&Conflict>, bool),
        places: &Places,
        context: &mut Context,
    ) {
        match purpose {
            Comparison::Routine => {
                self.routine = Some(context.now);
                // A source that could not be read gets another chance.
                let is_covered = is_complete || conflict.is_some();
                self.compared = if is_covered { range.until.max(range.after) } else { range.after };
            }
            // An earlier revision has become suspect since it started.
            Comparison::Takeover if self.takeover_base < Some(range.after) => {}
            Comparison::Takeover => {
                let stores = places.own.iter().filter(|it| it.is_store() && it.listing().is_some());
                self.taken_over
                    .extend(stores.map(|it| (it.listed.store.dir().to_owned(), it.since)));
            }
            // Further deltas have become suspect since it started.
            Comparison::Unsettled if self.unsettled.is_none() => {}
            Comparison::Unsettled if conflict.is_none() && is_complete => {
                (self.unsettled, self.conflict, context.saved.suspect) = (None, None, None);
            }
            Comparison::Unsettled => {
                let pause = UNSETTLED.after(self.unsettled.map(|(_, pause)| pause));
                self.unsettled = Some((context.now + pause, pause));
                self.conflict = conflict.cloned().or_else(|| self.conflict.take());
            }
        }
        if let Some(conflict) = conflict {
            let until =
                if purpose == Comparison::Routine { range.until } else { conflict.revision };
            self.note_conflict(conflict, until, context);
        }
    }

    /// The deltas up to `until` may be wrong too.
    fn note_conflict(&mut self, conflict: &Conflict, until: i64, context: &mut Context) {
        let epoch = context.settings.epoch;
        if conflict.epoch() != epoch {
            return;
        }
        if self.conflict.as_ref().is_none_or(|it| conflict.revision < it.revision) {
            self.conflict = Some(conflict.clone());
        }
        if context.saved.suspect.is_none_or(|it| it.revision < conflict.revision) {
            self.suspect(BackupId { epoch, revision: until, at_s: 0 }, context);
            context.effects.push(Effect::Disagreement);
        }
    }
}

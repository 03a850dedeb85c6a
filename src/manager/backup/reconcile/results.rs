//! Applies the result of a task: to the inventory, the events and the pauses.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use base::Backoff;
use bucket::Refusal;

use super::{
    Reconciler,
    location::{Location, Pruning},
    settings::{Context, Effect},
    space::Space,
    task::{Action, Finding, Kind, Outcome, Step, Task},
    work::RETRY,
};
use crate::{
    chain::missing,
    inventory::{Change, FileId, Inventory},
    store_listing::Depth,
};

/// The pauses before skipped revisions are tried again.
const SKIPPED: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(10 * 60));

impl Reconciler {
    /// Takes the result of a task. That of an abandoned one is ignored.
    pub fn finish(&mut self, task: &Arc<Task>, outcome: Outcome) {
        let Outcome { changes, finding, bytes, suspects, error } = outcome;
        let (context, dir) = (&mut self.context, task.at.store.dir());
        let Some(location) = self.places.find(dir) else { return };
        let running = location.work.running.extract_if(.., |_, it| Arc::ptr_eq(it, task));
        if running.count() == 0 {
            return;
        }
        let (kind, was_kept, is_store) =
            (task.action.kind(), location.is_kept(), location.is_store());
        note_changes(location, task, &changes, context);
        note_error(location, task, error.as_ref(), context);
        note_finding(location, task, &finding, error.is_some(), context);
        pace(location, task, bytes, context);
        if location.is_kept() && !was_kept {
            location.take_over(context.now);
        }
        let is_doubted = matches!(finding, Finding::Outdated) || error.is_some();
        if let Action::List(depth) = task.action {
            location.end_listing(task, depth, context.now);
        } else {
            location.needs_plan = true;
        }
        let is_copy = matches!(kind, Kind::Backup | Kind::History | Kind::Deltas);
        if !is_store && is_copy && (is_doubted || matches!(finding, Finding::Skipped { .. })) {
            self.places.renew_hosts(context.now);
        }
        if !is_store && (!changes.is_empty() || is_doubted) {
            self.places.own.iter_mut().for_each(|it| it.needs_plan = true);
        }
        let volume =
            context.settings.volumes.iter().find(|it| it.directories.iter().any(|it| it == dir));
        if let Some(space) = volume.and_then(|it| self.spaces.get_mut(it.directories.first()?))
            && matches!(kind, Kind::Prune | Kind::Backup | Kind::History)
            && !changes.is_empty()
        {
            space.measure_again();
        }
        self.note_suspects(suspects);
        self.disputes.finish(task, &finding, error.is_some(), &mut self.places, &mut self.context);
        let spaces = self.spaces.values_mut();
        spaces.for_each(|it| Space::finish(it, task, &finding, error.is_some(), self.context.now));
        match (finding, &task.action) {
            (Finding::Listing { inventory, .. }, _) => self.note_listing(task, inventory),
            (Finding::Measured(measured), Action::Measure(volume)) => {
                if let Some(space) = self.spaces.get_mut(dir) {
                    space.decide(volume, measured, &mut self.places, &mut self.context);
                }
            }
            _ => {}
        }
    }

    /// This host checks its own files, and asks the others to check theirs.
    fn note_suspects(&mut self, mut suspects: Vec<(std::path::PathBuf, FileId)>) {
        suspects.retain(|(dir, file)| {
            self.places.find(dir).map(|location| location.unchecked.insert(*file)).is_none()
        });
        self.context.effects.extend((!suspects.is_empty()).then_some(Effect::Suspects(suspects)));
    }

    fn note_listing(&mut self, task: &Task, mut listing: Inventory) {
        let context = &mut self.context;
        let Some(location) = self.places.find(task.at.store.dir()) else { return };
        location.complete(&mut listing);
        for task in Vec::from_iter(location.doubtful.values().cloned()) {
            let known = &location.listed.inventory;
            let has_gone = |it: &FileId| known.entry(*it).is_some() && listing.entry(*it).is_none();
            let gone = task.action.deletes().into_iter().filter(has_gone).map(Change::Deleted);
            note_changes(location, &task, &Vec::from_iter(gone), context);
        }
        let rules = context.rules_for(&location.listed.store);
        let earlier_rules = location.listed_with.replace(rules.clone());
        if earlier_rules.is_some() && location.listed.inventory == listing {
            return;
        }
        let earlier =
            std::mem::replace(&mut Arc::make_mut(&mut location.listed).inventory, listing);
        let (now, is_store) = (&location.listed.inventory, location.is_store());
        let lost = earlier.backups.iter().filter(|it| now.entry(FileId::Backup(it.id)).is_none());
        location.lost.extend(lost.map(|it| it.id).filter(|_| !is_store));
        location.lost.extend(now.backups.iter().filter(|it| it.whole().is_none()).map(|it| it.id));
        location.memory.unmergeable.retain(|id| now.entry(FileId::Delta(*id)).is_some());
        let needs_sources =
            !is_store && (earlier.gaps([]) != now.gaps([]) || !now.has_all_of(&earlier));
        if let Some(earlier_rules) = earlier_rules.filter(|_| location.is_kept()) {
            self.losses.observe(&location.listed, &earlier, &[earlier_rules, rules], context);
        }
        if needs_sources {
            self.places.renew_hosts(context.now);
        }
        self.places.own.iter_mut().for_each(|it| it.needs_plan = true);
    }
}

/// Updates the inventory, and records each deletion that the retention does not explain.
fn note_changes(location: &mut Location, task: &Task, changes: &[Change], context: &mut Context) {
    if changes.is_empty() {
        return;
    }
    location.apply(changes);
    let (store, is_store) = (location.listed.store.clone(), location.is_store());
    let mut gone = BTreeSet::new();
    for change in changes {
        match (change, task.action.kind()) {
            (Change::Deleted(file), _) => drop(gone.insert(*file)),
            (Change::Backup(backup), Kind::Backup | Kind::History) if !is_store => {
                location.refilled.0.push(backup.id);
                location.room =
                    location.room.saturating_sub(backup.whole().map_or(0, |it| it.stored.bytes));
            }
            (Change::Delta(id, bytes), Kind::Deltas) if !is_store => {
                location.refilled.1.push(*id);
                location.room = location.room.saturating_sub(*bytes);
            }
            _ => {}
        }
    }
    location.pruning = Pruning::Due;
    let deltas =
        gone.iter().filter_map(|it| if let FileId::Delta(id) = it { Some(id.end) } else { None });
    let backups =
        gone.iter().filter_map(|it| if let FileId::Backup(id) = it { Some(*id) } else { None });
    let text = match &task.action {
        _ if gone.is_empty() => return,
        Action::Prune(_) => {
            location.is_deletion_denied = false;
            location.memory.pruned = location.memory.pruned.max(deltas.max());
            return location.memory.declined.extend(backups);
        }
        Action::Relieve(removal) => {
            if let Some(last) = deltas.max() {
                let known = context.saved.trimmed.entry(store.dir().to_owned()).or_insert(last);
                *known = last.max(*known);
            }
            removal.event(&gone, &context.rules_for(&store), context.now_s())
        }
        Action::Withdraw { wrong, .. } => format!(
            "removed the deltas of revisions {} to {}, which a backup contradicts. Correct ones are uploaded if a host has them",
            wrong.after + 1,
            wrong.end.revision
        ),
        _ => return,
    };
    context.announce(format!("{}: {text}", context.name(&store)));
}

fn note_error(
    location: &mut Location,
    task: &Arc<Task>,
    error: Option<&io::Error>,
    context: &Context,
) {
    let kind = task.action.kind();
    let is_copy = matches!(task.action, Action::Copy { .. });
    let Some(error) = error else {
        location.doubtful.remove(&kind);
        // A copy to a directory starts over after a failure, so only its end is a success.
        if !location.is_store() && matches!(task.action, Action::Copy { step: Step::Send, .. }) {
            return;
        }
        // An outage has ended.
        if location.work.failures.remove(&kind).is_some() && kind == Kind::List {
            location.work.retry();
            location.needs_plan = true;
        }
        return;
    };
    location.work.fail(kind, error, context.now);
    location.memory.failed_copies += usize::from(is_copy);
    let refusal = Refusal::of(error);
    if matches!(kind, Kind::Prune | Kind::Merge) {
        location.is_deletion_denied |= refusal == Some(Refusal::Denied);
    }
    let deletes = !task.action.deletes().is_empty();
    if deletes {
        location.doubtful.insert(kind, task.clone());
    }
    // A write may have taken effect, and a listing tells an outage from a single failure.
    if refusal.is_none()
        && (deletes || location.is_store() && !matches!(kind, Kind::List | Kind::Probe))
    {
        location.renew(Depth::Latest, context.now);
    }
}

fn note_finding(
    location: &mut Location,
    task: &Task,
    finding: &Finding,
    has_failed: bool,
    context: &mut Context,
) {
    match &task.action {
        Action::Probe => location.probed = (!has_failed).then_some(context.now),
        Action::Check(files) if has_failed => location.unchecked.extend(files),
        Action::Check(files) => location.unreadable.retain(|it, _| !files.contains(it)),
        Action::Copy { transfer, step } => {
            location.memory.sending.remove(&transfer.kind);
            location.upload_progress = None;
            if matches!(step, Step::Install(_)) && !has_failed {
                location.memory.failed_copies = 0;
            }
        }
        Action::Withdraw { wrong, stored, set_aside } if !has_failed => {
            location.memory.withdrawn.extend(set_aside.as_ref().map(|_| *wrong));
            location.memory.contradicted.retain(|(id, _)| !stored.contains(id));
        }
        _ => {}
    }
    let name = context.name(&location.listed.store);
    match (finding, &task.action) {
        (Finding::Outdated, action) => {
            location.work.pauses.insert(action.kind(), context.now + RETRY.nth(0));
            location.renew(Depth::All, context.now);
        }
        (Finding::Contradicted(_), _) => location.renew(Depth::Names, context.now),
        (Finding::Listing { stamps, warning, .. }, _) => {
            location.listing_warning.clone_from(warning);
            location.unreadable.retain(|file, _| stamps.contains_key(file));
            if context.settings.changes_directories && !location.is_store() {
                let is_idle = location.unchecked.is_empty() && !location.work.runs(Kind::Check);
                let due = location.scrub.due(stamps, context.now, is_idle);
                location
                    .unchecked
                    .extend(due.into_iter().chain(location.unreadable.keys().copied().take(1)));
            }
        }
        (Finding::Checked(report), _) => {
            location.unreadable.extend(report.unreadable.clone());
            if let Some(event) = report.event(&name) {
                context.announce(event);
                location.renew(Depth::All, context.now);
            }
        }
        (Finding::Unconfirmed { damage: Some(damage), .. }, _) => {
            context.announce(format!("{name}: {damage}"));
            location.renew(Depth::All, context.now);
        }
        (Finding::Sending { progress, is_complete }, Action::Copy { transfer, .. }) => {
            location.memory.sending.insert(transfer.kind, ((**transfer).clone(), *is_complete));
            location.upload_progress = Some(progress.clone());
        }
        (Finding::Archived, Action::Copy { transfer, .. }) => {
            location.memory.declined.insert(transfer.manifest.id);
        }
        (Finding::Skipped { runs, .. }, _) => {
            if location.memory.skipped.is_empty() {
                let pause = SKIPPED.after(location.skipped_until.map(|(_, pause)| pause));
                location.skipped_until = Some((context.now + pause, pause));
            }
            let new = missing(runs, &location.memory.skipped).into_iter().map(|(run, _)| run);
            location.memory.skipped.extend(Vec::from_iter(new));
        }
        (Finding::Unmergeable(id), _) => drop(location.memory.unmergeable.insert(*id)),
        _ => {}
    }
}

/// Keeps uploads below `max-bytes-per-second`. A backup waits for the deltas, and never they for it.
fn pace(location: &mut Location, task: &Task, bytes: u64, context: &Context) {
    let Some(rate) = context.settings.rules.rate.filter(|_| location.is_store() && bytes > 0)
    else {
        return;
    };
    let (time, kind) = (Duration::from_millis(bytes * 1000 / rate), task.action.kind());
    let is_shared = kind == Kind::Deltas && !location.memory.sending.is_empty();
    for kind in [kind].into_iter().chain(is_shared.then_some(Kind::Backup)) {
        let until = location.work.pauses.entry(kind).or_insert(task.started);
        *until += time;
    }
}

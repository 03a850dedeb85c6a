//! Deletes the history that the budget has selected, and records what was lost (R22).

use std::collections::BTreeSet;

use backup::{
    Deletion, DeltaId, FileId, ListedDirectory, ListedLocation, Reason, Revisions,
    budget::{Cost, Item, Part, Point},
    expiring,
};
use base::shown_bytes;

use super::off_host::OffHost;
use crate::backups::{deltas::saved::TRIMMED, dirs::BackupDirs, error::BackupError};

/// An event names this many backups or ranges of revisions. The log has all of them.
const NAMED_MAX: usize = 6;

/// Deletes the items, and adds their events to `events` even if it fails. The caller must hold
/// `backups.lane`.
pub(super) async fn remove(
    dirs: &BackupDirs,
    listings: &[ListedDirectory],
    (points, items): (&[Point], &BTreeSet<Item>),
    off_host: &OffHost,
    events: &mut Vec<String>,
) -> Result<(), BackupError> {
    for (directory, listing) in listings.iter().enumerate() {
        let store = &listing.store;
        let parts = items.iter().map(|(index, part)| (&points[*index], *part));
        let (mut removed, mut result) = (Vec::new(), Ok(()));
        for (point, part) in parts.filter(|(point, _)| point.directory == directory) {
            let mut trimmed = TRIMMED.load(&dirs.cluster).unwrap_or_default();
            if let Some(last) = point.deltas.last().filter(|_| part == Part::Deltas) {
                let known = trimmed.entry(store.dir().to_owned()).or_insert(last.end);
                *known = last.end.max(*known);
            }
            // Note this first, or the files would be reported as lost.
            let (space, dir) = (&dirs.cluster.backups.space, store.dir().to_owned());
            space.lock().deleted.entry(dir).or_default().extend(point.files(part));
            tracing::info!(
                "deleting {} from {} for disk space",
                names(&[(point, part)]),
                store.dir().display()
            );
            let is_copy = point.cost(part) == Cost::Copy;
            let reason = if is_copy { Reason::HeldOffHost } else { Reason::Space };
            let files = point.files(part).into_iter().map(|file| Deletion { file, reason });
            let (files, verifies) = (Vec::from_iter(files), dirs.spec.verify);
            result =
                dirs.on(&listing.directory(), move |it| it.delete(&files, verifies, drop)).await;
            if result.is_err() {
                break;
            }
            removed.push((point, part));
            TRIMMED.store(&dirs.cluster, Some(trimmed)).await;
        }
        if !removed.is_empty() {
            let text = describe(&removed, off_host) + &side_effects(dirs, listing, &removed);
            events.push(format!("{}: {text}", dirs.location(store)));
        }
        result?;
    }
    Ok(())
}

/// Names the backups that the retention has kept only as the base of the deleted deltas, and the
/// revisions in remaining files that depended on the deleted ones.
fn side_effects(dirs: &BackupDirs, listing: &ListedLocation, removed: &[(&Point, Part)]) -> String {
    let gone = BTreeSet::from_iter(removed.iter().flat_map(|(point, part)| point.files(*part)));
    let (before, after) = (&listing.inventory, listing.inventory.without(|it| gone.contains(&it)));
    let (rules, now_s) = (dirs.spec.for_dirs(), dirs.cluster.now_ms() / 1000);
    let [old, new] = [before, &after].map(|files| expiring(files, &rules, now_s));
    let backups = new.difference(&old).filter(|it| matches!(it, FileId::Backup(_)));
    let backups = backups.map(|it| format!("; without those deltas, {it} expires here too"));
    let mut known = listing.restorable_with(after);
    known.extend(gone.into_iter().map(Revisions::of));
    let cut_off = Revisions::without(&listing.restorable_with(before.clone()), &known).into_iter();
    backups
        .chain(cut_off.map(|it| format!("; this directory also no longer restores {it}")))
        .collect()
}

fn describe(removed: &[(&Point, Part)], off_host: &OffHost) -> String {
    let bytes = shown_bytes(removed.iter().map(|(point, part)| point.bytes(*part)).sum());
    let groups = [Cost::Unsent, Cost::History, Cost::Copy].into_iter().filter_map(|cost| {
        let parts =
            Vec::from_iter(removed.iter().copied().filter(|(it, part)| it.cost(*part) == cost));
        let holders = parts.iter().filter_map(|(point, part)| off_host.holder(point, *part));
        let holders = BTreeSet::from_iter(holders.map(|it| it.dir().display().to_string()));
        let fate = match cost {
            Cost::Copy => format!("still in {}", Vec::from_iter(holders).join(" or ")),
            Cost::Unsent => "upload not confirmed; lost unless another host has a copy".to_owned(),
            _ => "no off-host copy confirmed; lost unless another host has one".to_owned(),
        };
        (!parts.is_empty()).then(|| format!("{} ({fate})", names(&parts)))
    });
    format!("freed {bytes} of disk space by deleting {}", Vec::from_iter(groups).join(", and "))
}

fn names(parts: &[(&Point, Part)]) -> String {
    let of = |kind| parts.iter().filter(move |(_, part)| *part == kind).map(|(point, _)| point);
    let deltas: Vec<DeltaId> = of(Part::Deltas).flat_map(|it| it.deltas.iter().copied()).collect();
    let runs = backup::runs(&deltas).into_iter().map(|run| {
        let until = humantime::format_rfc3339_seconds(run.end.taken());
        format!(
            "the deltas of revisions {} to {}, written by {until}",
            run.after + 1,
            run.end.revision
        )
    });
    let mut names =
        Vec::from_iter(runs.chain(of(Part::Backup).map(|it| format!("backup {}", it.id))));
    if names.len() > NAMED_MAX {
        let more = names.split_off(NAMED_MAX - 1).len();
        names.push(format!("{more} more that the agent's log names"));
    }
    names.join(", ")
}

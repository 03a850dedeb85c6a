//! A deletion for disk space in one directory, and its record (R22). Pure.

use std::collections::BTreeSet;

use base::shown_bytes;
use spec::BackupSpec;

use crate::{
    budget::{Cost, Part, Point},
    chain::runs,
    deletion::{Deletion, Reason},
    inventory::{FileId, ListedLocation},
    loss::Revisions,
    retention::expiring,
};

/// An event names this many backups or ranges of revisions.
const NAMED_MAX: usize = 6;

/// The history that the budget has selected.
#[derive(Debug)]
pub struct Removal {
    pub listing: ListedLocation,
    /// Each part, with the off-host location that holds it.
    pub(super) parts: Vec<(Point, Part, Option<String>)>,
    /// With more free space than this, the shortage has ended since it was measured.
    pub free_max: u64,
}

impl Removal {
    #[must_use]
    pub fn deletions(&self) -> Vec<Deletion> {
        let parts = self.parts.iter().flat_map(|(point, part, _)| {
            let is_copy = point.cost(*part) == Cost::Copy;
            let reason = if is_copy { Reason::HeldOffHost } else { Reason::Space };
            point.files(*part).into_iter().map(move |file| Deletion { file, reason })
        });
        parts.collect()
    }

    /// Names all files.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        names(self.deletions().iter().map(|it| it.file))
    }

    /// The event that remains if the agent stops before it knows the result.
    pub(super) fn interruption(&self) -> String {
        format!(
            "the agent stopped while it was deleting {} for disk space. `etcd-manager backup list` shows the states that remain",
            shortened(self.names())
        )
    }

    /// The event for the files that have really gone.
    pub(super) fn event(&self, gone: &BTreeSet<FileId>, rules: &BackupSpec, now_s: u64) -> String {
        let groups = [Cost::Unsent, Cost::History, Cost::Copy].into_iter().filter_map(|cost| {
            let parts = self.parts.iter().filter(|(point, part, _)| point.cost(*part) == cost);
            let files = parts.clone().flat_map(|(point, part, _)| point.files(*part));
            let holders = BTreeSet::from_iter(parts.filter_map(|(.., holder)| holder.as_deref()));
            let fate = match cost {
                Cost::Copy => format!("still in {}", Vec::from_iter(holders).join(" or ")),
                Cost::Unsent => "upload not confirmed; lost unless another host has a copy".into(),
                _ => "no off-host copy confirmed; lost unless another host has one".into(),
            };
            let names = names(files.filter(|it| gone.contains(it)));
            (!names.is_empty()).then(|| format!("{} ({fate})", shortened(names)))
        });
        let (before, after) =
            (&self.listing.inventory, self.listing.inventory.without(|it| gone.contains(&it)));
        let mut text = format!(
            "freed {} of disk space by deleting {}",
            shown_bytes(before.stored_bytes() - after.stored_bytes()),
            Vec::from_iter(groups).join(", and ")
        );
        // The retention may have kept a backup only as the base of the deleted deltas.
        let [old, new] = [before, &after].map(|files| expiring(files, rules, now_s));
        let backups = new.difference(&old).filter(|it| matches!(it, FileId::Backup(_)));
        text.extend(backups.map(|it| format!("; without those deltas, {it} expires here too")));
        let mut known = self.listing.restorable_with(after);
        known.extend(gone.iter().copied().map(Revisions::of));
        let cut_off = Revisions::without(&self.listing.restorable_with(before.clone()), &known);
        text.extend(
            cut_off.iter().map(|it| format!("; this directory also no longer restores {it}")),
        );
        text
    }
}

fn names(files: impl Iterator<Item = FileId>) -> Vec<String> {
    let (mut deltas, mut backups) = (Vec::new(), Vec::new());
    for file in files {
        match file {
            FileId::Delta(id) => deltas.push(id),
            FileId::Backup(_) => backups.push(file.to_string()),
        }
    }
    let runs = runs(&deltas).into_iter().map(|run| {
        let (first, last) = (run.after + 1, run.end.revision);
        let until = humantime::format_rfc3339_seconds(run.end.taken());
        format!("the deltas of revisions {first} to {last}, written by {until}")
    });
    runs.chain(backups).collect()
}

fn shortened(mut names: Vec<String>) -> String {
    if names.len() > NAMED_MAX {
        let more = names.split_off(NAMED_MAX - 1).len();
        names.push(format!("{more} more that the agent's log names"));
    }
    names.join(", ")
}

//! Describes a file system's budget for `status` and `doctor`.

use std::{collections::BTreeMap, path::PathBuf};

use backup::{
    BackupId,
    budget::Forecast,
    reconcile::{Measurement, Volume},
};
use base::shown_bytes;
use host::problem::{Problem, ProblemCode};

use crate::backups::dirs::BackupDirs;

const SET_KEY: &str =
    "Set `fit-disk = true` under [backup], so that the agents delete older backups as needed";

/// By directory, the state up to which deltas were deleted to free disk space.
type Trimmed = BTreeMap<PathBuf, BackupId>;

#[derive(Debug)]
pub(super) struct Assessment {
    pub(super) problems: Vec<Problem>,
    /// Set if the forecast is no problem.
    pub(super) forecast: Option<String>,
    /// The latest backup, if another one should be taken early.
    pub(super) outgrown: Option<BackupId>,
}

pub(super) fn assess(
    dirs: &BackupDirs,
    volume: &Volume,
    measured: &Measurement,
    trimmed: &Trimmed,
    volumes: &[Volume],
) -> Assessment {
    let has_off_host = !dirs.spec.stores.is_empty()
        || volume.is_on_host && volumes.iter().any(|it| !it.is_on_host);
    let (problems, forecast) = describe(dirs, measured, trimmed, has_off_host);
    // More backups would only take more space while the last one is not verified.
    let latest =
        measured.listings[0].inventory.backups.first().filter(|it| it.is_trusted(dirs.spec.verify));
    let is_outgrown = measured.budget.needs_early_backup(measured.free, measured.written);
    Assessment { problems, forecast, outgrown: latest.filter(|_| is_outgrown).map(|it| it.id) }
}

/// Returns the problem of a file system, or else its forecast. `has_off_host` tells whether another
/// destination keeps the history that does not fit here.
fn describe(
    dirs: &BackupDirs,
    measured: &Measurement,
    trimmed: &Trimmed,
    has_off_host: bool,
) -> (Vec<Problem>, Option<String>) {
    let (Measurement { listings, budget, free, .. }, own) = (measured, &measured.own());
    let (rules, now_s, path) =
        (dirs.spec.for_dirs(), dirs.cluster.now_ms() / 1000, listings[0].store.dir().display());
    let count = listings.len() as u64;
    let forecast =
        Forecast::new(&rules, budget.backup / count, &listings[0].inventory.deltas, now_s);
    let needed = forecast.bytes.saturating_mul(count);
    let room = free.saturating_add(*own).saturating_sub(budget.for_everything());
    let text = format!(
        "the retention keeps up to {} backups in {path}, about {} with their deltas, and the disk has space for {}",
        forecast.backups,
        shown_bytes(needed),
        shown_bytes(room)
    );
    let mut problems = Vec::new();
    if !has_off_host && *free < budget.for_refill() {
        problems.extend(trimmed_deltas(dirs, measured, trimmed));
    }
    let remedy = if *free < budget.for_work() {
        for_shortage(rules.fit_disk)
    } else {
        // No limit goes below the latest backups.
        let limit =
            Some(room / 10 * 9).filter(|it| *it > budget.backup * u64::from(rules.keep.last));
        for_retention(rules.fit_disk, limit.map(|it| it / count))
    };
    let (code, text) = if *free < budget.for_work() {
        let [free, missing, own] = [*free, budget.for_work() - free, *own].map(shown_bytes);
        let text = format!(
            "the disk of {path} has {free} free, which is {missing} less than the next backup or a restore may need. Backups and deltas take {own}"
        );
        (ProblemCode::BackupSpaceLow, text)
    } else if needed <= room {
        return (problems, Some(text));
    } else if rules.fit_disk && has_off_host {
        return (problems, Some(format!("{text}. The rest will be kept only off the host")));
    } else if rules.fit_disk {
        (
            ProblemCode::RetentionExceedsDisk,
            format!("{text}. `fit-disk` deletes the history that does not fit"),
        )
    } else {
        (ProblemCode::RetentionExceedsDisk, format!("{text}. Backups can fail once it is full"))
    };
    problems.push(Problem::of_own_host(code, text).advising(remedy));
    (problems, None)
}

/// The shortage may be brief, so this proposes no limit: one would delete backups on all hosts.
fn for_shortage(fit_disk: bool) -> String {
    let rest = if fit_disk {
        "If the shortage lasts, the agent deletes older history where that helps. It spares the `keep-last` backups and last week's manual ones unless they have an off-host copy; `max-local-bytes` also deletes manual ones"
    } else {
        SET_KEY
    };
    format!(
        "Remove other files or enlarge the disk; `etcd-manager archives list --all-hosts` shows old data. {rest}"
    )
}

fn for_retention(fit_disk: bool, limit: Option<u64>) -> String {
    let shorter = limit.map(|bytes| {
        let mib = (bytes >> 20).max(1);
        format!(", or keep less on every host with `max-local-bytes = \"{mib}MiB\"` under [backup]")
    });
    let first =
        if fit_disk { "Add an object store or".to_owned() } else { format!("{SET_KEY}. Or") };
    format!("{first} enlarge the disk{}", shorter.unwrap_or_default())
}

/// A warning for each directory that still lacks deltas that were deleted for space.
fn trimmed_deltas(dirs: &BackupDirs, measured: &Measurement, trimmed: &Trimmed) -> Vec<Problem> {
    let oldest = (dirs.cluster.now_ms() / 1000).saturating_sub(dirs.spec.keep.deltas.as_secs());
    let problems = measured.listings.iter().filter_map(|listing| {
        let last = trimmed.get(listing.store.dir()).filter(|it| it.at_s > oldest)?;
        let is_back = listing.inventory.deltas.iter().any(|(id, _)| id.contains(last.epoch, last.revision));
        let text = format!(
            "{} covers less than `keep-deltas`: deltas up to {} were deleted for disk space",
            listing.store.dir().display(),
            humantime::format_rfc3339_seconds(last.taken())
        );
        let missing = shown_bytes(measured.budget.for_refill() - measured.free);
        let remedy = format!("Free at least {missing}, or lower `keep-deltas`. `etcd-manager backup usage` shows which prefix is written most");
        (!is_back).then(|| Problem::of_own_host(ProblemCode::DeltasTrimmed, text).advising(remedy))
    });
    problems.collect()
}

//! Describes a file system's budget for `status` and `doctor`.

use backup::budget::Forecast;
use base::shown_bytes;
use host::problem::{Problem, ProblemCode};

use super::survey::{Survey, Volume};
use crate::backups::{deltas::saved::TRIMMED, dirs::BackupDirs};

const SET_KEY: &str =
    "Set `fit-disk = true` under [backup], so that the agents delete older backups as needed";

/// Returns the problem of a file system, or else its forecast. `has_off_host` tells whether another
/// destination keeps the history that does not fit here.
pub(super) fn assess(
    dirs: &BackupDirs,
    volume: &Volume,
    survey: &Survey,
    has_off_host: bool,
) -> (Vec<Problem>, Option<String>) {
    let Survey { listings, budget, free, own, .. } = survey;
    let (rules, now_s, path) =
        (dirs.spec.for_dirs(), dirs.cluster.now_ms() / 1000, volume.path.display());
    let count = listings.len() as u64;
    let forecast =
        Forecast::new(&rules, budget.backup / count, &listings[0].inventory.deltas, now_s);
    let needed = forecast.bytes.saturating_mul(count);
    let room = free.saturating_add(*own).saturating_sub(budget.for_everything());
    let text = format!(
        "the retention keeps up to {} backups in {path}, about {} with their deltas, and the disk has room for {}",
        forecast.backups,
        shown_bytes(needed),
        shown_bytes(room)
    );
    let mut problems = Vec::new();
    if !has_off_host && *free < budget.for_refill() {
        problems.extend(trimmed(dirs, survey));
    }
    // The retention cannot go below the latest backups.
    let can_fit = room >= budget.backup * u64::from(rules.keep.last);
    let limit = format!("`max-local-bytes = \"{}MiB\"`", ((room / count * 9 / 10) >> 20).max(1));
    let remedy = match (can_fit, rules.fit_disk) {
        (false, _) => {
            "Free disk space or enlarge the disk. `etcd-manager archives list` shows old data"
                .to_owned()
        }
        (true, true) => format!(
            "Enlarge the disk, or shorten the retention with the `keep-*` keys or {limit} under [backup]"
        ),
        (true, false) => format!(
            "{SET_KEY}. Or enlarge the disk, or shorten the retention with the `keep-*` keys or {limit}"
        ),
    };
    let (code, text) = if *free < budget.for_work() {
        let [free, work, own] = [*free, budget.for_work(), *own].map(shown_bytes);
        let text = format!(
            "the disk of {path} has {free} free, but the next backup or a restore may need {work}. Backups and deltas take {own}"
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

/// A warning for each directory that still lacks deltas that were deleted for space.
fn trimmed(dirs: &BackupDirs, survey: &Survey) -> Vec<Problem> {
    let trimmed = TRIMMED.load(&dirs.cluster).unwrap_or_default();
    let oldest = (dirs.cluster.now_ms() / 1000).saturating_sub(dirs.spec.keep.deltas.as_secs());
    let problems = survey.listings.iter().filter_map(|listing| {
        let last = trimmed.get(listing.store.dir()).filter(|it| it.at_s > oldest)?;
        let is_back = listing.inventory.deltas.iter().any(|(id, _)| id.contains(last.epoch, last.revision));
        let text = format!(
            "{} covers less than `keep-deltas`: deltas up to {} were deleted for disk space",
            listing.store.dir().display(),
            humantime::format_rfc3339_seconds(last.taken())
        );
        let missing = shown_bytes(survey.budget.for_refill() - survey.free);
        let remedy = format!("Free at least {missing}, or lower `keep-deltas`. `etcd-manager backup usage` shows which prefix is written most");
        (!is_back).then(|| Problem::of_own_host(ProblemCode::DeltasTrimmed, text).advising(remedy))
    });
    problems.collect()
}

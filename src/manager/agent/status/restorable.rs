//! The part of `status` about the states that can be restored. Pure.

use std::collections::BTreeMap;

use backup::{BackupId, Catalog};
use control::BackupRecord;
use host::problem::{AdvisedCommand, Problem, ProblemCode, Remedy};

use crate::status::{BackupReport, RestorableReport};

/// Adds the latest restorable range to the report, and clears `recorded_ms` if no files support it.
/// Returns warnings. `recorded` is the last revision that this host's recorder has stored;
/// `is_complete` is false if some location was not listed.
pub(crate) fn add_restorable(
    report: &mut BackupReport,
    record: &BackupRecord,
    catalog: &Catalog,
    recorded: i64,
    is_complete: bool,
) -> Vec<Problem> {
    let range = catalog.ranges().pop();
    report.restorable = range.map(|range| RestorableReport {
        epoch: range.first.epoch,
        first_revision: range.first.revision,
        first_ms: base::unix_ms(range.first.taken()),
        last_revision: range.last.revision,
        last_ms: base::unix_ms(range.last.taken()),
    });
    let latest = record.taken.as_ref().and_then(|(taken, _)| taken.id.parse::<BackupId>().ok());
    let restorable_to = range.map(|range| (range.last.epoch, range.last.revision));
    let is_claim_met = restorable_to.is_some_and(|(epoch, revision)| {
        revision >= recorded && latest.is_none_or(|latest| epoch >= latest.epoch)
    });
    report.recorded_ms.take_if(|_| !is_claim_met);
    let scope = if is_complete { "" } else { " from the reachable hosts and stores" };
    let damaged = |text: String| {
        let create = Remedy::run("run", AdvisedCommand::CreateBackup);
        Problem::of_cluster(ProblemCode::BackupDamaged, text).with_remedy(create)
    };
    let mut warnings = Vec::new();
    let last = catalog.last_recorded().map(|last| (last.epoch, last.revision));
    match (restorable_to, last) {
        (Some(restorable_to), Some(last)) if last > restorable_to => warnings.push(format!(
            "revision {} was recorded, but only revision {} can be restored{scope}: files are missing or damaged",
            last.1, restorable_to.1
        )),
        (None, _) if latest.is_some() => {
            warnings.push(format!("no backup can be restored{scope}"));
        }
        _ => {}
    }
    let Some(latest) = latest else { return warnings.into_iter().map(damaged).collect() };
    let mut damaged_in: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for source in catalog.sources() {
        let copy = source.inventory.backups.iter().find(|backup| backup.id == latest);
        let damage = copy.and_then(|copy| copy.manifest.as_ref().err().or(copy.fault.as_ref()));
        if let Some(why) = damage {
            let location = source.store.dir().display().to_string();
            damaged_in.entry(why.clone()).or_default().push(location);
        }
    }
    warnings.extend(damaged_in.iter().map(|(why, locations)| {
        format!("the last backup is damaged in {}: {why}", locations.join(", "))
    }));
    if is_complete && catalog.routes().iter().all(|route| route.manifest.id != latest) {
        report.verified.take_if(|verified| Some(&*verified) == report.id.as_ref());
        report.verification_level.take_if(|_| report.verified.is_none());
        warnings.extend(restorable_to.map(|_| format!("backup {latest} has no intact copy")));
    }
    warnings.into_iter().map(damaged).collect()
}

/// The time up to which a host claims to have recorded all writes, if the restorable range has the
/// epoch and revision of that claim.
pub(super) fn confirmed_ms(claim: Option<((u64, i64), u64)>, report: &BackupReport) -> Option<u64> {
    let (((epoch, revision), at_ms), range) = claim.zip(report.restorable)?;
    let revisions = range.first_revision..=range.last_revision;
    (epoch == range.epoch && revisions.contains(&revision)).then_some(at_ms)
}

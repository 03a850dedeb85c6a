//! Explains why a state cannot be restored, and offers the nearest states that can.

use std::time::SystemTime;

use backup::{BackupId, Catalog, ClockReading, TimeError};

use crate::outcome::{FAILED, Failure, USAGE};

pub(super) const FIND_REVISION: &str = "Find the revision by its changes with `etcd-manager backup diff --all`, and pass it to --revision";

/// The number of unusable files that a message lists.
const FAULTS_SHOWN: usize = 5;

/// A refusal with the unusable files and the nearest states around `target`. Their files are read first, so the advice is known to work.
pub(super) fn refuse(catalog: &Catalog, reason: String, target: BackupId) -> Failure {
    let faults = fault_lines(catalog);
    let code = if faults.is_empty() { USAGE } else { FAILED };
    let mut lines = [vec![reason], faults].concat();
    let earlier = checked_option(catalog, target);
    lines.extend(earlier.map(|option| format!("Nearest earlier state: {option}")));
    let later = catalog.checked_backup_after(target);
    lines.extend(later.map(|id| format!("Nearest later backup: --id {id}")));
    Failure::new(code, lines.join("\n"))
}

pub(super) fn refuse_time(catalog: &Catalog, at: SystemTime, error: &TimeError) -> Failure {
    let at = humantime::format_rfc3339_seconds(at);
    let reason = format!("the state at {at} is not known exactly: {error}");
    match error {
        TimeError::TooEarly => refuse(catalog, reason, BackupId { epoch: 0, revision: 0, at_s: 0 }),
        TimeError::Gap(state) => refuse(catalog, reason, *state),
        TimeError::Untimed(state, _) => {
            refuse(catalog, format!("{reason}. Select one with --revision"), *state)
        }
        TimeError::Clocks(readings) => {
            let line = |ClockReading { location, state }: &ClockReading| {
                let option = checked_option(catalog, *state);
                let option = option.as_deref().unwrap_or("no restorable state");
                format!("\nBy the clock of {}: {option}", location.display())
            };
            let lines: String = readings.iter().map(line).collect();
            Failure::new(
                USAGE,
                format!(
                    "{reason}. {FIND_REVISION}. Each suggestion below is valid only if a single host with a correct clock wrote that directory.{lines}"
                ),
            )
        }
    }
}

/// The files that failed when they were read.
pub fn fault_lines(catalog: &Catalog) -> Vec<String> {
    let faults = catalog.faults();
    let mut lines: Vec<String> =
        faults.iter().take(FAULTS_SHOWN).map(ToString::to_string).collect();
    if faults.len() > FAULTS_SHOWN {
        lines.push(format!("{} more files cannot be used", faults.len() - FAULTS_SHOWN));
    }
    lines
}

/// The option that selects the last intact state at or before `target`.
fn checked_option(catalog: &Catalog, target: BackupId) -> Option<String> {
    let route = catalog.checked_state_before(target)?;
    let id = route.manifest.id;
    // After a manual restore of stock etcd, a later epoch can reuse the revision.
    if route.state.revision > id.revision
        && catalog.epoch_of(route.state.revision) == Some(id.epoch)
    {
        return Some(format!("--revision {}", route.state.revision));
    }
    catalog.checked_backup_before(route.state).map(|id| format!("--id {id}"))
}

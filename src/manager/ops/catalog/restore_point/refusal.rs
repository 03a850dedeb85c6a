//! Explains why a state cannot be restored, and offers the nearest states that can.

use std::time::SystemTime;

use backup::{BackupId, Catalog, ClockReading, TimeError};

use super::OptionNames;
use crate::outcome::{FAILED, Failure, USAGE};

/// The number of unusable files that a message lists.
const FAULTS_SHOWN: usize = 5;

pub(super) fn find_revision(options: OptionNames) -> String {
    format!(
        "Find the revision by its changes with `etcd-manager backup diff --all`, and pass it to {}",
        options.revision
    )
}

/// A refusal with the unusable files and the nearest states around `target`. Their files are read first, so the advice is known to work.
pub(super) fn refuse(
    catalog: &Catalog,
    options: OptionNames,
    reason: String,
    target: BackupId,
) -> Failure {
    let faults = fault_lines(catalog);
    let code = if faults.is_empty() { USAGE } else { FAILED };
    let mut lines = [vec![reason], faults].concat();
    let earlier = checked_option(catalog, options, target);
    lines.extend(earlier.map(|option| format!("Nearest earlier state: {option}")));
    let later = catalog.checked_backup_after(target);
    lines.extend(later.map(|id| format!("Nearest later backup: {} {id}", options.id)));
    Failure::new(code, lines.join("\n"))
}

pub(super) fn refuse_time(
    catalog: &Catalog,
    options: OptionNames,
    at: SystemTime,
    error: &TimeError,
) -> Failure {
    let at = humantime::format_rfc3339_seconds(at);
    let reason = format!("the state at {at} is not known exactly: {error}");
    match error {
        TimeError::TooEarly => {
            refuse(catalog, options, reason, BackupId { epoch: 0, revision: 0, at_s: 0 })
        }
        TimeError::Gap(state) => refuse(catalog, options, reason, *state),
        TimeError::Untimed(state, _) => refuse(
            catalog,
            options,
            format!("{reason}. Select one with {}", options.revision),
            *state,
        ),
        TimeError::Clocks(readings) => {
            let line = |ClockReading { location, state }: &ClockReading| {
                let option = checked_option(catalog, options, *state);
                let option = option.as_deref().unwrap_or("no restorable state");
                format!("\nBy the clock of {}: {option}", location.display())
            };
            let lines: String = readings.iter().map(line).collect();
            Failure::new(
                USAGE,
                format!(
                    "{reason}. {}. Each suggestion below is valid only if a single host with a correct clock wrote that directory.{lines}",
                    find_revision(options)
                ),
            )
        }
    }
}

/// The files that failed when they were read.
pub fn fault_lines(catalog: &Catalog) -> Vec<String> {
    catalog.fault_lines(FAULTS_SHOWN, None)
}

/// The option that selects the last intact state at or before `target`.
fn checked_option(catalog: &Catalog, options: OptionNames, target: BackupId) -> Option<String> {
    let route = catalog.checked_state_before(target)?;
    let id = route.manifest.id;
    // After a manual restore of stock etcd, a later epoch can reuse the revision.
    if route.state.revision > id.revision
        && catalog.epoch_of(route.state.revision) == Some(id.epoch)
    {
        return Some(format!("{} {}", options.revision, route.state.revision));
    }
    catalog.checked_backup_before(route.state).map(|id| format!("{} {id}", options.id))
}

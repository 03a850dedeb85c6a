//! Warns that a restored or exported snapshot has leases whose TTL is unknown.

use std::path::Path;

use backup::leases_of_unknown_ttl;
use disk::Disk;

use crate::reporter::Reporter;

/// The number of lease IDs that a warning lists.
const LEASES_SHOWN: usize = 20;

/// Lists the leases in the snapshot that will not expire, because their TTL was not recorded.
pub fn report_unknown_ttls(disk: &dyn Disk, snapshot: &Path, reporter: &mut dyn Reporter) {
    match leases_of_unknown_ttl(disk, snapshot) {
        Ok(ids) if ids.is_empty() => {}
        Ok(ids) => {
            let mut shown: Vec<String> =
                ids.iter().take(LEASES_SHOWN).map(|id| format!("{id:016x}")).collect();
            if ids.len() > LEASES_SHOWN {
                shown.push(format!("and {} more", ids.len() - LEASES_SHOWN));
            }
            reporter.error(&format!(
                "warning: these leases have no recorded TTL and are restored with the longest one, so their keys will not expire: {}. Remove each with `etcdctl lease revoke ID` once its keys are no longer needed.",
                shown.join(", ")
            ));
        }
        Err(error) => reporter.error(&format!(
            "warning: cannot check the lease TTLs in {}: {error}",
            snapshot.display()
        )),
    }
}

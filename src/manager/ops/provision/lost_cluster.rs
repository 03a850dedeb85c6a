//! Keeps `apply` from creating an empty cluster in place of a lost one that can be rebuilt (R1). A
//! marker among the enrolment records shows that the cluster has run with `include-ca`.

use std::path::Path;

use disk::Disk;
use spec::ClusterSpec;

use super::enrol::ledger::Ledger;
use crate::{
    host_files::{FileError, write_file},
    outcome::{Failure, REFUSED},
};

/// The CA archive includes it, so a repaired workstation has it too. No host can have this name.
const MARKER: &str = "enrolment/@created.json";

/// Records that the cluster of this PKI directory exists.
pub(crate) fn mark_created(pki: &Path, disk: &dyn Disk) -> Result<(), FileError> {
    let (file, ledger) = (pki.join(MARKER), Ledger { pki: pki.to_owned() });
    if ledger.is_in_use() && !file.exists() { write_file(disk, &file, b"{}\n") } else { Ok(()) }
}

/// The error to return if the hosts turn out to have no cluster. `None` if one may be created.
pub fn refusal(spec: &ClusterSpec) -> Result<Option<Failure>, Failure> {
    if !spec.backup.iter().any(|backup| backup.include_ca) {
        return Ok(None);
    }
    let marker = Ledger::find(spec)?.map(|ledger| ledger.pki.join(MARKER));
    Ok(marker.filter(|file| file.exists()).map(|_| {
        let text = format!(
            "cluster {0} has existed, but its hosts have no record of it, so this would create an EMPTY cluster; the spec was not applied\nTo rebuild it from its backups on empty hosts, run `etcd-manager init {0} HOST... --from URL --offline-key FILE` (docs/handbook/disasters.md)\nTo start again without data on empty hosts, run `etcd-manager context remove {0}`, then `etcd-manager init {0} HOST...` in an empty directory (docs/operations/rebuild.md)",
            spec.name
        );
        Failure::new(REFUSED, text)
    }))
}

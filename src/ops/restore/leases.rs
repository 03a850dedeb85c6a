//! Lists the leases of a restored state whose TTL was not recorded, and applies `--unknown-lease-ttl`.

use backup::{leases_of_unknown_ttl, set_unknown_ttls};

use super::{
    Job,
    source::{Readable, RestoreSource},
};
use crate::{catalog::lease_warning::report_restored_ttls, outcome::Failure, reporter::Reporter};

impl Job<'_> {
    /// Lists the leases, and returns the snapshot in which they have the requested TTL.
    pub(super) fn limit_leases(
        &self,
        file: Readable,
        reporter: &mut dyn Reporter,
    ) -> Result<Readable, Failure> {
        let (disk, ttl) = (&*self.environment.disk, self.arguments.unknown_lease_ttl);
        report_restored_ttls(disk, &file.file, ttl, reporter);
        let Some(ttl) = ttl else { return Ok(file) };
        if leases_of_unknown_ttl(disk, &file.file)?.is_empty() {
            return Ok(file);
        }
        let file = file.into_editable(self.spec, self.environment)?;
        set_unknown_ttls(disk, &file.file, ttl).map_err(|error| {
            Failure::failed(format!(
                "nothing was changed: cannot set the lease TTLs in {}: {error}. Check that there is space for a second copy of that file",
                file.file.display()
            ))
        })?;
        Ok(file)
    }

    /// Lists the leases in a dry run. The snapshot is built only if it can have any.
    pub(super) fn preview_leases(&self, source: &RestoreSource<'_>, reporter: &mut dyn Reporter) {
        let may_have_any = match source {
            RestoreSource::Backup(point) => {
                self.backups.catalog.may_have_unknown_ttls(&point.route()).unwrap_or(true)
            }
            RestoreSource::File { facts, .. } => facts.leases > 0,
            RestoreSource::Dir { saved, .. } => saved.facts.is_none_or(|facts| facts.leases > 0),
        };
        if !may_have_any {
            return;
        }
        let (disk, arguments) = (&*self.environment.disk, self.arguments);
        match source.as_file(self.backups, self.spec, arguments.discard_v2_keys, self.environment) {
            Ok(file) => {
                report_restored_ttls(disk, &file.file, arguments.unknown_lease_ttl, reporter);
            }
            Err(failure) => {
                reporter.warning(&format!("cannot check the lease TTLs: {}", failure.text));
            }
        }
    }
}

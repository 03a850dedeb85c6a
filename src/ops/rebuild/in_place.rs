//! Lets `init --from` work in a directory that already has the spec, such as a clone. That file is
//! trusted, unlike the stored spec, which any writer of the backups could have changed.

use std::{collections::BTreeSet, path::Path};

use disk::Disk;
use pki::store::{ISSUERS, Store};
use spec::{ClusterSpec, Loaded};

use crate::{
    host_files::{self, read_file},
    outcome::{Failure, REFUSED},
    provision::enrol::tokens::shown,
};

/// Reads the spec file, if there is one. For a rebuild, it must name the same keys and secrets as the
/// stored spec, because an outdated file would encrypt the CA to a retired key.
pub(super) fn own_spec(
    file: &Path,
    stored: &Loaded,
    is_rebuild: bool,
    disk: &dyn Disk,
) -> Result<Option<Loaded>, Failure> {
    if read_file(disk, file)?.is_none() {
        return Ok(None);
    }
    let own = spec::load(file)?;
    let recipients = |spec: &ClusterSpec| {
        BTreeSet::from_iter(spec.backup.iter().flat_map(|it| it.recipients.clone()))
    };
    let (fault, advice) = if own.spec.name != stored.spec.name {
        (format!("describes cluster {:?}", own.spec.name), "Run the command in another directory")
    } else if is_rebuild
        && (recipients(&own.spec) != recipients(&stored.spec)
            || host_files::secrets(&own.spec) != host_files::secrets(&stored.spec))
    {
        let advice = "Update it, for example with `git pull`. To use the stored spec instead, move the file away";
        ("names other backup keys or secrets than the stored spec".to_owned(), advice)
    } else {
        return Ok(Some(own));
    };
    Err(Failure::new(REFUSED, format!("nothing was written: {} {fault}\n{advice}", shown(file))))
}

/// Archives the records of the lost hosts, so that new hosts can enrol at their addresses.
pub(super) fn archive_hosts(store: &Store) -> Result<(), Failure> {
    if !store.dir.join(ISSUERS).exists() {
        return Ok(());
    }
    // The issuers come last, so that an interrupted call is repeated.
    for name in ["tokens", "enrolment", ISSUERS] {
        if store.dir.join(name).exists() {
            store.move_to_archive(name, name)?;
        }
    }
    Ok(())
}

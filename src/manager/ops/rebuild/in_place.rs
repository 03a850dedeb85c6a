//! Lets `init --from` work in a directory that already has the spec, such as a clone. That file is
//! trusted, unlike the stored spec, which any writer of the backups could have changed.

use std::{collections::BTreeSet, path::Path};

use disk::Disk;
use pki::store::{AUTHORITY, ISSUERS, NEXT, Store};
use spec::{ClusterSpec, Loaded, tls::BUNDLE_FILE};
use tls::authority::fingerprints;

use crate::{
    connect::context,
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

/// The fingerprints in a CA bundle. Only a missing file counts as empty, because a directory without
/// a CA gets the stored one.
pub(super) fn cas_in(file: &Path) -> Result<Vec<String>, Failure> {
    let text = backup::if_found(disk::read_small_text(file))
        .map_err(|error| Failure::failed(format!("cannot read {}: {error}", shown(file))))?;
    Ok(fingerprints(&text.unwrap_or_default()))
}

/// Refuses to replace the directory's CA with one that the operator does not know. Names prove
/// nothing, and any writer of the backups can store a CA. After a rotation elsewhere, the operator's
/// context has the new one.
pub(super) fn check_stored_ca(pki: &Path, cluster: &str, stored: &str) -> Result<(), Failure> {
    let mut known = cas_in(&pki.join(AUTHORITY).join(BUNDLE_FILE))?;
    let Some(own) = known.first().cloned() else { return Ok(()) };
    known.extend(cas_in(&pki.join(NEXT).join(BUNDLE_FILE))?);
    let cacert = context::load()?.find(cluster).and_then(|it| it.cacert.clone());
    known.extend(cacert.iter().flat_map(|file| cas_in(file).unwrap_or_default()));
    if known.iter().any(|it| it == stored) {
        return Ok(());
    }
    let text = format!(
        "nothing was written: the backups have the CA {stored}, but {dir} has the CA {own}\nCheck that --from names this cluster's backups. If its CA was replaced, confirm the first fingerprint with the operator who replaced it, move {dir} away, and run the command again",
        dir = shown(&pki.join(AUTHORITY))
    );
    Err(Failure::new(REFUSED, text))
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

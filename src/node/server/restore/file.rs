//! Verifies and imports a backup file: a bbolt database followed by its SHA-256, as
//! `etcdctl snapshot save` writes it.

use std::{panic::resume_unwind, path::Path, sync::Arc, thread, time::Duration};

use backend::Options;
use base::{ErrorChain, limits::scan_time};
use bolt::{
    checksum::{self, Sha256},
    tolerant::RESCUE_ADVICE,
};
use datadir::{
    GUARD,
    import_cache::{self, Lookup, SnapshotHash},
    import_checked, import_without_keys,
};
use disk::{Disk, Open};

use super::{RestoreError, disk_error};

/// How long to wait for another restore's import, in addition to the time to read the file.
const CACHE_WAIT: Duration = Duration::from_secs(60);

/// The checksum at the end of a backup file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trailer {
    offset: u64,
    hash: SnapshotHash,
}

/// Reads the trailing checksum. With `skip`, only checks that the file is a database.
///
/// # Errors
/// `Backup`, with etcd's text where there is one, or `Disk`.
pub(super) fn trailer(
    disk: &dyn Disk,
    path: &Path,
    skip: bool,
) -> Result<Option<Trailer>, RestoreError> {
    let failed = |what| disk_error(what, path);
    let file = disk.open(path, Open::Read).map_err(failed("open"))?;
    if skip {
        return is_database(disk, path).map(|()| None);
    }
    let Some((offset, hash)) = checksum::stated(&*file).map_err(failed("read"))? else {
        let cause = match is_database(disk, path) {
            Ok(()) => {
                "if the file was copied from a data directory, add --skip-hash-check".to_owned()
            }
            Err(error) => format!("the file is truncated or is not a snapshot ({error})"),
        };
        let text = format!("snapshot missing hash but --skip-hash-check=false: {cause}");
        return Err(RestoreError::Backup(text));
    };
    Ok(Some(Trailer { offset, hash }))
}

/// How much of a file goes into the store.
#[derive(Debug, Clone, Copy)]
pub(super) enum Import<'a> {
    /// With the path of `--import-cache`.
    Whole(Option<&'a Path>),
    WithoutKeys,
}

/// Builds `store` from the file or from the cache, while another thread verifies the file's checksum.
/// Returns the revision of the last row.
pub(super) fn import(
    disk: &Arc<dyn Disk>,
    path: &Path,
    trailer: Option<Trailer>,
    mode: Import<'_>,
    store: &Path,
    options: Options,
) -> Result<i64, RestoreError> {
    let cache = if let Import::Whole(cache) = mode { cache } else { None };
    let load = |options| match mode {
        Import::Whole(_) => import_checked(disk, path, store, options),
        Import::WithoutKeys => import_without_keys(disk, path, store, options),
    };
    let Some(trailer) = trailer else { return Ok(load(options)?) };
    let check = || verify(&**disk, path, trailer);
    thread::scope(|scope| {
        let checker = thread::Builder::new().name("verify".to_owned()).spawn_scoped(scope, check);
        let found = cache.map_or(Ok(Lookup::Unusable), |cache| {
            let wait = CACHE_WAIT + scan_time(trailer.offset);
            import_cache::lookup(&**disk, &*options.clock, cache, trailer.hash, store, wait)
                .map_err(|error| {
                    RestoreError::Occupied(format!("--import-cache {}: {error}", cache.display()))
                })
        })?;
        let imported = match found {
            // The restore's own commits sync the copy.
            Lookup::Copied { revision } => Ok(revision),
            Lookup::Vacant(_) | Lookup::Unusable => load(options),
        };
        // A wrong checksum explains any error of the import.
        match checker {
            Ok(checker) => checker.join().unwrap_or_else(|panic| resume_unwind(panic))?,
            Err(_) => check()?,
        }
        let revision = imported?;
        if let Lookup::Vacant(vacant) = found {
            vacant.fill(&**disk, store, revision);
        }
        Ok(revision)
    })
}

fn verify(disk: &dyn Disk, path: &Path, trailer: Trailer) -> Result<(), RestoreError> {
    let failed = |what| disk_error(what, path);
    let file = disk.open(path, Open::Read).map_err(failed("open"))?;
    let Trailer { offset: end, hash: written } = trailer;
    let found = Sha256::of(&*file, end, drop).map_err(failed("read"))?.digest();
    if found == written {
        return Ok(());
    }
    Err(RestoreError::Backup(format!(
        "expected sha256 {}, got {}: the file is corrupt. {RESCUE_ADVICE}",
        base::hex(&written),
        base::hex(&found)
    )))
}

/// Checks that the file opens as a bbolt database.
fn is_database(disk: &dyn Disk, path: &Path) -> Result<(), RestoreError> {
    let Err(error) = bolt::Reader::open(disk, path) else { return Ok(()) };
    let mut start = [0; GUARD.len()];
    let read = disk.open(path, Open::Read).and_then(|file| file.read_at(&mut start, 0));
    Err(RestoreError::Backup(if read.is_ok() && start == GUARD.as_bytes() {
        format!(
            "{} contains no keys in an etcd-node data directory: use the data directory itself as SOURCE",
            path.display()
        )
    } else {
        format!("{}. {RESCUE_ADVICE}", ErrorChain(&error))
    }))
}

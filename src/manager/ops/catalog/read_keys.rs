//! Reads the keys of exactly one state, for `restore --prefix` and `backup diff`.

use std::{
    io,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use backup::{KeyQuery, ReplayError, Route, Scratch, SnapshotFacts, SortedKeys};
use base::{ErrorChain, unix_ms};
use disk::{Disk, DiskFile, Open};

use crate::{
    catalog::{
        discover::ClusterBackups,
        restore_point::{
            PointRequest, RestorePoint, RestorePointSelector, TimeRule, choose, choose_and_read,
            fault_lines,
        },
    },
    outcome::Failure,
    scratch,
    session::Session,
};

/// A state that the catalog offers.
#[derive(Debug)]
pub struct ExactState<'a> {
    pub epoch: u64,
    pub revision: i64,
    /// The Unix time by which the revision was written, if known.
    pub at_ms: Option<u64>,
    /// What the state may lack, compared with the request.
    pub note: Option<String>,
    /// Estimated size of its snapshot.
    pub bytes: u64,
    pub route: Route<'a>,
    backups: &'a ClusterBackups,
    selector: RestorePointSelector,
    now: SystemTime,
}

/// Finds the requested state, without reading its files.
pub fn locate<'a>(
    backups: &'a ClusterBackups,
    selector: &RestorePointSelector,
    now: SystemTime,
) -> Result<ExactState<'a>, Failure> {
    Ok(ExactState::new(backups, choose(backups, request(selector, now))?, selector, now))
}

const fn request(selector: &RestorePointSelector, now: SystemTime) -> PointRequest<'_> {
    PointRequest { selector, needs_verified: false, time: TimeRule::Exact, now }
}

impl<'a> ExactState<'a> {
    fn new(
        backups: &'a ClusterBackups,
        point: RestorePoint<'a>,
        selector: &RestorePointSelector,
        now: SystemTime,
    ) -> Self {
        let (route, backup) = (point.route(), point.manifest.id);
        let (epoch, revision) = (point.state.epoch, point.state.revision);
        let written =
            selector.id.is_none().then(|| backups.catalog.write_time(epoch, revision)).flatten();
        let taken = (backup.revision == revision).then(|| unix_ms(backup.taken()));
        let (at_ms, selector) = (written.map(|span| span.at_ms).or(taken), selector.clone());
        Self {
            epoch,
            revision,
            at_ms,
            note: point.note,
            bytes: point.bytes,
            route,
            backups,
            selector,
            now,
        }
    }

    /// For example `revision 33 (2026-12-23T03:54:01Z)`.
    pub fn describe(&self) -> String {
        let time = self.at_ms.map_or_default(|at_ms| format!(" ({})", timestamp(at_ms)));
        format!("revision {}{time}", self.revision)
    }

    /// Reads the keys under a prefix. If files turn out to be unusable, the request is resolved again, and this state is updated.
    pub fn read(
        &mut self,
        prefix: &[u8],
        scratch: &Scratch,
        session: &mut Session,
    ) -> Result<SortedKeys, Failure> {
        let (backups, selector) = (self.backups, self.selector.clone());
        let (catalog, reported) = (&backups.catalog, fault_lines(&backups.catalog).len());
        let (point, keys) = choose_and_read(backups, request(&selector, self.now), |point| {
            let (revision, backup) = (point.state.revision, point.manifest.id);
            session.step(format!("Reading revision {revision} from backup {backup}"));
            let query = KeyQuery { revision, prefix, scratch };
            let keys = session.metered(catalog.meter(), |progress| {
                catalog.keys_at(point.manifest, query, progress)
            });
            keys.map_err(|error| match error {
                ReplayError::Scratch(error) => scratch::failed(scratch, &error),
                error => Failure::failed(ErrorChain(&error).to_string()),
            })
        })?;
        for fault in fault_lines(catalog).iter().skip(reported) {
            session.aside(&format!("warning: used other files because of {fault}"));
        }
        *self = Self::new(backups, point, &selector, self.now);
        Ok(keys)
    }
}

/// Checks and opens a snapshot file, which may be compressed. `skips_hash` gets its plain size.
pub(crate) fn open_snapshot(
    disk: &dyn Disk,
    path: &Path,
    scratch: &Scratch,
    skips_hash: impl Fn(u64) -> bool,
) -> io::Result<(SnapshotFacts, Box<dyn DiskFile>)> {
    let copy = scratch.directory().join(format!("snapshot-{}.db", uuid::Uuid::new_v4()));
    let _cleaner = crate::cleaner::Cleaner::start(&copy);
    let plain = backup::unpacked(disk, path, &copy)?;
    let opened = disk.open(plain, Open::Read).and_then(|file| {
        Ok((backup::read_saved_file(disk, plain, skips_hash(file.len()?))?, file))
    });
    if plain == copy {
        disk.remove_file(&copy)?;
    }
    opened
}

/// A Unix time in UTC, to the second.
pub fn timestamp(at_ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms)).to_string()
}

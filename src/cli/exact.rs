//! Resolves `--at`, `--revision` or `--id` to exactly that state and reads its keys, for `restore --prefix` and `backup diff`. A state
//! that cannot be reached exactly is refused with the nearest states that can. [`locate`] is the only entry to the chain selection.

mod time;

use std::{
    cmp::Reverse,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use backup::{
    BackupId, DeltaId, KeyQuery, Manifest, ReplayError, Scratch, SortedKeys, Store, TimeSpan,
    write_time,
};
use base::{ErrorChain, shown_bytes, unix_ms};
use spec::ClusterSpec;

use self::time::{Evidence, Inexact};
use crate::{
    chosen::{Chosen, Which, choose},
    listed::Listed,
    meter::Meter,
    options::Environment,
    outcome::{Failure, USAGE},
};

/// Temporary space per byte of a state: the snapshot, the sorted runs, and the merged runs or the plan.
const SCRATCH_FACTOR: u64 = 3;

/// A state that the listed files lead to.
pub(crate) struct State<'a> {
    pub(crate) epoch: u64,
    pub(crate) revision: i64,
    /// The Unix time by which the revision was written, if known.
    pub(crate) at_ms: Option<u64>,
    /// Explains which revisions are too close to a requested time to be placed before or after it.
    pub(crate) note: Option<String>,
    /// Estimated size of its snapshot.
    pub(crate) bytes: u64,
    /// The backups that lead to it, in order of preference. Never empty.
    pub(crate) routes: Vec<Route<'a>>,
    listed: &'a [Listed],
}

/// A copy of a backup.
#[derive(Clone, Copy)]
pub(crate) struct Route<'a> {
    store: &'a Store,
    pub(crate) manifest: &'a Manifest,
    pub(crate) is_verified: bool,
    deltas: &'a [(DeltaId, u64)],
    backup: &'a backup::Backup,
}

/// Finds the requested state. Without an option, this is the latest state that any backup leads to.
pub(crate) fn locate<'a>(
    listed: &'a [Listed],
    which: &Which,
    now: SystemTime,
) -> Result<State<'a>, Failure> {
    let mut chosen = choose(listed, (which, false), now)
        .map_err(|failure| with_alternatives(failure, listed, approximate(listed, which)))?;
    let mut next = None;
    if let Some(at) = which.at {
        (chosen, next) = advance(listed, chosen, at);
    }
    let (epoch, revision) = (chosen.state.epoch, chosen.state.revision);
    if let Some(asked) = which.revision.filter(|asked| *asked != revision) {
        let text = format!(
            "revision {asked} cannot be reached: the changes after revision {revision} are missing"
        );
        return Err(with_alternatives(Failure::new(USAGE, text), listed, Some(chosen.state)));
    }
    let leads_there = |route: &Route<'_>| {
        let id = route.manifest.id;
        let is_earlier = which.id.is_none()
            && route.backup.fault.is_none()
            && id.epoch == epoch
            && id.revision <= revision;
        (id == chosen.manifest.id || is_earlier) && route.reach() >= revision
    };
    let mut routes: Vec<Route<'a>> = copies(listed).filter(leads_there).collect();
    routes.sort_by_key(|it| Reverse((it.manifest.id == chosen.manifest.id, it.manifest.id)));
    let stores = stores(listed);
    let backups = routes.iter().map(|it| it.manifest.id).filter(|id| id.revision == revision);
    let backups_ms: Vec<u64> = backups.map(|id| unix_ms(id.taken())).collect();
    let written = which.id.is_none().then(|| write_time(&stores, epoch, revision)).flatten();
    let at_ms = written.map(|span| span.at_ms).or_else(|| backups_ms.iter().copied().min());
    let evidence = Evidence { revision, written, next, backups_ms };
    let note = which.at.map(|at| {
        time::check(unix_ms(at), &evidence).map_err(|why| {
            let text =
                format!("the state at {} is not known exactly: {why}", timestamp(unix_ms(at)));
            let last_earlier = revision - i64::from(matches!(why, Inexact::MayBeLater(_)));
            let target = BackupId { revision: last_earlier, ..chosen.state };
            with_alternatives(Failure::new(USAGE, text), listed, Some(target))
        })
    });
    let note = note.transpose()?.flatten();
    Ok(State { epoch, revision, at_ms, note, bytes: chosen.bytes, routes, listed })
}

/// The selection by time can stop short, before a gap or where several deltas end within one second. Moves on to the last reachable
/// revision that was written by `at`, and returns the time of the revision after it.
fn advance<'a>(
    listed: &'a [Listed],
    mut chosen: Chosen<'a>,
    at: SystemTime,
) -> (Chosen<'a>, Option<TimeSpan>) {
    loop {
        let BackupId { epoch, revision, .. } = chosen.state;
        let next = write_time(&stores(listed), epoch, revision + 1);
        let Some(span) = next.filter(|span| span.at_ms <= unix_ms(at)) else {
            return (chosen, next);
        };
        let ends = listed.iter().flat_map(|it| &it.deltas).map(|(id, _)| id.end);
        let ends = ends.filter(|end| end.epoch == epoch && end.taken() <= at);
        let last = ends.map(|end| end.revision).fold(span.last, i64::max);
        match choose(listed, (&Which { revision: Some(last), ..Which::default() }, false), at) {
            Ok(later) if later.state.epoch == epoch && later.state.revision > revision => {
                chosen = later;
            }
            _ => return (chosen, next),
        }
    }
}

impl<'a> State<'a> {
    /// For example `revision 33 (2026-12-23T03:54:01Z)`.
    pub(crate) fn describe(&self) -> String {
        let time = self.at_ms.map(|at_ms| format!(" ({})", timestamp(at_ms))).unwrap_or_default();
        format!("revision {}{time}", self.revision)
    }

    /// Reads the keys under a prefix over the first route whose files are intact, and returns that route too.
    pub(crate) fn read(
        &self,
        prefix: &[u8],
        scratch: &Scratch,
        meter: &mut Meter,
    ) -> Result<(SortedKeys, Route<'a>), Failure> {
        let query = KeyQuery { revision: self.revision, prefix, scratch };
        // Earlier backups of a store need the same deltas, so one bad delta rules out the store.
        let mut broken: Vec<&Path> = Vec::new();
        let mut causes = Vec::new();
        for route in &self.routes {
            let location = route.store.folder();
            if broken.contains(&location) {
                continue;
            }
            meter.step(format!(
                "Reading revision {} from backup {}",
                self.revision, route.manifest.id
            ));
            let mut progress = |records| meter.update(|| format!("{records} records"));
            let error = match route.store.keys_at(route.manifest, query, &mut progress) {
                Ok(keys) => {
                    causes.iter().for_each(|cause| {
                        meter.note(&format!("warning: used other files because of {cause}"));
                    });
                    return Ok((keys, *route));
                }
                Err(ReplayError::Scratch(error)) => return Err(scratch_failed(scratch, &error)),
                Err(error) => error,
            };
            broken.extend(matches!(error, ReplayError::Delta { .. }).then_some(location));
            causes.push(format!("{}: {}", location.display(), ErrorChain(&error)));
        }
        meter.step("Looking for the nearest intact states".to_owned());
        let text = format!("revision {} cannot be reached: {}", self.revision, causes.join("; "));
        let target = BackupId { epoch: self.epoch, revision: self.revision, at_s: 0 };
        Err(with_alternatives(Failure::failed(text), self.listed, Some(target)))
    }
}

impl Route<'_> {
    /// The last revision that the names of the deltas lead to.
    fn reach(&self) -> i64 {
        self.backup.reach(&self.deltas.iter().map(|(id, _)| *id).collect::<Vec<_>>()).revision
    }
}

pub(crate) fn stores(listed: &[Listed]) -> Vec<&Store> {
    listed.iter().map(|it| &it.store).collect()
}

fn copies(listed: &[Listed]) -> impl Iterator<Item = Route<'_>> {
    listed.iter().flat_map(|Listed { store, backups, deltas }| {
        backups.iter().filter_map(move |backup| {
            let is_verified = backup.verified.is_some();
            let manifest = backup.manifest.as_ref().ok()?;
            Some(Route { store, manifest, is_verified, deltas, backup })
        })
    })
}

/// The position of a request among the recorded states, judged by file names alone.
fn approximate(listed: &[Listed], which: &Which) -> Option<BackupId> {
    let backups = || listed.iter().flat_map(|it| &it.backups).map(|backup| backup.id);
    if let Some(revision) = which.revision {
        return Some(BackupId { revision, ..backups().max()? });
    }
    let at = which.at?;
    let deltas = listed.iter().flat_map(|it| &it.deltas).map(|(id, _)| id.end);
    let last = backups().chain(deltas).filter(|id| id.taken() <= at).max();
    Some(last.unwrap_or(BackupId { epoch: 0, revision: 0, at_s: 0 }))
}

/// Appends the nearest states before and after `target`. Their files are read first, so the advice is known to work.
fn with_alternatives(mut failure: Failure, listed: &[Listed], target: Option<BackupId>) -> Failure {
    let Some(target) = target else { return failure };
    let position = |id: BackupId| (id.epoch, id.revision);
    let newest_epoch = copies(listed).map(|it| it.manifest.id.epoch).max();
    let earlier = listed.chunks(1).filter_map(|store| {
        let mut before = copies(store)
            .filter(|it| it.backup.fault.is_none() && position(it.manifest.id) <= position(target));
        // A listing has the latest backup first.
        before.find_map(|Route { store, manifest, .. }| {
            // `--revision` only selects states of the newest epoch.
            let follows_deltas = Some(manifest.id.epoch) == newest_epoch;
            let until = if follows_deltas { target.revision } else { manifest.id.revision };
            Some((manifest.id.epoch, store.intact_until(manifest, until)?, manifest.id))
        })
    });
    if let Some((_, revision, id)) = earlier.max() {
        let option = if revision == id.revision {
            format!("--id {id}")
        } else {
            format!("--revision {revision}")
        };
        failure.text += &format!("\nNearest earlier state: {option}");
    }
    let mut later: Vec<Route<'_>> = copies(listed)
        .filter(|it| it.backup.fault.is_none() && position(it.manifest.id) > position(target))
        .collect();
    later.sort_by_key(|it| it.manifest.id);
    if let Some(route) = later.iter().find(|it| it.store.check(it.manifest).is_ok()) {
        failure.text += &format!("\nNearest later backup: --id {}", route.manifest.id);
    }
    failure
}

/// Picks a directory for the temporary files of states of this total size. None is created: it could get the wrong owner.
pub(crate) fn scratch(
    spec: Option<&ClusterSpec>,
    bytes: u64,
    environment: &Environment,
) -> Result<Scratch, Failure> {
    let configured = spec.and_then(|spec| spec.backup.as_ref()).map(|backup| {
        let defaults = || backup.to.iter().map(|to| to.join("scratch")).collect();
        backup.scratch.clone().map_or_else(defaults, |directory| vec![directory])
    });
    let candidates = configured.unwrap_or_default().into_iter().chain([std::env::temp_dir()]);
    let (needed, mut causes) = (bytes.saturating_mul(SCRATCH_FACTOR), Vec::new());
    for directory in candidates {
        let usable = Scratch::new(environment.disk.clone(), directory.clone())
            .and_then(|scratch| Ok((backup::room(&*environment.disk, &directory)?, scratch)));
        match usable {
            Ok((free, scratch)) if free >= needed => return Ok(scratch),
            Ok((free, _)) => {
                causes.push(format!("{}: {} available", directory.display(), shown_bytes(free)));
            }
            Err(error) => causes.push(format!("{}: {error}", directory.display())),
        }
    }
    Err(Failure::failed(format!(
        "no directory can hold {} of temporary files ({}). Set TMPDIR to one that can.",
        shown_bytes(needed),
        causes.join("; ")
    )))
}

pub(crate) fn scratch_failed(scratch: &Scratch, error: &std::io::Error) -> Failure {
    Failure::failed(format!(
        "cannot use a temporary file in {}: {error}. Check that file system, then run the command again.",
        scratch.directory().display()
    ))
}

/// A Unix time in UTC, to the second.
pub(crate) fn timestamp(at_ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms)).to_string()
}

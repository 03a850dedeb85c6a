//! Which state of which backup is meant: the latest, that of one backup, or that of a moment or a revision, to which deltas lead.

use std::{path::Path, time::SystemTime};

use backup::{Backup, BackupId, DeltaId, Manifest, StateAt, Store, chain_bytes};
use clap::Args;
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};

use crate::{
    listed::Listed,
    outcome::{Failure, USAGE},
};

#[derive(Debug, Default, Args)]
pub(crate) struct Which {
    /// This backup alone, or how its name begins [default: the latest state that is known]
    #[arg(long, value_name = "BACKUP")]
    pub(crate) id: Option<String>,
    /// The state at this time, such as "2026-12-23 03:15:20" (UTC) or 2026-12-23T04:15+01:00; where no deltas are, that of the last
    /// backup before
    #[arg(long, value_name = "TIME", conflicts_with = "id", value_parser = moment)]
    pub(crate) at: Option<SystemTime>,
    /// The state at this revision, of the newest lineage
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["id", "at"])]
    pub(crate) revision: Option<i64>,
}

impl Which {
    /// Whether nobody says which one is meant.
    pub(crate) const fn is_latest(&self) -> bool {
        self.id.is_none() && self.at.is_none() && self.revision.is_none()
    }
}

/// A time as people write it; UTC, if it does not say.
pub(crate) fn moment(text: &str) -> Result<SystemTime, String> {
    let plain = || Some(text.parse::<DateTime>().ok()?.to_zoned(TimeZone::UTC).ok()?.timestamp());
    let time = text.parse::<Timestamp>().ok().or_else(plain);
    time.map(SystemTime::from).ok_or_else(|| {
        "write it as \"2026-12-23 03:15\" (UTC) or 2026-12-23T04:15+01:00".to_owned()
    })
}

/// A backup, and the state that it and the deltas after it lead to.
#[derive(Debug, Clone)]
pub(crate) struct Chosen<'a> {
    pub(crate) manifest: &'a Manifest,
    pub(crate) is_verified: bool,
    /// That state. Its time is that of the last thing written, as far as it is known.
    pub(crate) state: BackupId,
    /// A later backup that nobody has verified, and that nothing leads to.
    pub(crate) newer: Option<BackupId>,
    /// What came after the state, up to this one, has no time of its own, and may be of before the moment that was asked for.
    pub(crate) untimed: Option<BackupId>,
    /// The revision that was asked for.
    pub(crate) asked: Option<i64>,
    /// About how many bytes the snapshot of that state has.
    pub(crate) bytes: u64,
}

impl Chosen<'_> {
    /// In what it is not what was asked for.
    pub(crate) fn difference(&self) -> Option<String> {
        let state = self.state;
        if let Some(asked) = self.asked.filter(|asked| *asked > state.revision) {
            let last = state.revision;
            return Some(format!(
                "revision {asked} is not recorded: {last} is the last one before it"
            ));
        }
        let last = self.untimed?;
        let time = |state: BackupId| humantime::format_rfc3339_seconds(state.taken());
        let (from, to, since, until) = (state.revision + 1, last.revision, time(state), time(last));
        Some(format!(
            "revisions {from} to {to} are of {since} to {until}, and when each came is not known: --revision takes any of them"
        ))
    }
}

/// A backup in a folder, with the deltas that are there.
#[derive(Debug, Clone, Copy)]
struct Candidate<'a> {
    store: &'a Store,
    backup: &'a Backup,
    manifest: &'a Manifest,
    deltas: &'a [(DeltaId, u64)],
}

impl Candidate<'_> {
    fn reach(&self) -> BackupId {
        self.backup.reach(&names(self.deltas))
    }

    /// The state that it leads to, if that is to be no later than this revision.
    fn reach_until(&self, revision: i64) -> BackupId {
        let state = self.reach();
        if state.revision > revision { BackupId { revision, ..state } } else { state }
    }
}

fn names(deltas: &[(DeltaId, u64)]) -> Vec<DeltaId> {
    deltas.iter().map(|(id, _)| *id).collect()
}

/// Finds it, and sees that its key is there. `verified`: where nobody says which one is meant, only a backup that was verified is taken.
pub(crate) fn choose<'a>(
    listed: &'a [Listed],
    wanted: (&Which, bool),
    now: SystemTime,
) -> Result<Chosen<'a>, Failure> {
    let chosen = find(listed, wanted, now)?;
    let Manifest { id, recipients, .. } = chosen.manifest;
    if let Some(Err(why)) = listed.first().map(|it| it.store.keyring().opens(recipients)) {
        return Err(Failure::new(
            USAGE,
            format!("backup {id} is encrypted: {why}; name the file that has it with --key-file"),
        ));
    }
    Ok(chosen)
}

fn find<'a>(
    listed: &'a [Listed],
    (which, verified): (&Which, bool),
    now: SystemTime,
) -> Result<Chosen<'a>, Failure> {
    let all: Vec<Candidate<'a>> = listed
        .iter()
        .flat_map(|Listed { store, backups, deltas }| {
            let whole = backups.iter().filter_map(move |backup| {
                let manifest = backup.manifest.as_ref().ok()?;
                Some(Candidate { store, backup, manifest, deltas })
            });
            // Who names one takes it as it is.
            whole.filter(|it| it.backup.fault.is_none() || which.id.is_some())
        })
        .collect();
    let ids = || all.iter().map(|it| it.backup.id);
    if let Some(name) = &which.id {
        let named = backup::find(ids(), name).map_err(|why| none(&why))?;
        let copies = all.iter().filter(|it| it.backup.id == named);
        return best(copies.map(|it| (*it, named))).ok_or_else(|| none("it is gone"));
    }
    if let Some(at) = which.at {
        if at > now {
            let (at, now) =
                (humantime::format_rfc3339_seconds(at), humantime::format_rfc3339_seconds(now));
            return Err(Failure::new(USAGE, format!("{at} is yet to come: it is {now}")));
        }
        let found = at_time(&all, at)?;
        return found.ok_or_else(|| none("no backup that is whole was taken by then"));
    }
    if let Some(revision) = which.revision {
        let epoch = ids().map(|id| id.epoch).max();
        let newest = || all.iter().filter(|it| Some(it.backup.id.epoch) == epoch);
        let last = newest().map(|it| it.reach().revision).max().unwrap_or_default();
        if last < revision {
            let epoch = epoch.unwrap_or_default();
            return Err(none(&format!(
                "the last revision of epoch {epoch} that is recorded is {last}"
            )));
        }
        let earlier = newest().filter(|it| it.backup.id.revision <= revision);
        let found = best(earlier.map(|it| (*it, it.reach_until(revision))));
        let found = found.map(|found| Chosen { asked: Some(revision), ..found });
        return found.ok_or_else(|| {
            none("no whole backup of the newest epoch has that revision or an earlier one")
        });
    }
    let usable = all.iter().filter(|it| !verified || it.backup.verified.is_some());
    let mut latest = best(usable.map(|it| (*it, it.reach())))
        .ok_or_else(|| none("there is no backup that is whole and verified"))?;
    latest.newer = ids().max().filter(|newer| {
        (newer.epoch, newer.revision) > (latest.state.epoch, latest.state.revision)
    });
    Ok(latest)
}

/// The way to the latest of these states: from a verified backup, if there is one, and by the fewest deltas.
fn best<'a>(ways: impl Iterator<Item = (Candidate<'a>, BackupId)>) -> Option<Chosen<'a>> {
    let rank = |(it, state): &(Candidate<'a>, BackupId)| {
        (state.epoch, state.revision, it.backup.verified.is_some(), it.backup.id)
    };
    let (found, state) = ways.max_by_key(rank)?;
    Some(Chosen {
        manifest: found.manifest,
        is_verified: found.backup.verified.is_some(),
        state,
        newer: None,
        untimed: None,
        asked: None,
        bytes: found.manifest.snapshot.bytes
            + chain_bytes(found.backup.id, found.deltas, state.revision),
    })
}

/// The state at a time: as deltas tell it, which know each second, else that of the last backup before.
fn at_time<'a>(all: &[Candidate<'a>], at: SystemTime) -> Result<Option<Chosen<'a>>, Failure> {
    let before = all.iter().filter(|it| it.backup.id.taken() <= at);
    let last = best(before.map(|it| (*it, it.backup.id)));
    let (mut ways, mut damage, mut untimed) = (Vec::new(), None, None);
    for folder in folders(all) {
        let here = || all.iter().filter(|it| it.store.folder() == folder);
        let Some(first) = here().next() else { continue };
        let found = match first.store.state_at(base::unix_ms(at)) {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            Err(error) => {
                let remedy = "`backup verify` tells up to which `--revision` the deltas are whole";
                damage = Some(Failure::failed(format!("{}: {error}; {remedy}", folder.display())));
                continue;
            }
        };
        // A backup has what was written while it was taken, too.
        let StateAt { state, is_exact, .. } = found;
        if !is_exact && last.as_ref().is_some_and(|last| last.state > state) {
            continue;
        }
        untimed = untimed.max(found.untimed);
        let from = here().filter(|it| it.backup.id.epoch == state.epoch);
        let from = from.filter(|it| it.backup.id.revision <= state.revision);
        ways.extend(from.filter(|it| it.reach().revision >= state.revision).map(|it| (*it, state)));
    }
    if let Some(damage) = damage.filter(|_| ways.is_empty()) {
        return Err(damage);
    }
    let exact = best(ways.into_iter()).map(|exact| Chosen { untimed, ..exact });
    let is_later =
        |exact: &Chosen<'_>| last.as_ref().is_none_or(|last| last.state.epoch <= exact.state.epoch);
    Ok(exact.filter(is_later).or(last))
}

fn folders<'a>(all: &[Candidate<'a>]) -> Vec<&'a Path> {
    let mut folders: Vec<&Path> = all.iter().map(|it| it.store.folder()).collect();
    folders.dedup();
    folders
}

fn none(why: &str) -> Failure {
    Failure::new(USAGE, format!("{why}; pass a name from `etcd-manager backup list` to `--id`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_as_people_write_it() {
        let at = |text: &str| moment(text).map(|time| humantime::format_rfc3339(time).to_string());
        for text in [
            "2026-12-23 03:15",
            "2026-12-23T03:15:00",
            "2026-12-23T03:15Z",
            "2026-12-23T04:15+01:00",
        ] {
            assert_eq!(at(text).as_deref(), Ok("2026-12-23T03:15:00Z"), "{text}");
        }
        assert!(at("yesterday").unwrap_err().contains("write it as"));
    }
}

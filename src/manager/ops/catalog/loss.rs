//! Finds the losses of data that the backups of an unmanaged cluster show, and records their acceptance.

use std::{cmp::Reverse, fmt};

use backup::{BackupId, Catalog, Directory, EpochCause, Manifest};
use base::layout::printable;

use super::{
    history::{by_time, has_lost_keys},
    jobs::{are_unmanaged, manifests},
};
use crate::outcome::{Failure, USAGE};

#[derive(Debug)]
pub(super) struct Loss<'a> {
    /// The last backup that has the data.
    pub(super) before: &'a Manifest,
    /// A later backup that lacks the data, unless it has been brought back.
    after: &'a Manifest,
    cause: EpochCause,
}

impl fmt::Display for Loss<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.before.keys.zip(self.after.keys);
        let counts =
            counts.map(|(old, new)| format!(" (keys before: {old}; in {}: {new})", self.after.id));
        write!(
            f,
            "the cluster may have lost data: {}{}. `--id {}` selects the last backup before that{}",
            describe(self.cause),
            counts.unwrap_or_default(),
            self.before.id,
            doubts(self.before, self.after, self.cause)
        )
    }
}

/// A sentence for each reason why the earlier backup may not be the one to restore.
pub(crate) fn doubts(before: &Manifest, after: &Manifest, cause: EpochCause) -> String {
    let unconfirmed = [before, after].into_iter().find(|it| it.confirmed(false).is_err());
    let corruption = unconfirmed.filter(|_| cause == EpochCause::OtherHistory).map(|it| format!(
        ". The cause may also be a corrupt member, because no second one has confirmed {}. Run `etcd-manager doctor --endpoints URLS --cluster` before you restore anything",
        it.id
    ));
    corruption.into_iter().chain(other_origin(before, after, cause)).collect()
}

/// A sentence if the cause may be a second cluster with the same name and job.
fn other_origin(before: &Manifest, after: &Manifest, cause: EpochCause) -> Option<String> {
    let origin = |it: &Manifest| {
        let job = it.job()?;
        Some(printable(&format!("host {} with {}", job.host, job.endpoints.join(","))))
    };
    let (old, new) = (origin(before)?, origin(after)?);
    (old != new && cause != EpochCause::KeysGone).then(|| format!(
        ". The earlier backup is from {old}, and the later one from {new}. If these are two clusters, restore neither into the other, and give each its own --name"
    ))
}

pub(crate) const fn is_loss(cause: EpochCause) -> bool {
    matches!(cause, EpochCause::OtherCluster | EpochCause::OtherHistory | EpochCause::KeysGone)
}

pub(crate) const fn describe(cause: EpochCause) -> &'static str {
    match cause {
        EpochCause::OtherCluster => "the cluster ID has changed",
        EpochCause::OtherHistory => "the cluster was rolled back, created again or replaced",
        EpochCause::KeysGone => "more than half of the keys without a lease disappeared",
        EpochCause::Restored => "the cluster was restored from a backup",
        EpochCause::Unreadable => "that backup is archived or cannot be read",
        EpochCause::Uncounted => "most keys may be gone, but it is unknown how many had a lease",
        EpochCause::Unproven => {
            "nothing shows that both are of one cluster (give the job a fixed host name)"
        }
    }
}

/// The losses that were neither accepted nor undone by a restore, the latest first.
fn unresolved(catalog: &Catalog) -> Result<Vec<Loss<'_>>, Failure> {
    let (mut losses, mut restored) = (Vec::new(), Vec::new());
    for source in catalog.sources() {
        let mut epochs = Vec::from_iter(manifests(source).filter(|it| it.unmanaged.is_some()));
        epochs.dedup_by_key(|it| it.id.epoch);
        for (&after, &before) in epochs.iter().zip(epochs.iter().skip(1)) {
            // Release 1.1.0 recorded no cause.
            let inferred =
                || (has_lost_keys(before, after) == Some(true)).then_some(EpochCause::KeysGone);
            match after.job().and_then(|it| it.epoch_cause).or_else(inferred) {
                Some(EpochCause::Restored) => restored.push(after),
                Some(cause) if is_loss(cause) => losses.push(Loss { before, after, cause }),
                _ => {}
            }
        }
    }
    for loss in between_jobs(catalog) {
        if losses.iter().all(|it| it.before != loss.before) {
            losses.push(loss);
        }
    }
    for later in restored {
        losses.retain(|it| !follows(later.id, it) || has_lost_keys(it.before, later) == Some(true));
    }
    for store in catalog.sources().iter().map(|it| &it.store) {
        if losses.is_empty() {
            break;
        }
        let accepted = store.accepted().map_err(|error| {
            Failure::failed(format!("cannot list {}: {error}", store.dir().display()))
        })?;
        losses.retain(|loss| !accepted.iter().any(|id| follows(*id, loss)));
    }
    losses.sort_by_key(|it| Reverse(by_time(it.before.id)));
    Ok(losses)
}

/// The losses before a job's first backup, which it had nothing to compare with.
fn between_jobs(catalog: &Catalog) -> impl Iterator<Item = Loss<'_>> {
    let all = || catalog.sources().iter().flat_map(manifests).filter(|it| it.unmanaged.is_some());
    catalog.sources().iter().filter_map(move |source| {
        let after = manifests(source).next_back()?;
        let earlier = all().filter(|it| it.uuid != after.uuid);
        let before = earlier.filter(|it| by_time(it.id) < by_time(after.id));
        let before = before.max_by_key(|it| by_time(it.id))?;
        has_lost_keys(before, after)?.then_some(Loss { before, after, cause: EpochCause::KeysGone })
    })
}

/// The second rule is for a job whose clock was ahead before the loss.
fn follows(id: BackupId, loss: &Loss<'_>) -> bool {
    let (before, after) = (loss.before.id, loss.after.id);
    by_time(id) > by_time(before) || after.at_s < before.at_s && id.epoch > before.epoch
}

/// The losses that the selected backup reflects, the latest first.
pub(super) fn before(catalog: &Catalog, selected: BackupId) -> Result<Vec<Loss<'_>>, Failure> {
    Ok(unresolved(catalog)?.into_iter().filter(|it| follows(selected, it)).collect())
}

/// A warning for each loss that the selected backup reflects.
pub fn warnings(catalog: &Catalog, selected: BackupId) -> Vec<String> {
    before(catalog, selected)
        .map_or_else(|failure| vec![failure.text], |all| all.iter().map(Loss::to_string).collect())
}

/// The problems that a drill reports.
pub(crate) fn problems(catalog: &Catalog) -> Result<Vec<String>, Failure> {
    let losses = unresolved(catalog)?;
    let latest = losses.iter().map(|it| it.after.id).max_by_key(|id| by_time(*id));
    let advice = latest.map(|id| format!(
        "Bring the data back (docs/start/any-etcd.md). Once the cluster is as it should be, repeat this command with `--accept-loss {id}`"
    ));
    Ok(losses.iter().map(Loss::to_string).chain(advice).collect())
}

/// Accepts every loss before a backup. That backup may have been pruned since a drill named it.
pub(crate) fn accept(catalog: &Catalog, id: BackupId) -> Result<(), Failure> {
    let mut sources = catalog.sources().iter().filter(|_| are_unmanaged(catalog.sources()));
    let covers = |it: &Manifest| it.id.epoch == id.epoch && by_time(it.id) >= by_time(id);
    let Some(source) = sources.find(|it| manifests(it).any(covers)) else {
        let text = format!(
            "--accept-loss: {id} is not a backup of this unmanaged cluster. Pass the one that the drill names"
        );
        return Err(Failure::new(USAGE, text));
    };
    Directory::claim(source.store.clone()).accept(id).map_err(|error| {
        let dir = source.store.dir().display();
        Failure::failed(format!(
            "cannot record the acceptance in {dir}: {error}. It needs write access"
        ))
    })
}

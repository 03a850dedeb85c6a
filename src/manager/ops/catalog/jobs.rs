//! Combines the directories in which several jobs have stored backups of one unmanaged cluster.

use std::{cmp::Reverse, collections::BTreeMap};

use backup::{ListedLocation, Manifest};
use base::layout::printable;

use super::history::{Relation, by_time, has_same_origin, relation};
use crate::{environment::Environment, scratch};

/// The readable manifests, the latest first.
pub(crate) fn manifests(location: &ListedLocation) -> impl DoubleEndedIterator<Item = &Manifest> {
    location.inventory.backups.iter().flat_map(|it| &it.manifest)
}

fn latest(location: &ListedLocation) -> Option<&Manifest> {
    manifests(location).next()
}

/// Whether there are backups, and `backup create --endpoints` wrote them all.
pub(crate) fn are_unmanaged(locations: &[ListedLocation]) -> bool {
    let mut all = locations.iter().filter_map(latest).peekable();
    all.peek().is_some() && all.all(|it| it.unmanaged.is_some())
}

/// Groups directories by cluster, each group with its latest directory first. If the manifests
/// leave doubt, the latest snapshot is read. Directories that are still in doubt stay apart.
fn by_cluster(
    mut locations: Vec<ListedLocation>,
    environment: &Environment,
) -> Vec<Vec<ListedLocation>> {
    locations.retain(|it| !it.inventory.backups.is_empty());
    locations.sort_by_key(|it| Reverse(latest(it).map(|it| by_time(it.id))));
    let checked = check_by_snapshot(&locations, environment).unwrap_or_default();
    let mut groups: Vec<Vec<ListedLocation>> = Vec::new();
    for (index, location) in locations.into_iter().enumerate() {
        let found = groups.iter().enumerate().position(|(at, group)| {
            let proven = checked.get(&index).copied().filter(|_| at == 0);
            // The directory that is nearest in time has the best evidence.
            proven.or_else(|| group.iter().rev().find_map(|it| continues(it, &location)))
                == Some(true)
        });
        match found {
            Some(at) => groups[at].push(location),
            None => groups.push(vec![location]),
        }
    }
    groups
}

/// Compares the last backup of `earlier` with its two neighbours in time. `None` in case of doubt.
fn continues(later: &ListedLocation, earlier: &ListedLocation) -> Option<bool> {
    let last = latest(earlier)?;
    if latest(later)?.cluster != last.cluster {
        return Some(false);
    }
    let before = manifests(later).find(|it| by_time(it.id) < by_time(last.id));
    let after = manifests(later).rfind(|it| by_time(it.id) >= by_time(last.id));
    let relations = Vec::from_iter(before.into_iter().chain(after).map(|it| relation(it, last)));
    let agrees = relations.iter().any(|it| matches!(it, Relation::Continues | Relation::Restores));
    if relations.contains(&Relation::Differs) {
        // Only one of the two jobs may have run since a loss or a restore.
        return Some(agrees && before.map(|it| it.id.epoch) != after.map(|it| it.id.epoch));
    }
    agrees.then_some(true)
}

/// Whether the first directory's latest snapshot has the last writes of the others, by index. It
/// covers those with weak evidence: two installations of one application can share many keys.
fn check_by_snapshot(
    locations: &[ListedLocation],
    environment: &Environment,
) -> Option<BTreeMap<usize, bool>> {
    let head = locations.first()?;
    let newest = latest(head)?;
    let doubted = locations.iter().enumerate().skip(1).filter_map(|(index, location)| {
        let last = latest(location)?;
        let is_weak = continues(head, location) != Some(false)
            && !has_same_origin(newest, last)
            && last.id.revision < newest.id.revision;
        is_weak.then_some((index, last.position()?))
    });
    let (indexes, positions): (Vec<_>, Vec<_>) = doubted.unzip();
    if indexes.is_empty() {
        return None;
    }
    let scratch = scratch::choose(None, 0, environment).ok()?;
    let found = head.store.has_writes(newest, &positions, &scratch).ok()?;
    // Other writes are expected if the job itself has seen the history change.
    let has_one_epoch = manifests(head).all(|it| it.id.epoch == newest.id.epoch);
    let known = indexes.into_iter().zip(found).filter_map(|(index, found)| Some((index, found?)));
    Some(known.filter(|it| it.1 || has_one_epoch).collect())
}

/// The directories of the only cluster, or else the message that lets the user choose.
pub(crate) fn only_cluster(
    locations: Vec<ListedLocation>,
    environment: &Environment,
) -> Result<Vec<ListedLocation>, String> {
    let mut groups = by_cluster(locations, environment);
    if groups.len() <= 1 {
        return Ok(groups.pop().unwrap_or_default());
    }
    let lines = groups.iter().flatten().map(|it| format!("\n  {}", printable(&describe(it))));
    Err(format!(
        "these backups may be of several clusters; select one directory with --from:{}",
        String::from_iter(lines)
    ))
}

fn describe(location: &ListedLocation) -> String {
    let dir = location.store.dir().display();
    let Some(last) = latest(location) else { return format!("{dir}  no readable backup") };
    let host = last.job().map_or("unknown", |it| &it.host);
    let keys = last.keys.map_or_default(|keys| format!(", keys: {keys}"));
    format!(
        "{dir}  host {host}, member {}, latest backup {}, {}{keys}",
        last.node,
        humantime::format_rfc3339_seconds(last.id.taken()),
        base::shown_bytes(last.snapshot.bytes),
    )
}

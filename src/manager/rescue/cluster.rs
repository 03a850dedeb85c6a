//! Recovers the members, the cluster version and the keys of API v2. Their base is a `.snap` file.

use std::sync::Arc;

use backend::Bucket;
use base::{v2::V2Keys, versions::Release};
use datadir::stock::CLUSTER_VERSION;
use state::{Member, StateError};
use wal::snap::SnapDir;

use crate::{
    buckets::Tables,
    draft::Draft,
    effects::Effect,
    error::RescueError,
    log::effects,
    report::{Damage, DamageKind},
};

#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    pub(crate) version: Option<String>,
    pub(crate) v2: V2Keys,
    pub(crate) lacks_v2_changes: bool,
    pub(crate) damage: Vec<Damage>,
}

pub(crate) fn read(draft: &Draft<'_>) -> Result<Cluster, RescueError> {
    let (evidence, log, tree) = (draft.evidence, &draft.evidence.log, draft.newest);
    let (disk, mut cluster) = (&evidence.workspace.disk, Cluster::default());
    let mut snapshots = Vec::new();
    for dir in evidence.sources.iter().filter_map(|it| it.snap.as_ref()) {
        let reports = SnapDir::new(Arc::clone(disk), dir).examine().unwrap_or_default();
        let is_damaged = reports.iter().any(|it| it.content.is_err());
        cluster.damage.extend(is_damaged.then(|| DamageKind::SnapFile.at(dir)));
        let intact = reports.into_iter().filter_map(|it| Some((it.index, it.content.ok()?.data?)));
        snapshots.extend(intact.max_by_key(|it| it.0));
    }
    let mut simulation = evidence.workspace.simulate(&Tables::default(), &|_| Ok(()))?;
    let machine = &mut simulation.machine;
    let newest = snapshots.into_iter().max_by_key(|it| it.0);
    let base = newest.filter(|it| machine.restore(&it.1).is_ok()).map_or(0, |it| it.0);
    let last = log.last().max(draft.end.index);
    let mut is_whole = log.is_whole(base, last);
    for logged in log.between(base, last).iter().filter(|it| it.changes_v2_store()) {
        match datadir::v2_keys::apply(machine, &log.read(logged)?) {
            Err(StateError::Backend(error)) => return Err(error.into()),
            applied => is_whole &= applied.is_ok(),
        }
    }
    (cluster.members, cluster.version) =
        (machine.membership.members(), machine.membership.cluster_version());
    let stored = &tree.buckets.tables;
    let is_tree_newer = !log.is_whole(base, tree.index);
    if (is_tree_newer || cluster.members.is_empty()) && !stored[Bucket::Members].is_empty() {
        let members = stored[Bucket::Members].values().map(|it| serde_json::from_slice(it));
        cluster.members = members.flatten().collect();
    }
    if is_tree_newer || cluster.version.is_none() {
        let version =
            stored[Bucket::Cluster].get(CLUSTER_VERSION).and_then(|it| str::from_utf8(it).ok());
        let version = version.and_then(Release::parse).map(|it| format!("{it}.0"));
        cluster.version = version.or(cluster.version);
    }
    if cluster.version.as_deref().and_then(Release::parse) < Some(Release::V3_6) {
        cluster.v2 = state::v2_keys(&machine.v2_snapshot()?, last)?;
        check_v2(&mut cluster, draft, base, is_whole);
    }
    Ok(cluster)
}

/// `base` is the index of the `.snap` file, and `is_whole` whether all later entries were applied.
fn check_v2(cluster: &mut Cluster, draft: &Draft<'_>, base: u64, mut is_whole: bool) {
    let (evidence, log) = (draft.evidence, &draft.evidence.log);
    let (disk, last) = (&evidence.workspace.disk, log.last().max(draft.end.index));
    let mut is_used = !cluster.v2.is_empty() || effects(&log.entries).any(|it| *it.1 == Effect::V2);
    if base == 0 && !is_whole {
        let saved = |file: usize| {
            datadir::v2_keys::in_snapshot(&**disk, &evidence.files[&file].plain).ok()?
        };
        if let Some((index, keys)) =
            evidence.trees.iter().find_map(|it| Some((it.index, saved(it.file)?)))
        {
            (is_used, is_whole) = (is_used || !keys.is_empty(), index >= last);
            cluster.v2 = keys;
        }
    }
    let is_missing = base < log.snapshot && cluster.version.is_some();
    if is_missing && cluster.damage.is_empty() {
        let dir = evidence.sources.iter().find_map(|it| it.snap.as_ref());
        cluster.damage.extend(dir.map(|it| DamageKind::SnapFile.at(it)));
    }
    cluster.lacks_v2_changes = (is_used || (is_missing && base == 0)) && !is_whole;
}

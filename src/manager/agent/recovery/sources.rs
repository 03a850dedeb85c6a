//! The backups and deltas of the epoch that a recovery replaces, on all hosts and in all object stores, as far as their listings show.

use std::time::Duration;

use backup::{BackupId, Catalog, ListedLocation, Manifest, Route};
use base::Epoch;
use control::salvage::{Dated, SourceCoverage};
use lineage::{Access, BackupCoverage, Combination, Point, Recorded, SeedState, combine};
use tokio::time::timeout;
use wire::agentpb::StoreListing;

use crate::{
    backups::catalog::{Gathered, gather},
    cluster::AgentContext,
};

/// The longest wait for the listings. An object store that hangs must not keep the nodes stopped.
const LIST_MAX: Duration = Duration::from_secs(20);

/// The catalog, restricted to one epoch.
pub(crate) struct Sources {
    pub(crate) catalog: Catalog,
    pub(crate) epoch: u64,
    pub(crate) reaches: Vec<SourceCoverage>,
    /// The hosts, directories and stores that could not be listed, and why.
    pub(crate) unread: Vec<String>,
}

impl Sources {
    /// Lists all sources. Without `[backup]` in the spec there are none.
    pub(crate) async fn gather(cluster: &AgentContext, epoch: Epoch) -> Self {
        let epoch = epoch.get();
        let has_backups = cluster.spec().ok().flatten().is_some_and(|spec| spec.backup.is_some());
        if !has_backups {
            return Self {
                catalog: Catalog::new(Vec::new()),
                epoch,
                reaches: Vec::new(),
                unread: Vec::new(),
            };
        }
        let Gathered { catalog, problems } =
            match timeout(LIST_MAX, gather(cluster, StoreListing::Fresh)).await {
                Ok(gathered) => gathered,
                Err(_elapsed) => {
                    let mut gathered = gather(cluster, StoreListing::Omitted).await;
                    gathered
                        .problems
                        .push(format!("the object stores did not answer within {LIST_MAX:?}"));
                    gathered
                }
            };
        let mut reaches: Vec<_> =
            catalog.sources().iter().map(|it| reach_of(it, epoch, cluster.host.name())).collect();
        reaches.sort_by(|one, other| one.source.cmp(&other.source));
        Self { catalog, epoch, reaches, unread: problems }
    }

    /// The highest revision in any file.
    pub(crate) fn highest(&self) -> i64 {
        self.reaches.iter().filter_map(|source| source.highest).max().unwrap_or_default()
    }

    /// The newest usable backup, unless it is older than a revision.
    pub(crate) fn newest_backup(&self, since: i64) -> Option<Route<'_>> {
        let mut routes = self.catalog.routes().into_iter();
        routes.find(|it| it.manifest.id.epoch == self.epoch && it.manifest.id.revision >= since)
    }

    /// The access control in each backup, usable or not.
    pub(crate) fn backup_access(&self) -> impl Iterator<Item = Access> {
        let manifests = self.catalog.listed_backups().filter_map(|it| it.manifest.as_ref().ok());
        manifests.filter(|it| it.id.epoch == self.epoch).map(|it| point_of(it).access)
    }

    /// The latest file that ends at or before a revision. Of several at one revision, the earliest gives the closest time.
    pub(crate) fn dated(&self, revision: i64) -> Option<Dated> {
        // The states that running recorders report have no time.
        let states = self.catalog.recorded_states().filter(|it| it.at_s > 0);
        let states = states.filter(|it| it.epoch == self.epoch && it.revision <= revision);
        let state = states.max_by_key(|it| (it.revision, std::cmp::Reverse(it.at_s)))?;
        Some(Dated { revision: state.revision, at_ms: base::unix_ms(state.taken()) })
    }

    /// The expected result for a log that ends at a revision. No file is read, and access control is not considered.
    pub(crate) fn estimate(&self, revision: i64) -> Combination {
        self.estimate_from(Point { revision, access: Access::default() }, Vec::new())
    }

    /// The expected result for a log that ends at `point`, given the versions of access control that are known to have existed.
    pub(crate) fn estimate_from(&self, point: Point, access: Vec<Access>) -> Combination {
        let revision = point.revision;
        let start = BackupId { epoch: self.epoch, revision, at_s: 0 };
        let restorable_to = |route: Route<'_>| BackupCoverage {
            point: point_of(route.manifest),
            restorable_to: route.state.revision,
        };
        let recorded = Recorded {
            chain_end: self.catalog.restorable_from(start).revision,
            backup: self.newest_backup(revision).map(restorable_to),
            highest: self.highest(),
            access,
            ..Recorded::default()
        };
        combine(SeedState { committed: point, end: point }, &recorded)
    }
}

/// The state in a backup.
pub(crate) fn point_of(Manifest { facts, .. }: &Manifest) -> Point {
    let access =
        Access { revision: Some(facts.auth_revision), enabled: facts.auth_enabled == Some(true) };
    Point { revision: facts.revision, access }
}

fn reach_of(source: &ListedLocation, epoch: u64, own_host: Option<&str>) -> SourceCoverage {
    let location = source.store.dir().display();
    let own_host = own_host.filter(|_| source.store.is_local());
    let catalog = Catalog::new(vec![source.clone()]);
    let routes = catalog.routes();
    let newest = routes.iter().find(|route| route.state.epoch == epoch);
    let states = catalog.recorded_states().filter(|state| state.epoch == epoch);
    SourceCoverage {
        source: own_host.map_or_else(|| location.to_string(), |host| format!("{host}:{location}")),
        backup: newest.map(|route| route.manifest.id.revision),
        restorable_to: newest.map(|route| route.state.revision),
        highest: states.map(|state| state.revision).max(),
    }
}

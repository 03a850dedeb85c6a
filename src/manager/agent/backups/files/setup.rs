//! Finds the locations that this host can use now, and the reconciler's settings.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use backup::{
    Directory, Meter,
    reconcile::{Duty, Latest, Settings, Volume},
};
use bucket::{Bucket, Credentials};
use spec::{BackupSpec, StoreUrl};
use uuid::Uuid;

use super::{failover::StandIns, measure};
use crate::{
    admission::Operation,
    backups::{catalog, dirs::BackupDirs, error::BackupError, remote, zones},
    cluster::AgentContext,
};

/// The part of the control state from which the locations follow.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Basis {
    pub(super) uuid: Uuid,
    pub(super) epoch: u64,
    pub(super) rules: BackupSpec,
}

impl Basis {
    /// `None` without backups or a cluster, or if this host is superseded.
    pub(super) fn of(cluster: &AgentContext) -> Option<Self> {
        cluster.admit(Operation::Upload).ok()?;
        let (state, rules) = (cluster.control.state(), cluster.spec().ok()??.backup.clone()?);
        let lineage = state.serving_lineage()?;
        Some(Self { uuid: lineage.uuid, epoch: lineage.epoch.get(), rules })
    }

    pub(super) fn latest(cluster: &AgentContext) -> Option<Latest> {
        let (taken, _) = cluster.control.state().backup.as_ref()?.taken.clone()?;
        let (spec, own) = (cluster.spec().ok()??, cluster.host.name().unwrap_or_default());
        let relay = zones::relay(&spec, own, &taken.host).map(str::to_owned);
        Some(Latest { id: taken.id.parse().ok()?, bytes: taken.bytes, host: taken.host, relay })
    }

    pub(super) fn settings(
        &self,
        cluster: &AgentContext,
        setup: Option<&Setup>,
        stand_ins: &StandIns,
    ) -> Settings {
        let directories =
            setup.iter().flat_map(|it| &it.dirs.stores).map(|it| (it.store(), Duty::Owner));
        let stores = setup.iter().flat_map(|it| &it.stores).filter_map(|(url, opened)| {
            // Only the leader agent prunes, because only its spec is certain to be the latest.
            let duty = match cluster.leader_term() {
                Some(_) => Duty::Owner,
                None if stand_ins.is_needed(url) => Duty::StandIn,
                None => Duty::Standby,
            };
            Some((opened.as_ref().ok()?.directory.store(), duty))
        });
        let recorded = {
            let recorder = cluster.backups.deltas.lock();
            recorder.recorded().zip(recorder.until_ms)
        };
        Settings {
            rules: self.rules.clone(),
            host: cluster.host.name().map(str::to_owned),
            epoch: self.epoch,
            locations: directories.chain(stores).collect(),
            volumes: setup.map_or_default(|it| it.volumes.clone()),
            hosts: catalog::other_hosts(cluster),
            latest: Self::latest(cluster),
            recorded,
            changes_directories: cluster.admit(Operation::DataUpkeep).is_ok(),
        }
    }
}

/// A client of an object store.
#[derive(Debug, Clone)]
pub(super) struct Opened {
    pub(super) bucket: Bucket,
    pub(super) directory: Directory,
    credentials: Credentials,
}

#[derive(Debug)]
pub(super) struct Setup {
    pub(super) dirs: BackupDirs,
    pub(super) volumes: Vec<Volume>,
    /// Each object store, or why it cannot be opened.
    pub(super) stores: BTreeMap<StoreUrl, Result<Opened, String>>,
    pub(super) has_new_credentials: bool,
}

impl Setup {
    /// Takes seconds while a directory hangs. The clients in `earlier` stay unless their credentials have changed.
    pub(super) async fn resolve(
        cluster: &Arc<AgentContext>,
        mut earlier: BTreeMap<StoreUrl, Opened>,
    ) -> Result<Self, BackupError> {
        let dirs = BackupDirs::polled(cluster).await?;
        let (mut stores, mut has_new_credentials) = (BTreeMap::new(), false);
        for url in &dirs.spec.stores {
            let opened = async {
                let credentials = remote::credentials(cluster, &dirs.spec, url).await?;
                let is_same = |it: &Opened| {
                    (&it.credentials, it.directory.keyring()) == (&credentials, &dirs.keyring)
                };
                if let Some(known) = earlier.remove(url) {
                    if is_same(&known) {
                        return Ok(known);
                    }
                    has_new_credentials = true;
                }
                let (bucket, credentials) = remote::open(cluster, &dirs.spec, url).await?;
                let directory = remote::store(&dirs, &bucket).with_meter(&Meter::default());
                Ok::<_, BackupError>(Opened { bucket, directory, credentials })
            };
            stores.insert(url.clone(), opened.await.map_err(|error| error.to_string()));
        }
        Ok(Self { volumes: measure::volumes(&dirs).await, dirs, stores, has_new_credentials })
    }

    pub(super) fn opened(&self) -> BTreeMap<StoreUrl, Opened> {
        self.stores.iter().filter_map(|(url, it)| Some((url.clone(), it.clone().ok()?))).collect()
    }

    /// The write access to a location, and its object store if it has one.
    pub(super) fn find(&self, dir: &Path) -> Option<(Directory, Option<(&StoreUrl, Bucket)>)> {
        let directories = self.dirs.stores.iter().map(|it| (it.clone(), None));
        let stores = self.stores.iter().filter_map(|(url, opened)| {
            let Opened { bucket, directory, .. } = opened.as_ref().ok()?;
            Some((directory.clone(), Some((url, bucket.clone()))))
        });
        directories.chain(stores).find(|(it, _)| it.dir() == dir)
    }
}

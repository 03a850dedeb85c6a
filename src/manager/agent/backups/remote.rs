//! Opens the spec's object stores with this host's credentials.

use backup::{Directory, Manifest};
use bucket::{Bucket, Caveat, Credentials};
use futures::future::join_all;
use spec::{BackupSpec, StoreUrl};

use super::{
    destination::{Destination, Owner, in_bucket, in_directory},
    dirs::{BackupDirs, read_secret},
    error::{BackupError, Failure},
};
use crate::cluster::AgentContext;

/// Loads the current credentials for a store.
pub(super) async fn credentials(
    cluster: &AgentContext,
    desired: &BackupSpec,
    url: &StoreUrl,
) -> Result<Credentials, BackupError> {
    let (url, variables) = (url.clone(), cluster.backups.variables.clone());
    let Some(file) = &desired.credentials_file else {
        return Ok(Credentials::load(&url, &*cluster.host.settings.disk, None, &variables)?);
    };
    read_secret(cluster, file, move |disk, file| {
        Ok(Credentials::load(&url, disk, Some(file), &variables)?)
    })
    .await
}

/// Creates a client. Also returns its credentials, so that the caller can detect a change.
pub(super) async fn open(
    cluster: &AgentContext,
    desired: &BackupSpec,
    url: &StoreUrl,
) -> Result<(Bucket, Credentials), BackupError> {
    let (credentials, url) = (credentials(cluster, desired, url).await?, url.clone());
    if let Some(network) = cluster.network() {
        return Ok((Bucket::new(url, network.objects()), credentials));
    }
    blocking(move || Ok((Bucket::open(&url, &credentials)?, credentials))).await
}

impl Destination {
    /// A cluster's subdirectory.
    pub(super) async fn open(
        &self,
        cluster: &AgentContext,
        desired: &BackupSpec,
        owner: Owner<'_>,
    ) -> Result<Directory, BackupError> {
        Ok(match self {
            Self::Directory(to) => in_directory(cluster, desired, to, owner),
            Self::Store(url) => in_bucket(cluster, &open(cluster, desired, url).await?.0, owner),
        })
    }
}

pub(super) async fn probe(bucket: Bucket) -> Result<Vec<Caveat>, BackupError> {
    blocking(move || Ok(bucket.probe().map_err(Failure::Probe)?)).await
}

/// This cluster's store in a bucket.
pub(super) fn store(dirs: &BackupDirs, bucket: &Bucket) -> Directory {
    in_bucket(&dirs.cluster, bucket, (&dirs.name, &dirs.uuid))
        .with_keyring(dirs.keyring.clone())
        .with_meter(&dirs.meter)
}

/// Opens all object stores. Also returns the errors of those that cannot be opened.
pub(super) async fn stores(dirs: &BackupDirs) -> (Vec<Directory>, Vec<String>) {
    let (mut stores, mut faults) = (Vec::new(), Vec::new());
    for url in &dirs.spec.stores {
        match open(&dirs.cluster, &dirs.spec, url).await {
            Ok((bucket, _)) => stores.push(store(dirs, &bucket)),
            Err(why) => faults.push(format!("{url}: {why}")),
        }
    }
    (stores, faults)
}

/// The manifests of the intact backups in all reachable object stores.
pub(super) async fn manifests(dirs: &BackupDirs) -> Vec<Manifest> {
    let list = |store: Directory| blocking(move || Ok(store.list()?));
    let listed = join_all(stores(dirs).await.0.into_iter().map(list)).await;
    listed.iter().flatten().flatten().filter_map(|backup| backup.whole().cloned()).collect()
}

/// Runs blocking work on a separate thread. Object store calls have their own timeouts.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    host::blocking(work).await?
}

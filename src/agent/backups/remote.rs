//! Opens the spec's object stores with this host's credentials.

use backup::{Manifest, Store};
use bucket::{Bucket, Caveat, Credentials};
use futures::future::join_all;
use spec::{BackupSpec, StoreUrl};

use super::{
    error::{BackupError, Failure},
    places::{Places, read_secret},
};
use crate::cluster::Cluster;

/// Loads the current credentials for a store.
pub(super) async fn credentials(
    cluster: &Cluster,
    wanted: &BackupSpec,
    url: &StoreUrl,
) -> Result<Credentials, BackupError> {
    let (url, variables) = (url.clone(), cluster.backups.variables.clone());
    let Some(file) = &wanted.credentials_file else {
        return Ok(Credentials::load(&url, &*cluster.host.settings.disk, None, &variables)?);
    };
    read_secret(cluster, file, move |disk, file| {
        Ok(Credentials::load(&url, disk, Some(file), &variables)?)
    })
    .await
}

/// Creates a client. Also returns its credentials, so that the caller can detect a change.
pub(super) async fn open(
    cluster: &Cluster,
    wanted: &BackupSpec,
    url: &StoreUrl,
) -> Result<(Bucket, Credentials), BackupError> {
    let (credentials, url) = (credentials(cluster, wanted, url).await?, url.clone());
    blocking(move || Ok((Bucket::open(&url, &credentials)?, credentials))).await
}

pub(super) async fn probe(bucket: Bucket) -> Result<Vec<Caveat>, BackupError> {
    blocking(move || Ok(bucket.probe().map_err(Failure::Probe)?)).await
}

/// This cluster's store in a bucket.
pub(super) fn store(places: &Places, bucket: &Bucket) -> Store {
    Store::remote(places.disk(), bucket, &places.name, &places.uuid)
        .with_keyring(places.keyring.clone())
}

/// Opens all object stores. Also returns the errors of those that cannot be opened.
pub(super) async fn stores(places: &Places) -> (Vec<Store>, Vec<String>) {
    let (mut stores, mut faults) = (Vec::new(), Vec::new());
    for url in &places.spec.stores {
        match open(&places.cluster, &places.spec, url).await {
            Ok((bucket, _)) => stores.push(store(places, &bucket)),
            Err(why) => faults.push(format!("{url}: {why}")),
        }
    }
    (stores, faults)
}

/// The manifests of the intact backups in all reachable object stores.
pub(super) async fn manifests(places: &Places) -> Vec<Manifest> {
    let list = |store: Store| blocking(move || Ok(store.list()?));
    let listed = join_all(stores(places).await.0.into_iter().map(list)).await;
    listed.iter().flatten().flatten().filter_map(|backup| backup.whole().cloned()).collect()
}

/// Runs blocking work on a separate thread. Object store calls have their own timeouts.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    tokio::task::spawn_blocking(work).await.map_err(std::io::Error::other)?
}

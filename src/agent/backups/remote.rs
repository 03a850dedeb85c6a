//! The object stores of the spec, as this host reaches them.

use backup::{Manifest, Store};
use bucket::{Bucket, Caveat, Credentials};
use futures::future::join_all;
use spec::{BackupSpec, StoreUrl};

use super::places::{Places, read_secret};
use crate::cluster::Cluster;

/// As their file has them now.
pub(super) async fn credentials(
    cluster: &Cluster,
    wanted: &BackupSpec,
    url: &StoreUrl,
) -> Result<Credentials, String> {
    let (url, variables) = (url.clone(), cluster.backups.variables.clone());
    let Some(file) = &wanted.credentials_file else {
        return Credentials::load(&url, &*cluster.host.settings.disk, None, &variables);
    };
    read_secret(cluster, file, move |disk, file| {
        Credentials::load(&url, disk, Some(file), &variables)
    })
    .await
}

/// A client, and what it was made of.
pub(super) async fn open(
    cluster: &Cluster,
    wanted: &BackupSpec,
    url: &StoreUrl,
) -> Result<(Bucket, Credentials), String> {
    let (credentials, url) = (credentials(cluster, wanted, url).await?, url.clone());
    blocking(move || Ok((Bucket::open(&url, &credentials)?, credentials))).await
}

pub(super) async fn probe(bucket: Bucket) -> Result<Vec<Caveat>, String> {
    blocking(move || bucket.probe().map_err(|error| error.to_string())).await
}

/// This cluster's backups there.
pub(super) fn store(places: &Places, bucket: &Bucket) -> Store {
    Store::remote(places.disk(), bucket, &places.name, &places.uuid)
        .with_keyring(places.keyring.clone())
}

/// All that can be opened, and why the others cannot.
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

/// The manifests of the backups in all stores that answer.
pub(super) async fn manifests(places: &Places) -> Vec<Manifest> {
    let list = |store: Store| blocking(move || store.list().map_err(|error| error.to_string()));
    let listed = join_all(stores(places).await.0.into_iter().map(list)).await;
    listed.iter().flatten().flatten().filter_map(|backup| backup.whole().cloned()).collect()
}

/// On a thread of its own. Calls to a store bound their own time.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}

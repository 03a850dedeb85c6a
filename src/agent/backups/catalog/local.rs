//! Lists and reads the directories of this host, and the object stores as this host reaches them. Nothing here needs write access, a key
//! or a running cluster.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    time::Duration,
};

use backup::{Source, Store, stores_at, stores_in};
use bytes::Bytes;
use futures::future::join_all;
use spec::{BackupSpec, StoreUrl};
use tonic::Status;
use wire::agentpb::{ReadBackupFileRequest, StoreListing};

use crate::{
    backups::{
        places::{LOOK_MAX, in_folder},
        remote,
    },
    cluster::Cluster,
};

const READ_MAX: Duration = Duration::from_secs(60);

/// The places that have backups of a cluster with this name, and why others could not be listed.
pub(super) async fn list(cluster: &Cluster, stores: StoreListing) -> (Vec<Source>, Vec<String>) {
    let spec = cluster.spec().ok().flatten();
    let Some((spec, wanted)) = spec.as_ref().and_then(|it| Some((it, it.backup.as_ref()?))) else {
        return Default::default();
    };
    let host = cluster.host.name().map(|host| format!(" on {host}")).unwrap_or_default();
    let directories = wanted.to.iter().map(|to| async {
        let listed = list_directory(cluster, to, &spec.name).await;
        listed.map_err(|why| format!("cannot list {}{host}: {why}", to.display()))
    });
    let fresh = wanted.stores.iter().filter(|_| stores == StoreListing::Fresh).map(|url| async {
        let listed = list_store(cluster, wanted, url, &spec.name).await;
        listed.map_err(|why| format!("cannot list {}: {why}", url.clone()))
    });
    let (directories, fresh) = tokio::join!(join_all(directories), join_all(fresh));
    let (mut sources, mut problems) = (Vec::new(), Vec::new());
    for listed in directories.into_iter().chain(fresh) {
        match listed {
            Ok(found) => sources.extend(found),
            Err(problem) => problems.push(problem),
        }
    }
    if stores == StoreListing::Cached {
        sources.extend(cluster.backups.store_listings.lock().values().cloned());
    }
    (sources, problems)
}

async fn list_directory(cluster: &Cluster, to: &Path, name: &str) -> Result<Vec<Source>, String> {
    let (host, directory, name) = (cluster.host.clone(), to.to_owned(), name.to_owned());
    in_folder(cluster, (to, LOOK_MAX), move || {
        host.wanted.permits_backup(&directory).map_err(io::Error::other)?;
        match stores_in(&host.settings.disk, &directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            stores => list_named(stores?, &name),
        }
    })
    .await
}

async fn list_store(
    cluster: &Cluster,
    wanted: &BackupSpec,
    url: &StoreUrl,
    name: &str,
) -> Result<Vec<Source>, String> {
    let (bucket, _) = remote::open(cluster, wanted, url).await?;
    let (disk, name) = (cluster.host.settings.disk.clone(), name.to_owned());
    remote::blocking(move || {
        let listed = stores_at(&disk, &bucket).and_then(|(stores, _)| list_named(stores, &name));
        listed.map_err(|error| error.to_string())
    })
    .await
}

fn list_named(stores: Vec<Store>, name: &str) -> io::Result<Vec<Source>> {
    stores.into_iter().filter(|store| store.is_named(name)).map(Source::list).collect()
}

/// Reads a piece of a snapshot or delta. The location must be one that [`list`] could return.
pub(super) async fn read(
    cluster: &Cluster,
    request: ReadBackupFileRequest,
) -> Result<Bytes, Status> {
    let ReadBackupFileRequest { location, name, offset, .. } = request;
    let (store, to) = find(cluster, &location).await?;
    let (host, directory) = (cluster.host.clone(), to.clone());
    let read = in_folder(cluster, (&to, READ_MAX), move || {
        if store.is_local() {
            host.wanted.permits_backup(&directory).map_err(io::Error::other)?;
        }
        Ok(store.read_piece(&name, offset))
    });
    read.await.map_err(Status::unavailable)?.map_err(|error| match error.kind() {
        ErrorKind::NotFound => Status::not_found(error.to_string()),
        // Only this file is affected.
        _ => Status::failed_precondition(error.to_string()),
    })
}

/// The store at a location, and the entry of `[backup] to` that contains it.
async fn find(cluster: &Cluster, location: &str) -> Result<(Store, PathBuf), Status> {
    let unknown = || Status::invalid_argument(format!("{location:?} is not in `[backup] to`"));
    let spec = cluster.spec().map_err(Status::unavailable)?.ok_or_else(unknown)?;
    let wanted = spec.backup.as_ref().ok_or_else(unknown)?;
    let digits = location.trim_end_matches('/').rsplit('-').next().unwrap_or_default();
    let (identity, disk) = ((&*spec.name, digits), &cluster.host.settings.disk);
    let is_meant =
        |store: &Store| store.folder() == Path::new(location) && store.is_named(&spec.name);
    for to in &wanted.to {
        let store = Store::new(disk.clone(), to, identity);
        if is_meant(&store) {
            return Ok((store, to.clone()));
        }
    }
    for url in wanted.stores.iter().filter(|url| location.starts_with(&url.to_string())) {
        let (bucket, _) = remote::open(cluster, wanted, url).await.map_err(Status::unavailable)?;
        let store = Store::remote(disk.clone(), &bucket, identity);
        if is_meant(&store) {
            return Ok((store, url.to_string().into()));
        }
    }
    Err(unknown())
}

//! Finds the stores of all clusters under a directory or an object store prefix.

use std::{io, path::Path, sync::Arc};

use bucket::Bucket;
use disk::Disk;

use super::{
    Store,
    names::{cluster_of, id_of},
};
use crate::delta::DeltaId;

/// Finds the stores of all clusters in `to` and its immediate subdirectories.
///
/// A subdirectory that cannot be read is an error in the result if it is named after `cluster`.
/// Others may belong to other users, and are skipped. Without `cluster`, it is skipped only if
/// clusters were found, and all have other names.
///
/// # Errors
/// `to` itself cannot be read.
pub fn stores_in(
    disk: &Arc<dyn Disk>,
    to: &Path,
    cluster: Option<&str>,
) -> io::Result<Vec<io::Result<Store>>> {
    let is_wanted = |name: &str| cluster.is_some() && cluster_of(name) == cluster;
    // A symbolic link is not listed as a directory.
    let below = disk.list(to)?.into_iter().filter(|it| it.is_dir || is_wanted(&it.name));
    let is_ours = |name: &String| id_of(name).is_some() || name.parse::<DeltaId>().is_ok();
    let (mut found, mut unreadable) = (Vec::new(), Vec::new());
    for dir in std::iter::once(to.to_owned()).chain(below.map(|it| it.path)) {
        let store = Store::in_dir(disk.clone(), dir);
        match store.files() {
            Ok(files) => found.extend(files.keys().any(is_ours).then_some(store)),
            Err(error) if store.dir() == to => return Err(error),
            Err(error) => unreadable.push((store.directory_name().to_owned(), error)),
        }
    }
    unreadable.retain(|(name, _)| match (cluster, cluster_of(name)) {
        (None, Some(own)) => found.is_empty() || found.iter().any(|it| it.is_named(own)),
        _ => is_wanted(name),
    });
    let errors = unreadable
        .into_iter()
        .map(|(name, error)| Err(io::Error::new(error.kind(), format!("{name}: {error}"))));
    Ok(found.into_iter().map(Ok).chain(errors).collect())
}

/// A store for each subdirectory of `to`. They are not listed, so they may hold no backups.
pub fn stores_below(disk: &Arc<dyn Disk>, to: &Path) -> io::Result<Vec<Store>> {
    let dirs = disk.list(to)?.into_iter().filter(|item| item.is_dir);
    Ok(dirs.map(|item| Store::in_dir(disk.clone(), item.path)).collect())
}

/// Like [`stores_in`], for an object store. Prefixes are selected by name and are not listed. Also
/// returns a warning about skipped keys.
pub fn stores_at(disk: &Arc<dyn Disk>, to: &Bucket) -> io::Result<(Vec<Store>, Option<String>)> {
    let listing = to.list()?;
    let itself = listing.objects.keys().any(|name| id_of(name).is_some()).then(|| to.clone());
    let below = listing.dirs.iter().filter(|name| cluster_of(name).is_some());
    let all = itself.into_iter().chain(below.map(|name| to.join(name)));
    Ok((all.map(|bucket| Store::in_bucket(disk.clone(), bucket)).collect(), listing.warning()))
}

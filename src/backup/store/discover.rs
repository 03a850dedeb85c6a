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
/// # Errors
/// `to` itself cannot be read.
pub fn stores_in(disk: &Arc<dyn Disk>, to: &Path) -> io::Result<Vec<Store>> {
    let itself = Store::in_dir(disk.clone(), to.to_owned());
    let stores = std::iter::once(itself).chain(stores_below(disk, to)?);
    // Skip unreadable subdirectories, which may belong to other users.
    let is_ours = |name: &String| id_of(name).is_some() || name.parse::<DeltaId>().is_ok();
    Ok(stores.filter(|store| store.files().is_ok_and(|files| files.keys().any(is_ours))).collect())
}

/// A store for each subdirectory of `to`. They are not listed, so they may hold no backups.
pub fn stores_below(disk: &Arc<dyn Disk>, to: &Path) -> io::Result<Vec<Store>> {
    let dirs = disk.list(to)?.into_iter().filter(|item| item.is_dir);
    Ok(dirs.map(|item| Store::in_dir(disk.clone(), item.path)).collect())
}

/// Like [`stores_in`], for a caller that selects the latest cluster of a name. It must not take a
/// predecessor only because the successor's directory is unreadable.
///
/// # Errors
/// Also if a cluster's directory cannot be read, unless only clusters with other names were found.
pub fn all_stores_in(disk: &Arc<dyn Disk>, to: &Path) -> io::Result<Vec<Store>> {
    let found = stores_in(disk, to)?;
    for item in disk.list(to)?.into_iter().filter(|item| item.is_dir) {
        let Some(cluster) = cluster_of(&item.name) else { continue };
        if (found.is_empty() || found.iter().any(|store| store.is_named(cluster)))
            && let Err(error) = Store::in_dir(disk.clone(), item.path).files()
        {
            return Err(io::Error::new(error.kind(), format!("{}: {error}", item.name)));
        }
    }
    Ok(found)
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

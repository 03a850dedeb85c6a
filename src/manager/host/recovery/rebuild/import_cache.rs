//! Chooses the file through which the new members and test members of one host share a single
//! import of the image. `etcd-node restore` locks, fills and verifies it.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use base::limits::rebuild_bytes;
use disk::{Disk, RealDisk};
use lineage::Choice;

use crate::{host::Host, recovery::rebuild::RebuildPaths};

/// Appended to the name of an image.
pub(super) const SUFFIX: &str = ".import";

/// The cache of the recovery in progress. It is next to the seed's image, or on other hosts next to
/// that of their first voter.
pub(super) fn path(host: &Host, choice: &Choice) -> Option<PathBuf> {
    let state = host.control.state();
    let voters = state.recovery.as_ref()?.request.voters.iter();
    let local = voters.filter(|(_, voter)| voter.host == host.name().unwrap_or_default());
    let (_, voter) = local.min_by_key(|(member, _)| **member != choice.seed)?;
    let rebuild = RebuildPaths::of(host, &voter.node, choice).ok()?;
    rebuild.is_allowed(host).ok()?;
    Some(next_to(&rebuild))
}

pub(super) fn next_to(rebuild: &RebuildPaths) -> PathBuf {
    let mut path = rebuild.image.clone().into_os_string();
    path.push(SUFFIX);
    path.into()
}

/// The flag for `etcd-node restore`, unless a new cache could take disk space that the members need.
pub(super) fn flag(host: &Host, choice: &Choice, image_bytes: u64) -> Option<String> {
    flag_for(host, &path(host, choice)?, image_bytes)
}

pub(super) fn flag_for(host: &Host, path: &Path, image_bytes: u64) -> Option<String> {
    // The node's user may own the directory.
    let path = Some(path).filter(|path| !path.is_symlink())?;
    // Every node, the test member and the cache.
    let copies = host.nodes().len() as u64 + 2;
    // A replaced disk lacks the parent directories.
    let free = path.ancestors().find_map(|dir| RealDisk.free_bytes(dir).ok())?;
    (path.exists() || free >= rebuild_bytes(image_bytes.saturating_mul(copies)))
        .then(|| format!("--import-cache={}", path.display()))
}

/// A failure is only logged, because it must not keep the new members from starting.
pub(super) fn remove(path: &Path) {
    if let Err(error) = RealDisk.remove_file(path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!("cannot remove {}, which is no longer needed: {error}", path.display());
    }
}

//! Runs `etcd-node v2-keys`, which reads a member's API v2 keys from its files.

use std::{io, path::Path, time::Duration};

use base::{ClusterId, v2::V2Keys};
use client::MemberStatus;
use disk::Disk;
use spec::{Binary, DataPaths};
use supervise::child;

use crate::{host::Host, storage::data_dir};

/// A read of a running member's files can race with its writes, or precede them.
const TRIES: u32 = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// The cluster that wrote the WAL at `paths`, if that can be read.
pub fn cluster_in(disk: &dyn Disk, paths: &DataPaths) -> Option<ClusterId> {
    data_dir::held(disk, paths).map(|(cluster, _)| cluster)
}

/// Reads the keys of a stopped member, or of a running one up to the commit index in `status`.
/// Blocks.
///
/// # Errors
/// `program` cannot be run, or cannot read the files.
pub fn v2_keys_in(
    program: &Path,
    paths: &DataPaths,
    status: Option<&MemberStatus>,
) -> io::Result<V2Keys> {
    let mut arguments = vec![
        "v2-keys".to_owned(),
        format!("--data-dir={}", paths.data_dir.display()),
        format!("--wal-dir={}", paths.log().display()),
    ];
    arguments.extend(status.map(|it| format!("--commit={}/{}", it.term, it.commit)));
    Ok(serde_json::from_slice(&child::tool(program, &arguments)?)?)
}

/// Like [`v2_keys_in`], with retries for a running member.
///
/// # Errors
/// The error of the last attempt.
pub async fn running_v2_keys(
    program: &Path,
    paths: &DataPaths,
    status: &MemberStatus,
) -> io::Result<V2Keys> {
    let mut tries = 1;
    loop {
        let (program, paths, status) = (program.to_owned(), paths.clone(), status.clone());
        let read = move || v2_keys_in(&program, &paths, Some(&status));
        match tokio::task::spawn_blocking(read).await.map_err(io::Error::other)? {
            Err(error) if tries < TRIES && error.kind() != io::ErrorKind::NotFound => tries += 1,
            result => return result,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Reads the keys of a node that runs on this host.
///
/// # Errors
/// As [`running_v2_keys`].
pub async fn node_v2_keys(host: &Host, node: &str, status: &MemberStatus) -> io::Result<V2Keys> {
    let paths = host.paths_of(node);
    let paths = paths.ok_or_else(|| io::Error::other("its data directory is not recorded"))?;
    running_v2_keys(&Binary::InTree.resolve(&host.settings.manager), &paths, status).await
}

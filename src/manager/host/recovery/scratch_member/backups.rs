//! Test restores of backups: one that reads the keys, and one that runs as the cluster does.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::{Revision, limits::DISK_RESERVE};
use client::{Client, ClientError, ClientOptions};
use spec::Binary;
use supervise::child::Account;
use verdict::KeysHash;

use super::{
    HASH_MAX, Restored, ScratchMember,
    server::{Server, ServerKind},
    stock::StockEtcd,
    time_to_read,
};
use crate::host::Host;

/// The state of the cluster when a backup was taken. Unknown values are not compared.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedState {
    pub revision: Revision,
    pub keys: Option<u64>,
    pub auth_enabled: Option<bool>,
}

/// Why the cluster's own server did not pass a test restore.
#[derive(Debug, thiserror::Error)]
pub enum OwnServerError {
    #[error(transparent)]
    Start(#[from] io::Error),
    #[error("cannot read from the test member: {0}")]
    Read(#[from] ClientError),
    #[error("the cluster required authentication, but the test member serves anonymous clients")]
    Unprotected,
    #[error("the test member has {found} keys, and the cluster had {expected}")]
    OtherKeys { found: u64, expected: u64 },
}

/// Test-restores a backup's snapshot in `dir`, and counts and hashes its keys at `revision`. The
/// member is first compacted to `compacted` if necessary, because the hash depends on that.
///
/// # Errors
/// The snapshot cannot be restored, or the member does not serve.
pub async fn try_backup(
    host: &Arc<Host>,
    snapshot: PathBuf,
    dir: PathBuf,
    revision: Revision,
    compacted: i64,
) -> io::Result<Restored> {
    if let Some(machine) = host.machine.get() {
        return machine.try_backup(&snapshot, revision.get(), compacted).await;
    }
    // The socket carries no certificate, and the backup may have other passwords. Only the agent's
    // user can reach it.
    let member = ScratchMember {
        disables_auth: true,
        reserve: DISK_RESERVE,
        ..ScratchMember::new(host, dir, "backup")
    };
    let read = move || read_keys(&member, &snapshot, revision, compacted);
    tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
}

/// Like [`try_backup`], on a machine without an agent. `program` is `etcd-node`, and `dir` must be
/// private. Blocks, and must not be called from an async task.
pub fn try_snapshot(
    program: &Path,
    snapshot: &Path,
    dir: &Path,
    revision: Revision,
) -> io::Result<Restored> {
    let (binary, kind) = (program.to_owned(), ServerKind::EtcdNode(None));
    let member = ScratchMember {
        program: program.to_owned(),
        server: Some(Server { binary, kind, account: None, has_private_parent: false }),
        discards_v2_keys: false,
        disables_auth: true,
        restore_flags: Vec::new(),
        reserve: DISK_RESERVE,
        cancellation: Default::default(),
        data_dir: dir.join("test-member"),
        socket: PathBuf::new(),
        log: dir.join(SNAPSHOT_LOG),
    };
    read_keys(&member, snapshot, revision, i64::MIN)
}

/// The log that a failed [`try_snapshot`] leaves in its directory.
pub const SNAPSHOT_LOG: &str = "test-member.log";

/// Serves a snapshot in `dir` with the binary and the user of this host's node, and with the
/// snapshot's access control. Call it after [`try_backup`] has passed.
pub async fn try_own_server(
    host: &Arc<Host>,
    snapshot: PathBuf,
    dir: PathBuf,
    expected: ExpectedState,
) -> Result<(), OwnServerError> {
    if host.machine.get().is_some() {
        return Ok(());
    }
    let server = own_server(host).await?;
    let member = ScratchMember::new(host, dir, "backup-server");
    let repeats_first_test = server.binary == member.program
        && server.kind == ServerKind::EtcdNode(None)
        && server.account.as_ref().is_none_or(Account::is_own)
        && expected.auth_enabled == Some(false);
    if repeats_first_test {
        return Ok(());
    }
    let member = ScratchMember { server: Some(server), reserve: DISK_RESERVE, ..member };
    let read = tokio::task::spawn_blocking(move || {
        let options = client_options(&snapshot)?;
        let count = async |socket: &Path| {
            Client::on_socket(socket.to_owned(), options).await?.count_keys(expected.revision).await
        };
        member.with_data_dir(&snapshot, || member.start_and_ask(&snapshot, count))
    });
    check_anonymous_read(read.await.map_err(io::Error::other)??, expected)
}

async fn own_server(host: &Host) -> io::Result<Server> {
    let spec = host.spec().map_err(io::Error::other)?;
    let spec = spec.ok_or_else(|| io::Error::other("no spec is applied"))?;
    let node = host.nodes().keys().find_map(|name| spec.node(name)).or_else(|| spec.nodes.first());
    let node = node.ok_or_else(|| io::Error::other("the spec has no node"))?;
    // This also checks that the host allows any binary other than the in-tree one.
    if let Some(stock) = StockEtcd::of(host, &node.name).await? {
        return Ok(Server { has_private_parent: true, ..stock.into_server() });
    }
    if node.binary == Binary::InTree
        && let Some((allow, _)) = host.desired.rules()
    {
        allow.permits(&spec, node).map_err(io::Error::other)?;
    }
    Ok(Server {
        binary: node.binary.resolve(&host.settings.manager),
        kind: ServerKind::EtcdNode(spec.etcd_version),
        account: spec.user.as_deref().map(Account::find).transpose()?,
        has_private_parent: true,
    })
}

/// A member must refuse the read exactly if the cluster would have.
fn check_anonymous_read(
    keys: Result<u64, ClientError>,
    expected: ExpectedState,
) -> Result<(), OwnServerError> {
    match (keys, expected.auth_enabled, expected.keys) {
        (Ok(_), Some(true), _) => Err(OwnServerError::Unprotected),
        (Ok(found), _, Some(expected)) if found != expected => {
            Err(OwnServerError::OtherKeys { found, expected })
        }
        (Ok(_), ..) | (Err(ClientError::NoUser), Some(true) | None, _) => Ok(()),
        (Err(error), ..) => Err(error.into()),
    }
}

fn read_keys(
    member: &ScratchMember,
    snapshot: &Path,
    revision: Revision,
    compacted: i64,
) -> io::Result<Restored> {
    let options = client_options(snapshot)?;
    let read = async |socket: &Path| -> Result<(u64, KeysHash), ClientError> {
        let client = Client::on_socket(socket.to_owned(), options).await?;
        let keys = client.count_keys(revision).await?;
        let hash = client.hash_at(revision.get()).await?;
        if hash.compact_revision >= compacted {
            return Ok((keys, hash));
        }
        client.compact(Revision::from(compacted), false).await?;
        Ok((keys, client.hash_at(revision.get()).await?))
    };
    let (store, v2, keys) = member.carry_out(snapshot, read)?;
    Ok(Restored { store, keys, v2 })
}

fn client_options(snapshot: &Path) -> io::Result<ClientOptions> {
    let request_timeout = HASH_MAX + time_to_read(snapshot)?;
    Ok(ClientOptions { request_timeout, ..ClientOptions::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_must_treat_an_anonymous_client_as_the_cluster_did() {
        let check = |keys, auth_enabled| {
            let revision = Revision::from(9);
            check_anonymous_read(keys, ExpectedState { revision, keys: Some(5), auth_enabled })
        };
        assert!(check(Ok(5), Some(false)).is_ok());
        assert!(check(Err(ClientError::NoUser), Some(true)).is_ok());
        assert!(matches!(check(Ok(5), Some(true)), Err(OwnServerError::Unprotected)));
        assert!(matches!(check(Ok(0), None), Err(OwnServerError::OtherKeys { .. })));
        assert!(check(Err(ClientError::NoUser), Some(false)).is_err());
        assert!(check(Err(ClientError::NoEndpoints), Some(true)).is_err());
    }
}

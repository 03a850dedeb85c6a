//! Runs a temporary member in a directory of its own, with a given binary and user.

use std::{
    io,
    path::{Path, PathBuf},
    process::Child,
};

use base::versions::{NodeVersion, Release};
use supervise::{
    child::{self, Account},
    dirs::give,
};

/// The temporary member's client socket. Older versions accept only a name of the form HOST:PORT,
/// which they create in the working directory.
pub(super) const SOCKET: &str = "localhost:1";
/// The temporary member's working directory, relative to its scratch directory.
pub(super) const HOME: &str = "member";
/// The temporary member's data directory, relative to its working directory.
pub(super) const DATA_DIR: &str = "data";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerKind {
    Stock(Release),
    /// With the spec's `etcd-version`.
    EtcdNode(Option<NodeVersion>),
}

#[derive(Debug, Clone)]
pub(super) struct Server {
    pub(super) binary: PathBuf,
    pub(super) kind: ServerKind,
    pub(super) account: Option<Account>,
    /// Whether the user may be unable to enter the parents of the scratch directory.
    pub(super) has_private_parent: bool,
}

impl Server {
    /// The flag that makes `etcd-node restore` write this server's format.
    pub(super) fn restore_flag(&self) -> Option<String> {
        match self.kind {
            ServerKind::Stock(version) => Some(format!("--for-etcd={version}")),
            ServerKind::EtcdNode(version) => version.map(|it| format!("--etcd-version={it}")),
        }
    }

    /// Starts the member. `common` are the flags that all temporary members share.
    ///
    /// The user gets all of `scratch`, because etcd 3.5 and later open their data by its absolute path.
    pub(super) fn spawn(&self, scratch: &Path, common: &[String], log: &Path) -> io::Result<Child> {
        let account = self.account.clone().filter(|account| !account.is_own());
        if let Some(account) = &account
            && !give(scratch, account)?
        {
            let text = format!("cannot change the owner of {}", scratch.display());
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        // An absolute path that does not lead through the parents.
        let home = if self.has_private_parent { "/proc/self/cwd/" } else { "" };
        let mut flags = common.to_vec();
        flags.extend([
            format!("--data-dir={home}{DATA_DIR}"),
            format!("--listen-client-urls=unix://{SOCKET}"),
            // A member that does not recognise the directory must fail, not start an empty cluster.
            "--initial-cluster-state=existing".to_owned(),
            "--heartbeat-interval=20".to_owned(),
            "--election-timeout=200".to_owned(),
        ]);
        if let ServerKind::Stock(_) = self.kind {
            flags.push("--listen-peer-urls=unix://localhost:2".to_owned());
        } else {
            flags.push(super::NO_PEER_PORT.to_owned());
            flags.push("--unsafe-no-fsync".to_owned());
            flags.extend(self.restore_flag());
        }
        child::spawn_tool_in(&scratch.join(HOME), account, &self.binary, &flags, log)
    }
}

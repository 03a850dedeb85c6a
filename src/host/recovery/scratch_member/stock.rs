//! The stock etcd that a node's spec names: the format of its data directory, and how to run it as
//! a temporary member.

use std::{
    io,
    path::{Path, PathBuf},
    process::Child,
};

use base::versions::Release;
use plan::Fact;
use spec::Binary;
use supervise::{
    child::{self, Account},
    dirs::give,
};

use crate::host::Host;

/// The temporary member's client socket. Older versions accept only a name of the form HOST:PORT,
/// which they create in the working directory.
pub(super) const SOCKET: &str = "localhost:1";
/// The temporary member's working directory, relative to its scratch directory.
pub(super) const HOME: &str = "member";
/// The temporary member's data directory, relative to its working directory.
pub(super) const DATA_DIR: &str = "data";

/// A stock etcd binary that this host may run.
#[derive(Debug, Clone)]
pub(crate) struct StockEtcd {
    pub(super) binary: PathBuf,
    version: Release,
    account: Option<Account>,
}

impl StockEtcd {
    /// The binary that will run the node, or `None` if that is `etcd-node`.
    ///
    /// # Errors
    /// The binary may not or cannot be run, or its data format is unknown.
    pub(crate) async fn of(host: &Host, name: &str) -> io::Result<Option<Self>> {
        let Some(spec) = host.spec().map_err(io::Error::other)? else { return Ok(None) };
        // A voter that has left the spec is removed after the recovery.
        let node = spec.node(name).or_else(|| spec.nodes.first());
        let Some(node) = node.filter(|node| node.binary != Binary::InTree) else { return Ok(None) };
        if let Some((allow, _)) = host.desired.rules() {
            allow.permits(&spec, node).map_err(io::Error::other)?;
        }
        let (binary, user) = (node.binary.resolve(&host.settings.manager), spec.user.as_deref());
        let reported = match host.programs.version(user, &binary).await {
            Fact::Known(version) => version,
            Fact::Unknown(reason) => return Err(io::Error::other(reason)),
        };
        if host.programs.is_ours(user, &binary).await == Some(true) {
            return Ok(None);
        }
        let [oldest, .., newest] = Release::KNOWN;
        let version = Release::parse(&reported).filter(|it| Release::KNOWN.contains(it));
        let version = version.ok_or_else(|| {
            io::Error::other(format!(
                "{} is etcd {reported}, and this build writes data directories only for {oldest} to {newest}. Upgrade etcd-manager, or change `binary`",
                binary.display()
            ))
        })?;
        Ok(Some(Self { binary, version, account: user.map(Account::find).transpose()? }))
    }

    /// The flag that makes `etcd-node restore` write this version's format.
    pub(crate) fn restore_flag(&self) -> String {
        format!("--for-etcd={}", self.version)
    }

    /// Starts a temporary member as the node's user. `common` are the flags that it shares with
    /// `etcd-node`.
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
        let own = [
            format!("--data-dir={DATA_DIR}"),
            format!("--listen-client-urls=unix://{SOCKET}"),
            "--listen-peer-urls=unix://localhost:2".to_owned(),
            // A member that does not recognise the directory must fail, not start an empty cluster.
            "--initial-cluster-state=existing".to_owned(),
            "--heartbeat-interval=20".to_owned(),
            "--election-timeout=200".to_owned(),
        ];
        child::spawn_tool_in(
            &scratch.join(HOME),
            account,
            &self.binary,
            &[common, &own].concat(),
            log,
        )
    }
}

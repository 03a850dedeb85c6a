//! The stock etcd that a node's spec names, and the format of its data directory.

use std::{io, path::PathBuf};

use base::versions::Release;
use plan::Fact;
use spec::Binary;
use supervise::child::Account;

use super::server::{Server, ServerKind};
use crate::host::Host;

/// A stock etcd binary that this host may run.
#[derive(Debug, Clone)]
pub(crate) struct StockEtcd {
    binary: PathBuf,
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

    pub(super) fn into_server(self) -> Server {
        let Self { binary, version, account } = self;
        Server { binary, kind: ServerKind::Stock(version), account, has_private_parent: false }
    }
}

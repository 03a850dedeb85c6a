//! Detects another etcd installation that can harm the nodes of this host: through its service at
//! the next boot, or through its package's removal scripts.

use std::path::Path;

use crate::boot::unit;

/// The directory that a purge of Debian's package deletes.
const PURGED_DIR: &str = "/var/lib/etcd";

/// A risk to the nodes, and the operator's next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hazard {
    pub text: String,
    pub remedy: &'static str,
}

impl std::fmt::Display for Hazard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; {}", self.text, self.remedy)
    }
}

/// Whether a URL or address has a port that an unconfigured etcd listens on.
#[must_use]
pub fn has_default_port(address: &str) -> bool {
    address.ends_with(":2379") || address.ends_with(":2380")
}

/// Reports if systemd starts another installation's `etcd.service` at boot. Blocks.
#[must_use]
pub fn enabled_service() -> Option<Hazard> {
    let file = unit::enabled_foreign_etcd()?;
    Some(Hazard {
        text: format!(
            "{} starts another etcd at boot, which can take a node's ports",
            file.display()
        ),
        remedy: "run `systemctl disable --now etcd` if that etcd is not needed, or manage it with \
                 `etcd-manager adopt`",
    })
}

/// Reports if purging Debian's package would delete a node's data or its user.
#[must_use]
pub fn package(data_dir: &Path, wal_dir: Option<&Path>, user: Option<&str>) -> Option<Hazard> {
    let name = ["etcd-server", "etcd"].into_iter().find(|name| {
        let script = disk::read_small_text(format!("/var/lib/dpkg/info/{name}.postrm"));
        script.is_ok_and(|text| text.contains(PURGED_DIR))
    })?;
    let purged =
        [Some(data_dir), wal_dir].into_iter().flatten().find(|it| it.starts_with(PURGED_DIR));
    let loss = match (purged, user) {
        (Some(dir), _) => format!("the data in {}", dir.display()),
        (None, Some("etcd")) => "the node's user, etcd".to_owned(),
        (None, _) => return None,
    };
    Some(Hazard {
        text: format!("`apt purge {name}` would delete {loss}"),
        remedy: "remove that package only as docs/start/distribution-package.md describes",
    })
}

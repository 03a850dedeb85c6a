//! `[recovery] max-loss = "any"`, and the warning that automatic recovery of stock etcd needs it.

use crate::{
    cluster::{Binary, ClusterSpec, RecoveryMode},
    diagnostic::{Code, Report},
    raw::Section,
};

/// The limit if `[recovery]` has `max-loss = "any"`. It is above every number that the key takes.
pub(crate) fn unlimited_loss(section: &Section) -> Option<u64> {
    section.text("max-loss").map(|_| u64::MAX)
}

impl ClusterSpec {
    /// The reason why `mode = "auto"` will not recover this cluster, if so (R18). A binary counts as
    /// stock etcd unless it is named `etcd-node`.
    #[must_use]
    pub fn auto_recovery_obstacle(&self) -> Option<&'static str> {
        let is_stock = |binary: &Binary| match binary {
            Binary::InTree => false,
            Binary::Path(path) => !path.ends_with("etcd-node"),
        };
        let is_limited =
            self.recovery.mode == RecoveryMode::Auto && self.recovery.loss_max < u64::MAX;
        (is_limited && self.nodes.iter().any(|node| is_stock(&node.binary))).then_some(
            "`[recovery] mode = \"auto\"` will not recover from a loss of quorum: stock etcd cannot bound the possible data loss, and `max-loss` is not \"any\"",
        )
    }
}

/// Only warns, because earlier releases accepted such a spec.
pub(crate) fn check(spec: &ClusterSpec, section: &Section, report: &mut Report<'_>) {
    if let Some((reason, span)) = spec.auto_recovery_obstacle().zip(section.given("mode")) {
        let remedy = "set `max-loss = \"any\"` to accept an unknown loss, or set `mode = \"ask\"`";
        report.warning(Code::KeysConflict, span, reason, remedy);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn automatic_recovery_of_stock_etcd_needs_consent_to_any_loss_r18() {
        let load = |binary: &str, limit: &str| {
            let text = format!(
                "[cluster]\nname = \"c\"\n[defaults]\nbinary = \"{binary}\"\n[recovery]\nmode = \"auto\"\n\
                 max-loss = {limit}\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n"
            );
            let loaded = crate::parse(Path::new("/etc/cluster.toml"), &text).ok()?;
            Some(loaded.warnings.len())
        };
        assert_eq!(load("/usr/bin/etcd", "10000"), Some(1));
        assert_eq!(load("/usr/bin/etcd-node", "10000"), Some(0));
        assert_eq!(load("/usr/bin/etcd", "\"any\""), Some(0));
        assert_eq!(load("/usr/bin/etcd", "\"all\""), None);
    }
}

//! `[tls] restrict-peers`: admits only the hosts' certificates to the peer port.
//!
//! Managed TLS trusts one CA on both ports. Every host's certificate is valid for `localhost`, and
//! no user's or application's is, so one constant flag separates them. Adding a member therefore
//! restarts no other.

use super::{MANAGER_TRUSTS, Tls};
use crate::{
    cluster::NodeSpec,
    diagnostic::{Code, Report},
    raw::Section,
};

/// The key in `[tls]`.
pub const RESTRICT_PEERS: &str = "restrict-peers";
/// The name that marks a host's certificate.
pub const HOST_MARKER: &str = "localhost";
/// The flag that the key sets.
pub(crate) const FLAG: &str = "peer-cert-allowed-hostname";
/// The flags that restrict peers. etcd accepts only one of them.
const ALLOW_LISTS: [&str; 2] = [FLAG, "peer-cert-allowed-cn"];

/// Reads the key. `None` if it is not set.
pub(super) fn read(section: &Section, is_managed: bool, report: &mut Report<'_>) -> Option<bool> {
    let on = section.switch(RESTRICT_PEERS)?;
    if *on.value && !is_managed {
        let reason = format!("`{RESTRICT_PEERS}` requires mode \"managed\"");
        let remedy = "remove it. With your own certificates, set the flag `peer-cert-allowed-cn`";
        report.error(Code::KeysConflict, &on.span, reason, remedy);
    }
    Some(*on.value)
}

/// Reports a node's own allow-lists if the key replaces them.
pub(crate) fn check_allow_lists(tls: &Tls, sections: [&Section; 2], report: &mut Report<'_>) {
    if tls.restricts_peers != Some(true) {
        return;
    }
    for flags in sections.into_iter().filter_map(|section| section.pairs("flags")) {
        for (name, value) in flags.value {
            if ALLOW_LISTS.contains(&name.value.as_str()) && !value.value.is_empty() {
                let reason = format!("`{}` conflicts with [tls] {RESTRICT_PEERS}", name.value);
                let remedy = format!("remove the flag, or set `{RESTRICT_PEERS} = false`");
                report.error(Code::NoTls, &name.span, reason, remedy);
            }
        }
    }
}

impl Tls {
    /// Whether a peer port admits users and applications although the spec does not ask for that.
    pub(crate) fn leaves_peer_port_open(&self, nodes: &[&NodeSpec]) -> bool {
        let is_open = nodes.iter().any(|node| node.admits_clients_as_peers());
        self.managed.is_some() && self.restricts_peers.is_none() && is_open
    }
}

impl NodeSpec {
    /// Whether the peer port trusts the clients' CA, and has no allow-list.
    #[must_use]
    pub fn admits_clients_as_peers(&self) -> bool {
        let clients = self.flags.get("trusted-ca-file");
        let clients = clients.or_else(|| self.environment.get(MANAGER_TRUSTS));
        clients.is_some_and(|ca| self.flags.get("peer-trusted-ca-file") == Some(ca))
            && !ALLOW_LISTS.iter().any(|flag| self.has_flag(flag))
    }
}

#[cfg(test)]
mod tests {
    use base::versions::Program;

    use super::*;
    use crate::{ClusterSpec, SpecErrors, load::parse};

    fn spec(tls: &str, flags: &str) -> Result<ClusterSpec, SpecErrors> {
        let text = format!(
            "[cluster]\nname = 'c'\n[tls]\n{tls}\n[[node]]\nname = 'n1'\nhost = '127.0.0.1'\n\
             binary = '/etcd'\nflags = {{ {flags} }}\n"
        );
        parse("/c.toml".as_ref(), &text).map(|loaded| loaded.spec)
    }

    #[test]
    fn the_peer_port_is_open_only_if_nothing_decides_about_it() {
        for (tls, flags, marker, is_open) in [
            ("mode = 'managed'", "", None, true),
            ("mode = 'managed'", "peer-cert-allowed-cn = 'a'", None, false),
            ("mode = 'managed'\nrestrict-peers = false", "", None, false),
            ("mode = 'managed'\nrestrict-peers = true", "", Some(HOST_MARKER), false),
            ("mode = 'off'", "", None, false),
        ] {
            let spec = spec(tls, flags).unwrap();
            let flag = spec.nodes[0].flags.get(FLAG).map(String::as_str);
            let found = (flag, spec.has_open_peer_port);
            assert_eq!(found, (marker, is_open), "{tls} {flags}");
        }
    }

    #[test]
    fn the_key_conflicts_with_other_modes_and_with_allow_lists() {
        for (tls, flags, reason) in [
            ("restrict-peers = true", "", "requires mode"),
            ("mode = 'managed'\nrestrict-peers = true", "peer-cert-allowed-cn = 'a'", "conflicts"),
        ] {
            let error = spec(tls, flags).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn a_binary_that_would_ignore_the_key_is_an_error() {
        let spec = spec("mode = 'managed'\nrestrict-peers = true", "").unwrap();
        for (version, errors) in [("3.3.15", 1), ("3.4.23", 0), ("3.7.5", 0)] {
            let ignored = spec.nodes[0].ignored_settings(Program::parse(version, false).unwrap());
            assert_eq!(ignored.iter().filter(|it| it.is_error).count(), errors, "{version}");
        }
    }
}

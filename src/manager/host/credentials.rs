//! Describes the credentials that a spec names on this host, without revealing them.

use std::path::Path;

use plan::HostCredentials;
use sha2::{Digest, Sha256};
use spec::{Allow, ClusterSpec, NodeSpec, tls::MANAGER_SHOWS};

use crate::committed_spec::read_password;

/// `rules` are this host's limits and its name, or `None` for an embedded agent.
#[must_use]
pub fn credentials(spec: &ClusterSpec, rules: Option<(&Allow, &str)>) -> HostCredentials {
    let passwords = spec.password_files().into_iter().map(|(user, file)| {
        let hash = read_password(file, rules)
            .map(|it| Sha256::digest(format!("{} {user} {it}", spec.token)));
        (user.to_owned(), hash.map(|it| u32::from_be_bytes([0, it[0], it[1], it[2]])))
    });
    let here = spec.nodes.iter().filter(|node| {
        spec.pki.is_none()
            && rules
                .is_none_or(|(allow, host)| node.host == host && allow.permits(spec, node).is_ok())
    });
    let certificate_users = here.filter_map(certificate_user).filter(|it| !it.is_empty()).collect();
    HostCredentials { passwords: passwords.collect(), certificate_users }
}

/// The user in the certificate that the manager presents to this node.
#[must_use]
pub fn certificate_user(node: &NodeSpec) -> Option<String> {
    let flags = ["client-cert-file", "cert-file"].map(|flag| node.flags.get(flag));
    let files = [node.environment.get(MANAGER_SHOWS[0])].into_iter().chain(flags);
    let file = files.flatten().find(|file| !file.is_empty())?;
    Some(tls::authority::inspect(Path::new(file)).ok()?.into_iter().next()?.common_name)
}

//! Locates the directories of certificates that an agent maintains.

use std::path::{Path, PathBuf};

use spec::{
    ClusterSpec,
    agent_file::AgentFile,
    tls::{BUNDLE_FILE, HOSTS_DIR, bare},
};

use crate::cluster::AgentContext;

/// The host's directory, if `agent.toml` uses the layout of `etcd-manager pki`.
pub(crate) fn of_file(file: &AgentFile) -> Option<&Path> {
    let tls = file.tls.as_ref()?;
    let dir = tls.certificate.parent()?;
    (tls.certificate == dir.join("agent.pem") && tls.trusted == dir.join(BUNDLE_FILE))
        .then_some(dir)
}

/// The directory from `agent.toml`, or for an embedded agent those of all hosts in the spec.
pub(crate) fn all(cluster: &AgentContext, spec: Option<&ClusterSpec>) -> Vec<PathBuf> {
    if let Some(group) = &cluster.group {
        return of_file(&group.file).map(Path::to_owned).into_iter().collect();
    }
    let Some((spec, pki)) = spec.and_then(|spec| Some((spec, spec.pki.as_ref()?))) else {
        return Vec::new();
    };
    let mut all: Vec<_> =
        spec.nodes.iter().map(|node| pki.join(HOSTS_DIR).join(bare(&node.host))).collect();
    all.sort();
    all.dedup();
    all
}

/// The CA bundle of this host, as PEM. Empty without TLS, or if it cannot be read.
pub(crate) fn bundle(cluster: &AgentContext, spec: &ClusterSpec) -> String {
    let file = match &cluster.group {
        Some(group) => group.file.tls.as_ref().map(|tls| tls.trusted.clone()),
        None => all(cluster, Some(spec)).first().map(|dir| dir.join(BUNDLE_FILE)),
    };
    let content = file.and_then(|file| disk::read(&*cluster.host.settings.disk, &file).ok());
    String::from_utf8_lossy(&content.unwrap_or_default()).into_owned()
}

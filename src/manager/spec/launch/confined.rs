//! Keeps a new or restored cluster off the network until its authentication is enabled. etcd cannot start with
//! authentication, so the members first serve clients only on loopback.

use super::Launch;
use crate::{
    address::{Host, host_and_port},
    cluster::ClusterSpec,
};

const LISTEN: &str = "ETCD_LISTEN_CLIENT_URLS";

/// The loopback part of a node's client listeners. `None` if it needs no confinement, or if the agent could
/// not reach it there: another CA's certificate need not cover loopback.
fn loopback_listeners(spec: &ClusterSpec, node: &str) -> Option<String> {
    let urls = &spec.node(node).filter(|_| spec.accounts.enabled == Some(true))?.listen_client_urls;
    let local = urls.iter().filter_map(|url| {
        let url =
            url.replacen("//0.0.0.0:", "//127.0.0.1:", 1).replacen("//[::]:", "//127.0.0.1:", 1);
        let is_usable = spec.pki.is_some() || url.starts_with("http://");
        (is_usable && Host::parse(host_and_port(&url)?.0)?.is_loopback()).then_some(url)
    });
    let local = Vec::from_iter(local);
    (!local.is_empty() && local != *urls).then(|| local.join(","))
}

impl Launch {
    /// Limits the client listeners to loopback, if the spec enables authentication.
    pub fn confine(&mut self, spec: &ClusterSpec, node: &str) {
        if let Some(listeners) = loopback_listeners(spec, node) {
            self.environment.insert(LISTEN.to_owned(), listeners);
            self.environment.remove("ETCD_LISTEN_CLIENT_HTTP_URLS");
        }
    }

    /// Whether [`Self::confine`] has limited this launch.
    #[must_use]
    pub fn is_confined(&self, spec: &ClusterSpec, node: &str) -> bool {
        loopback_listeners(spec, node).is_some_and(|it| self.environment.get(LISTEN) == Some(&it))
    }
}

//! Who forms a new cluster where `--initial-cluster` does not say it: a discovery service (`--discovery`) or SRV records
//! (`--discovery-srv`). Asked by a member without a log only. Facts: etcd 3.5.1, v2discovery and srv.

mod ask;
mod service;
mod srv;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use base::{MemberId, flags};

use crate::config::{InitialCluster, Source};

/// Peer URLs by member name.
type Members = BTreeMap<String, Vec<String>>;

/// Why the members are not known. Nothing was touched.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The service has no place for this member, or cannot be used. In etcd's words.
    #[error("failed to join discovery cluster ({0})")]
    Service(#[from] service::ServiceError),
    /// The domain's records do not name members, or not this one.
    #[error(transparent)]
    Srv(#[from] srv::SrvError),
}

/// The initial cluster with the members that the source tells; `member` is this one's id, by which it registers itself
/// unless it `has_registered` before.
///
/// # Errors
/// See [`DiscoveryError`]. A service that does not answer is asked again for ever, as etcd does.
pub(crate) async fn resolve(
    cluster: &InitialCluster,
    name: &str,
    peer_urls: &[String],
    member: MemberId,
    has_registered: bool,
) -> Result<InitialCluster, DiscoveryError> {
    let members = match &cluster.source {
        Source::Named => cluster.members.clone(),
        Source::Service { url, proxy } => {
            let own = (!has_registered).then(|| cluster.to_string());
            service::Service::new(url, proxy, member)?.join(own.as_deref()).await?
        }
        Source::Srv { domain, service } => srv::members(domain, service, name, peer_urls).await?,
    };
    Ok(InitialCluster { members, ..cluster.clone() })
}

/// `name=url` pairs, as `--initial-cluster` has them.
fn parse(text: &str) -> Option<Members> {
    let mut members = Members::new();
    for (name, url) in flags::parse_members(text).ok()? {
        members.entry(name.to_owned()).or_default().push(url.to_owned());
    }
    for urls in members.values_mut() {
        urls.sort_unstable();
    }
    Some(members)
}

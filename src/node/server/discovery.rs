//! Finds the members of a new cluster through a discovery service (`--discovery` for API v2,
//! `--discovery-endpoints` for v3) or SRV records (`--discovery-srv`). Only a member without a log
//! uses it.

mod ask;
mod registry;
mod service;
mod srv;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use base::{MemberId, flags};

use crate::config::{InitialCluster, MemberSource};

/// Peer URLs by member name.
type Members = BTreeMap<String, Vec<String>>;

/// Why discovery failed. The data directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The service is full or unusable. The text is etcd's.
    #[error("failed to join discovery cluster ({0})")]
    Service(#[from] service::ServiceError),
    /// The SRV records list no members, or do not list this one.
    #[error(transparent)]
    Srv(#[from] srv::SrvError),
}

/// Returns the initial cluster with the members from its source. With a discovery service, this
/// member registers under the ID `member`, unless it `has_registered` already.
///
/// # Errors
/// See [`DiscoveryError`]. An unreachable service is retried indefinitely, as in etcd.
pub(crate) async fn resolve(
    cluster: &InitialCluster,
    name: &str,
    peer_urls: &[String],
    member: MemberId,
    has_registered: bool,
) -> Result<InitialCluster, DiscoveryError> {
    let members = match &cluster.source {
        MemberSource::Named => cluster.members.clone(),
        MemberSource::Service { url, proxy } => {
            let own = (!has_registered).then(|| cluster.to_string());
            service::Service::new(url, proxy, member)?.join(own.as_deref()).await?
        }
        MemberSource::Registry(settings) => {
            Box::pin(registry::join(settings, member, &cluster.to_string())).await?
        }
        MemberSource::Srv { domain, service } => {
            srv::members(domain, service, name, peer_urls).await?
        }
    };
    Ok(InitialCluster { members, ..cluster.clone() })
}

/// Parses `name=url` pairs in the syntax of `--initial-cluster`.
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

//! The HTTP headers of etcd's peer protocol.

use base::MemberId;
use http::{HeaderMap, HeaderName};

/// The oldest supported cluster version. It is sent and checked as in etcd.
pub(crate) const MIN_CLUSTER_VERSION: semver::Version = semver::Version::new(3, 0, 0);

pub(crate) const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub(crate) const MIN_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
pub(crate) const SERVER_FROM: HeaderName = HeaderName::from_static("x-server-from");
pub(crate) const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub(crate) const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");
pub(crate) const RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");

/// Returns the value of a header, or an empty string if it is missing or not ASCII.
pub(crate) fn text_of<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

pub(crate) fn sender_of(headers: &HeaderMap) -> MemberId {
    text_of(headers, &SERVER_FROM).parse().unwrap_or_default()
}

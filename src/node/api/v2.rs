//! etcd's API v2. Only the members endpoints are served.

pub(super) mod members;

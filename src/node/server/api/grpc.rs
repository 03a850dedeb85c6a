//! etcd's gRPC services, one per file, and the checks and metrics that apply to all of them.

mod auth;
mod closed;
mod cluster;
mod election;
mod guard;
mod health;
mod keys_only;
mod kv;
mod lease;
mod lock;
mod loopback;
mod maintenance;
mod measure;
mod range_stream;
mod services;
mod status;
mod watch;

pub(super) use self::services::Services;

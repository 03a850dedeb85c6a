//! Settings of the client port: the gateway, HTTP access control, keepalives, tracing and the
//! memory limit.

use std::collections::BTreeSet;

use base::flags::{self, Given};
use port::KeepAlive;

use super::{Refusal, traces};
use crate::traces::TracesConfig;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientPort {
    /// `--enable-grpc-gateway`.
    pub gateway: bool,
    pub access: Access,
    pub keep_alive: KeepAlive,
    /// `--experimental-enable-distributed-tracing`.
    pub traces: Option<TracesConfig>,
    /// [`flags::CLIENT_MEMORY`]. By default, a share of the machine's memory.
    pub memory_bytes: Option<usize>,
}

/// Allow lists for plain HTTP. An empty list, or one with `*`, allows everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// `--cors`: the origins that may read responses.
    pub origins: BTreeSet<String>,
    /// `--host-whitelist`: the host names that are accepted without TLS.
    pub hosts: BTreeSet<String>,
}

impl ClientPort {
    pub(super) fn build(given: &Given) -> Result<Self, Refusal> {
        let access = Access {
            origins: origins(given)?,
            hosts: given.list("host-whitelist").into_iter().collect(),
        };
        let streams = given.unsigned("max-concurrent-streams");
        let keep_alive = KeepAlive {
            ping_interval_min: given.duration("grpc-keepalive-min-time"),
            interval: given.duration("grpc-keepalive-interval"),
            timeout: given.duration("grpc-keepalive-timeout"),
            streams_max: u32::try_from(streams).unwrap_or(u32::MAX),
        };
        let gateway = given.switch("enable-grpc-gateway");
        Ok(Self { gateway, access, keep_alive, traces: traces::build(given)?, memory_bytes: None })
    }
}

/// [`flags::CLIENT_MEMORY`] in bytes, if it is set.
pub(super) fn memory_bytes(environment: &[(String, String)]) -> Result<Option<usize>, Refusal> {
    let Some((name, value)) = environment.iter().find(|(name, _)| name == flags::CLIENT_MEMORY)
    else {
        return Ok(None);
    };
    let invalid =
        |remedy| Refusal::invalid(format!("invalid value {value:?} for {name}: {remedy}"));
    flags::parse_client_memory(value).map(Some).map_err(invalid)
}

/// Origins are URLs with a port, or `*`.
fn origins(given: &Given) -> Result<BTreeSet<String>, Refusal> {
    let text = given.text("cors");
    for origin in text.split(',').map(str::trim).filter(|_| text != "*") {
        flags::parse_url(origin).map_err(|error| {
            Refusal::usage(format!("invalid value {text:?} for flag -cors: {error}"))
        })?;
    }
    Ok(given.list("cors").into_iter().collect())
}

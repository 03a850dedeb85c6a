//! Checks the plaintext side of a client port during a TLS transition. Old releases of etcd have a
//! race at startup, after which they reject every plaintext gRPC client until they are restarted.

use std::time::Duration;

use base::versions::{Release, Version};
use nix::sys::signal::Signal;
use plan::Fact;
use supervise::RunRecord;
use tokio::time::{Instant, timeout};

use super::{OPTIONS, Probe};
use crate::member_client::{client_url, connect};

/// The oldest release that is known not to have the race.
const FIXED: Version = Version { release: Release::V3_5, patch: 16 };
/// A rejection is immediate. A slower failure proves nothing.
const REJECTION_MAX: Duration = Duration::from_millis(900);
/// How long a node may reject every plaintext connection before it is restarted.
const GRACE: Duration = Duration::from_secs(3);
const PROBLEM: &str = "its client port serves TLS, but not plaintext";

/// The result for one run of a node.
#[derive(Debug, Default)]
pub(super) enum SharedPort {
    #[default]
    Unchecked,
    Works,
    RejectsSince(Instant),
    Restarting,
}

impl SharedPort {
    /// Keeps a node from counting as ready until it has answered in plaintext too, so that a rolling
    /// restart waits for it (R5).
    pub(super) async fn check(&mut self, probe: &mut Probe, run: &RunRecord) {
        if matches!(self, Self::Works) || !probe.was_ready || !run.launch.is_in_tls_transition() {
            return;
        }
        let version = probe.status.known().and_then(|status| Version::parse(&status.version));
        let answers = if version >= Some(FIXED) {
            Ok(true)
        } else {
            timeout(REJECTION_MAX, answers(run)).await
        };
        match (answers, &*self) {
            (_, Self::Restarting) => {}
            (Ok(true), _) => return *self = Self::Works,
            (Ok(false), Self::RejectsSince(start))
                if start.elapsed() >= GRACE && version.is_some() =>
            {
                tracing::warn!("restarting the node with pid {}: {PROBLEM}", run.process.pid);
                // The supervisor starts it again. A stop through the shim does not count as a crash.
                if run.shim.signal(Signal::SIGTERM).is_ok() {
                    *self = Self::Restarting;
                }
            }
            (Ok(false), Self::RejectsSince(_)) => {}
            (Ok(false), _) => *self = Self::RejectsSince(Instant::now()),
            (Err(_), _) => *self = Self::Unchecked,
        }
        (probe.was_ready, probe.read) = (false, Fact::Known(Err(PROBLEM.to_owned())));
    }
}

async fn answers(run: &RunRecord) -> bool {
    let url = client_url(&run.launch).unwrap_or_default().replacen("https:", "http:", 1);
    let Ok(client) = connect(&[url], [&run.launch], OPTIONS) else { return false };
    client.status().await.is_ok()
}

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
/// The race is rare, so more restarts in a row than this would not help.
const RESTARTS_MAX: u32 = 5;
const PROBLEM: &str = "its client port serves TLS, but not plaintext";

/// The check of one node, across its runs.
#[derive(Debug, Default)]
pub(super) struct SharedPort {
    state: State,
    /// The restarts since the port last worked.
    restarts: u32,
}

/// The result for the current run.
#[derive(Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Unchecked,
    Works,
    RejectsSince(Instant),
    Restarting,
    /// No restart is left. The text is the node's problem.
    Broken(String),
}

impl SharedPort {
    pub(super) fn begin_run(&mut self) {
        self.state = State::Unchecked;
    }

    /// Keeps a node from counting as ready until it has answered in plaintext too, so that a rolling
    /// restart waits for it (R5).
    pub(super) async fn check(&mut self, probe: &mut Probe, run: &RunRecord) {
        if !run.launch.is_in_tls_transition() {
            self.restarts = 0;
            return;
        }
        if self.state == State::Works || !probe.was_ready {
            return;
        }
        let version = probe.status.known().and_then(|status| Version::parse(&status.version));
        let answer = if version >= Some(FIXED) {
            Some(Ok(()))
        } else {
            timeout(REJECTION_MAX, ask_in_plaintext(run)).await.ok()
        };
        if let Some(cause) = self.record(answer, version.is_some(), Instant::now()) {
            let (pid, count) = (run.process.pid, self.restarts);
            tracing::warn!(
                "restarting the node with pid {pid} ({count} of {RESTARTS_MAX}): {PROBLEM}: {cause}"
            );
            // The supervisor starts it again. A stop through the shim does not count as a crash.
            if run.shim.signal(Signal::SIGTERM).is_err() {
                self.state = State::Unchecked;
            }
        }
        if let Some(problem) = self.problem() {
            (probe.was_ready, probe.read) = (false, Fact::Known(Err(problem.to_owned())));
        }
    }

    /// Takes the result of a plaintext request, which is `None` after a timeout. Returns the cause if
    /// the node must be restarted now.
    fn record(
        &mut self,
        answer: Option<Result<(), String>>,
        is_version_known: bool,
        now: Instant,
    ) -> Option<String> {
        match (answer, &self.state) {
            (_, State::Restarting) => {}
            (Some(Ok(())), _) => (self.state, self.restarts) = (State::Works, 0),
            (Some(Err(cause)), State::RejectsSince(start))
                if now - *start >= GRACE && is_version_known =>
            {
                if self.restarts < RESTARTS_MAX {
                    (self.state, self.restarts) = (State::Restarting, self.restarts + 1);
                    return Some(cause);
                }
                let problem = format!(
                    "{PROBLEM}, even after {RESTARTS_MAX} restarts: {cause}. Restart the node again, or upgrade etcd to 3.5.16 or later"
                );
                tracing::warn!("not restarting the node again: {problem}");
                self.state = State::Broken(problem);
            }
            (Some(Err(_)), State::RejectsSince(_)) | (_, State::Broken(_)) => {}
            (Some(Err(_)), _) => self.state = State::RejectsSince(now),
            (None, _) => self.state = State::Unchecked,
        }
        None
    }

    fn problem(&self) -> Option<&str> {
        match &self.state {
            State::Works => None,
            State::Broken(problem) => Some(problem),
            State::Unchecked | State::RejectsSince(_) | State::Restarting => Some(PROBLEM),
        }
    }
}

async fn ask_in_plaintext(run: &RunRecord) -> Result<(), String> {
    let url = client_url(&run.launch).unwrap_or_default().replacen("https:", "http:", 1);
    let client = connect(&[url], [&run.launch], OPTIONS).map_err(|error| error.to_string())?;
    client.status().await.map(drop).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a run that rejects plaintext for the whole grace period. Returns whether it is restarted.
    fn is_restarted(port: &mut SharedPort) -> bool {
        let (start, rejection) = (Instant::now(), || Some(Err("the cause".to_owned())));
        port.begin_run();
        assert_eq!(port.record(rejection(), true, start), None);
        port.record(rejection(), true, start + GRACE).is_some()
    }

    #[test]
    fn restarts_are_limited_until_the_port_has_worked() {
        let mut port = SharedPort::default();
        for _ in 0..2 {
            assert!((0..RESTARTS_MAX).all(|_| is_restarted(&mut port)));
            assert!(!is_restarted(&mut port));
            port.record(None, true, Instant::now());
            assert!(port.problem().is_some_and(|it| it.contains("the cause")));
            port.record(Some(Ok(())), true, Instant::now());
            assert_eq!(port.problem(), None);
        }
    }
}

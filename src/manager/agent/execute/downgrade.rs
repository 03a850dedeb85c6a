//! Enables and cancels a downgrade in etcd. Both steps can be repeated after a crash at any point.

use std::time::Duration;

use base::{ErrorChain, versions::Release};
use client::{Client, ClientOptions};
use plan::{NodeObservation, Observation};
use tokio::time::Instant;

use crate::{
    execute::{Step, WAIT_PAUSE, error::StepError},
    hosts,
};

/// Time limit for etcd to accept a request and for all members to follow. etcd checks the cluster
/// and storage versions every four seconds.
const SETTLE_MAX: Duration = Duration::from_secs(90);

impl Step<'_> {
    /// Enables the downgrade, and waits until the older release can open every member's database.
    pub(crate) async fn enable_downgrade(&self, to: &str) -> Result<String, StepError> {
        let release = Release::parse(to).ok_or_else(|| StepError::BadRelease(to.to_owned()))?;
        let is_ready = |node: &NodeObservation| {
            node.downgrade_target() == Some(release) && !node.has_storage_above(release)
        };
        let (limit, mut is_enabled) = (Instant::now() + SETTLE_MAX, false);
        loop {
            let observation = hosts::observe(self.cluster, self.spec).await;
            let mut names = self.spec.nodes.iter().map(|node| &node.name);
            let Some(waiting) = names.find(|it| !observation.node(it).is_some_and(is_ready)) else {
                return Ok(format!("every member has the storage version {to}"));
            };
            let mut reason = format!("{waiting} has not lowered its storage version");
            // After an upgrade, etcd rejects the target until it has raised the cluster version.
            if !is_enabled && observation.downgrade_target() != Some(release) {
                match self.client_of(&observation)?.downgrade_enable(to).await {
                    Ok(()) => is_enabled = true,
                    Err(error) => reason = ErrorChain(&error).to_string(),
                }
            }
            self.pause_until(limit, reason).await?;
        }
    }

    /// Cancels the downgrade, and waits until no member reports it.
    pub(crate) async fn cancel_downgrade(&self) -> Result<String, StepError> {
        let (limit, mut is_cancelled) = (Instant::now() + SETTLE_MAX, false);
        loop {
            let mut observation = hosts::observe(self.cluster, self.spec).await;
            // Only these members are known to implement the call.
            observation.nodes.retain(|node| node.downgrade_target().is_some());
            let Some(waiting) = observation.nodes.first() else {
                let result = if is_cancelled { "cancelled" } else { "it had already ended" };
                return Ok(result.to_owned());
            };
            let mut reason = format!("{} still reports the downgrade", waiting.name);
            if !is_cancelled {
                match self.client_of(&observation)?.downgrade_cancel().await {
                    Ok(()) => is_cancelled = true,
                    Err(error) => reason = ErrorChain(&error).to_string(),
                }
            }
            self.pause_until(limit, reason).await?;
        }
    }

    fn client_of(&self, observation: &Observation) -> Result<Client, StepError> {
        let voters = host::voter_launches(observation, "");
        let client = host::client_of(&self.cluster.host, &voters, ClientOptions::default());
        client.map_err(StepError::Connect)
    }

    /// Waits for the next poll, or fails with `reason` if there is no time for it.
    pub(super) async fn pause_until(
        &self,
        limit: Instant,
        reason: String,
    ) -> Result<(), StepError> {
        if Instant::now() >= limit.min(self.deadline)
            || self.should_leave()
            || self.is_interrupted()
        {
            return Err(StepError::Unfinished(reason));
        }
        self.progress.waiting(reason);
        tokio::time::sleep(WAIT_PAUSE).await;
        Ok(())
    }
}

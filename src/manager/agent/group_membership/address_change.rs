//! The agents' part of `etcd-manager readdress`: each restarts under its new name, and the leader
//! commits the new spec once all have done so.

use std::{sync::Arc, time::Duration};

use base::ErrorChain;
use control::Entry;
use host::HostSettings;

use crate::{
    background::{Periodic, Round},
    cluster::AgentContext,
    error::AgentError,
    group::{
        AgentGroup,
        readdressing::{AddressChange, UNFINISHED},
    },
};

/// Stops the nodes that still run with the old addresses. Under its new name, the agent would not
/// recognise them as its own.
pub(crate) async fn stop_nodes(
    group: Option<&AgentGroup>,
    settings: &HostSettings,
) -> Result<(), AgentError> {
    if !group.is_some_and(|group| group.readdressing.is_unfinished()) {
        return Ok(());
    }
    let HostSettings { state_dir, manager, disk, clock, .. } = settings.clone();
    let failures = supervise::stop_left(&state_dir, manager, disk, clock).await;
    for failure in failures.map_err(|source| AgentError::StateDir { path: state_dir, source })? {
        // The recovery stops it, or does not proceed.
        tracing::warn!("{failure}");
    }
    Ok(())
}

#[derive(Debug, Default)]
pub(crate) struct AddressWatch;

impl Periodic for AddressWatch {
    const NAME: &'static str = "address change";
    const PERIOD: Duration = Duration::from_secs(1);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let Some(group) = &cluster.group else { return Round::Done };
        let settings = &cluster.host.settings;
        match AddressChange::read(&*settings.disk, &settings.state_dir) {
            Ok(Some(stored)) if group.readdressing.record() != Some(&stored) => {
                tracing::info!("restarting for a change of addresses");
                group.requires_restart.notify_one();
                return Round::Skipped;
            }
            Ok(_) => {}
            Err(error) => return Round::Warning(ErrorChain(&error).to_string()),
        }
        let state = cluster.control.state();
        if let Some(change) = group.readdressing.uncommitted(&state)
            && cluster.leader_term().is_some()
            && change.hosts.keys().all(|old| state.group.of_host(old).is_none())
            && let Err(error) = commit_spec(cluster, change).await
        {
            return Round::Warning(format!(
                "cannot record the new addresses: {}",
                ErrorChain(&*error)
            ));
        }
        group.readdressing.is_unfinished().then(|| UNFINISHED.to_owned()).into()
    }
}

async fn commit_spec(cluster: &AgentContext, change: &AddressChange) -> Result<(), host::BoxError> {
    let spec::Loaded { spec, text, digest, .. } =
        spec::parse(change.source.as_ref(), &change.text)?;
    let (base, source) = (change.revision, change.source.clone());
    cluster
        .commit_as_leader(Entry::Spec { base, text, digest, source, needs: spec.entry_version })
        .await?;
    Ok(())
}

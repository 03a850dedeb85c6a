//! Lets a recovery wait until the delta recorders have stored their buffers, and preserves the access control that they observed.

use std::{collections::BTreeSet, time::Duration};

use base::ErrorChain;
use control::{
    ControlState, Entry,
    recovery::{Phase, Recovery, RecoveryEntry},
};
use lineage::{Access, Attempt, VoterReport};
use tokio::time::timeout;

use crate::cluster::AgentContext;

/// The longest wait for the recorders. One that cannot look up its leases stores its buffer after 4 s.
const FLUSH_MAX: Duration = Duration::from_secs(6);

fn records_deltas(cluster: &AgentContext) -> bool {
    let spec = cluster.spec().ok().flatten();
    spec.is_some_and(|spec| spec.backup.as_ref().is_some_and(|backup| backup.deltas.is_some()))
}

/// Reports to a running recovery that this host's recorder has stopped. The recorder calls it before it resets its state.
pub(crate) async fn report(cluster: &AgentContext) {
    let state = cluster.control.state();
    let host = cluster.host.name().unwrap_or_default().to_owned();
    let awaits_report = |recovery: &&Recovery| {
        recovery.phase <= Phase::Chosen
            && !recovery.request.restores()
            && !recovery.recorders.contains_key(&host)
    };
    let Some(recovery) = state.recovery.as_ref().filter(awaits_report) else { return };
    if !records_deltas(cluster) {
        return;
    }
    let observed = super::auth::last_observed(cluster);
    let access = observed.map(|it| Access { revision: it.revision, enabled: it.enabled });
    let entry = RecoveryEntry::Flushed { attempt: recovery.attempt, host, access };
    if let Err(error) = cluster.control.commit(Entry::Recovery(entry)).await {
        tracing::warn!("cannot report the stored deltas to the recovery: {}", ErrorChain(&error));
    }
}

/// Waits for the recorders on the hosts that take part. Returns a warning for each one that has not reported.
pub(crate) async fn wait(cluster: &AgentContext, attempt: Attempt) -> Vec<String> {
    if !records_deltas(cluster) {
        return Vec::new();
    }
    let mut states = cluster.control.watch();
    drop(timeout(FLUSH_MAX, states.wait_for(|state| pending(state, attempt).is_empty())).await);
    let warning = |host| {
        format!("the delta recorder on {host} did not confirm that it stored its latest changes")
    };
    pending(&cluster.control.state(), attempt).into_iter().map(warning).collect()
}

fn pending(state: &ControlState, attempt: Attempt) -> BTreeSet<String> {
    let Some(recovery) = state.recovery.as_ref().filter(|it| it.attempt == attempt) else {
        return BTreeSet::new();
    };
    let attested = |member| matches!(recovery.reports.get(member), Some(VoterReport::Attested(_)));
    let voters = recovery.request.voters.iter().filter(|(member, _)| attested(*member));
    let hosts = voters.map(|(_, location)| location.host.clone());
    hosts.filter(|host| !recovery.recorders.contains_key(host)).collect()
}

/// The access control that any agent observed in an epoch. Earlier attempts count: a recorder observes nothing without a quorum.
pub(crate) fn observed_access(state: &ControlState, epoch: base::Epoch) -> Vec<Access> {
    let attempts = state.recovery.iter().chain(&state.recoveries);
    let attempts = attempts.filter(|recovery| recovery.request.replaces == epoch);
    attempts.flat_map(|recovery| recovery.recorders.values().flatten().copied()).collect()
}

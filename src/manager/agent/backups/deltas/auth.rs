//! Observes the cluster's access control. Watches do not report changes to users, roles or the authentication switch, so these are
//! polled, and captured by a backup.

use std::time::Duration;

use backup::SnapshotFacts;
use base::versions::Release;
use client::{AuthState, Client, ClientError};
use futures::future::join_all;
use plan::Observation;
use spec::Launch;
use tokio::time::{Instant, sleep};

use super::{
    endpoints::{Endpoints, client_of},
    saved,
};
use crate::{
    backups::{POLL_INTERVAL, error::BackupError},
    cluster::{AgentContext, delta_state::Failure},
};

/// The longest interval between polls. Each poll is an entry in etcd's raft log.
const POLL: Duration = Duration::from_secs(5);
/// How long a cluster version of 3.6 or later is kept, because reading it takes a new connection. Only
/// two downgrades could make it too old for the poll, and any entry in the control log discards it.
const RELEASE_AGE_MAX: Duration = Duration::from_secs(30);
const NO_REVISION: &str = "the manager's user may not read the auth revision";

/// The result of one poll.
struct Observed {
    state: AuthState,
    /// Why the revision is unknown.
    limitation: Option<String>,
}

/// The cluster's access control now or, if no member answers, when it was last observed.
pub(crate) async fn auth_state(
    cluster: &AgentContext,
    observation: &Observation,
) -> Option<AuthState> {
    let last = last_observed(cluster);
    let launches = host::voter_launches(observation, "");
    for launch in &launches {
        if let Ok(client) = client_of(cluster, launch)
            && let oldest = oldest_release(cluster, &client, launch, &launches).await
            && let Ok(observed) = observe(cluster, &client, launch, oldest, last).await
        {
            return Some(observed.state);
        }
    }
    last
}

/// The access control that this agent last observed, possibly before its restart.
pub(super) fn last_observed(cluster: &AgentContext) -> Option<AuthState> {
    let current = cluster.backups.deltas.lock().auth;
    current.or_else(|| {
        saved::ACCESS
            .load(cluster)
            .map(|it| AuthState { enabled: it.enabled, revision: it.revision })
    })
}

/// Polls while deltas are enabled, for the agent's lifetime.
pub(super) async fn poll(cluster: &AgentContext, endpoints: &Endpoints) {
    let (mut member, mut failures) = (None::<(Launch, Client)>, 0);
    let mut kept = None::<(Release, (u64, usize), Instant)>;
    loop {
        let (activity, last) = {
            let state = cluster.backups.deltas.lock();
            (state.activity, state.auth)
        };
        let all = endpoints.all();
        let Some(activity) = activity.filter(|_| !all.is_empty()) else {
            member = None;
            sleep(cluster.cadence.pause(POLL_INTERVAL)).await;
            continue;
        };
        let launch = &all[failures % all.len()].launch;
        let client = match member.take() {
            Some((known, client)) if known == *launch => Ok(client),
            _ => client_of(cluster, launch),
        };
        let observed = match &client {
            Ok(client) => {
                let launches: Vec<Launch> = all.iter().map(|it| it.launch.clone()).collect();
                let inputs = (cluster.control.state().applied, failures);
                kept = kept.filter(|(release, known, at)| {
                    *release >= Release::V3_6 && *known == inputs && at.elapsed() < RELEASE_AGE_MAX
                });
                if kept.is_none() {
                    let read = oldest_release(cluster, client, launch, &launches).await;
                    kept = read.map(|release| (release, inputs, Instant::now()));
                }
                let oldest = kept.map(|(release, ..)| release);
                observe(cluster, client, launch, oldest, last).await.map_err(BackupError::member)
            }
            Err(error) => Err(BackupError::member(error)),
        };
        let pause = if let Ok(Observed { state: AuthState { enabled, revision }, .. }) = observed {
            saved::ACCESS.store(cluster, Some(lineage::Access { revision, enabled })).await;
            member = client.ok().map(|client| (launch.clone(), client));
            POLL.min(activity.every).max(POLL_INTERVAL)
        } else {
            failures += 1;
            POLL_INTERVAL
        };
        publish(cluster, observed);
        sleep(cluster.cadence.pause(pause)).await;
    }
}

fn publish(cluster: &AgentContext, observed: Result<Observed, BackupError>) {
    let mut state = cluster.backups.deltas.lock();
    let reason = match observed {
        Ok(observed) => {
            state.auth = Some(observed.state);
            // Users and roles have no effect until authentication is enabled, which triggers a backup.
            observed.limitation.filter(|_| observed.state.enabled)
        }
        Err(error) => Some(error.to_string()),
    };
    let since_ms = state.auth_failure.as_ref().map_or_else(|| cluster.now_ms(), |it| it.since_ms);
    state.auth_failure = reason.map(|reason| Failure { since_ms, reason });
}

/// The release of the oldest member, or `None` if that is unknown. `client` is connected to `launch`.
async fn oldest_release(
    cluster: &AgentContext,
    client: &Client,
    launch: &Launch,
    all: &[Launch],
) -> Option<Release> {
    if let Some(release) = host::cluster_release(&cluster.host, launch).await {
        return Some(release);
    }
    // With `listen-client-http-urls`, the client URL serves only gRPC, so every member must answer.
    let members = client.member_list(false).await.ok()?;
    let clients: Vec<Client> = all.iter().filter_map(|it| client_of(cluster, it).ok()).collect();
    let statuses = join_all(clients.iter().map(Client::status)).await;
    let releases = members.iter().map(|member| {
        let status = statuses.iter().flatten().find(|status| status.member == member.id)?;
        Release::parse(&status.version)
    });
    // `None` sorts first.
    releases.min()?
}

async fn observe(
    cluster: &AgentContext,
    client: &Client,
    launch: &Launch,
    oldest: Option<Release>,
    last: Option<AuthState>,
) -> Result<Observed, ClientError> {
    if let Some(state) = client.auth_state(oldest).await? {
        let limitation = state.revision.is_none().then(|| NO_REVISION.to_owned());
        return Ok(Observed { state, limitation });
    }
    let metric = host::auth_revision_metric(&cluster.host, launch).await;
    let revision = metric.as_ref().ok().copied();
    // Disabling authentication raises the revision. This saves the probe, which etcd logs while authentication is enabled.
    let is_still_enabled =
        revision.is_some() && last == Some(AuthState { enabled: true, revision });
    let enabled = is_still_enabled || client.is_auth_enabled().await?;
    let limitation = metric.err().map(|error| format!("cannot read the auth revision: {error}"));
    Ok(Observed { state: AuthState { enabled, revision }, limitation })
}

/// Whether a backup holds the observed access control, or a later one.
pub(super) fn is_captured(observed: AuthState, backup: &SnapshotFacts) -> bool {
    match observed.revision {
        Some(revision) if revision != backup.auth_revision => revision < backup.auth_revision,
        // Within one revision, authentication can only go from disabled to enabled.
        Some(_) => !observed.enabled || backup.auth_enabled == Some(true),
        None => observed.enabled == (backup.auth_enabled == Some(true)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_must_have_both_the_revision_and_the_switch() {
        // Observed switch and revision, the switch in a backup of auth revision 5, and the result.
        let cases = [
            (false, Some(5), Some(false), true),
            (true, Some(5), Some(true), true),
            (true, Some(5), Some(false), false),
            (true, Some(6), Some(true), false),
            (false, Some(6), Some(true), false),
            (false, Some(5), Some(true), true),
            (true, Some(4), Some(false), true),
            (true, Some(5), None, false),
            (false, Some(5), None, true),
            (true, None, Some(false), false),
            (false, None, Some(true), false),
            (true, None, Some(true), true),
        ];
        for case @ (enabled, revision, auth_enabled, expected) in cases {
            let backup = SnapshotFacts { auth_revision: 5, auth_enabled, ..Default::default() };
            assert_eq!(is_captured(AuthState { enabled, revision }, &backup), expected, "{case:?}");
        }
    }
}

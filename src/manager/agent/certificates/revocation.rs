//! Records each host's issuer in the control log, revokes the issuers of hosts that have left,
//! imports the revocations that a new log lacks, and refuses revoked callers on the agent port.

use std::{sync::Arc, time::Duration};

use base::ErrorChain;
use control::{ControlError, ControlState, Entry, TrustEntry};
use spec::{ClusterSpec, tls::bare};
use tls::{Certificate, HandshakeError, issuer};
use tokio::time::Instant;

use crate::{
    background::{Periodic, Round},
    certificate_dirs,
    cluster::AgentContext,
    group_membership::{
        authorize::{Membership, MembershipOf},
        catch_up::catch_up,
    },
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Commits that fail for this long are a warning. An election takes less.
const FAILING_MAX: Duration = Duration::from_secs(30);

/// Commits the changes that are due. This can wait for a quorum, which must not delay a renewal.
#[derive(Debug, Default)]
pub(crate) struct Revocations {
    failing_since: Option<Instant>,
}

impl Periodic for Revocations {
    const NAME: &'static str = "revocations";
    const PERIOD: Duration = POLL_INTERVAL;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let state = cluster.control.state();
        let committed = if let Some(entry) = announcement(cluster, &state) {
            announce(cluster, entry).await
        } else if cluster.leader_term().is_some()
            && let Ok(Some(spec)) = cluster.spec()
            && let Some(host) = removed_host(&state, &spec)
        {
            let entry = Entry::Trust(TrustEntry::HostRemoved { host: host.to_owned() });
            cluster.commit_as_leader(entry).await.map(drop)
        } else {
            import(cluster).await
        };
        let failure = committed.err().map(|error| ErrorChain(&error).to_string());
        warning(failure, &mut self.failing_since, Instant::now()).into()
    }
}

/// Commits this host's issuer, in the name of the operator who installed it.
async fn announce(cluster: &AgentContext, entry: TrustEntry) -> Result<(), ControlError> {
    let request = cluster.issuer_request.lock().clone();
    let committed = match (&entry, request) {
        (TrustEntry::Issuer { serial, .. }, Some((requested, requester)))
            if *serial == requested =>
        {
            cluster.control.commit_for(&requester, None, Entry::Trust(entry)).await
        }
        _ => cluster.control.commit(Entry::Trust(entry)).await,
    };
    committed.map(drop)
}

/// Copies this host's revocation list into a log that was created after the agents lost their state.
async fn import(cluster: &AgentContext) -> Result<(), ControlError> {
    let host = cluster.host.name().unwrap_or_default();
    let missing = |state: &ControlState| {
        // A list from an abandoned group must not revoke a host that this group has kept.
        let issuers = || state.trust.issuers.values().flat_map(|all| all.values());
        let mut serials = listed_here(cluster);
        serials.retain(|it| !state.trust.revoked.contains(it) && !issuers().any(|own| own == it));
        serials
    };
    let state = cluster.control.state();
    // On a host without an issuer, the operator may maintain the list.
    if !state.trust.issuers.contains_key(bare(host))
        || missing(&state).is_empty()
        || catch_up(cluster).await.is_err()
    {
        return Ok(());
    }
    let state = cluster.control.state();
    let (host, serials) = (host.to_owned(), missing(&state));
    if !serials.is_empty() {
        cluster
            .control
            .commit(Entry::Trust(TrustEntry::RevocationsImported { host, serials }))
            .await?;
    }
    Ok(())
}

/// The serial numbers in this host's revocation list, which outlives the agent's state.
fn listed_here(cluster: &AgentContext) -> Vec<String> {
    let dir = cluster.group.as_ref().and_then(|group| certificate_dirs::of_file(&group.file));
    dir.map_or_default(issuer::revoked_serials)
}

/// The warning for `status`, once commits have failed for [`FAILING_MAX`] without a success.
fn warning(failure: Option<String>, since: &mut Option<Instant>, now: Instant) -> Option<String> {
    *since = failure.as_ref().map(|_| since.unwrap_or(now));
    let reason = failure.filter(|_| since.is_some_and(|since| now >= since + FAILING_MAX))?;
    Some(format!(
        "cannot record a host's issuer or its revocation, so removed or replaced certificates may \
         still be accepted: {reason}. The agent keeps trying"
    ))
}

/// The entry for this host's issuer, if the log lacks it and the agent is in the group.
fn announcement(cluster: &AgentContext, state: &ControlState) -> Option<TrustEntry> {
    let file = &cluster.group.as_ref()?.file;
    state.group.of_host(&file.host)?;
    let own = issuer::installed(certificate_dirs::of_file(file)?).ok()??;
    let (host, serial) = (bare(&file.host).to_owned(), base::hex(&own.serial));
    let is_known = state.trust.has_issuer(&host, &serial) || state.trust.revoked.contains(&serial);
    (!is_known).then_some(TrustEntry::Issuer { host, authority: own.issuer, serial })
}

/// A host with an issuer that is neither in the spec nor in the group. The group keeps a host until
/// its members are removed.
fn removed_host<'a>(state: &'a ControlState, spec: &ClusterSpec) -> Option<&'a str> {
    let hosts = spec.nodes.iter().map(|node| &node.host);
    let kept: Vec<&str> = hosts
        .chain(state.group.agents.values().map(|agent| &agent.host))
        .map(|host| bare(host))
        .collect();
    state.trust.issuers.keys().map(String::as_str).find(|host| !kept.contains(host))
}

/// Checks the callers of the agent port against the control log and this host's revocation list.
#[derive(Clone)]
pub(crate) struct Check {
    cluster: Arc<AgentContext>,
    membership_of: MembershipOf,
}

impl Check {
    pub(crate) fn new(cluster: Arc<AgentContext>, membership_of: MembershipOf) -> Self {
        Self { cluster, membership_of }
    }

    /// Refuses a chain that contains a revoked certificate. The agent of a removed host may still
    /// connect: its calls are refused one by one, which is how it learns of its removal.
    pub(crate) fn admits(&self, chain: &[impl AsRef<[u8]>]) -> Result<(), HandshakeError> {
        let state = self.cluster.control.state();
        let listed = listed_here(&self.cluster);
        if state.trust.revoked.is_empty() && listed.is_empty() {
            return Ok(());
        }
        let chain: Vec<_> =
            chain.iter().filter_map(|der| Certificate::parse(der.as_ref()).ok()).collect();
        let mut serials = chain.iter().map(|one| base::hex(&one.serial));
        let is_revoked = |it: &String| state.trust.revoked.contains(it) || listed.contains(it);
        let Some(serial) = serials.find(is_revoked) else {
            return Ok(());
        };
        match chain[0].host().map(|host| (self.membership_of)(host)) {
            Some(Membership::Stranger) => Ok(()),
            _ => Err(HandshakeError::Revoked(serial)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_failure_is_a_warning() {
        let (start, mut since) = (Instant::now(), None);
        let mut at = |seconds, failure: Option<&str>| {
            warning(failure.map(str::to_owned), &mut since, start + Duration::from_secs(seconds))
        };
        assert_eq!([at(0, Some("no quorum")), at(29, Some("no quorum"))], [None, None]);
        assert!(at(30, Some("no quorum")).unwrap().contains("no quorum"));
        assert_eq!([at(31, None), at(32, Some("no quorum"))], [None, None]);
    }
}

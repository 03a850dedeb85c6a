//! Fetches the cluster's member list through this host's nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use base::versions::Release;
use client::{Client, ClientOptions, Credential};
use plan::{Fact, Member, NodeObservation, Process};
use spec::Launch;
use supervise::NodeState;

use crate::{member_client, probe::Probe};

/// Timeout for the member list.
const MEMBERS_MAX: Duration = Duration::from_secs(2);
/// The timeout while fewer than a quorum of the recorded voters are running.
const MEMBERS_FEW: Duration = Duration::from_millis(300);

fn voter(process: &NodeState, probe: &Probe) -> Option<Launch> {
    let learner = probe.status.known().is_some_and(|status| status.is_learner);
    (probe.read == Fact::Known(Ok(())) && !learner)
        .then(|| process.phase.running().map(|run| run.launch.clone()))
        .flatten()
        .filter(|launch| member_client::client_url(launch).is_some())
}

/// Fetches a linearizable member list through a healthy local voter.
pub(super) async fn members(
    nodes: &BTreeMap<String, (NodeState, Probe)>,
    recorded: usize,
    credential: Option<Arc<Credential>>,
) -> Fact<Vec<Member>> {
    let running = nodes.values().filter(|(process, _)| process.phase.running().is_some()).count();
    // So few are a quorum only if others were just removed, and then they answer at once.
    let limit = if running * 2 <= recorded { MEMBERS_FEW } else { MEMBERS_MAX };
    let answering = nodes.values().filter_map(|(process, probe)| voter(process, probe));
    let answering: Vec<Launch> = answering.collect();
    if answering.is_empty() {
        return Fact::Unknown("no member answers a linearizable read".to_owned());
    }
    // With several voters, a new client can fail over between them.
    let probed = nodes.values().filter(|_| running == 1).find_map(|(process, probe)| {
        let run = process.phase.running()?.run;
        probe.client.as_ref().filter(|_| probe.run == Some(run))
    });
    match probed {
        Some(client) => list(client.with_request_timeout(limit).with_credential(credential)).await,
        None => fetch(&answering, limit, credential).await,
    }
}

/// Asks each healthy voter on etcd 3.5 or 3.6 for its own list. These read it from different stores.
pub(super) async fn add_own_lists(
    nodes: &mut [NodeObservation],
    credential: Option<Arc<Credential>>,
) {
    let requests = nodes.iter_mut().filter(|node| node.is_healthy()).map(|node| async {
        let release = node.status.known().and_then(|status| Release::parse(&status.version));
        if let (Fact::Known(Process::Running(run)), Some(facts)) =
            (&node.process, &mut node.compatibility)
            && release.is_some_and(|it| (Release::V3_5..=Release::V3_6).contains(&it))
        {
            let listed =
                fetch(std::slice::from_ref(&run.launch), MEMBERS_MAX, credential.clone()).await;
            facts.members = listed.known().cloned();
        }
    });
    futures::future::join_all(requests).await;
}

async fn fetch(
    answering: &[Launch],
    limit: Duration,
    credential: Option<Arc<Credential>>,
) -> Fact<Vec<Member>> {
    let options = ClientOptions { request_timeout: limit, ..ClientOptions::default() };
    match member_client::node_client(answering, options) {
        Ok(client) => list(client.with_credential(credential)).await,
        Err(error) => Fact::Unknown(error.to_string()),
    }
}

async fn list(client: Client) -> Fact<Vec<Member>> {
    match client.member_list(true).await {
        Err(error) => Fact::Unknown(error.to_string()),
        Ok(members) => Fact::Known(members.into_iter().map(member_client::listed).collect()),
    }
}

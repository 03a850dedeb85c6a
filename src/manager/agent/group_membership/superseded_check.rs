//! Polls the other hosts, before this host starts any node and periodically afterwards. Stops the
//! local nodes if the cluster was recovered without them. The state is in `group::superseded`.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use base::ErrorChain;
use control::{Contact, Entry};
use futures::future::join_all;
use tokio::time::{Instant, timeout};
use wire::agentpb::GreetResponse;

use crate::{
    background::ROUND_LIMIT,
    cluster::AgentContext,
    group::{
        AgentGroup,
        connection::Target,
        superseded::{Poll, Successor, Superseded},
    },
    group_membership::authorize,
};

/// Poll interval.
const PAUSE: Duration = Duration::from_secs(2);
/// Timeout and retry delay of the first poll, which delays the start of nodes. A greeting on a new
/// connection takes up to four round trips, and must also reach a distant site.
const FIRST_MAX: Duration = Duration::from_millis(1200);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// After a boot, unreachable hosts are retried for this long, because the network may come up after
/// the agent.
const BOOT_MAX: Duration = Duration::from_secs(3);

/// Polls and acts on the result. Never returns.
pub(crate) async fn run(cluster: Arc<AgentContext>, group: Arc<AgentGroup>) {
    let own = &group.superseded;
    own.runs_on.store(cluster.host.runs_a_node(), Ordering::Release);
    first_check(&cluster, &group).await;
    let mut before = None;
    loop {
        cluster.tasks.expect("newer groups", PAUSE + ROUND_LIMIT);
        let now = evaluate(&cluster, &group).await;
        if now != before {
            match own.note() {
                Some(why) => tracing::error!("{why}"),
                None if before > Some(Successor::Ahead) => {
                    tracing::warn!(
                        "this host is no longer superseded: the newer group is gone, or this \
                         agent has joined it"
                    );
                }
                None => {}
            }
        }
        if !own.has_asked.send_replace(true) || now != before {
            cluster.host.touch();
        }
        before = now;
        tokio::time::sleep(cluster.cadence.pause(PAUSE)).await;
        observe(&cluster, &group, None).await;
    }
}

/// Polls and acts immediately.
pub(crate) async fn check_again(cluster: &Arc<AgentContext>, group: &AgentGroup) {
    observe(cluster, group, None).await;
    evaluate(cluster, group).await;
}

/// Acts on the latest poll, and returns the newer group or generation that it found.
async fn evaluate(cluster: &Arc<AgentContext>, group: &AgentGroup) -> Option<Successor> {
    let own = &group.superseded;
    let runs = cluster.host.runs_a_node();
    // A host that has left the cluster has no side of its own to keep.
    if !runs
        && let Ok(Some(spec)) = cluster.spec()
        && spec.nodes.iter().all(|node| Some(node.host.as_str()) != cluster.host.name())
    {
        own.runs_on.store(false, Ordering::Release);
    }
    let Some((successor, reported)) = own.successor() else {
        own.runs_on.fetch_or(runs, Ordering::AcqRel);
        if runs {
            own.keep(|findings| findings.must_choose = false);
        }
        report_epoch(cluster, own).await;
        return None;
    };
    let hosts = own.went_on();
    let gives_way = own.keeps_nodes_down().is_some();
    let is_later_lineage = successor == Successor::Lineage;
    own.keep(|findings| {
        findings.must_choose |= findings.has_more_than(&hosts, successor);
        if is_later_lineage {
            findings.epoch = findings.epoch.max(reported.lineage).max(reported.epoch);
        }
    });
    if is_later_lineage && gives_way && runs {
        own.runs_on.store(false, Ordering::Release);
        stop_nodes(cluster).await;
    }
    Some(successor)
}

/// Records an epoch that was used elsewhere, so that agents that join later do not reuse it.
async fn report_epoch(cluster: &AgentContext, own: &Superseded) {
    let (epoch, state) = (own.epoch_elsewhere(), cluster.control.state());
    if epoch >= state.next_epoch().get()
        && let Err(error) = cluster.control.commit(Entry::EpochUsed { epoch }).await
    {
        tracing::debug!("cannot record epoch {epoch} as used: {}", ErrorChain(&error));
    }
}

async fn stop_nodes(cluster: &Arc<AgentContext>) {
    // Nodes that a previous agent left running may have no supervisor yet.
    cluster.host.supervise_nodes(cluster.spec().ok().flatten().as_deref()).await;
    let stops = cluster.host.nodes().into_iter().map(|(name, node)| async move {
        if let Err(reason) = node.supervisor.stop().await {
            tracing::error!("cannot stop {name}: {reason}");
        }
    });
    join_all(stops).await;
}

/// The poll before any node starts. It is retried only on the first run after a boot.
async fn first_check(cluster: &AgentContext, group: &AgentGroup) {
    let started = Instant::now();
    let has_time = cluster.host.has_run_since_boot() == Some(false);
    while !observe(cluster, group, Some(FIRST_MAX)).await.is_empty()
        && has_time
        && started.elapsed() < BOOT_MAX
    {
        tokio::time::sleep(FIRST_PAUSE).await;
    }
}

/// Greets all other hosts and returns the unreachable ones.
async fn observe(
    cluster: &AgentContext,
    group: &AgentGroup,
    limit: Option<Duration>,
) -> BTreeSet<String> {
    let Some((own, number)) = cluster.control.membership() else { return BTreeSet::new() };
    let mut others = authorize::members(cluster, group);
    others.retain(|known| known.member != own);
    let spec = cluster.spec().ok().flatten();
    for node in spec.iter().flat_map(|spec| &spec.nodes) {
        let is_known = others.iter().any(|known| known.host == node.host);
        if !is_known && Some(node.host.as_str()) != cluster.host.name() {
            let address = cluster.host.address_of(&node.host, spec.as_deref()).unwrap_or_default();
            others.push(Contact { member: 0, host: node.host.clone(), address });
        }
    }
    let before = Poll { at: Instant::now(), log: cluster.control.state().applied };
    let reported = join_all(others.iter().map(|other| async move {
        let handshake = group.peers.handshake(Target::of(other));
        match limit {
            Some(limit) => timeout(limit, handshake).await.ok()?.ok(),
            None => handshake.await.ok(),
        }
    }));
    let reported: Vec<GreetResponse> = reported.await.into_iter().flatten().collect();
    let mut unreachable: BTreeSet<String> = others.iter().map(|other| other.host.clone()).collect();
    unreachable.retain(|host| !reported.iter().any(|reported| reported.host == *host));
    let own = &group.superseded;
    let mut lagging = BTreeSet::new();
    for reported in reported {
        if reported.group == number {
            own.heard.note(&reported.host, reported.log_index);
            lagging.extend((reported.log_index < before.log).then(|| reported.host.clone()));
        }
        own.reported.hear(reported);
    }
    own.reported.miss(&unreachable);
    let (last_read, applied) = (cluster.host.last_read(), cluster.control.state().applied);
    let is_alone = own.successor().is_none();
    own.keep(|findings| {
        if is_alone {
            // A host that is reachable again receives the writes that it missed.
            findings.served_without.retain(|host| unreachable.contains(host));
            findings
                .decided_without
                .retain(|host| unreachable.contains(host) || lagging.contains(host));
        }
        for host in &unreachable {
            let (served, decided) = own.heard.went_on_without(host, before, last_read, applied);
            findings.served_without.extend(served.then(|| host.clone()));
            findings.decided_without.extend(decided.then(|| host.clone()));
        }
    });
    unreachable
}

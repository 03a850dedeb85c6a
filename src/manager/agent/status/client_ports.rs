//! Tests whether this host reaches the client ports of the healthy members on other hosts. Each
//! member's health comes from its own host, and so does not show a firewall.

use client::ClientOptions;
use futures::future::join_all;
use host::problem::{AdvisedCommand, Problem, ProblemCode, Remedy};
use plan::{NodeObservation, Observation, Process};
use spec::{ClusterSpec, host_and_port, tls::bare};
use tokio::time::{Duration, Instant, timeout};

use crate::{cluster::AgentContext, hosts};

const CALL_MAX: Duration = Duration::from_secs(1);
/// Allows for a lost SYN.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// How long a good result is reused, because `top` and the dashboard poll the status.
const REUSE_MAX: Duration = Duration::from_secs(10);

pub(super) async fn check(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    observation: &Observation,
) -> Option<Problem> {
    let own = cluster.host.name()?;
    let open_at = cluster.links.lock().client_ports_open_at;
    let is_closed = observation.is_confined(spec) || cluster.control.state().awaits_restore;
    if is_closed || open_at.is_some_and(|at| at.elapsed() < REUSE_MAX) {
        return None;
    }
    let mut attempts = Vec::new();
    for node in &observation.nodes {
        if node.is_healthy() && !cluster.host.keeps(&node.name) {
            attempts.push(blocked(cluster, node));
        }
    }
    let mut failed = Vec::from_iter(join_all(attempts).await.into_iter().flatten());
    if failed.is_empty() {
        cluster.links.lock().client_ports_open_at = Some(Instant::now());
        return None;
    }
    // A member may have stopped since the observation.
    let later = Box::pin(hosts::observe(cluster, spec)).await;
    failed.retain(|(node, _)| {
        later.node(&node.name).is_some_and(|it| it.is_healthy() && it.process == node.process)
    });
    let ports = Vec::from_iter(failed.into_iter().map(|(_, text)| text)).join(" or ");
    let text = format!(
        "{own} cannot connect to the client port of {ports}, so applications may be locked out too"
    );
    let remedy = "open that port to the applications and to all hosts. To test the ports, run";
    let problem = Problem::of_cluster(ProblemCode::ClientPortBlocked, text);
    (!ports.is_empty()).then(|| problem.with_remedy(Remedy::run(remedy, AdvisedCommand::Doctor)))
}

async fn blocked<'a>(
    cluster: &AgentContext,
    node: &'a NodeObservation,
) -> Option<(&'a NodeObservation, String)> {
    let Process::Running(run) = node.process.known()? else { return None };
    let launch = std::slice::from_ref(&run.launch);
    let client = host::client_of(&cluster.host, launch, ClientOptions::default()).ok()?;
    let url = client.endpoints().next()?.to_owned();
    let (name, port) = host_and_port(&url).filter(|(name, _)| !is_loopback(name))?;
    // A call comes first, because etcd logs a bare connection as a rejected handshake.
    if matches!(timeout(CALL_MAX, Box::pin(client.status())).await, Ok(Ok(_))) {
        return None;
    }
    // The kernel accepts a connection, however busy the member is.
    let address = format!("{name}:{port}");
    let connect = || tls::resolver::connect_within(&address, CONNECT_MAX);
    let attempts = timeout(CONNECT_MAX + CALL_MAX, join_all([connect(), connect(), connect()]));
    let error = attempts.await.ok()?.into_iter().reduce(Result::or)?.err()?;
    Some((node, format!("{} at {address} ({error})", node.name)))
}

/// Whether a host name means a different machine on each host.
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    let is_here = |ip: std::net::IpAddr| ip.is_loopback() || ip.is_unspecified();
    host == "localhost" || bare(host).parse().is_ok_and(is_here)
}

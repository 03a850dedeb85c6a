//! Samples the load of this host's nodes, and answers the `History` call with the samples of all hosts.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use host::Counters;
use tokio::time::Instant;
use tonic::Status;
use wire::agentpb::{HistoryRequest, HistoryResponse, UnreachableHost};

use crate::{
    background::{Periodic, Round},
    cluster::AgentContext,
    forward::{self, Hosts, ask_all},
    history::{History, INTERVAL_MS, Sample},
    progress::{Origin, forwarded},
};

/// The timeout for the samples of another host.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The timeout for a scrape. It is long, because the samples of an overloaded node matter most.
const SCRAPE_MAX: Duration = Duration::from_secs(8);
/// A commit index that is read later than this would make the other nodes seem to lag.
const COMPARABLE_MAX: Duration = Duration::from_secs(1);

/// One scrape of a node's metrics.
struct Scrape {
    /// Identifies the process, whose counters start at zero.
    run: u64,
    at: Instant,
    counters: Counters,
}

/// Takes a sample of each running node at every multiple of the interval, and keeps its last scrape.
#[derive(Default)]
pub(crate) struct Sampling(BTreeMap<String, Scrape>);

impl Periodic for Sampling {
    const NAME: &'static str = "sampling";
    const PERIOD: Duration = Duration::from_millis(INTERVAL_MS);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let at_ms = (cluster.now_ms() + INTERVAL_MS / 2) / INTERVAL_MS * INTERVAL_MS;
        let scrapes = cluster.host.nodes().into_iter().map(|(name, node)| async move {
            let run = node.state.borrow().phase.running().cloned()?;
            let start = Instant::now();
            let mut counters = host::read_counters(&run.launch, SCRAPE_MAX).await?;
            counters.committed.take_if(|_| start.elapsed() > COMPARABLE_MAX);
            Some((name, Scrape { run: run.run, at: Instant::now(), counters }))
        });
        let scrapes: BTreeMap<_, _> = join_all(scrapes).await.into_iter().flatten().collect();
        let samples = scrapes.iter().map(|(name, scrape)| {
            let before = self.0.get(name).filter(|before| before.run == scrape.run);
            let before = before.map(|before| (before.counters, scrape.at - before.at));
            (name.clone(), vec![Sample::new(at_ms, &scrape.counters, before)])
        });
        let newest = History { nodes: samples.collect(), ..History::default() };
        self.0 = scrapes;
        let mut history = cluster.history.lock();
        history.merge(newest);
        history.trim(at_ms);
        Round::Done
    }

    async fn wake(&mut self, cluster: &AgentContext) {
        tokio::time::sleep(Duration::from_millis(INTERVAL_MS - cluster.now_ms() % INTERVAL_MS))
            .await;
    }
}

/// Returns the samples of all hosts, or only the local ones for a forwarded request.
///
/// # Errors
/// `Internal` if the samples cannot be encoded. Hosts that fail are listed in the response.
pub(crate) async fn answer(
    cluster: &AgentContext,
    request: HistoryRequest,
    origin: Origin,
) -> Result<HistoryResponse, Status> {
    let first_ms = cluster.now_ms().saturating_sub(request.window_ms);
    let mut history = cluster.history.lock().since(first_ms);
    let mut unreachable = Vec::new();
    if cluster.group.is_some() && origin == Origin::Operator {
        let answers = ask_all(cluster, Hosts::Group, Some(ANSWER_MAX), |mut agent, _| async move {
            forward::parse::<History>(&agent.history(forwarded(request)).await?.into_inner().json)
        });
        for (host, answer) in answers.await {
            match answer {
                Ok(theirs) => history.merge(theirs),
                Err(reason) => unreachable.push(UnreachableHost { host, reason }),
            }
        }
    }
    history.compute_lag();
    let json = serde_json::to_string(&history).map_err(|e| Status::internal(e.to_string()))?;
    Ok(HistoryResponse { json, unreachable })
}

//! Answers `Diagnose`, for this host or by forwarding the request to another host of the spec.

use std::sync::Arc;

use base::MemberId;
use futures::future::join_all;
use host::problem::Problem;
use spec::ClusterSpec;
use tonic::Status;
use wire::agentpb::{DiagnoseRequest, DiagnoseResponse};

use super::{Check, Finding, Subject, collect, examine, hashes, metrics::Metrics, rules};
use crate::{
    backups::kit::check_stores,
    cluster::AgentContext,
    forward::agent_at,
    group::connection::{self, Target},
    progress::{forwarded, precondition},
};

pub(crate) async fn answer(
    cluster: &AgentContext,
    request: DiagnoseRequest,
    may_forward: bool,
) -> Result<DiagnoseResponse, Status> {
    let own = cluster.host.name().unwrap_or_default();
    let applied = cluster.spec().map_err(precondition)?;
    if !request.host.is_empty() && request.host != own {
        return forward(cluster, applied.as_deref().filter(|_| may_forward), request).await;
    }
    let settings = &cluster.host.settings;
    let subject = Subject {
        host: own.to_owned(),
        // Without an applied spec there are no node logs, and a draft must not select files to read.
        spec: if applied.is_some() || request.collect { applied } else { draft(own, &request)? },
        agent_file: cluster.group.as_ref().map(|group| (*group.file).clone()),
        state_dir: Some(settings.state_dir.clone()),
        is_agent: true,
        manager: settings.manager.clone(),
        disk: settings.disk.clone(),
        clock: settings.clock.clone(),
        variables: cluster.backups.variables.clone(),
    };
    let json = if request.collect {
        let files = tokio::task::spawn_blocking(move || collect(&subject)).await;
        serde_json::to_string(&files.map_err(|error| Status::internal(error.to_string()))?)
    } else {
        let (mut diagnosis, faults, notes, compared) = tokio::join!(
            Box::pin(examine(subject)),
            Box::pin(check_stores(cluster)),
            sample_nodes(cluster),
            Box::pin(hashes::check(cluster))
        );
        diagnosis.notes = notes;
        diagnosis.findings.extend(compared);
        let remedy = "check the store and any proxy, then run `etcd-manager backup create`";
        let finding = |text| Finding::warning(Check::Backups, text, remedy).on(own);
        diagnosis.findings.extend(faults.into_iter().map(finding));
        let forecasts = cluster.backups.files.view().forecasts.clone();
        diagnosis
            .findings
            .extend(forecasts.into_iter().map(|it| Finding::passed(Check::Backups, it).on(own)));
        diagnosis.answered_ms = cluster.now_ms();
        serde_json::to_string(&diagnosis)
    };
    Ok(DiagnoseResponse { json: json.map_err(|error| Status::internal(error.to_string()))? })
}

/// Scrapes each running node twice. `status` reports a node that does not answer.
async fn sample_nodes(cluster: &AgentContext) -> Vec<Problem> {
    let mut samples = Vec::new();
    for (name, node) in cluster.host.nodes() {
        let Some(run) = node.state.borrow().phase.running().cloned() else { continue };
        samples.push(async move {
            let first = Metrics::parse(&host::read_metrics(&run.launch, rules::WINDOW).await?)?;
            tokio::time::sleep(rules::WINDOW).await;
            let last = Metrics::parse(&host::read_metrics(&run.launch, rules::WINDOW).await?)?;
            Some(rules::of_metrics(
                &name,
                &first,
                &last,
                |id| name_of(cluster, id),
                cluster.host.settings.clock.wall(),
            ))
        });
    }
    join_all(samples).await.into_iter().flatten().flatten().collect()
}

fn name_of(cluster: &AgentContext, id: MemberId) -> String {
    let (state, spec) = (cluster.control.state(), cluster.spec().ok().flatten());
    let id_of = |name: &str| Some(state.node(name)?.member()?.1);
    let node = spec.iter().flat_map(|it| &it.nodes).find(|it| id_of(&it.name) == Some(id));
    node.map_or_else(|| id.to_string(), |it| it.name.clone())
}

/// The operator's spec before the first apply. It must be a spec for this host.
fn draft(own: &str, request: &DiagnoseRequest) -> Result<Option<Arc<ClusterSpec>>, Status> {
    if request.text.is_empty() {
        return Ok(None);
    }
    let loaded = spec::parse(request.source.as_ref(), &request.text);
    let spec = loaded.map_err(|errors| Status::invalid_argument(errors.to_string()))?.spec;
    let is_ours = if own.is_empty() {
        host::remote_hosts(&spec).is_empty()
    } else {
        spec.nodes.iter().any(|node| node.host == own)
    };
    if !is_ours {
        return Err(Status::failed_precondition("the spec does not describe this agent's host"));
    }
    Ok(Some(Arc::new(spec)))
}

async fn forward(
    cluster: &AgentContext,
    spec: Option<&ClusterSpec>,
    request: DiagnoseRequest,
) -> Result<DiagnoseResponse, Status> {
    let host = request.host.clone();
    let address = spec.and_then(|spec| cluster.host.address_of(&host, Some(spec)));
    let Some(address) = address.filter(|_| cluster.group.is_some()) else {
        return Err(Status::not_found(format!("{host} is not a host of this agent's cluster")));
    };
    let mut agent = agent_at(cluster, Target { host: &host, address: &address })?;
    match agent.diagnose(forwarded(request)).await {
        Ok(answer) => Ok(answer.into_inner()),
        Err(status) => Err(Status::unavailable(connection::reason(&status))),
    }
}

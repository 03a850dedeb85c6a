//! The JSON that the page polls. `page/api.js` declares the same types. Every call to an agent is read-only.

use std::{sync::Arc, time::Duration};

use agent::{AgentFiles, for_summary, history::History};
use axum::{
    Json, Router,
    extract::{Query, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::get,
};
use backup::{Catalog, ListedLocation};
use disk::Disk;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{runtime::Handle, sync::Semaphore, task::JoinError};
use tonic::{Code, Request, Status, transport::Channel};
use wire::agentpb::{
    HistoryRequest, ListBackupsRequest, ReportRequest, StoreListing, agent_client::AgentClient,
};

use super::timeline::{self, Timeline};
use crate::overview::{
    Collector,
    clients::{self, ClientTable},
};

/// The timeout of a request. An agent waits up to 7 s for the backup listing of another host.
const ANSWER_MAX: Duration = Duration::from_secs(12);
/// The most requests that call an agent at once.
const CALLS_MAX: usize = 8;
/// Six hours of samples take about 400 KB per node.
const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// The agents keep this many recovery reports.
const REPORTS_MAX: usize = 20;
const CLIENTS_MAX: usize = 10;

/// The state that all requests share.
pub(super) struct Backend {
    collector: Collector,
    disk: Arc<dyn Disk>,
    /// The arguments that direct `restore` at the same cluster.
    restore_arguments: Vec<String>,
    calls: Semaphore,
}

/// Why a request has no answer. The page shows the text.
#[derive(Debug, thiserror::Error)]
enum ApiError {
    #[error("no agent is reachable")]
    NoAgent,
    #[error("the agent did not respond within {} s", ANSWER_MAX.as_secs())]
    Timeout,
    #[error("{}", agent::connection::reason(.0))]
    Agent(Box<Status>),
    #[error("cannot parse the agent's response: {0}")]
    Parse(#[from] serde_json::Error),
    #[error("cannot read the backups: {0}")]
    Read(#[from] JoinError),
    #[error("{0}")]
    Clients(String),
}

#[derive(Debug, Deserialize)]
struct Window {
    window_ms: u64,
}

#[derive(Debug, Deserialize)]
struct Moment {
    at_ms: u64,
}

/// The backups of this cluster, and the warnings of the agent that listed them.
struct Listed {
    catalog: Catalog,
    problems: Vec<String>,
}

type Shared = State<Arc<Backend>>;
type Answer = Result<Json<Value>, ApiError>;

/// Serves the API below `root`, which ends with a slash.
pub(super) fn routes(root: &str, backend: Backend) -> Router {
    Router::new()
        .route(&format!("{root}api/overview"), get(overview))
        .route(&format!("{root}api/history"), get(history))
        .route(&format!("{root}api/clients"), get(busiest))
        .route(&format!("{root}api/backups"), get(backups))
        .route(&format!("{root}api/restore"), get(restore))
        .route(&format!("{root}api/recoveries"), get(recoveries))
        .with_state(Arc::new(backend))
}

/// Answers from the collector's memory, so it never waits for an agent.
async fn overview(State(backend): Shared) -> Response {
    Json(backend.collector.overview()).into_response()
}

async fn history(State(backend): Shared, Query(Window { window_ms }): Query<Window>) -> Answer {
    let call =
        async { Ok(backend.agent()?.history(HistoryRequest { window_ms }).await?.into_inner()) };
    let answer = backend.bounded(call).await?;
    let History { interval_ms, nodes } = serde_json::from_str(&answer.json)?;
    let problems = answer.unreachable.iter().map(|it| format!("{}: {}", it.host, it.reason));
    let problems: Vec<String> = problems.collect();
    Ok(Json(json!({ "interval_ms": interval_ms, "nodes": nodes, "problems": problems })))
}

async fn busiest(State(backend): Shared) -> Answer {
    let agent = backend.agent()?;
    let call = async { clients::fetch(agent).await.map_err(|it| ApiError::Clients(it.text)) };
    let list = backend.bounded(call).await?;
    Ok(Json(serde_json::to_value(ClientTable::new(&list, CLIENTS_MAX).without_totals())?))
}

async fn backups(State(backend): Shared) -> Answer {
    let Listed { catalog, problems } =
        backend.bounded(backend.list(for_summary(listing()))).await?;
    Ok(Json(json!({ "timeline": Timeline::of(&catalog), "problems": problems })))
}

async fn restore(State(backend): Shared, Query(Moment { at_ms }): Query<Moment>) -> Answer {
    let call = async {
        let catalog = backend.list(listing()).await?.catalog;
        // Reading a delta blocks until this runtime has fetched it from the agent.
        Ok(tokio::task::spawn_blocking(move || timeline::select(&catalog, at_ms)).await?)
    };
    let selection = backend.bounded(call).await?;
    let command = selection.option.map(|option| {
        let words =
            option.iter().chain(&backend.restore_arguments).map(|word| base::shell::word(word));
        format!("etcd-manager restore {}", words.collect::<Vec<_>>().join(" "))
    });
    Ok(Json(json!({ "command": command, "text": selection.text })))
}

/// A request for the backups of all hosts, which contacts no object store.
fn listing() -> Request<ListBackupsRequest> {
    Request::new(ListBackupsRequest { stores: StoreListing::Cached.into(), ..Default::default() })
}

/// The recovery reports, newest first.
async fn recoveries(State(backend): Shared) -> Answer {
    let call = async {
        let (mut agent, mut reports) = (backend.agent()?, Vec::new());
        // 0 selects the newest.
        let mut id = 0;
        while reports.len() < REPORTS_MAX {
            let answer = match agent.report(ReportRequest { id }).await {
                Ok(answer) => answer.into_inner(),
                Err(it) if matches!(it.code(), Code::NotFound | Code::FailedPrecondition) => break,
                Err(status) => return Err(status.into()),
            };
            let report: Value = serde_json::from_str(&answer.json)?;
            id = report["id"].as_u64().unwrap_or(0).saturating_sub(1);
            reports.push(json!({
                "id": report["id"],
                "phase": report["phase"],
                "begun_ms": report["begun_ms"],
                "outcome": report["outcome"],
                "text": answer.text,
            }));
            if id == 0 {
                break;
            }
        }
        Ok(reports)
    };
    Ok(Json(Value::Array(backend.bounded(call).await?)))
}

impl Backend {
    pub(super) fn new(
        collector: Collector,
        disk: Arc<dyn Disk>,
        restore_arguments: Vec<String>,
    ) -> Self {
        Self { collector, disk, restore_arguments, calls: Semaphore::new(CALLS_MAX) }
    }

    fn agent(&self) -> Result<AgentClient<Channel>, ApiError> {
        let agent = self.collector.agent().ok_or(ApiError::NoAgent)?;
        Ok(agent.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Runs a call within the limits on time and concurrency.
    async fn bounded<T>(
        &self,
        call: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let limited = async {
            let _permit = self.calls.acquire().await;
            call.await
        };
        tokio::time::timeout(ANSWER_MAX, limited).await.unwrap_or(Err(ApiError::Timeout))
    }

    async fn list(&self, request: Request<ListBackupsRequest>) -> Result<Listed, ApiError> {
        let mut agent = self.agent()?;
        let status = self.collector.overview().status.value.ok_or(ApiError::NoAgent)?;
        let answer = agent.list_backups(request).await?.into_inner();
        let mut sources = Vec::new();
        for listed in &answer.locations {
            let disk = self.disk.clone();
            let source = AgentFiles::source(agent.clone(), Handle::current(), disk, listed, None)?;
            // The listing includes earlier clusters of the same name.
            if status.uuid.as_ref().is_some_and(|uuid| source.store.is_of(&status.cluster, uuid)) {
                sources.push(source);
            }
        }
        ListedLocation::merge_shared(&mut sources);
        let problems = [answer.problems, answer.clock_warnings].concat();
        Ok(Listed { catalog: Catalog::new(sources), problems })
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        Self::Agent(Box::new(status))
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (StatusCode::BAD_GATEWAY, self.to_string()).into_response()
    }
}

//! The key space panel: runs the measurement of `backup usage` on request, one at a time, and keeps
//! the last result for `page/usage.js`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Json, Router,
    extract::{Query, State},
    routing::get,
};
use backup::{UsageOrder, UsageQuery};
use ops::{
    audit::{self, Audited},
    catalog::{
        discover::BackupSource,
        usage::{self, DEFAULT_PERIOD, UsageRequest, report::UsageReport},
    },
    environment::Environment,
    outcome::{Failure, OK},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{runtime::Handle, task::spawn_blocking};

use crate::ui::{Session, Ui};

/// A report is reused for this long, because each measurement reads up to two full backups.
const REUSE: Duration = Duration::from_secs(60);
/// The number of bars in the chart.
const PREFIXES: usize = 10;

struct Panel {
    source: BackupSource,
    environment: Environment,
    analysis: Mutex<Analysis>,
}

#[derive(Default, Serialize)]
struct Analysis {
    is_running: bool,
    report: Option<UsageReport>,
    error: Option<String>,
    #[serde(skip)]
    reused_until: Option<Instant>,
}

#[derive(Deserialize)]
struct Poll {
    #[serde(default)]
    start: bool,
}

/// Serves the panel's API below `root`, which ends with a slash.
pub(super) fn routes(root: &str, source: BackupSource, environment: Environment) -> Router {
    Router::new().route(&format!("{root}api/usage"), get(poll)).with_state(Arc::new(Panel {
        source,
        environment,
        analysis: Mutex::default(),
    }))
}

async fn poll(State(panel): State<Arc<Panel>>, Query(Poll { start }): Query<Poll>) -> Json<Value> {
    let mut analysis = panel.analysis.lock();
    let is_due = analysis.reused_until.is_none_or(|until| until <= panel.environment.clock.now());
    if start && is_due && !analysis.is_running {
        (analysis.is_running, analysis.error) = (true, None);
        tokio::spawn(update(panel.clone()));
    }
    Json(json!(*analysis))
}

async fn update(panel: Arc<Panel>) {
    let (runtime, shared) = (Handle::current(), panel.clone());
    let result = spawn_blocking(move || runtime.block_on(measure(&shared))).await;
    let result = result.unwrap_or_else(|error| Err(Failure::failed(error.to_string())));
    let reused_until = Some(panel.environment.clock.now() + REUSE);
    *panel.analysis.lock() = match result {
        Ok(report) => Analysis { report: Some(report), reused_until, ..Analysis::default() },
        Err(failure) => Analysis { error: Some(failure.text), ..Analysis::default() },
    };
}

async fn measure(Panel { source, environment, .. }: &Panel) -> Result<UsageReport, Failure> {
    let query =
        UsageQuery { prefix: Vec::new(), depth: 2, limit: PREFIXES, order: UsageOrder::Size };
    let request = UsageRequest { id: None, period: DEFAULT_PERIOD, query };
    let session = &mut Session::new(environment.clone(), Ui::new());
    let agent = audit::find_agent(&source.spec_file, &source.agent_options).await;
    let audited = Audited::start(agent, "backup-usage", "dashboard".to_owned(), session).await;
    let result = usage::of_backups(source, &request, session).await;
    audited.end(result.as_ref().map_or_else(|failure| failure.code, |_| OK), "", session).await;
    result
}

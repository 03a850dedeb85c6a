//! Moves the data of a cluster that the manager does not control into a new cluster.
//!
//! The command keeps a copy of the source in a work directory (`workspace`), and keeps it current and verified (`copier`). Once the
//! operator confirms that writers are stopped, it completes the copy (`cutover`) for the restore driver (`steps`), which applies rule R9.

mod activity;
mod compare;
mod copier;
mod cutover;
mod error;
mod manager_user;
mod source;
mod steps;
mod survey;
mod target;
mod v2_digest;
pub mod v2_keys;
mod workspace;

use std::{path::PathBuf, time::Duration};

use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use self::{steps::Migration, v2_keys::V2Options, workspace::Workspace};
use crate::{
    audit::Audited,
    connect::{self, options::AgentOptions},
    endpoints::EndpointOptions,
    outcome::{Failure, HELD, OK, Outcome},
    reporter::Output,
    restore::{
        destination::Destination,
        driver::{Ending, drive},
    },
    session::Session,
};

const UNFINISHED: &str = "the restore into the new cluster has not finished. Keep the writers stopped, and run the same command to resume";
const NOT_FORMED: &str = "cannot form the new cluster. Fix the cause, then run the same command";
const INTERRUPTED: &str = "interrupted. Run the same command to resume. If the restore into the new cluster had started, it continues";

/// The source and the destination of a migration.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct MigrateRequest {
    pub spec_file: PathBuf,
    pub source: EndpointOptions,
    pub v2: V2Options,
    /// The operator confirms that no client writes to the source any more.
    pub writers_stopped: bool,
    /// The operator accepts that the new cluster opens without the authentication of its spec.
    pub allow_weaker_auth: bool,
    /// If no prompt is possible, keep following the source until interrupted.
    pub follow: bool,
    /// Check the source and the new cluster, and change nothing.
    pub dry_run: bool,
    /// Directory for the copy, which needs twice the size of the source's database.
    pub work_dir: Option<PathBuf>,
    /// The source must stay unchanged for at least this long before the new cluster opens.
    pub settle: Duration,
    /// How long to wait for the new cluster to form, and to open.
    pub timeout: Duration,
    pub output: Output,
    pub agent_options: AgentOptions,
}

/// The last line of `--output json`.
#[derive(Debug, Default, Serialize)]
struct Report {
    exit_status: u8,
    text: String,
    /// Whether the new cluster is known to have opened with the source's data.
    opened: bool,
    /// The source's revision that was last verified, with its numbers of keys and leases.
    revision: Option<i64>,
    keys: Option<u64>,
    leases: Option<usize>,
}

/// What is reported at the end, also after an interruption.
#[derive(Default)]
struct Record {
    /// Set once the new cluster has an agent to report to.
    audited: Option<Audited>,
    report: Report,
}

pub async fn migrate(
    arguments: &MigrateRequest,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    session.start_progress(arguments.output);
    let mut record = Record::default();
    let result = tokio::select! {
        biased;
        _ = interrupts.recv() => Err(Failure::new(HELD, INTERRUPTED)),
        result = Box::pin(run(arguments, &mut record, session)) => result,
    };
    let Record { report, audited } = record;
    if let Some(audited) = audited {
        let summary = if report.opened { "opened" } else { "not known to have opened" };
        audited.end(result.as_ref().map_or_else(|it| it.code, |_| 0), summary, session).await;
    }
    if session.is_json() {
        let (exit_status, text) = match &result {
            Ok(text) => (0, text.clone()),
            Err(failure) => (failure.code, failure.text.clone()),
        };
        session.json_line("result", Report { exit_status, text, ..report });
    } else if let Ok(text) = &result {
        session.line(text);
    }
    result.map(|_| Outcome::Done)
}

/// Returns the final message.
async fn run(
    arguments: &MigrateRequest,
    record: &mut Record,
    session: &mut Session,
) -> Result<String, Failure> {
    let environment = &*session.environment();
    let MigrateRequest {
        ref spec_file,
        ref agent_options,
        dry_run: is_dry_run,
        timeout,
        output,
        ..
    } = *arguments;
    let loaded = &Box::pin(connect::current_spec(spec_file, agent_options)).await?.loaded;
    let default = || spec_file.with_file_name(format!("{}.migration", loaded.spec.name));
    let directory = std::path::absolute(arguments.work_dir.clone().unwrap_or_else(default))?;
    let workspace = Workspace::new(environment.disk.clone(), directory);
    let destination =
        Destination { loaded, agent_options, is_dry_run, timeout, output, environment };
    let mut migration = Migration {
        arguments,
        destination,
        workspace,
        record,
        lock: None,
        source: None,
        opening: None,
    };
    match Box::pin(drive(&mut migration, destination, session)).await? {
        Ending::DryRun(verdict) => Ok(verdict.unwrap_or_default().to_owned()),
        Ending::Resumed(_, outcome) | Ending::Performed(outcome) if outcome.code() != OK => {
            let text = if migration.opening.is_some() { UNFINISHED } else { NOT_FORMED };
            Err(Failure::new(outcome.code(), text))
        }
        _ => Ok(std::mem::take(&mut migration.record.report.text)),
    }
}

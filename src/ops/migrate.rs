//! Moves the data of a cluster that the manager does not control into a new cluster.
//!
//! The command keeps a copy of the source in a work directory (`workspace`), and keeps it current and verified (`session`). Once the
//! operator confirms that writers are stopped, it restores the copy into the new cluster (`cutover`), which applies rule R9.

mod activity;
mod compare;
mod cutover;
mod error;
mod manager_user;
mod session;
mod source;
mod survey;
mod target;
mod v2_digest;
pub mod v2_keys;
mod workspace;

use std::{io, path::PathBuf, time::Duration};

use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use self::{
    activity::Activity,
    cutover::Attempt,
    error::MigrateError,
    session::{Round, Session},
    source::SourceCluster,
    survey::Survey,
    target::Target,
    v2_keys::V2Options,
    workspace::{Opening, Workspace},
};
use crate::{
    audit::Audited,
    connect::{self, options::AgentOptions},
    endpoints::{EndpointOptions, Endpoints},
    environment::Environment,
    outcome::{FAILED, Failure, HELD, Outcome, REFUSED},
    provision::pending_rebuild,
    reporter::{Output, Reporter},
    restore::{destination::Destination, upload, v2_keys::check_version},
};

const INTERRUPTED: &str = "interrupted. Run the same command to resume. If the restore into the new cluster had started, it continues";
const UNCONFIRMED: &str = "the copy is verified, and the cut-over has not started. Stop all writers of the source, then run the same command with --writers-stopped";
const LACKS_CHANGES: &str = "The new cluster LACKS these changes. Stop the client that made them, and repeat them in the new cluster. If no client has written to the new cluster, you can instead run `etcd-manager destroy` on it and migrate again";
const STILL_WRITABLE: &str = "warning: the source still accepts writes, and they no longer reach the new cluster. Stop the source or block its client port before you start the clients again";

/// The source and the destination of a migration.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct MigrateRequest {
    pub spec_file: PathBuf,
    pub source: EndpointOptions,
    pub v2: V2Options,
    /// The operator confirms that no client writes to the source any more.
    pub writers_stopped: bool,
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

pub async fn migrate(
    arguments: &MigrateRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<Outcome, Failure> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    reporter.start_progress(arguments.output);
    let mut job =
        Job { arguments, environment, reporter, audited: None, report: Report::default() };
    let result = tokio::select! {
        biased;
        _ = interrupts.recv() => Err(Failure::new(HELD, INTERRUPTED)),
        result = Box::pin(job.run()) => result.map_err(Failure::from),
    };
    let Job { reporter, report, audited, .. } = job;
    if let Some(audited) = audited {
        let summary = if report.opened { "opened" } else { "not known to have opened" };
        audited.end(result.as_ref().map_or_else(|it| it.code, |_| 0), summary, reporter).await;
    }
    if reporter.is_json() {
        let (exit_status, text) = match &result {
            Ok(text) => (0, text.clone()),
            Err(failure) => (failure.code, failure.text.clone()),
        };
        reporter.json_line("result", Report { exit_status, text, ..report });
    } else if let Ok(text) = &result {
        reporter.line(text);
    }
    result.map(|_| Outcome::Done)
}

struct Job<'a> {
    arguments: &'a MigrateRequest,
    environment: &'a Environment,
    reporter: &'a mut dyn Reporter,
    /// Set once the new cluster has an agent to report to.
    audited: Option<Audited<'a>>,
    report: Report,
}

impl Job<'_> {
    /// Returns the final message.
    async fn run(&mut self) -> Result<String, MigrateError> {
        let (arguments, environment) = (self.arguments, self.environment);
        let endpoints = arguments.source.endpoints()?;
        let file = arguments.spec_file.clone();
        let loaded = Box::pin(connect::current_spec(&file, &arguments.agent_options)).await?.loaded;
        let default = || file.with_file_name(format!("{}.migration", loaded.spec.name));
        let directory = arguments.work_dir.clone().unwrap_or_else(default);
        let workspace = Workspace::new(environment.disk.clone(), std::path::absolute(directory)?);
        let MigrateRequest { ref agent_options, dry_run: is_dry_run, timeout, output, .. } =
            *arguments;
        let destination = Destination {
            loaded: &loaded,
            agent_options,
            is_dry_run,
            timeout,
            output,
            environment,
        };
        let state = workspace.state()?;
        if let Some(state) = state.as_ref().filter(|_| !is_dry_run)
            && let Some(opening) = &state.opening
            && let Some(mut agent) = destination.agent().await?
            && target::await_restore(&mut agent, &opening.path, destination, self.reporter).await?
        {
            let _lock = workspace.lock()?;
            drop(upload::clear(&mut agent, None).await);
            let source = SourceCluster::connect(endpoints, Some(state.source), self.reporter).await;
            return Box::pin(self.finish(source, opening, &workspace)).await;
        }
        let expected = state.map(|state| state.source);
        Box::pin(self.prepare(endpoints, expected, destination, workspace)).await
    }

    /// Checks both clusters and forms the new one, before anything is copied.
    async fn prepare(
        &mut self,
        endpoints: Endpoints,
        expected: Option<base::ClusterId>,
        destination: Destination<'_>,
        workspace: Workspace,
    ) -> Result<String, MigrateError> {
        let (arguments, environment, loaded) =
            (self.arguments, self.environment, destination.loaded);
        target::refuse_shared_urls(&loaded.spec, &endpoints.urls())?;
        let mut source = SourceCluster::connect(endpoints, expected, self.reporter).await?;
        let survey = Box::pin(Survey::of(&mut source, &arguments.v2, environment)).await?;
        survey.report(&loaded.spec, self.reporter);
        survey.check(&loaded.spec)?;
        check_version(survey.v2_content, &loaded.spec)?;
        Box::pin(survey.check_user(&loaded.spec, &mut source, self.reporter)).await?;
        workspace.check(survey.db_bytes)?;
        self.reporter.clear();
        pending_rebuild::check_none(&loaded.spec, &*environment.disk)?;
        if !Box::pin(destination.enrol(self.reporter)).await? {
            return Ok("dry run: the source can be read. The new cluster is checked once its hosts are enrolled, before you are asked to stop writers".to_owned());
        }
        let is_new = destination.is_new_and_formable().await?;
        if is_new && survey.v2_content.is_some() {
            destination.check_v2_keys().await?;
        }
        let agent = destination.agent().await?;
        let Some(agent) = agent.filter(|_| !(is_new && arguments.dry_run)) else {
            return Ok("dry run: the source can be read, and the new cluster can be formed. Its disk space and versions are checked once it is formed, before you are asked to stop writers".to_owned());
        };
        if !arguments.dry_run {
            let (agent, details) =
                (Some(agent.clone()), format!("from cluster {}", source.cluster()));
            self.audited =
                Some(Audited::start(agent, "migrate", details, environment, self.reporter).await);
        }
        let mut target = Target::new(destination, agent, source.cluster());
        if !is_new {
            target.check_empty().await?;
        }
        let _lock = if arguments.dry_run { None } else { Some(workspace.lock()?) };
        if is_new {
            target.form(self.reporter).await?;
        }
        for warning in Box::pin(target.check(survey.data_bytes, &survey)).await? {
            self.reporter.aside(&warning);
        }
        if arguments.dry_run {
            return Ok("dry run: the migration is possible. Run the command without --dry-run to start copying".to_owned());
        }
        target.check_upload(survey.data_bytes).await?;
        let mut session = Session::open(source, workspace, environment.clock.clone())?;
        let opening = Box::pin(self.transfer(&mut session, &mut target, &survey)).await?;
        let Session { source, workspace, .. } = session;
        Box::pin(self.finish(Ok(source), &opening, &workspace)).await
    }

    /// Copies and follows the source, and opens the new cluster after the confirmation.
    async fn transfer(
        &mut self,
        session: &mut Session,
        target: &mut Target<'_>,
        survey: &Survey,
    ) -> Result<Opening, MigrateError> {
        let MigrateRequest { writers_stopped, settle, .. } = *self.arguments;
        let (v2, had_v2_keys) = (&self.arguments.v2, survey.v2_content.is_some());
        loop {
            if !writers_stopped {
                let copy = Box::pin(session.synchronize(Round::Early, self.reporter)).await?;
                (self.report.revision, self.report.keys) = (Some(copy.revision), Some(copy.keys));
                self.report.leases = Some(copy.leases.len());
                Box::pin(target.check(copy.bytes, survey)).await?;
                Box::pin(self.await_confirmation(session)).await?;
            }
            let attempt = cutover::prepare(
                session,
                target,
                settle,
                v2,
                had_v2_keys,
                self.environment,
                self.reporter,
            );
            let change = match Box::pin(attempt).await? {
                Attempt::Ready(opening, snapshot) => {
                    session.record_opening(opening.clone())?;
                    self.reporter.clear();
                    target.open(&snapshot, self.reporter).await?;
                    return Ok(opening);
                }
                Attempt::Changed(change) => change,
            };
            target.clear().await;
            let text = format!("the new cluster was not opened: {change}");
            if writers_stopped {
                let text = format!("{text}, then run the same command again");
                return Err(Failure::new(REFUSED, text).into());
            }
            self.reporter.aside(&text);
        }
    }

    /// Follows the source until the operator confirms that its writers are stopped.
    async fn await_confirmation(&mut self, session: &mut Session) -> Result<(), MigrateError> {
        if !self.reporter.can_ask() || self.reporter.assumes_yes() {
            if self.arguments.follow {
                Box::pin(session.keep_up(&|| false, self.reporter)).await?;
            }
            return Err(Failure::new(HELD, UNCONFIRMED).into());
        }
        loop {
            self.reporter.clear();
            self.reporter.error("The copy is verified and the new cluster is ready. Stop all clients that write to the source, then press Enter.");
            let enter = self.reporter.read_line();
            Box::pin(session.keep_up(&|| enter.is_finished(), self.reporter)).await?;
            self.reporter.clear();
            self.reporter.error("Later writes to the source will not reach the new cluster. Are all writers stopped? Type yes:");
            match self.reporter.read_line().await.map_err(io::Error::other)?? {
                Some(answer) if answer == "yes" => return Ok(()),
                Some(_) => {}
                None => return Err(Failure::new(HELD, UNCONFIRMED).into()),
            }
        }
    }

    /// Removes the copy, and checks whether the source changed while the new cluster opened.
    async fn finish(
        &mut self,
        source: Result<SourceCluster, MigrateError>,
        opening: &Opening,
        workspace: &Workspace,
    ) -> Result<String, MigrateError> {
        let (revision, keys) = (opening.source.revision, opening.keys);
        let leases = opening.source.leases.len();
        (self.report.opened, self.report.revision) = (true, Some(revision));
        (self.report.keys, self.report.leases) = (Some(keys), Some(leases));
        if let Err(error) = workspace.remove_copy() {
            let directory = workspace.directory().display();
            self.reporter
                .aside(&format!("warning: cannot remove the copy in {directory}: {error}"));
        }
        self.reporter.aside(STILL_WRITABLE);
        let opened = format!(
            "the new cluster is open with the source's data at revision {revision}: {keys} keys and {leases} leases"
        );
        let changes = match source {
            Ok(mut source) => Box::pin(self.late_changes(&mut source, opening)).await,
            Err(error) => {
                self.reporter.aside(&unchecked(revision, &error));
                Vec::new()
            }
        };
        if !changes.is_empty() {
            let changes = changes.join("; ");
            let text =
                format!("{opened}, but the source has changed since: {changes}. {LACKS_CHANGES}");
            return Err(Failure::new(FAILED, text).into());
        }
        Ok(format!("{opened}. Run `etcd-manager endpoints` for the clients' new settings"))
    }

    /// Describes the clients' changes to the source since the cut-over, through either API.
    async fn late_changes(&mut self, source: &mut SourceCluster, opening: &Opening) -> Vec<String> {
        let (revision, mut changes) = (opening.source.revision, Vec::new());
        match Box::pin(source.since(&opening.source)).await {
            Ok((_, Activity::None)) => {}
            Ok((_, Activity::Expiry)) => self.reporter.aside(
                "note: leases have ended in the source since the cut-over. In the new cluster they expire after their full TTL",
            ),
            Ok((_, Activity::Clients(change))) => changes.push(format!(
                "{change} (`etcdctl watch --prefix '' --rev {}` lists its changed v3 keys)",
                revision + 1
            )),
            Err(error) => {
                self.reporter.aside(&unchecked(revision, &error));
                return changes;
            }
        }
        let v2 = self.arguments.v2.change_since(opening.v2.as_ref(), source, self.environment);
        match Box::pin(v2).await {
            Ok(change) => changes.extend(change),
            Err(error) => self.reporter.aside(&format!(
                "warning: cannot check whether the source's API v2 keys changed after the cut-over: {error}"
            )),
        }
        changes
    }
}

fn unchecked(revision: i64, error: &MigrateError) -> String {
    format!("warning: cannot check whether the source changed after revision {revision}: {error}")
}

//! `restore --prefix`: writes the keys of an earlier state back into the running cluster. Reads that state, compares it with the cluster,
//! shows the plan, asks, and then writes the plan in guarded batches.

pub(crate) mod cluster;
pub(crate) mod live;
pub(crate) mod member;
pub(crate) mod namespace;
mod pages;
pub(crate) mod plan;
mod preview;
pub(crate) mod report;
pub(crate) mod selection;
mod source;
pub(crate) mod write;

use std::time::Duration;

use backup::SpoolReader;
use tokio::signal::unix::{SignalKind, signal};

use self::{
    cluster::{Cluster, Connection},
    report::{Ending, Report, SourceKind},
    selection::KeySelection,
    source::{EarlierState, StateReader},
    write::Writer,
};
use super::RestoreRequest;
use crate::{
    audit::{Audited, exit_status},
    catalog::read_keys,
    endpoints::EndpointOptions,
    outcome::{Failure, Outcome, USAGE},
    session::Session,
};

/// How long an interrupted command waits for the result of the batch in flight.
const INTERRUPT_GRACE: Duration = Duration::from_secs(5);

pub(super) async fn restore(
    selection: &KeySelection,
    arguments: &RestoreRequest,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    if arguments.selector.is_latest() && arguments.from_snapshot.is_none() {
        return Err(Failure::new(
            USAGE,
            "--namespace or --prefix needs --at, --revision, --id or --from-snapshot",
        ));
    }
    let source = &arguments.source;
    let cluster =
        Cluster::connect(&source.spec_file, &source.agent_options, &session.environment).await?;
    let (name, connection) = (cluster.spec.name.clone(), cluster.connection.clone());
    let target = Target { name, connection, managed: Some(cluster) };
    Box::pin(restore_into(target, selection, arguments, session)).await
}

/// Restores a prefix of a cluster that has no agents. With `--from`, the default state is the latest backup.
pub async fn restore_by_endpoints(
    options: &EndpointOptions,
    arguments: &RestoreRequest,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let has_source = arguments.source.from.is_some()
        || arguments.from_snapshot.is_some()
        || arguments.selector.revision.is_some();
    let Some(selection) = arguments.prefix.as_ref().filter(|_| has_source) else {
        let text = "--endpoints needs --prefix or --namespace, and --revision, --from or --from-snapshot. To restore a whole cluster, run `etcd-manager backup export FILE --from DIR` and the commands that it prints";
        return Err(Failure::new(USAGE, text));
    };
    let mut connection = Box::pin(Connection::by_endpoints(options)).await?;
    connection.members.current().await.map_err(|error| connection.unreadable(&error))?;
    let target = Target {
        name: format!("{:x}", connection.members.cluster.get()),
        connection,
        managed: None,
    };
    Box::pin(restore_into(target, selection, arguments, session)).await
}

/// The cluster that is written to.
struct Target {
    /// The ID serves as the name of an unmanaged cluster.
    name: String,
    connection: Connection,
    managed: Option<Cluster>,
}

impl Target {
    fn confirm(&self, given: Option<&String>, session: &mut Session) -> Result<(), Failure> {
        session.confirm_name(&self.name, given, "restore these keys")
    }
}

async fn restore_into(
    mut target: Target,
    selection: &KeySelection,
    arguments: &RestoreRequest,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let mut reader = StateReader { target: &mut target, selection, arguments, environment };
    let EarlierState { mut keys, scratch, mut origin } = Box::pin(reader.read(session)).await?;
    let (summary, writes, notes) = preview::preview(
        &mut *keys,
        selection,
        arguments.overwrite,
        &mut target.connection,
        &scratch,
        session,
    )
    .await?;
    if summary.keys() == 0 {
        let advice = match (origin.source, &target.managed) {
            (SourceKind::Snapshot, _) => "use an earlier snapshot",
            (SourceKind::Cluster, _) => {
                "find the revision before the deletion with `etcd-manager history`"
            }
            (_, None) => "pass an earlier backup from `etcd-manager backup list --from` to --id",
            _ => "find the revision before the deletion with `etcd-manager backup diff`",
        };
        let time = origin.at_ms.map(|it| format!(" ({})", read_keys::timestamp(it)));
        let text = format!(
            "no key has the {selection} at revision {}{}; nothing was written. Check the prefix, or {advice}. --prefix does not restore keys of API v2.",
            origin.revision,
            time.unwrap_or_default()
        );
        return Err(Failure::new(USAGE, text));
    }
    origin.notes.extend(notes);
    if target.managed.is_none() {
        origin.notes.push(format!("The cluster's ID, {}, serves as its name.", target.name));
    }
    report::print_plan(&origin, selection, &summary, session);
    if arguments.dry_run || summary.writes() == 0 {
        let ending = if summary.writes() == 0 { Ending::NothingToWrite } else { Ending::DryRun };
        return Ok(report::print_end(&Report::new(&summary), &ending, session));
    }
    target.confirm(arguments.confirm.as_ref(), session)?;
    if let Some(cluster) = &mut target.managed {
        // Readers can see events, but not the names of keys.
        cluster.admit(format!("restore a prefix from revision {}", origin.revision)).await?;
    }
    let overwrite = if arguments.overwrite { ", --overwrite" } else { "" };
    let details = format!("revision {}{overwrite}, {selection}", origin.revision);
    let agent = target.managed.map(|it| it.agent);
    let audited = Audited::start(agent, "restore-prefix", details, session).await;
    let mut writer = Writer::new(target.connection, Report::new(&summary));
    let ending = write(&mut writer, writes, arguments.timeout, session).await;
    let report = writer.into_report();
    let result = ending.map(|ending| report::print_end(&report, &ending, session));
    let counts = format!(
        "{} created, {} overwritten, {} unconfirmed",
        report.created.count, report.overwritten.count, report.unknown.count
    );
    audited.end(exit_status(&result), &counts, session).await;
    result
}

/// Writes batches until the plan is done, a signal arrives, the time is up or an error persists.
async fn write(
    writer: &mut Writer,
    mut writes: SpoolReader,
    timeout: Duration,
    session: &mut Session,
) -> Result<Ending, Failure> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut terminations = signal(SignalKind::terminate())?;
    let started = tokio::time::Instant::now();
    session.step("Writing".to_owned());
    loop {
        let (result, was_interrupted) = {
            let mut batch = std::pin::pin!(writer.write_batch(&mut writes));
            tokio::select! {
                biased;
                _ = interrupts.recv() => (tokio::time::timeout(INTERRUPT_GRACE, batch).await.unwrap_or(Ok(())), true),
                _ = terminations.recv() => (tokio::time::timeout(INTERRUPT_GRACE, batch).await.unwrap_or(Ok(())), true),
                result = &mut batch => (result, false),
            }
        };
        let report = writer.report();
        match result {
            Err(error) => return Ok(Ending::Failed(writer.describe(&error))),
            Ok(()) if report.remaining == 0 => return Ok(Ending::Finished),
            Ok(()) if was_interrupted => return Ok(Ending::Interrupted),
            Ok(()) if started.elapsed() >= timeout => return Ok(Ending::TimedOut),
            Ok(()) => session.update(&|| {
                format!("{} of {} keys", report.planned - report.remaining, report.planned)
            }),
        }
    }
}

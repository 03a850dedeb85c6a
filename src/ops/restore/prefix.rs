//! `restore --prefix`: writes the keys of an earlier state back into the running cluster. Reads that state, compares it with the cluster,
//! shows the plan, asks, and then writes the plan in guarded batches.

pub(crate) mod cluster;
pub(crate) mod member;
pub(crate) mod plan;
mod preview;
pub(crate) mod report;
pub(crate) mod write;

use std::time::Duration;

use backup::SpoolReader;
use tokio::signal::unix::{SignalKind, signal};

use self::{
    cluster::Cluster,
    report::{Ending, Origin, Report},
    write::Writer,
};
use super::RestoreRequest;
use crate::{
    audit::{Audited, exit_status},
    catalog::{
        discover,
        key_text::{Prefix, escape},
        read_keys::{self, ExactState},
    },
    environment::Environment,
    outcome::{Failure, Outcome, USAGE},
    reporter::Reporter,
};

/// How long an interrupted command waits for the result of the batch in flight.
const INTERRUPT_GRACE: Duration = Duration::from_secs(5);

pub(super) async fn restore(
    prefix: &Prefix,
    arguments: &RestoreRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<Outcome, Failure> {
    let source = &arguments.source;
    let mut cluster =
        Cluster::connect(&source.spec_file, &source.agent_options, environment).await?;
    let backups = discover::list_cluster_backups(source, environment, reporter).await?;
    let mut state = read_keys::locate(&backups, &arguments.selector, environment.clock.wall())?;
    let scratch = read_keys::scratch(Some(&cluster.spec), state.bytes, environment)?;
    reporter.start_progress(arguments.output);
    let keys = state.read(&prefix.0, &scratch, reporter)?;
    let (summary, writes) =
        preview::preview(keys, arguments.overwrite, &mut cluster, &scratch, reporter).await?;
    if summary.keys() == 0 {
        return Err(Failure::new(
            USAGE,
            format!(
                "no key has the prefix {prefix} at {}; nothing was written. Check the prefix, or find the revision before the deletion with `etcd-manager backup diff`. --prefix does not restore keys of API v2.",
                state.describe()
            ),
        ));
    }
    let origin = origin(prefix, &state, &cluster);
    report::print_plan(&origin, &summary, reporter);
    if arguments.dry_run || summary.writes() == 0 {
        let ending = if summary.writes() == 0 { Ending::NothingToWrite } else { Ending::DryRun };
        return Ok(report::print_end(&Report::new(&summary), &ending, reporter));
    }
    reporter.confirm_name(&cluster.spec.name, arguments.confirm.as_ref(), "restore these keys")?;
    // Readers can see events, but not the names of keys.
    cluster.admit(format!("restore a prefix from revision {}", state.revision)).await?;
    let overwrite = if arguments.overwrite { ", --overwrite" } else { "" };
    let details = format!("revision {}{overwrite}, prefix {prefix}", state.revision);
    let agent = Some(cluster.agent.clone());
    let audited = Audited::start(agent, "restore-prefix", details, environment, reporter).await;
    let mut writer = Writer::new(cluster, Report::new(&summary));
    let ending = write(&mut writer, writes, arguments.timeout, reporter).await;
    let report = writer.into_report();
    let result = ending.map(|ending| report::print_end(&report, &ending, reporter));
    let counts = format!(
        "{} created, {} overwritten, {} unconfirmed",
        report.created.count, report.overwritten.count, report.unknown.count
    );
    audited.end(exit_status(&result), &counts, reporter).await;
    result
}

fn origin(prefix: &Prefix, state: &ExactState<'_>, cluster: &Cluster) -> Origin {
    let manifest = state.route.manifest;
    let mut notes: Vec<String> = state.note.iter().cloned().collect();
    if manifest.uuid != cluster.lineage.uuid.to_string() {
        notes.push(format!(
            "The backup belongs to another cluster ({}, UUID {}).",
            manifest.cluster, manifest.uuid
        ));
    } else if state.epoch < cluster.lineage.epoch.get() {
        notes.push(format!(
            "This state is from epoch {}. The cluster has been recovered or restored since.",
            state.epoch
        ));
    }
    Origin {
        cluster: cluster.spec.name.clone(),
        prefix: escape(&prefix.0),
        epoch: state.epoch,
        revision: state.revision,
        at_ms: state.at_ms,
        backup: manifest.id,
        verified: state.route.is_verified,
        notes,
    }
}

/// Writes batches until the plan is done, a signal arrives, the time is up or an error persists.
async fn write(
    writer: &mut Writer,
    mut writes: SpoolReader,
    timeout: Duration,
    reporter: &mut dyn Reporter,
) -> Result<Ending, Failure> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut terminations = signal(SignalKind::terminate())?;
    let started = tokio::time::Instant::now();
    reporter.step("Writing".to_owned());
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
            Err(error) => return Ok(Ending::Failed(error.to_string())),
            Ok(()) if report.remaining == 0 => return Ok(Ending::Finished),
            Ok(()) if was_interrupted => return Ok(Ending::Interrupted),
            Ok(()) if started.elapsed() >= timeout => return Ok(Ending::TimedOut),
            Ok(()) => reporter.update(&|| {
                format!("{} of {} keys", report.planned - report.remaining, report.planned)
            }),
        }
    }
}

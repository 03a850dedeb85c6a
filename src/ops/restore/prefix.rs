//! `restore --prefix`: writes the keys of an earlier state back into the running cluster. Reads that state, compares it with the cluster,
//! shows the plan, asks, and then writes the plan in guarded batches.

pub(crate) mod cluster;
pub(crate) mod member;
mod namespace;
pub(crate) mod plan;
mod preview;
pub(crate) mod report;
pub(super) mod selection;
pub(crate) mod write;

use std::{io, path::Path, time::Duration};

use backup::{KeyQuery, Scratch, SortedKeys, SpoolReader};
use disk::Open;
use tokio::signal::unix::{SignalKind, signal};

use self::{
    cluster::{Cluster, Connection},
    report::{Ending, Origin, Report},
    selection::KeySelection,
    write::Writer,
};
use super::RestoreRequest;
use crate::{
    audit::{Audited, exit_status},
    catalog::{
        discover,
        key_text::escape,
        loss,
        read_keys::{self, ExactState},
    },
    endpoints::EndpointOptions,
    environment::Environment,
    outcome::{Failure, Outcome, USAGE},
    reporter::Reporter,
};

/// How long an interrupted command waits for the result of the batch in flight.
const INTERRUPT_GRACE: Duration = Duration::from_secs(5);

pub(super) async fn restore(
    selection: &KeySelection,
    arguments: &RestoreRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<Outcome, Failure> {
    if arguments.selector.is_latest() && arguments.from_snapshot.is_none() {
        return Err(Failure::new(
            USAGE,
            "--namespace or --prefix needs --at, --revision, --id or --from-snapshot",
        ));
    }
    let source = &arguments.source;
    let cluster = Cluster::connect(&source.spec_file, &source.agent_options, environment).await?;
    let (name, connection) = (cluster.spec.name.clone(), cluster.connection.clone());
    let target = Target { name, connection, managed: Some(cluster) };
    Box::pin(restore_into(target, selection, arguments, environment, reporter)).await
}

/// Restores a prefix of a cluster that has no agents. The default state is the latest backup.
pub async fn restore_by_endpoints(
    options: &EndpointOptions,
    arguments: &RestoreRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<Outcome, Failure> {
    let has_source = arguments.source.from.is_some() || arguments.from_snapshot.is_some();
    let Some(selection) = arguments.prefix.as_ref().filter(|_| has_source) else {
        let text = "--endpoints needs --prefix or --namespace, and --from or --from-snapshot. To restore a whole cluster, run `etcd-manager backup export FILE --from DIR` and the commands that it prints";
        return Err(Failure::new(USAGE, text));
    };
    let connection = Box::pin(Connection::by_endpoints(options)).await?;
    let target = Target { name: format!("{:x}", connection.id), connection, managed: None };
    Box::pin(restore_into(target, selection, arguments, environment, reporter)).await
}

/// The cluster that is written to.
struct Target {
    /// The ID serves as the name of an unmanaged cluster.
    name: String,
    connection: Connection,
    managed: Option<Cluster>,
}

impl Target {
    fn confirm(&self, given: Option<&String>, reporter: &mut dyn Reporter) -> Result<(), Failure> {
        let (name, action) = (&self.name, "restore these keys");
        let needs_id = self.managed.is_none() && given.is_none() && !reporter.can_ask();
        reporter.confirm_name(name, given, action).map_err(|mut failure| {
            if needs_id {
                failure.text = format!(
                    "nothing was changed; pass `--confirm {name}` to {action} without a prompt"
                );
            }
            failure
        })
    }
}

async fn restore_into(
    mut target: Target,
    selection: &KeySelection,
    arguments: &RestoreRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<Outcome, Failure> {
    let (keys, scratch, mut origin) = match &arguments.from_snapshot {
        Some(path) => read_file(path, &target, selection, arguments, environment, reporter)?,
        None => Box::pin(read_backup(&target, selection, arguments, environment, reporter)).await?,
    };
    let (summary, writes, notes) = preview::preview(
        keys,
        selection,
        arguments.overwrite,
        &mut target.connection,
        &scratch,
        reporter,
    )
    .await?;
    if summary.keys() == 0 {
        let advice = match (origin.backup, &target.managed) {
            (None, _) => "use an earlier snapshot",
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
    report::print_plan(&origin, selection, &summary, reporter);
    if arguments.dry_run || summary.writes() == 0 {
        let ending = if summary.writes() == 0 { Ending::NothingToWrite } else { Ending::DryRun };
        return Ok(report::print_end(&Report::new(&summary), &ending, reporter));
    }
    target.confirm(arguments.confirm.as_ref(), reporter)?;
    if let Some(cluster) = &mut target.managed {
        // Readers can see events, but not the names of keys.
        cluster.admit(format!("restore a prefix from revision {}", origin.revision)).await?;
    }
    let overwrite = if arguments.overwrite { ", --overwrite" } else { "" };
    let details = format!("revision {}{overwrite}, {selection}", origin.revision);
    let agent = target.managed.map(|it| it.agent);
    let audited = Audited::start(agent, "restore-prefix", details, environment, reporter).await;
    let mut writer = Writer::new(target.connection, Report::new(&summary));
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

async fn read_backup(
    target: &Target,
    selection: &KeySelection,
    arguments: &RestoreRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<(SortedKeys, Scratch, Origin), Failure> {
    let backups = discover::list_cluster_backups(&arguments.source, environment, reporter).await?;
    let mut state = read_keys::locate(&backups, &arguments.selector, environment.clock.wall())?;
    let spec = target.managed.as_ref().map(|it| &it.spec);
    let scratch = read_keys::scratch(spec, state.bytes, environment)?;
    reporter.start_progress(arguments.output);
    let keys = state.read(selection.common_prefix(), &scratch, reporter)?;
    for warning in loss::warnings(&backups.catalog, state.route.manifest.id) {
        reporter.aside(&format!("warning: {warning}"));
    }
    Ok((keys, scratch, origin(selection, &state, target)))
}

fn read_file(
    path: &Path,
    target: &Target,
    selection: &KeySelection,
    arguments: &RestoreRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<(SortedKeys, Scratch, Origin), Failure> {
    let (disk, name) = (&*environment.disk, path.display());
    if path.is_dir() {
        let text = format!(
            "--prefix needs a snapshot file, but {name} is a directory. Make one with `etcd-node image --data-dir DIR --out FILE`"
        );
        return Err(Failure::new(USAGE, text));
    }
    let invalid = |error: io::Error| Failure::new(USAGE, format!("cannot read {name}: {error}"));
    let spec = target.managed.as_ref().map(|it| &it.spec);
    let bytes = disk.open(path, Open::Read).and_then(|it| it.len()).map_err(invalid)?;
    let scratch = read_keys::scratch(spec, bytes, environment)?;
    reporter.start_progress(arguments.output);
    reporter.step(format!("Reading {name}"));
    let (facts, file) =
        read_keys::open_snapshot(disk, path, &scratch, |_| arguments.skip_hash_check)
            .map_err(invalid)?;
    let query =
        KeyQuery { revision: facts.revision, prefix: selection.common_prefix(), scratch: &scratch };
    let mut progress = |records| reporter.update(&|| format!("{records} records"));
    let keys = backup::snapshot_keys(file, path, query, &mut progress).map_err(|error| {
        Failure::failed(format!("cannot read {name}: {}", base::ErrorChain(&error)))
    })?;
    let origin = Origin {
        cluster: target.name.clone(),
        prefix: escape(selection.common_prefix()),
        prefixes: selection.prefixes.iter().map(|it| escape(&it.0)).collect(),
        namespace: selection.namespace.clone(),
        epoch: None,
        revision: facts.revision,
        at_ms: None,
        backup: None,
        verified: false,
        notes: vec![
            "Check that the file is of this cluster: a snapshot has no cluster ID.".to_owned(),
        ],
    };
    Ok((keys, scratch, origin))
}

fn origin(selection: &KeySelection, state: &ExactState<'_>, target: &Target) -> Origin {
    let manifest = state.route.manifest;
    let mut notes: Vec<String> = state.note.iter().cloned().collect();
    let lineage = target.managed.as_ref().map(|it| &it.lineage);
    if let Some(source) = &manifest.unmanaged {
        if source.id.get() != target.connection.id {
            notes.push(format!("The backup belongs to another cluster (ID {}).", source.id));
        }
    } else if lineage.is_none() {
        notes.push(format!("The backup belongs to the managed cluster {}.", manifest.cluster));
    } else if lineage.is_some_and(|it| manifest.uuid != it.uuid.to_string()) {
        notes.push(format!(
            "The backup belongs to another cluster ({}, UUID {}).",
            manifest.cluster, manifest.uuid
        ));
    } else if lineage.is_some_and(|it| state.epoch < it.epoch.get()) {
        notes.push(format!(
            "This state is from epoch {}. The cluster has been recovered or restored since.",
            state.epoch
        ));
    }
    Origin {
        cluster: target.name.clone(),
        prefix: escape(selection.common_prefix()),
        prefixes: selection.prefixes.iter().map(|it| escape(&it.0)).collect(),
        namespace: selection.namespace.clone(),
        epoch: Some(state.epoch),
        revision: state.revision,
        at_ms: state.at_ms,
        backup: Some(manifest.id),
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
            Err(error) => return Ok(Ending::Failed(writer.describe(&error))),
            Ok(()) if report.remaining == 0 => return Ok(Ending::Finished),
            Ok(()) if was_interrupted => return Ok(Ending::Interrupted),
            Ok(()) if started.elapsed() >= timeout => return Ok(Ending::TimedOut),
            Ok(()) => reporter.update(&|| {
                format!("{} of {} keys", report.planned - report.remaining, report.planned)
            }),
        }
    }
}

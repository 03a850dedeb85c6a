//! The `backup` commands. For a managed cluster, an agent carries out `create` and `verify`; the others read the files themselves.

mod create;
mod diff;
mod drill;
mod list;
mod setup;
mod unmanaged_export;
mod usage;

use std::{
    io,
    path::{Path, PathBuf},
};

use backup::History;
use clap::{Args, Subcommand};
use disk::{Disk, Open};
use ops::{
    audit::{self, Audited},
    catalog::{
        discover::{BackupSource, list_cluster_backups},
        latest,
        restore_point::{PointRequest, TimeRule, choose_and_read, fault_lines},
    },
    cleaner, connect,
    outcome::{Failure, OK, Outcome},
    prune::Pruning,
    reporter::{Output, Reporter},
};
use wire::agentpb::{CreateBackupRequest, VerifyBackupRequest};

use self::{
    diff::{Diff, diff},
    list::List,
};
use crate::{
    options::{
        AgentArgs, BackupSourceArgs, RestorePointArgs, SpecOption, TlsArgs,
        endpoints::EndpointArgs, output_format, parsed::Parsed,
    },
    ui::{Session, Ui},
};

#[derive(Debug, Args)]
pub(crate) struct Backup {
    #[command(subcommand)]
    pub(crate) verb: BackupVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupVerb {
    /// Set up encrypted off-host backups, from which the whole cluster can be rebuilt
    ///
    /// Writes offline.key, adds the destination and the keys to the spec, applies it and takes a
    /// backup. The spec and the encrypted CA are then stored with the backups. See
    /// docs/handbook/backups.md
    Setup(Box<setup::SetupArgs>),
    /// Create a backup now, in the directories and object stores that the spec names
    ///
    /// With --endpoints and --to, backs up any etcd without an agent: takes a snapshot, restores it
    /// as a test and stores it. See docs/start/any-etcd.md
    Create(Box<Create>),
    /// List the backups on all hosts and in the object stores, and the states that can be restored
    List(List),
    /// Show what changed between two points, to find the moment of a mistake
    ///
    /// Lists revisions with their times and the largest deletions, each with the `restore --prefix` command that undoes it. Values are
    /// never printed. See docs/handbook/restore.md#undo-a-deletion
    Diff(Diff),
    /// Show what fills the space quota, by prefix
    ///
    /// Divides the store into current data, old revisions and free space, and lists size, growth and
    /// writes by prefix. Reads the keys from backups and deltas, or with --endpoints from a new
    /// snapshot. Values are
    /// never printed. See docs/monitoring/usage.md
    Usage(Box<usage::Usage>),
    /// Verify a backup and its later deltas
    ///
    /// Reads every copy, repairs damaged copies from intact ones, and compares a test restore with
    /// the state that the cluster had.
    ///
    /// With --from, runs a drill on this machine instead: restores the latest state into a temporary
    /// member, and checks the files that a rebuild needs. See docs/handbook/backups.md#run-a-drill
    Verify(Verify),
    /// Export a backup or a point in time as an `etcdctl snapshot save` file
    ///
    /// `etcd-manager recover --from-snapshot`, `etcd-node restore` and `etcdutl snapshot restore`
    /// accept the file. `etcdutl` and earlier builds restore it without its API v2 keys.
    ///
    /// For an unmanaged cluster, also prints the restore commands, and writes the files of --include
    /// to the new directory FILE.files.
    Export(Export),
    /// Delete backups that the retention rules do not keep
    ///
    /// Prunes every destination by the applied retention, as the agents do after each backup. See
    /// docs/backups/reference.md#pruning
    Prune(Prune),
    /// Generate a backup encryption key and print its public key
    Keygen {
        /// Output file; must not exist
        #[arg(value_name = "FILE")]
        out: PathBuf,
    },
}

/// Options of the backup commands that an agent carries out.
#[derive(Debug, Args)]
pub(crate) struct Ask {
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    spec: SpecOption,
}

#[derive(Debug, Args)]
pub(crate) struct Create {
    #[command(flatten)]
    ask: Ask,
    #[command(flatten)]
    endpoints: EndpointArgs,
    #[command(flatten)]
    destination: create::DestinationArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// Verify this backup; a prefix of the name is enough [default: the latest backup]
    #[arg(long, value_name = "BACKUP")]
    id: Option<String>,
    #[command(flatten)]
    drill: drill::DrillArgs,
    #[command(flatten)]
    ask: Ask,
}

#[derive(Debug, Args)]
pub(crate) struct Export {
    /// Output file; must not exist
    #[arg(value_name = "FILE")]
    out: PathBuf,
    /// For an unmanaged cluster: print the restore commands for these members and peer URLs
    /// [default: those in the backup]
    #[arg(long, value_name = "NAME=URL,...", value_parser = unmanaged_export::Members::parse)]
    initial_cluster: Option<unmanaged_export::Members>,
    #[command(flatten)]
    selector: Parsed<RestorePointArgs>,
    #[command(flatten)]
    source: Parsed<BackupSourceArgs>,
}

#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Show which backups would be kept or deleted and why, and delete nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    tls: Parsed<TlsArgs>,
    #[command(flatten)]
    spec: SpecOption,
}

pub(crate) async fn run(arguments: &Backup, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    match &arguments.verb {
        BackupVerb::Setup(arguments) => Box::pin(setup::run(arguments, session)).await,
        BackupVerb::Create(arguments) => {
            let Create { ask, endpoints, destination } = &**arguments;
            if let Some(options) = endpoints.options(&ask.agent_options.tls)? {
                return Box::pin(create::run(options, destination, ask.output, session)).await;
            }
            let mut agent = connect::agent_for(&ask.spec.file, &ask.agent_options).await?;
            let lines = agent.create_backup(CreateBackupRequest::default()).await?;
            let interrupted = "interrupted; the agent continues the backup";
            session.follow_with_message(interrupted, lines.into_inner(), ask.output).await
        }
        BackupVerb::Verify(Verify { id, drill, ask }) => {
            if let Some(path) = &drill.from_snapshot {
                return drill::of_snapshot(path, ask.output, session).await;
            }
            if let Some(request) = drill.request(environment) {
                return drill::run(request, ask.output, session).await;
            }
            let mut agent = connect::agent_for(&ask.spec.file, &ask.agent_options).await?;
            let request = VerifyBackupRequest { id: id.clone().unwrap_or_default() };
            let lines = agent.verify_backup(request).await?;
            let interrupted = "interrupted; the agent continues verifying. Run `etcd-manager backup list` for the result";
            session.follow_with_message(interrupted, lines.into_inner(), ask.output).await
        }
        BackupVerb::List(arguments) => list::list(arguments, session).await,
        BackupVerb::Diff(arguments) => {
            let work =
                async |session: &mut Session| diff(arguments, session).await.map(|_| String::new());
            audited("backup-diff", arguments.details(), &arguments.source, session, work).await
        }
        BackupVerb::Usage(arguments) => {
            let work = async |session: &mut Session| {
                usage::run(arguments, session).await.map(|()| String::new())
            };
            if arguments.from_snapshot.is_some() || arguments.endpoints.is_given() {
                return work(session).await.map(|_| Outcome::Done);
            }
            audited("backup-usage", String::new(), &arguments.source, session, work).await
        }
        BackupVerb::Export(export) => {
            let details = std::path::absolute(&export.out)?.display().to_string();
            let work = async |session: &mut Session| write(export, session).await;
            audited("backup-export", details, &export.source, session, work).await
        }
        BackupVerb::Prune(prune) => {
            let source = BackupSource::of_spec(prune.spec.file.clone(), prune.tls.clone());
            let pruning = Box::pin(Pruning::new(&source, prune.dry_run, session)).await?;
            if prune.dry_run {
                Box::pin(pruning.preview(session)).await
            } else {
                Box::pin(pruning.run(session)).await
            }
        }
        BackupVerb::Keygen { out } => keygen(out, &*environment.disk, session),
    }
}

/// Records a command that accesses the files itself. `work` returns a summary for the audit log.
async fn audited(
    operation: &str,
    details: String,
    source: &BackupSource,
    session: &mut Session,
    work: impl AsyncFnOnce(&mut Session) -> Result<String, Failure>,
) -> Result<Outcome, Failure> {
    // The backups in `--from` may be of any cluster, so the current context does not apply.
    let has_cluster = source.from.is_none() || !connect::is_missing(&source.spec_file);
    let agent = if has_cluster {
        audit::find_agent(&source.spec_file, &source.agent_options).await
    } else {
        None
    };
    let audited = Audited::start(agent, operation, details, session).await;
    let result = Box::pin(work(session)).await;
    let (status, summary) = result.as_deref().map_or_else(|it| (it.code, ""), |it| (OK, it));
    audited.end(status, summary, session).await;
    result.map(|_| Outcome::Done)
}

fn keygen(out: &Path, disk: &dyn Disk, ui: &mut Ui) -> Result<Outcome, Failure> {
    let ((text, public), name) = (backup::generate_key(), out.display());
    let to_failure = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::failed(format!(
            "{name} already exists, and existing backups may need that key; choose a new file name"
        )),
        _ => Failure::failed(format!("{name}: {error}")),
    };
    drop(disk.open(out, Open::CreateNew).map_err(to_failure)?);
    pki::gitignore::add_if_near(out);
    if let Err(error) = disk::replace(disk, out, text.as_bytes()) {
        disk.remove_file(out)?;
        return Err(to_failure(error));
    }
    ui.error(&format!("Keep a copy of {name} outside the cluster's hosts: backups encrypted with it cannot be read without it. Its public key is:"));
    ui.line(&public);
    Ok(Outcome::Done)
}

/// Returns a description of the exported state.
async fn write(export: &Export, session: &mut Session) -> Result<String, Failure> {
    let environment = &*session.environment();
    let mut present = latest::Present::default();
    if export.selector.is_latest() && export.source.from.is_none() {
        present = Box::pin(latest::Present::ask(&export.source)).await.unwrap_or_default();
    }
    let backups = list_cluster_backups(&export.source, session).await?;
    let now = environment.clock.wall();
    let request = PointRequest {
        selector: &export.selector,
        needs_verified: false,
        time: TimeRule::LastKnown,
        now,
    };
    let members = export.initial_cluster.as_ref();
    let (point, ()) = choose_and_read(&backups, request, |point| {
        let (disk, revision, out) = (&*environment.disk, point.state.revision, &export.out);
        unmanaged_export::check(point.manifest, out, members)?;
        latest::refuse_loss(&backups, &export.selector, point.manifest.id)?;
        present.refuse_earlier_epoch(point.manifest.id)?;
        if present.revision.is_none_or(|served| served > revision) {
            latest::confirm(&backups, &export.selector, point, false, session)?;
        }
        if !out.exists() {
            pki::gitignore::add_if_near(out);
        }
        let written = session.quiet_step(&format!("Exporting revision {revision}")).metered(
            &environment.meter,
            |_| {
                cleaner::write_new(disk, out, |draft| {
                    backups.catalog.unpack_at(disk, point.manifest, revision, History::Kept, draft)
                })
            },
        );
        written.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => {
                Failure::failed(format!("{} already exists; choose a new file name", out.display()))
            }
            _ => Failure::failed(format!("cannot write {}: {error}", out.display())),
        })
    })?;
    for fault in fault_lines(&backups.catalog) {
        session.warning(&format!("used other files because of {fault}"));
    }
    point.note.iter().for_each(|note| session.error(note));
    let (id, revision) = (point.manifest.id, point.state.revision);
    if !point.is_verified && point.manifest.unmanaged.is_none() {
        session.warning(&format!(
            "backup {id} is NOT verified. `etcd-manager backup list` shows those that are"
        ));
    }
    if let Some(content) = point.manifest.facts.v2 {
        session.warning(&format!("the file has {content}, as of backup {id}. etcdutl and earlier builds of etcd-node and etcd-manager restore it WITHOUT them. To keep them, restore it for etcd 3.5 or earlier with this build: `etcd-manager restore --from-snapshot FILE`, or `etcd-node restore FILE --for-etcd VERSION` for an unmanaged member of stock etcd."));
    }
    let out = export.out.display();
    if point.manifest.unmanaged.is_some() {
        unmanaged_export::finish(&backups.catalog, point.route(), &export.out, members, session)?;
    } else if revision == id.revision {
        session.line(&format!("exported backup {id} to {out}"));
    } else {
        session.line(&format!(
            "exported revision {revision} to {out}, from backup {id} and its deltas"
        ));
    }
    Ok(format!("revision {revision} from backup {id}"))
}

//! Replaces the cluster's state with a backup or snapshot, whether the cluster is
//! running or has lost all its data.

pub(crate) mod admission;
mod announce;
mod copy;
pub(crate) mod destination;
mod epoch;
mod leases;
mod on_host;
mod perform;
pub(crate) mod prefix;
mod presence;
mod rebuild;
mod source;
pub(crate) mod upload;
pub(crate) mod v2_keys;
mod warnings;

use std::{io::ErrorKind, path::PathBuf, time::Duration};

use backup::V2Facts;
use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::{HelloRequest, agent_client::AgentClient};

pub use self::{
    admission::last_recovery,
    prefix::{restore_by_endpoints, selection::KeySelection},
};
use self::{
    admission::{may_begin, may_form},
    announce::{Target, announcement, assumption, unknown_voters},
    destination::Destination,
    epoch::{check_epoch, check_time},
    on_host::Snapshot,
    source::{Readable, RestoreSource, rehearse},
    warnings::{confirm_incomplete, confirm_weaker_auth, weaker_auth, weaker_auth_than_cluster},
};
use crate::{
    catalog::{
        damage::report_damage,
        discover::{self, BackupSource, ClusterBackups, Listing},
        restore_point::{
            PointRequest, RestorePoint, RestorePointSelector, TimeRule, choose, choose_and_read,
            fault_lines,
        },
    },
    connect,
    environment::Environment,
    outcome::{Failure, Outcome, USAGE},
    provision::{pending_rebuild::PendingRebuild, ssh::SshOptions},
    reporter::{Output, Reporter},
};

const HAS_LATEST: &str = "nothing was changed: the cluster is running and already has the latest state of its v3 keys. Select an earlier one with --at, --revision or --id. To get v2 keys back, name a backup with --id";
const BACKUP_NOT_CHECKED: &str = "note: a dry run does not test the backup that is taken first. If that backup fails, the restore does not start, unless you pass --no-backup";

/// The state to restore, and how to restore it.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct RestoreRequest {
    pub selector: RestorePointSelector,
    /// Restore from this snapshot or data directory instead of a backup.
    pub from_snapshot: Option<PathBuf>,
    /// Write only these keys back into the running cluster.
    pub prefix: Option<KeySelection>,
    /// With `prefix`: also replace keys that have changed since.
    pub overwrite: bool,
    /// Accept a `from_snapshot` file without a correct checksum, such as a copy of member/snap/db.
    pub skip_hash_check: bool,
    /// Restore without the keys, users and roles of API v2.
    pub discard_v2_keys: bool,
    /// Accept a `from_snapshot` directory that has no v3 data.
    pub v2_only: bool,
    /// The TTL in seconds for leases that have no recorded one.
    pub unknown_lease_ttl: Option<i64>,
    /// Do not back up the current state first.
    pub no_backup: bool,
    /// Restore even if the previous restore was of the same state.
    pub again: bool,
    /// The operator confirms that no reachable host was reverted to an earlier state.
    pub trust_records: bool,
    /// Start even if a host has less free disk space than the estimate.
    pub skip_space_check: bool,
    /// Do not ask before weakening access control.
    pub allow_weaker_auth: bool,
    /// Read the files and check that the restore is possible, and change nothing.
    pub dry_run: bool,
    /// Confirm with the cluster's name instead of at a prompt.
    pub confirm: Option<String>,
    /// For a rebuild: the operator confirms that the old hosts are permanently off.
    pub confirm_lost: bool,
    /// How to set up the hosts of a new cluster.
    pub ssh: SshOptions,
    /// How long to follow the restore.
    pub timeout: Duration,
    pub output: Output,
    pub source: BackupSource,
}

pub async fn restore(
    arguments: &RestoreRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<Outcome, Failure> {
    match &arguments.prefix {
        Some(prefix) => Box::pin(prefix::restore(prefix, arguments, environment, reporter)).await,
        None => {
            agent::connection::patiently(Box::pin(restore_cluster(
                arguments,
                environment,
                reporter,
            )))
            .await
        }
    }
}

async fn restore_cluster(
    arguments: &RestoreRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<Outcome, Failure> {
    let BackupSource { spec_file, agent_options, .. } = &arguments.source;
    let loaded = Box::pin(connect::current_spec(spec_file, agent_options)).await?.loaded;
    let RestoreRequest { dry_run: is_dry_run, timeout, output, .. } = *arguments;
    let (loaded, spec) = (&loaded, &loaded.spec);
    let destination =
        Destination { loaded, agent_options, is_dry_run, timeout, output, environment };
    if let Some(pending) = PendingRebuild::find(spec, &*environment.disk)? {
        let rebuild = rebuild::Rebuild { pending, arguments, spec, environment };
        return Box::pin(rebuild.run(destination, reporter)).await;
    }
    check_not_rebuild(arguments, spec, environment)?;
    let has_ssh = arguments.ssh.ssh.is_some();
    if has_ssh && !Box::pin(copy::has_cluster(spec, agent_options)).await? {
        return Box::pin(copy::onto_new_hosts(destination, arguments, reporter)).await;
    }
    let is_enrolled = Box::pin(destination.enrol(reporter)).await?;
    let is_new = !is_enrolled || destination.is_new_and_formable().await?;
    let backups = list_backups(arguments, is_new, environment, reporter).await?;
    let job = Job { arguments, spec, destination, backups: &backups, is_new, environment };
    let source = job.select()?;
    // The command that made a copy also refreshes it, but that of a finished rebuild must not run again.
    if has_ssh && !is_new && source.original(spec).is_none() {
        return Err(rebuild::Refusal::NotPending.into());
    }
    job.check_isolation(&source, reporter)?;
    if is_new && is_enrolled && job.v2(&source).is_some() {
        destination.check_v2_keys().await?;
    }
    let Some(mut agent) = (if is_enrolled { destination.agent().await? } else { None }) else {
        return job.announce_without_agent(source, reporter).map(|_| Outcome::Done);
    };
    if let Some(id) = admission::running_restore(&mut agent).await?.filter(|_| !arguments.dry_run) {
        return Box::pin(admission::follow(&mut agent, id, &source, destination, reporter)).await;
    }
    let host = agent.hello(HelloRequest {}).await?.into_inner().host;
    let is_remote = !host.is_empty() && !host::is_local(&host);
    let (source, file) = Box::pin(job.prepare(source, &mut agent, is_remote, reporter)).await?;
    confirm_incomplete(&source, &backups, arguments, reporter)?;
    match &file {
        Some(Snapshot::OnHost(built)) if arguments.dry_run => {
            upload::clear(&mut agent, agent::staged_number(&built.file.path)).await?;
        }
        _ if is_remote && arguments.dry_run => upload::check(&mut agent, source.bytes()).await?,
        None | Some(Snapshot::Local(_)) if is_remote => upload::clear(&mut agent, None).await?,
        _ => {}
    }
    if arguments.dry_run && arguments.skip_space_check {
        reporter.error("dry run: the restore can start, but the hosts may run out of disk space. Run the command without --dry-run to try it");
        return Ok(Outcome::Done);
    }
    if arguments.dry_run {
        reporter.error(
            "dry run: the restore is possible. Run the command without --dry-run to perform it",
        );
        return Ok(Outcome::Done);
    }
    reporter.confirm_name(&spec.name, arguments.confirm.as_ref(), "restore it")?;
    let file = file.map_or_else(|| job.write(&source, reporter).map(Snapshot::Local), Ok)?;
    let (upload_to, nothing) = (is_remote.then_some(host), std::future::ready(Ok(())));
    Box::pin(job.perform(&mut agent, (&source, file), upload_to, nothing, reporter)).await
}

/// Refuses the options of a rebuild when none is known to be pending.
fn check_not_rebuild(
    arguments: &RestoreRequest,
    spec: &ClusterSpec,
    environment: &Environment,
) -> Result<(), Failure> {
    if !arguments.confirm_lost && arguments.ssh.ssh.is_none() {
        return Ok(());
    }
    let has_source = arguments.source.from.is_some() || arguments.from_snapshot.is_some();
    let pki = spec.source.with_file_name("pki");
    match environment.disk.list(&pki) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Err(rebuild::Refusal::PkiDenied(pki.display().to_string()).into())
        }
        _ if has_source && !arguments.confirm_lost => Ok(()),
        _ => Err(rebuild::Refusal::NotPending.into()),
    }
}

/// A restore up to its confirmation.
struct Job<'a> {
    arguments: &'a RestoreRequest,
    spec: &'a ClusterSpec,
    destination: Destination<'a>,
    backups: &'a ClusterBackups,
    is_new: bool,
    environment: &'a Environment,
}

impl<'a> Job<'a> {
    fn request(&self) -> PointRequest<'a> {
        let (selector, now) = (&self.arguments.selector, self.environment.clock.wall());
        let is_own = !self.is_new && self.arguments.source.from.is_none();
        let time = if is_own { TimeRule::LastOfAnyEpoch } else { TimeRule::LastKnown };
        PointRequest { selector, needs_verified: true, time, now }
    }

    /// Selects the state to restore, without reading any backup.
    fn select(&self) -> Result<RestoreSource<'a>, Failure> {
        let Self { arguments, spec, backups, environment, .. } = *self;
        let source = match &arguments.from_snapshot {
            Some(file) => RestoreSource::saved(file, arguments.skip_hash_check, spec, environment)?,
            None => RestoreSource::Backup(choose(backups, self.request())?),
        };
        v2_keys::check_v2_only(&source, arguments.v2_only)?;
        v2_keys::check_version(self.v2(&source), spec)?;
        Ok(source)
    }

    /// The content of API v2 that is to be restored.
    fn v2(&self, source: &RestoreSource<'_>) -> Option<V2Facts> {
        source.v2().filter(|_| !self.arguments.discard_v2_keys)
    }

    /// Reads and announces the state for a new cluster whose agents cannot be asked yet.
    fn announce_without_agent(
        &self,
        source: RestoreSource<'a>,
        reporter: &mut dyn Reporter,
    ) -> Result<(RestoreSource<'a>, Option<Readable>), Failure> {
        let (source, file) = self.read(source, reporter)?;
        let mut lines = announcement(&source, self.spec, Target::NewCluster, &[], self.environment);
        lines.extend(v2_keys::announcement(&source, self.arguments.discard_v2_keys));
        let auth = weaker_auth(&source, None, self.backups);
        lines.iter().map(String::as_str).chain(auth).for_each(|line| reporter.error(line));
        if self.arguments.dry_run {
            self.preview_leases(&source, reporter);
        }
        Ok((source, file.map(|file| self.limit_leases(file, reporter)).transpose()?))
    }

    /// Checks the cluster, reads the files and shows what will happen.
    async fn prepare(
        &self,
        source: RestoreSource<'a>,
        agent: &mut AgentClient<Channel>,
        is_remote: bool,
        reporter: &mut dyn Reporter,
    ) -> Result<(RestoreSource<'a>, Option<Snapshot>), Failure> {
        let Self { arguments, spec, backups, is_new, environment, .. } = *self;
        let lineage = connect::lineage(agent).await?.filter(|_| !is_new);
        let is_latest = arguments.selector.is_latest() && arguments.source.from.is_none();
        // The size of a backed-up state is known only once it has been read.
        let is_backup = matches!(source, RestoreSource::Backup(_));
        let (bytes, has_v2) =
            (if is_backup { 0 } else { source.bytes() }, self.v2(&source).is_some());
        let mut found = if is_new {
            may_form(agent, spec).await.map(|()| None)
        } else {
            may_begin(agent, bytes, has_v2, Some(arguments)).await.and_then(|found| {
                if found.serves && is_latest && is_backup {
                    return Err(Failure::new(USAGE, HAS_LATEST));
                }
                Ok(Some(found))
            })
        };
        // A restore that is refused anyway is announced without reading its files.
        let (source, file) = if found.is_ok() {
            let read = self.read_nearby(source, is_remote.then_some(&mut *agent), reporter).await;
            if !is_new {
                report_damage(&backups.catalog, agent, reporter).await;
            }
            read?
        } else {
            (source, None)
        };
        if is_backup && matches!(found, Ok(Some(_))) {
            // The agents count three copies. A dry run on this machine leaves no fourth on their disk.
            let fourth = if file.is_none() { source.bytes() / 3 } else { 0 };
            found =
                may_begin(agent, source.bytes() + fourth, has_v2, Some(arguments)).await.map(Some);
        }
        if let (RestoreSource::Backup(point), None, Some(lineage)) =
            (&source, &arguments.source.from, &lineage)
            && let Some(text) = check_epoch(point.manifest.id, lineage, is_latest)?
        {
            let last = last_recovery(agent).await?.filter(|it| it.attempt.epoch == lineage.epoch);
            check_time(point.state, arguments.selector.at, last.map(|it| it.started_ms))?;
            reporter.error(&text);
        }
        let evidence = found.as_ref().ok().and_then(Option::as_ref);
        let left_out = evidence.map(|it| unknown_voters(&it.json)).unwrap_or_default();
        let target = Target::new(is_new, arguments);
        let v2 = v2_keys::announcement(&source, arguments.discard_v2_keys);
        for line in
            announcement(&source, spec, target, &left_out, environment).into_iter().chain(v2)
        {
            reporter.error(&line);
        }
        if let Some(warning) =
            admission::shorter_archive(agent, &source, &*environment.disk).await?
        {
            reporter.warning(&warning);
        }
        if let Some(assumption) = evidence.and_then(|it| assumption(&it.json)) {
            reporter.error(&assumption);
        }
        if arguments.dry_run && !arguments.no_backup && evidence.is_some_and(|it| it.serves) {
            reporter.error(BACKUP_NOT_CHECKED);
        }
        let auth_warning = match found? {
            Some(found) => weaker_auth_than_cluster(&source, &found, lineage.as_ref(), backups),
            None => weaker_auth(&source, None, backups),
        };
        if !is_new && let Some(warning) = v2_keys::removal_warning(&source, agent, spec).await {
            reporter.error(warning);
        }
        let file = self.review_leases(&source, file, reporter)?;
        confirm_weaker_auth(auth_warning, arguments, reporter)?;
        Ok((source, file))
    }

    /// Reads the backup and its deltas, which may lead to other files or a refusal. A dry run only checks them; a real one returns the
    /// snapshot. A real one also applies the log of a data directory, to learn its revision. Other sources have been read already.
    fn read(
        &self,
        mut source: RestoreSource<'a>,
        reporter: &mut dyn Reporter,
    ) -> Result<(RestoreSource<'a>, Option<Readable>), Failure> {
        if self.arguments.dry_run {
            source.check_member(self.environment)?;
        }
        let Self { arguments, spec, backups, environment, .. } = *self;
        if !arguments.dry_run && source.has_v3_log() {
            let file = source.as_file(backups, spec, arguments.discard_v2_keys, environment)?;
            if let RestoreSource::Dir { revision, .. } = &mut source {
                *revision = Some(backup::read_snapshot(&*environment.disk, &file.file)?.0.revision);
            }
            return Ok((source, Some(file)));
        }
        if !matches!(source, RestoreSource::Backup(_)) {
            return Ok((source, None));
        }
        let read = |point: &RestorePoint<'a>| {
            if arguments.dry_run {
                return Ok((rehearse(point, backups, spec, environment)?, None));
            }
            let source = RestoreSource::Backup(point.clone());
            let file = source.as_file(backups, spec, arguments.discard_v2_keys, environment)?;
            Ok((file.bytes(environment)?, Some(file)))
        };
        let (point, (bytes, file)) = choose_and_read(backups, self.request(), |point| {
            // Like the announcement, this goes to standard error even with `--output json`.
            reporter.start_progress(Output::Text);
            let (catalog, revision) = (&backups.catalog, point.state.revision);
            reporter.step(format!("Reading the backed-up state at revision {revision}"));
            let detail = || match catalog.replayed_revision() {
                Some(reached) => format!("deltas read up to revision {reached}"),
                None => "unpacking and checking files".to_owned(),
            };
            let result = reporter.during(detail, || read(point));
            reporter.clear();
            result
        })?;
        for fault in fault_lines(&backups.catalog) {
            reporter.warning(&format!("used other files because of {fault}"));
        }
        Ok((RestoreSource::Backup(RestorePoint { bytes, ..point }), file))
    }

    /// Turns a file or directory of `--from-snapshot` into a plain snapshot.
    fn write(
        &self,
        source: &RestoreSource<'_>,
        reporter: &mut dyn Reporter,
    ) -> Result<Readable, Failure> {
        let file = source.as_file(
            self.backups,
            self.spec,
            self.arguments.discard_v2_keys,
            self.environment,
        )?;
        self.limit_leases(file, reporter)
    }
}

/// Lists the backups to choose from. A new cluster may use those of an earlier one.
async fn list_backups(
    arguments: &RestoreRequest,
    is_new: bool,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<ClusterBackups, Failure> {
    if arguments.from_snapshot.is_some() {
        Listing::default().only_cluster()
    } else if is_new {
        discover::listed(&arguments.source, environment, reporter).await?.only_cluster()
    } else {
        discover::list_cluster_backups(&arguments.source, environment, reporter).await
    }
}

//! Measures the key space for `backup usage` and the dashboard. Keys come from backups and deltas.
//! An agent's status adds the size of the members' databases and their last compaction.

pub mod report;

use std::{io, path::Path, time::Duration};

use agent::StatusReport;
use backup::{
    BackupId, Catalog, Certainty, KeyUsage, Moment, ReplayError, RevisionGap, Route, Scratch,
    UsagePeriod, UsageQuery,
};
use base::{ErrorChain, unix_ms};
use disk::{DiskFile, Open};
use spec::ClusterSpec;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use wire::agentpb::RecordDeltasRequest;

use self::report::{Database, Point, UsageReport};
use crate::{
    catalog::{
        discover::{BackupSource, list_cluster_backups},
        read_keys,
        restore_point::{
            PointRequest, RestorePointSelector, TimeRule, choose_and_read, fault_lines,
        },
    },
    connect,
    outcome::{Failure, USAGE},
    scratch,
    session::Session,
};

/// The default period of growth and writes. It is the default of `keep-deltas`.
pub const DEFAULT_PERIOD: Duration = Duration::from_secs(24 * 60 * 60);
/// The timeout of each call to the agent.
const AGENT_MAX: Duration = Duration::from_secs(10);
/// How long to wait for the first backup after a restore or recovery.
const FIRST_BACKUP_MAX: Duration = Duration::from_secs(20);
/// Agents poll their members once a second. After this delay, the sizes in the status reflect
/// a preceding command, such as `defrag`.
const STATUS_LAG: Duration = Duration::from_millis(1500);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state to measure, and the prefixes to list.
#[derive(Debug)]
pub struct UsageRequest {
    /// A backup's name. The default is the latest recorded state.
    pub id: Option<String>,
    /// The period of growth and writes, which ends at that state.
    pub period: Duration,
    pub query: UsageQuery,
}

/// Measures a state in the backups. Blocks the thread while it reads them.
pub async fn of_backups(
    source: &BackupSource,
    request: &UsageRequest,
    session: &mut Session,
) -> Result<UsageReport, Failure> {
    let (spec, status) = Box::pin(ask_cluster(source, request, session)).await?;
    let status = status.filter(|_| request.id.is_none());
    let backups = Box::pin(list_cluster_backups(source, session)).await?;
    let (catalog, now) = (&backups.catalog, session.environment.clock.wall());
    let selector = RestorePointSelector {
        id: request.id.clone(),
        ..RestorePointSelector::latest_restorable()
    };
    let wanted =
        PointRequest { selector: &selector, needs_verified: false, time: TimeRule::Exact, now };
    let members = status.as_ref().and_then(Members::of);
    let (point, mut report) = choose_and_read(&backups, wanted, |point| {
        if status.as_ref().is_some_and(|it| is_superseded(point.state, it)) {
            return Err(Failure::failed(format!(
                "cannot measure the key space: the cluster was restored or recovered after its last backup. Run `etcd-manager backup create` first, or measure the earlier data with --id {}",
                point.manifest.id
            )));
        }
        let (until, revision) = (point.route(), point.state.revision);
        // The members' figures say nothing about a state that they have left behind.
        let current = members.as_ref().filter(|it| it.revision <= revision);
        let at_ms = unix_ms(if current.is_some() { now } else { point.state.taken() });
        let start_ms = at_ms.saturating_sub(base::millis(request.period));
        let (since, since_ms) = baseline(catalog, until, start_ms);
        let compacted = current.and_then(|it| it.compacted);
        let period = UsagePeriod { since, until, compacted: compacted.unwrap_or(0) };
        let bytes = point.bytes.max(catalog.snapshot_bytes(&since));
        let scratch = scratch::choose(spec.as_ref(), bytes, &session.environment)?;
        let (usage, gaps) = read(catalog, period, &request.query, &scratch, session)?;
        let mut report = UsageReport::new(
            usage,
            &request.query,
            Point { revision: since.state.revision, at_ms: Some(since_ms) },
            Point { revision, at_ms: Some(at_ms) },
        );
        report.backup = Some(point.manifest.id.to_string());
        report.age_ms = Some(unix_ms(now).saturating_sub(at_ms));
        report.set_gaps(gaps);
        report.is_managed = point.manifest.unmanaged.is_none();
        if let Some(members) = &members {
            report.set_database(members.database.clone(), members.revision);
        }
        if compacted.is_none() && revision > point.manifest.id.revision {
            report
                .note("Old revisions may be overstated: compactions after the backup are unknown.");
        }
        Ok(report)
    })?;
    report.notes.extend(point.note);
    report
        .notes
        .extend(fault_lines(catalog).iter().map(|fault| format!("warning: skipped {fault}")));
    Ok(report)
}

fn read(
    catalog: &Catalog,
    period: UsagePeriod<'_>,
    query: &UsageQuery,
    scratch: &Scratch,
    session: &mut Session,
) -> Result<(KeyUsage, Vec<RevisionGap>), Failure> {
    session.step(format!("Reading backup {}", period.until.manifest.id));
    let usage = session
        .metered(catalog.meter(), |progress| catalog.usage(period, query, scratch, progress));
    usage.map_err(|error| match error {
        ReplayError::Scratch(error) => scratch::failed(scratch, &error),
        error => Failure::failed(ErrorChain(&error).to_string()),
    })
}

/// Finds the spec and checks the caller's role. Asks for the status before the backups are listed,
/// so that the listing includes the revision in it.
async fn ask_cluster(
    source: &BackupSource,
    request: &UsageRequest,
    session: &mut Session,
) -> Result<(Option<ClusterSpec>, Option<StatusReport>), Failure> {
    if source.from.is_some() {
        return Ok((spec::load(&source.spec_file).ok().map(|loaded| loaded.spec), None));
    }
    let (spec, _) = connect::spec_or_applied(&source.spec_file, &source.agent_options).await?;
    if spec.backup.is_none() {
        let text = "cannot measure the key space: the spec turns backups off. Run `etcd-manager ctl snapshot save PATH --endpoints MEMBER_URL`, then `etcd-manager backup usage --from-snapshot PATH`";
        return Err(Failure::new(USAGE, text));
    }
    let Some(mut agent) = connect::find_agent(&spec, &source.agent_options).await else {
        return Ok((Some(spec), None));
    };
    if request.id.is_none() {
        sleep(STATUS_LAG).await;
    }
    let mut status =
        timeout(AGENT_MAX, connect::status(&mut agent)).await.ok().and_then(Result::ok);
    if request.id.is_none() && status.as_ref().is_some_and(awaits_backup) {
        session.step("Waiting for the first backup since the restore or recovery".to_owned());
        let started = Instant::now();
        while status.as_ref().is_some_and(awaits_backup) && started.elapsed() < FIRST_BACKUP_MAX {
            sleep(POLL_INTERVAL).await;
            if let Ok(Ok(next)) = timeout(AGENT_MAX, connect::status(&mut agent)).await {
                status = Some(next);
            }
        }
    }
    if let Ok(Err(denied)) = timeout(AGENT_MAX, agent.record_deltas(RecordDeltasRequest {})).await
        && denied.code() == Code::PermissionDenied
    {
        let text = "cannot measure the key space: reading key names requires the operator role. Use an operator's certificate";
        return Err(Failure::new(Failure::from(denied).code, text));
    }
    Ok((Some(spec), status))
}

/// Whether a restore or recovery has replaced the data since this state.
fn is_superseded(state: BackupId, status: &StatusReport) -> bool {
    status.epoch.is_some_and(|epoch| state.epoch < epoch)
}

fn awaits_backup(status: &StatusReport) -> bool {
    let last = status.backup.as_ref().and_then(|it| it.id.as_ref()?.parse().ok());
    last.is_some_and(|id| is_superseded(id, status))
}

/// The running cluster, according to the agents' last health check.
struct Members {
    revision: i64,
    compacted: Option<i64>,
    /// The largest database.
    database: Database,
}

impl Members {
    fn of(status: &StatusReport) -> Option<Self> {
        let databases = status.members.iter().filter_map(|member| {
            let bytes = member.db_bytes?;
            let in_use = member.db_in_use_bytes.filter(|bytes| *bytes > 0);
            Some(Database {
                member: member.name.clone(),
                bytes,
                quota_bytes: member.quota_bytes.filter(|bytes| *bytes > 0),
                free_bytes: in_use.map(|in_use| bytes.saturating_sub(in_use)),
            })
        });
        let compacted = status.members.iter().filter_map(|member| member.compact_revision).max();
        Some(Self {
            revision: status.members.iter().filter_map(|member| member.revision).max()?,
            compacted: compacted.and_then(|it| i64::try_from(it).ok()),
            database: databases.max_by_key(|it| it.bytes)?,
        })
    }
}

/// The state at `start_ms` if deltas show it, or else the nearest backup of the epoch. Also returns
/// the time of that state.
fn baseline<'a>(catalog: &'a Catalog, until: Route<'a>, start_ms: u64) -> (Route<'a>, u64) {
    let end = until.state;
    if let Ok(Moment { state, certainty, .. }) = catalog.state_at(start_ms)
        && certainty != Certainty::LastBackup
        && state.epoch == end.epoch
        && let Some(route) = catalog.route_to(end.epoch, state.revision.min(end.revision))
    {
        return (route, start_ms);
    }
    let earlier = catalog.routes().into_iter().filter(|route| {
        route.manifest.id.epoch == end.epoch && route.manifest.id.revision < end.revision
    });
    let taken_ms = |route: &Route<'_>| unix_ms(route.manifest.id.taken());
    let nearest = earlier.min_by_key(|it| (taken_ms(it).abs_diff(start_ms), it.manifest.id));
    let nearest = nearest.unwrap_or(until);
    (Route { state: nearest.manifest.id, ..nearest }, taken_ms(&nearest))
}

/// Measures a snapshot file, which may be compressed or lack its checksum.
pub fn of_snapshot(
    path: &Path,
    query: &UsageQuery,
    session: &mut Session,
) -> Result<UsageReport, Failure> {
    let environment = &*session.environment();
    let (disk, name) = (&*environment.disk, path.display());
    let invalid = |error: io::Error| {
        let cause = match error.kind() {
            io::ErrorKind::InvalidData => "it is damaged, or not an etcd snapshot".to_owned(),
            _ => error.to_string(),
        };
        let advice = "Pass a file from `etcdctl snapshot save`, or read backups with --from";
        Failure::new(USAGE, format!("cannot read {name}: {cause}. {advice}"))
    };
    let bytes = disk.open(path, Open::Read).and_then(|it| it.len()).map_err(invalid)?;
    let scratch = scratch::choose(None, bytes, environment)?;
    session.step(format!("Reading {name}"));
    let lacks_checksum = |bytes: u64| bytes.is_multiple_of(512);
    let (facts, file) =
        read_keys::open_snapshot(disk, path, &scratch, lacks_checksum).map_err(invalid)?;
    measure_snapshot(file, path, facts.revision, query, &scratch, session)
}

/// Measures a checked snapshot of `revision`. `path` is only used in errors.
pub(crate) fn measure_snapshot(
    file: Box<dyn DiskFile>,
    path: &Path,
    revision: i64,
    query: &UsageQuery,
    scratch: &Scratch,
    session: &mut Session,
) -> Result<UsageReport, Failure> {
    let (bytes, name) = (file.len()?, path.display());
    let mut progress = |records| session.update(&|| format!("{records} records"));
    let (usage, compacted) = backup::snapshot_usage(file, path, query, scratch, &mut progress)
        .map_err(|error| {
            Failure::failed(format!("cannot measure {name}: {}", ErrorChain(&error)))
        })?;
    let [since, until] = [compacted, revision].map(|revision| Point { revision, at_ms: None });
    let mut report = UsageReport::new(usage, query, since, until);
    report.other_bytes = bytes.checked_sub(report.current_bytes + report.old_bytes);
    Ok(report)
}

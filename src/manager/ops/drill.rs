//! Rehearses a rebuild: checks the rebuild kit, and restores the latest state into a temporary
//! member. It only reads the backups, and never runs a program that the stored spec names.

use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use agent::rebuild_check::{self, Missing};
use backup::{BackupId, Catalog, History, Keyring, RebuildKit};
use base::{Revision, VerificationLevel};
use serde::Serialize;
use spec::{BackupSpec, Binary};
use verdict::{NotPassed, Observed};

use crate::{
    ca_archive::CaArchive,
    catalog::{
        included, jobs, loss,
        restore_point::{fault_lines, missing_key},
    },
    environment::Environment,
    outcome::{FAILED, Failure, USAGE},
    private_dir,
    provision::digests::{self, Digests},
    rebuild::binaries::{self, Gap},
    rebuild::source::{RebuildSource, SourceRequest},
};

/// Agents rewrite the kit daily, so one that is this much older than the data is not maintained.
const KIT_LAG_MAX: Duration = Duration::from_secs(48 * 60 * 60);
/// The age limit if the schedule is unknown, as that of a job is. A daily backup meets it.
const UNSCHEDULED_AGE_MAX: Duration = Duration::from_secs(26 * 60 * 60);
/// The lowest limit that follows from a schedule. A backup and its upload take time.
const SCHEDULED_AGE_MIN: Duration = Duration::from_secs(2 * 60 * 60);
/// The difference between two clocks that is not reported.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone)]
pub struct DrillRequest {
    pub from: PathBuf,
    pub key_file: Option<PathBuf>,
    pub credentials_file: Option<PathBuf>,
    /// `None` derives the limit from the schedule in the stored spec.
    pub max_age: Option<Duration>,
    /// Records that the losses before this backup are accepted, which is the drill's only write.
    pub accept_loss: Option<BackupId>,
}

/// The result of a drill, as `--output json` prints it.
#[derive(Debug, Default, Serialize)]
pub struct DrillReport {
    pub passed: bool,
    /// The selected cluster's directory.
    pub location: Option<String>,
    pub restored: Option<RestoredReport>,
    pub kit: Option<KitReport>,
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    pub elapsed_ms: u64,
}

#[derive(Debug, Serialize)]
pub struct RestoredReport {
    pub backup: BackupId,
    /// The number of keys in the backup, before the deltas.
    pub backup_keys: u64,
    pub hash_compared: bool,
    #[serde(skip)]
    pub is_managed: bool,
    /// The level at which the cluster itself verified the backup, if it did.
    pub verification_level: Option<VerificationLevel>,
    pub revision: i64,
    pub at_ms: u64,
    pub age_ms: u64,
}

#[derive(Debug, Serialize)]
pub struct KitReport {
    pub written_ms: u64,
    pub spec_revision: u64,
    pub revocations: usize,
    /// Set if the CA was decrypted.
    pub ca_fingerprint: Option<String>,
    /// The hosts' files that a rebuild needs and the backups never hold.
    pub needs: Vec<String>,
}

/// Runs a drill. Returns its report, and the exit status in case it has not passed.
pub async fn drill(request: DrillRequest, environment: &Environment) -> (DrillReport, u8) {
    let started = tokio::time::Instant::now();
    let work = move |scratch: &Path, environment: &Environment| run(&request, scratch, environment);
    let result = private_dir::run(&std::env::temp_dir(), "drill", environment, work).await;
    let (report, status) = match result {
        Ok(report) => (report, FAILED),
        Err(Failure { code, text, .. }) => {
            (DrillReport { problems: vec![text], ..DrillReport::default() }, code)
        }
    };
    let (passed, elapsed_ms) = (report.problems.is_empty(), base::millis(started.elapsed()));
    (DrillReport { passed, elapsed_ms, ..report }, status)
}

/// The result of `backup verify --from-snapshot`.
#[derive(Debug, Serialize)]
pub struct SnapshotReport {
    pub revision: i64,
    pub keys: u64,
    pub leases: u64,
    pub verification_level: VerificationLevel,
}

/// Checks a file from `etcdctl snapshot save`, which may be compressed, and restores it as a test.
pub async fn verify_snapshot(
    path: &Path,
    environment: &Environment,
) -> Result<SnapshotReport, Failure> {
    let file = std::path::absolute(path)?;
    let work =
        move |scratch: &Path, environment: &Environment| test_file(&file, scratch, environment);
    let result = private_dir::run(&std::env::temp_dir(), "drill", environment, work).await;
    result.map_err(|it| Failure::failed(format!("cannot verify {}: {}", path.display(), it.text)))
}

fn test_file(
    file: &Path,
    scratch: &Path,
    environment: &Environment,
) -> Result<SnapshotReport, Failure> {
    let (disk, copy) = (&*environment.disk, scratch.join("snapshot.db"));
    let file = backup::unpacked(disk, file, &copy)?;
    // A database is a multiple of 512 bytes; a snapshot has 32 more.
    let lacks_checksum = disk.open(file, disk::Open::Read)?.len()?.trailing_zeros() >= 9;
    if lacks_checksum && backup::read_saved_file(disk, file, true).is_ok() {
        return Err(Failure::failed(
            "it is an etcd database without a checksum, like a copy of member/snap/db, and may lack the latest writes. Use a file from `etcdctl snapshot save`",
        ));
    }
    let (facts, content) = backup::read_snapshot(disk, file).map_err(|error| {
        if error.kind() == io::ErrorKind::InvalidData {
            return Failure::failed(format!("{error}. {}", rescue::RESCUE_ADVICE));
        }
        error.into()
    })?;
    require_space(content.bytes, scratch, environment)?;
    let observed = test_restore(file, facts.revision, scratch, environment)?;
    let pass = verdict::restored(&facts.expected(), &observed)
        .map_err(|verdict| Failure::failed(format!("the test restore failed: {verdict}")))?;
    let (revision, keys, leases) = (facts.revision, pass.keys(), facts.leases);
    Ok(SnapshotReport { revision, keys, leases, verification_level: pass.level() })
}

fn run(
    request: &DrillRequest,
    scratch: &Path,
    environment: &Environment,
) -> Result<DrillReport, Failure> {
    let DrillRequest { from, key_file, credentials_file, max_age, accept_loss } = request;
    let (key_file, credentials_file) = (key_file.as_deref(), credentials_file.as_deref());
    let wanted = SourceRequest { from, key_file, credentials_file, cluster: None };
    let source = RebuildSource::open(&wanted, environment)?;
    let mut report = DrillReport {
        location: Some(source.store.dir().display().to_string()),
        warnings: source.warnings.clone(),
        ..DrillReport::default()
    };
    let mut manifests = source.backups.catalog.listed_backups().flat_map(|it| &it.manifest);
    let mut schedule = None;
    // Only agents write a kit.
    if manifests.next().is_some_and(|it| it.unmanaged.is_none()) {
        if key_file.is_none() {
            return Err(Failure::new(
                USAGE,
                "the drill of a managed cluster needs its offline key; pass --offline-key FILE",
            ));
        }
        match source.kit() {
            Ok((kit, unreadable)) => {
                report.problems.extend(unreadable);
                if let Ok(stored) = spec::parse(kit.spec_source.as_ref(), &kit.spec) {
                    check_binaries(&stored.spec, &source, environment, &mut report)?;
                    schedule = stored.spec.backup;
                }
                report.kit = Some(check_kit(&kit, source.store.keyring(), &mut report));
            }
            Err(error) => report.problems.push(error.to_string()),
        }
    }
    match restore(&source, scratch, environment, &mut report.warnings) {
        Ok(restored) => {
            let kit_ms = report.kit.as_ref().map(|kit| kit.written_ms);
            let now_ms = base::unix_ms(environment.clock.wall());
            let limit =
                max_age.unwrap_or_else(|| default_max_age(schedule.as_ref(), restored.at_ms));
            report.problems.extend(age_problems(restored.at_ms, kit_ms, limit, now_ms));
            check_included(&source.backups.catalog, restored.backup, &mut report);
            report.restored = Some(restored);
        }
        Err(failure) => report.problems.push(failure.text),
    }
    if let Some(id) = accept_loss {
        loss::accept(&source.backups.catalog, *id)?;
    }
    report.problems.extend(loss::problems(&source.backups.catalog)?);
    Ok(report)
}

/// Verifies the stored stock etcd against the `binaries.sum` of the working directory.
fn check_binaries(
    stored: &spec::ClusterSpec,
    source: &RebuildSource,
    environment: &Environment,
    report: &mut DrillReport,
) -> Result<(), Failure> {
    let digests = Digests::beside(digests::FILE.as_ref(), &*environment.disk)?;
    for gap in binaries::gaps(stored, &source.store, &digests) {
        match gap {
            Gap::NotStored { .. } => report.problems.push(gap.to_string()),
            Gap::NoDigest { .. } => report.warnings.push(gap.to_string()),
        }
    }
    Ok(())
}

/// Decrypts the files of `--include`.
fn check_included(catalog: &Catalog, id: BackupId, report: &mut DrillReport) {
    let Some(manifest) = catalog.route_of(id).map(|it| it.manifest) else { return };
    report.problems.extend(included::Files::of(catalog, manifest).err().map(|it| it.text));
    let list =
        if manifest.included().is_some() { &mut report.problems } else { &mut report.warnings };
    list.extend(included::shortfall(catalog, manifest));
}

fn check_kit(kit: &RebuildKit, keyring: &Keyring, report: &mut DrillReport) -> KitReport {
    let DrillReport { problems, warnings, .. } = report;
    let spec = spec::parse(Path::new(&kit.spec_source), &kit.spec).inspect_err(|errors| {
        problems.push(format!(
            "cannot read the stored spec; use the cluster's version of etcd-manager: {errors}"
        ));
    });
    let archive = kit.ca.as_ref().and_then(|ca| {
        CaArchive::decrypt(ca, keyring).inspect_err(|error| problems.push(error.to_string())).ok()
    });
    let (ca, trusted) = (kit.ca.as_ref(), tls::authority::fingerprints(&kit.ca_bundle));
    let is_stored = |path: &Path| archive.as_ref().is_some_and(|it| it.host_file(path).is_some());
    let missing = spec.map(|loaded| {
        rebuild_check::missing(&loaded.spec, ca.map(|it| &*it.fingerprint), &trusted, is_stored)
    });
    let missing = missing.unwrap_or_default();
    for item in &missing {
        match item {
            Missing::Ca => problems.push("the rebuild kit has no CA. Run `etcd-manager backup setup URL` in the directory that has the CA".to_owned()),
            // The secrets of an archive that cannot be decrypted are unknown.
            Missing::Secret(_) if archive.is_none() => {}
            _ => problems.extend(item.remedy().map(|remedy| format!("{item}. {remedy}"))),
        }
    }
    let needs = rebuild_check::own_files(&missing);
    if !needs.is_empty() {
        warnings.push(format!(
            "a rebuild also needs these files, so keep copies outside the hosts: {}",
            needs.join(", ")
        ));
    }
    KitReport {
        written_ms: kit.written_ms,
        spec_revision: kit.spec_revision,
        revocations: kit.revoked.len(),
        ca_fingerprint: archive.map(|archive| archive.fingerprint()),
        needs,
    }
}

/// Restores the state that `restore` would select, and compares it with the backup's manifest.
fn restore(
    source: &RebuildSource,
    scratch: &Path,
    environment: &Environment,
    warnings: &mut Vec<String>,
) -> Result<RestoredReport, Failure> {
    let catalog = &source.backups.catalog;
    let (snapshot, mut is_selected) = (scratch.join("snapshot.db"), false);
    let point = source.read_latest(environment.clock.wall(), |point| {
        is_selected = true;
        require_space(point.bytes, scratch, environment)?;
        let (disk, revision) = (environment.watched_disk(), point.state.revision);
        Ok(catalog.unpack_at(&disk, point.manifest, revision, History::Kept, &snapshot)?)
    });
    let is_local = is_selected && catalog.faults().is_empty();
    let point = point.map_err(|it| if is_local { it } else { with_new_backup(it, catalog) })?;
    let (manifest, id, revision) = (point.manifest, point.manifest.id, point.state.revision);
    warnings.extend(point.note);
    warnings
        .extend(fault_lines(catalog).iter().map(|it| format!("used other files because of {it}")));
    let observed = test_restore(&snapshot, id.revision, scratch, environment)?;
    let expected = manifest.expected();
    let expected = if revision > id.revision { expected.replayed_to(revision) } else { expected };
    let pass = verdict::restored(&expected, &observed).map_err(|verdict| {
        Failure::failed(match verdict {
            NotPassed::Differs(difference) => format!(
                "backup {id} does not restore: {difference}. Run `etcd-manager backup create`"
            ),
            NotPassed::NotTested(_) => format!("could not test backup {id}: {verdict}"),
        })
    })?;
    let (backup_keys, hash_compared) = (pass.keys(), pass.has_compared_hash());
    if !hash_compared {
        warnings.push(format!("backup {id} has no hash that its keys can be compared with"));
    }
    let verification_level = catalog.verification_level(id);
    // Without agents, no backup reaches the full level.
    let of_agents = verification_level.filter(|_| manifest.unmanaged.is_none());
    warnings.extend(
        of_agents.and_then(VerificationLevel::limitation).map(|limitation| {
            format!("the cluster has not fully verified backup {id}: {limitation}")
        }),
    );
    let at_ms = base::unix_ms(point.state.taken());
    let age_ms = base::unix_ms(environment.clock.wall()).saturating_sub(at_ms);
    Ok(RestoredReport {
        backup: id,
        backup_keys,
        hash_compared,
        is_managed: manifest.unmanaged.is_none(),
        verification_level,
        revision,
        at_ms,
        age_ms,
    })
}

/// Checks the space for a snapshot and a database of its size. Their writers watch for the rest.
fn require_space(bytes: u64, scratch: &Path, environment: &Environment) -> Result<(), Failure> {
    backup::require_free_space(&*environment.disk, scratch, 2 * bytes)
        .map_err(|error| Failure::failed(format!("{error}. Set TMPDIR to another directory")))
}

/// Serves a snapshot with a temporary member, and reads its keys at `revision`. Blocks.
pub(crate) fn test_restore(
    snapshot: &Path,
    revision: i64,
    scratch: &Path,
    environment: &Environment,
) -> Result<Observed, Failure> {
    let program = Binary::InTree.resolve(&environment.manager);
    if !program.is_file() {
        let program = program.display();
        return Err(Failure::failed(format!(
            "cannot start a test member: {program} is missing. Install etcd-node next to etcd-manager"
        )));
    }
    host::try_snapshot(&program, snapshot, scratch, Revision::from(revision))
        .map(agent::observed)
        .map_err(|error| member_failure(&error, scratch, environment))
}

/// Adds the advice for backups that do not lead to the latest state, unless only their key is missing.
fn with_new_backup(mut failure: Failure, catalog: &Catalog) -> Failure {
    let advice = if jobs::are_unmanaged(catalog.sources()) {
        "Delete the files of a damaged backup, because it still counts towards the job's --keep options. If the cluster is running, run the job (`etcd-manager backup create --endpoints URLS --to DESTINATION`)"
    } else {
        "If the cluster is running, run `etcd-manager backup create`"
    };
    if missing_key(catalog).is_none() {
        failure.text += &format!("\n{advice} and repeat the drill");
    }
    failure
}

/// Quotes the end of the member's log, which is about to be removed.
fn member_failure(error: &io::Error, scratch: &Path, environment: &Environment) -> Failure {
    let log = disk::read(&*environment.disk, &scratch.join(host::SNAPSHOT_LOG)).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let last = log.lines().next_back().map(|line| format!(", which ended with: {line}"));
    Failure::failed(format!("the test restore failed: {error}{}", last.unwrap_or_default()))
}

/// The time from the restored state until the second scheduled backup after it.
fn default_max_age(schedule: Option<&BackupSpec>, state_ms: u64) -> Duration {
    let Some(schedule) = schedule else { return UNSCHEDULED_AGE_MAX };
    let taken = UNIX_EPOCH + Duration::from_millis(state_ms);
    let overdue = schedule.next_after(schedule.next_after(taken));
    overdue.duration_since(taken).unwrap_or_default().max(SCHEDULED_AGE_MIN)
}

/// Checks the times of the restored state and of the kit.
fn age_problems(state_ms: u64, kit_ms: Option<u64>, max_age: Duration, now_ms: u64) -> Vec<String> {
    let between = |from: u64, to: u64| Duration::from_millis(to.saturating_sub(from));
    let shown = |it: Duration| humantime::format_duration(Duration::from_secs(it.as_secs()));
    let (age, ahead) = (between(state_ms, now_ms), between(now_ms, state_ms));
    let mut problems = Vec::new();
    if age > max_age {
        problems.push(format!(
            "the data is {} old, which exceeds the limit of {} (--max-age). Check the backups with `etcd-manager status`, or the log of the job that creates them",
            shown(age),
            shown(max_age)
        ));
    }
    if ahead > CLOCK_TOLERANCE {
        problems.push(format!(
            "cannot check the age of the data: it is dated {} in the future. Correct the clock of this machine or of the hosts",
            shown(ahead)
        ));
    }
    if let Some(lag) = kit_ms.map(|it| between(it, state_ms)).filter(|lag| *lag > KIT_LAG_MAX) {
        problems.push(format!(
            "the rebuild kit is {} older than the data, and may lack revocations. Run `etcd-manager status` to see why it is not updated",
            shown(lag)
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_data_a_stale_kit_and_a_wrong_clock_fail_the_drill() {
        let problems = |state: u64, kit: u64, limit: u64| {
            let ms = |hours: u64| hours * 3_600_000;
            age_problems(ms(state), Some(ms(kit)), Duration::from_millis(ms(limit)), ms(100))
                .concat()
        };
        assert_eq!([problems(98, 74, 2), problems(1, 1, 99)], ["", ""]);
        assert!(problems(97, 97, 2).contains("3h old"));
        assert!(problems(101, 101, 2).contains("1h in the future"));
        assert!(problems(100, 28, 2).contains("3days older"));
    }

    #[test]
    fn the_default_age_limit_follows_the_schedule() {
        let hours = |every: &str| {
            let text = format!(
                "[cluster]\nname = 'c'\n[[node]]\nname = 'n1'\nhost = '127.0.0.1'\n[backup]\nto = 'b'\nevery = '{every}'"
            );
            let stored = spec::parse("/srv/cluster.toml".as_ref(), &text).unwrap().spec;
            default_max_age(stored.backup.as_ref(), 0).as_secs() / 3600
        };
        assert_eq!(["5m", "1h", "3h"].map(hours), [2, 2, 6]);
        assert_eq!(default_max_age(None, 0), UNSCHEDULED_AGE_MAX);
    }
}

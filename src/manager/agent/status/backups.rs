//! The backup section of `status`, and its warnings. Pure.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use backup::BackupId;
use base::{VerificationLevel, versions::Release};
use control::{BackupFailure, BackupRecord};
use host::{
    UploadReport,
    problem::{AdvisedCommand, Problem, ProblemCode, Remedy, Subject},
};
use spec::BackupSpec;

use crate::{
    backups::upload_reports::{uploads, uploads_of},
    hosts::HostAnswer,
    status::{
        BackupReport, StatusReport,
        facts::{ClusterFacts, StatusFacts},
        rebuild::Evidence,
        restorable::{add_restorable, confirmed_ms},
    },
};

/// Time for a slow or retried backup before it counts as overdue.
const GRACE: Duration = Duration::from_secs(10 * 60);

/// How far an object store may lag behind the local directories.
const UPLOAD_GRACE: Duration = Duration::from_secs(5 * 60);

/// Adds the backup section, and returns its warnings.
pub(super) fn add_backups(
    report: &mut StatusReport,
    facts: &StatusFacts,
    cluster: &ClusterFacts,
) -> Vec<Problem> {
    let (Some(desired), Some(found)) = (&cluster.spec.backup, &cluster.backups) else {
        return Vec::new();
    };
    let (state, answers, record) = (&facts.state, &cluster.answers, &found.record);
    // An object store is listed only while an agent uploads to it.
    let stores = found.catalog.sources().iter().map(|it| &it.store);
    let stores = stores.filter(|it| !it.is_local() && it.host().is_none()).count();
    let is_complete = found.unlisted.is_empty()
        && stores >= desired.stores.len()
        && answers.iter().all(|it| it.facts.is_ok());
    let mut reported = backup_report(record, found.recorded_ms, uploads(desired, answers));
    let restorable =
        add_restorable(&mut reported, record, &found.catalog, found.recorded_revision, is_complete);
    let knows_stores = !report.lacks_leader_agent();
    let mut warnings = Vec::new();
    if knows_stores {
        warnings = upload_warnings(&reported, desired, answers, base::unix_ms(facts.now));
    }
    warnings.extend(backup_warnings(record, desired, facts.now));
    warnings.extend(restorable);
    if reported.restorable.is_none() {
        // The backups may be intact in a location that could not be listed.
        warnings.extend(
            found.unlisted.iter().map(|it| Problem::of_cluster(ProblemCode::BackupDamaged, it)),
        );
    }
    let [.., newest] = Release::KNOWN;
    let releases = report.members.iter().filter_map(|it| Release::parse(it.version.as_deref()?));
    if let Some(release) = releases.min().filter(|it| *it > newest) {
        (reported.restorable, reported.recorded_ms) = (None, None);
        let text = format!(
            "this build cannot verify or restore backups of etcd {release}; upgrade etcd-manager"
        );
        warnings.push(Problem::of_cluster(ProblemCode::BackupUnverified, text));
    }
    for HostAnswer { host, facts, .. } in answers.iter().filter(|_| answers.len() > 1) {
        let claim = facts.as_ref().ok().and_then(|it| it.recorded.zip(it.recorded_ms));
        reported.recorded_by_host.insert(host.clone(), confirmed_ms(claim, &reported));
    }
    warnings.extend(recorder_warnings(answers));
    let can_opt_in = !cluster.hosts.is_empty() && cluster.spec.pki.is_some();
    let rebuild = Evidence::of(
        &cluster.spec,
        desired,
        state,
        &cluster.bundle,
        answers,
        found.catalog.sources(),
    );
    let is_busy = state.goal.is_some() || state.serving_lineage().is_none();
    warnings.extend(rebuild.warnings(&reported.uploads, is_busy));
    reported.rebuild = (desired.include_ca || can_opt_in).then(|| rebuild.report(knows_stores));
    report.backup = Some(reported);
    warnings
}

fn backup_report(
    record: &BackupRecord,
    recorded_ms: Option<u64>,
    uploads: Vec<UploadReport>,
) -> BackupReport {
    let taken = record.taken.as_ref();
    let verified = record.verified.as_ref();
    BackupReport {
        id: taken.map(|(taken, _)| taken.id.clone()),
        host: taken.map(|(taken, _)| taken.host.clone()),
        at_ms: taken.map(|(_, at_ms)| *at_ms),
        revision: taken.map(|(taken, _)| taken.revision),
        bytes: taken.map(|(taken, _)| taken.bytes),
        verified: verified.map(|(id, _)| id.clone()),
        verified_ms: verified.map(|(_, at_ms)| *at_ms),
        verification_level: verified.map(|_| record.verification_level),
        recorded_ms,
        recorded_by_host: BTreeMap::new(),
        restorable: None,
        rebuild: None,
        uploads,
        failure: record.failure.as_ref().map(describe),
    }
}

/// Warnings about failed, overdue and unverified backups.
fn backup_warnings(record: &BackupRecord, spec: &BackupSpec, now: SystemTime) -> Vec<Problem> {
    let create = || Remedy::run("fix the cause, then run", AdvisedCommand::CreateBackup);
    let late = record.taken.as_ref().and_then(|(taken, at_ms)| {
        let due = spec.next_after(UNIX_EPOCH + Duration::from_millis(*at_ms));
        (now > due + GRACE).then(|| {
            let due = humantime::format_rfc3339_seconds(due);
            let text =
                format!("a backup has been overdue since {due}; the last one is {}", taken.id);
            Problem::of_cluster(ProblemCode::BackupOverdue, text)
                .with_remedy(Remedy::run("run", AdvisedCommand::CreateBackup))
        })
    });
    let unverified =
        unverified(record, now).or_else(|| below_full_level(record)).filter(|_| spec.verify);
    let failed = record.failure.iter().map(|it| {
        Problem::of_cluster(ProblemCode::BackupFailed, describe(it)).with_remedy(create())
    });
    failed.chain(late).chain(unverified).collect()
}

/// Warns of a verification that has neither succeeded nor failed in time.
fn unverified(record: &BackupRecord, now: SystemTime) -> Option<Problem> {
    let (taken, at_ms) = record.taken.as_ref()?;
    let is_decided = record.verified.as_ref().is_some_and(|(id, _)| *id == taken.id)
        || record.failure.as_ref().is_some_and(|failure| failure.id.is_some());
    (!is_decided && base::unix_ms(now) > at_ms + base::millis(GRACE)).then(|| {
        let text = format!("backup {} is not verified yet", taken.id);
        Problem::of_cluster(ProblemCode::BackupUnverified, text)
            .with_remedy(Remedy::run("run", AdvisedCommand::VerifyBackup))
    })
}

/// Warns if the last verification is known to have left out a check.
fn below_full_level(record: &BackupRecord) -> Option<Problem> {
    let ((id, _), level) = (record.verified.as_ref()?, record.verification_level);
    let remedy = match level {
        VerificationLevel::Unknown | VerificationLevel::Full => return None,
        VerificationLevel::Checksums => Remedy::run("run", AdvisedCommand::CreateBackup),
        VerificationLevel::Data => {
            Remedy::run("to see the cause, run", AdvisedCommand::VerifyBackup)
        }
    };
    let limitation = level.limitation()?;
    let text = format!("backup {id} is verified only at level {level}: {limitation}");
    Some(Problem::of_cluster(ProblemCode::BackupUnverified, text).with_remedy(remedy))
}

/// The warnings of every host's delta recorder.
fn recorder_warnings(answers: &[HostAnswer]) -> Vec<Problem> {
    let mut warnings = Vec::new();
    for HostAnswer { host, facts, .. } in answers {
        let prefix = if host.is_empty() { String::new() } else { format!("host {host}: ") };
        let own = facts.iter().flat_map(|facts| &facts.recorder_warnings);
        warnings.extend(own.map(|warning| {
            Problem::new(
                ProblemCode::WritesNotRecorded,
                Subject::Host(host.clone()),
                format!("{prefix}{warning}"),
            )
        }));
    }
    warnings
}

/// Warnings about object stores that fail or lag, and about hosts that could not take over the
/// uploads.
fn upload_warnings(
    backup: &BackupReport,
    spec: &BackupSpec,
    answers: &[HostAnswer],
    now_ms: u64,
) -> Vec<Problem> {
    let mut warnings = Vec::new();
    for store in &backup.uploads {
        let url = &store.url;
        let mut warn = |text: String| {
            warnings.push(Problem::new(
                ProblemCode::UploadFailing,
                Subject::Destination(url.clone()),
                text,
            ));
        };
        // An outage also fails the pruning, which needs no warning of its own.
        let cause = store.failure.as_deref().and_then(|why| why.rsplit(": ").next());
        if let Some(what) = &store.warning
            && cause.is_none_or(|cause| !what.ends_with(cause))
        {
            warn(format!("object store {url}: {what}"));
        }
        if let Some(why) = &store.failure {
            warn(format!("object store {url}: {why}"));
            continue;
        }
        // A single host's own warnings already say that its files do not exist.
        if let Some(why) = store.source_failure.as_ref().filter(|_| answers.len() != 1) {
            warn(format!(
                "{url} is behind, because the leader agent cannot store new files and no other host uploads: {why}"
            ));
            continue;
        }
        // With frequent backups the last one is always recent, so also check the age of the first
        // one that the store lacks.
        let there = store.backup.as_ref().and_then(|id| id.parse::<BackupId>().ok());
        let lacks_ms = there.map(|id| base::unix_ms(spec.next_after(id.taken())));
        let is_overdue = backup
            .at_ms
            .into_iter()
            .chain(lacks_ms)
            .any(|at_ms| now_ms > at_ms + base::millis(GRACE));
        let is_behind = |at_ms: &u64| backup.recorded_ms > Some(at_ms + base::millis(UPLOAD_GRACE));
        if let Some(at_ms) = store.uploaded_ms.filter(is_behind) {
            let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms));
            warn(format!("writes since {at} are not uploaded to {url}"));
        } else if is_overdue && store.backup != backup.id {
            warn(format!("the upload of the last backup to {url} is not confirmed"));
        }
        for answer in answers {
            let own = uploads_of(answer).find(|it| it.url == *url);
            if let Some(why) = own.and_then(|it| it.failure.as_ref()) {
                let host = &answer.host;
                warn(if answer.leads {
                    format!(
                        "the leader agent on host {host} cannot upload to {url}, so another host uploads and the store is not pruned: {why}"
                    )
                } else {
                    format!("host {host} cannot take over the uploads to {url}: {why}")
                });
            }
        }
    }
    warnings
}

fn describe(failure: &BackupFailure) -> String {
    match failure.id {
        // The reason already names the backup.
        Some(_) => failure.reason.clone(),
        None => format!("a backup failed: {}", failure.reason),
    }
}

#[cfg(test)]
mod tests {
    use control::TakenBackup;

    use super::*;

    fn texts(problems: Vec<Problem>) -> Vec<String> {
        problems.into_iter().map(|it| it.text).collect()
    }

    fn every(time: &str) -> BackupSpec {
        let text = format!(
            "[cluster]\nname = 'c'\n[[node]]\nname = 'n1'\nhost = '127.0.0.1'\n[backup]\nto = '/b'\nevery = '{time}'\n"
        );
        spec::parse("/c/cluster.toml".as_ref(), &text).unwrap().spec.backup.unwrap()
    }

    #[test]
    fn the_time_of_a_host_counts_only_if_its_revision_can_be_restored() {
        let mut report = crate::fixtures::report().backup.unwrap();
        let confirmed = |recorded| confirmed_ms(Some((recorded, 5)), &report);
        let times = [(1, 11), (1, 12), (1, 13), (1, 6), (0, 12), (2, 12)].map(confirmed);
        assert_eq!(times, [Some(5), Some(5), None, None, None, None]);
        report.restorable = None;
        assert_eq!(confirmed_ms(Some(((1, 12), 5)), &report), None);
    }

    #[test]
    fn a_store_that_lags_is_a_warning_however_young_the_last_backup_is() {
        let id = |at_s| Some(BackupId { at_s, epoch: 1, revision: 1 }.to_string());
        for (now_s, warnings) in [(600, 0), (1200, 1)] {
            let store = UploadReport { backup: id(0), ..UploadReport::default() };
            let report = backup_report(&BackupRecord::default(), None, vec![store]);
            let report = BackupReport { id: id(now_s), at_ms: Some(now_s * 1000), ..report };
            assert_eq!(upload_warnings(&report, &every("5m"), &[], now_s * 1000).len(), warnings);
        }
    }

    #[test]
    fn an_object_store_that_fails_or_is_behind_is_a_warning() {
        let describe = |store: UploadReport, minutes: u64| {
            let (now_ms, store) =
                (minutes * 60_000, UploadReport { url: "s3://b".into(), ..store });
            let report = backup_report(&BackupRecord::default(), Some(now_ms), vec![store]);
            let report = BackupReport { id: Some("a".into()), at_ms: Some(0), ..report };
            texts(upload_warnings(&report, &every("1h"), &[], now_ms)).concat()
        };
        let empty = UploadReport::default;
        let has = || UploadReport { backup: Some("a".into()), uploaded_ms: Some(0), ..empty() };
        assert_eq!([describe(empty(), 9), describe(has(), 4)], ["", ""]);
        assert_eq!(
            describe(empty(), 11),
            "the upload of the last backup to s3://b is not confirmed"
        );
        assert_eq!(
            describe(has(), 6),
            "writes since 1970-01-01T00:00:00Z are not uploaded to s3://b"
        );
        assert_eq!(
            describe(UploadReport { failure: Some("down".into()), ..has() }, 6),
            "object store s3://b: down"
        );
        let full = describe(UploadReport { source_failure: Some("full".into()), ..has() }, 1);
        assert!(full.starts_with("s3://b is behind") && full.ends_with(": full"), "{full}");
        let (failure, warning) = (Some("put: down".into()), Some("cannot prune: down".into()));
        assert_eq!(
            describe(UploadReport { failure, warning, ..has() }, 6),
            "object store s3://b: put: down"
        );
    }

    #[test]
    fn a_backup_that_is_overdue_or_failed_is_a_warning() {
        let spec = every("1h");
        let taken = TakenBackup { id: "a".into(), host: String::new(), revision: 1, bytes: 2 };
        let mut record = BackupRecord { taken: Some((taken, 0)), ..BackupRecord::default() };
        let at = |minutes: u64| UNIX_EPOCH + Duration::from_secs(minutes * 60);
        assert_eq!(texts(backup_warnings(&record, &spec, at(9))), [""; 0]);
        let unverified = texts(backup_warnings(&record, &spec, at(11))).concat();
        assert!(unverified.starts_with("backup a is not verified yet"), "{unverified}");
        record.verified = Some(("a".into(), 0));
        assert_eq!(texts(backup_warnings(&record, &spec, at(65))), [""; 0]);
        let late = texts(backup_warnings(&record, &spec, at(130)));
        assert_eq!(
            late,
            ["a backup has been overdue since 1970-01-01T01:00:00Z; the last one is a"]
        );
        let reason = "disk full".to_owned();
        record.failure = Some(BackupFailure { id: None, reason, at_ms: 1, is_inconclusive: false });
        assert_eq!(texts(backup_warnings(&record, &spec, at(1))), ["a backup failed: disk full"]);
    }
}

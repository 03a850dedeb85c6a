//! Lists the backups of all hosts and stores, and adds their section to the status document.

use spec::BackupSpec;
use wire::agentpb::StoreListing;

use crate::{
    backups::{
        catalog::{self, Detail},
        upload_reports::uploads,
    },
    certificate_dirs,
    cluster::AgentContext,
    hosts::HostAnswer,
    status::{
        StatusReport,
        backups::{backup_report, backup_warnings, recorder_warnings, upload_warnings},
        rebuild::Evidence,
        restorable::add_restorable,
    },
};

pub(super) async fn add_backups(
    report: &mut StatusReport,
    cluster: &AgentContext,
    desired: &BackupSpec,
    answers: &[HostAnswer],
) {
    // Read the recorded state before the files, so that it cannot be ahead of the listing.
    let record = cluster.control.state().backup.clone().unwrap_or_default();
    let (recorded_ms, revision) = {
        let recorder = cluster.backups.deltas.lock();
        (recorder.until_ms, recorder.revision)
    };
    let own = cluster.host.name().unwrap_or_default();
    let others = answers.iter().filter(|answer| answer.host != own && answer.facts.is_ok());
    let others: Vec<String> = others.map(|answer| answer.host.clone()).collect();
    let found = catalog::gather_from(cluster, &others, StoreListing::Cached, Detail::Summary).await;
    let is_complete = found.problems.is_empty() && answers.iter().all(|it| it.facts.is_ok());
    let mut reported = backup_report(&record, recorded_ms, uploads(desired, answers));
    let restorable = add_restorable(&mut reported, &record, &found.catalog, revision, is_complete);
    let now = cluster.host.settings.clock.wall();
    report.warnings.extend(upload_warnings(&reported, desired, answers, base::unix_ms(now)));
    report.warnings.extend(backup_warnings(&record, desired, now));
    report.warnings.extend(restorable);
    if reported.restorable.is_none() {
        // The backups may be intact in a location that could not be listed.
        report.warnings.extend(found.problems);
    }
    report.warnings.extend(recorder_warnings(answers));
    let (state, spec) = (cluster.control.state(), cluster.spec().ok().flatten());
    let can_opt_in = cluster.group.is_some() && spec.as_ref().is_some_and(|it| it.pki.is_some());
    let bundle = spec.map(|spec| certificate_dirs::bundle(cluster, &spec)).unwrap_or_default();
    let rebuild = Evidence::of(desired, &state, &bundle, answers, found.catalog.sources());
    let is_busy = state.goal.is_some() || state.serving_lineage().is_none();
    report.warnings.extend(rebuild.warnings(&reported.uploads, is_busy));
    reported.rebuild = (desired.include_ca || can_opt_in).then(|| rebuild.report());
    report.backup = Some(reported);
}

//! Extracts the state of uploads to object stores from the hosts' answers.

use host::UploadReport;
use spec::BackupSpec;

use crate::hosts::HostAnswer;

pub(crate) fn uploads_of(answer: &HostAnswer) -> impl Iterator<Item = &UploadReport> {
    answer.facts.iter().flat_map(|facts| &facts.uploads)
}

/// Whether the host cannot keep the store up to date, so that another one should upload.
pub(crate) const fn needs_stand_in(report: &UploadReport) -> bool {
    report.failure.is_some() || report.source_failure.is_some()
}

/// Whether the report is from a working uploader. A follower that only probes reports no content.
pub(crate) const fn is_uploading(report: &UploadReport) -> bool {
    !needs_stand_in(report) && (report.backup.is_some() || report.progress.is_some())
}

/// The state of each object store in the spec, as reported by the leader agent or its stand-in.
pub(crate) fn uploads(spec: &BackupSpec, answers: &[HostAnswer]) -> Vec<UploadReport> {
    let of = |url: String| {
        let mut reported = answers.iter().filter(|answer| answer.leads).flat_map(uploads_of);
        let reported = reported.find(|report| report.url == url);
        let mut all = answers.iter().flat_map(uploads_of);
        let stand_in = all.find(|report| report.url == url && is_uploading(report));
        let has_failed = reported.is_some_and(needs_stand_in);
        let reported = stand_in.filter(|_| has_failed).or(reported).cloned();
        UploadReport { url, ..reported.unwrap_or_default() }
    };
    spec.stores.iter().map(ToString::to_string).map(of).collect()
}

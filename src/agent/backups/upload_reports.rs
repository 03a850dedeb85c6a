//! Extracts the state of uploads to object stores from the hosts' answers.

use host::UploadReport;
use spec::BackupSpec;

use crate::hosts::HostAnswer;

pub(crate) fn uploads_of(answer: &HostAnswer) -> impl Iterator<Item = &UploadReport> {
    answer.facts.iter().flat_map(|facts| &facts.uploads)
}

/// The state of each object store in the spec, as reported by the leader agent.
pub(crate) fn uploads(spec: &BackupSpec, answers: &[HostAnswer]) -> Vec<UploadReport> {
    let of = |url: String| {
        let mut reported = answers.iter().filter(|answer| answer.leads).flat_map(uploads_of);
        let reported = reported.find(|report| report.url == url).cloned();
        UploadReport { url, ..reported.unwrap_or_default() }
    };
    spec.stores.iter().map(ToString::to_string).map(of).collect()
}

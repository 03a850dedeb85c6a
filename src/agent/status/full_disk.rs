//! Shortens the warnings of a host that lacks disk space. Pure.

use std::collections::BTreeSet;

use host::problem::{Problem, ProblemCode, Subject};

/// The problems that a full backup disk causes.
const OF_BACKUPS: [ProblemCode; 4] = [
    ProblemCode::BackupSpaceLow,
    ProblemCode::BackupTaskFailing,
    ProblemCode::DeltasTrimmed,
    ProblemCode::WritesNotRecorded,
];

/// Merges the problems that may follow from a host's lack of space into the one that states it, which
/// then lists their codes. `host_of` returns the host of a node.
pub(super) fn merge<'a>(problems: &mut Vec<Problem>, host_of: impl Fn(&str) -> Option<&'a str>) {
    for code in [ProblemCode::LowDiskSpace, ProblemCode::BackupSpaceLow] {
        for cause in Vec::from_iter(problems.iter().filter(|it| it.code == code).cloned()) {
            let host = match &cause.subject {
                Subject::Node(node) => host_of(node).map(|it| Subject::Host(it.to_owned())),
                other => Some(other.clone()),
            };
            let follows = |it: &mut Problem| {
                let is_of_data =
                    code == ProblemCode::LowDiskSpace && it.code == ProblemCode::TaskFailing;
                Some(&it.subject) == host.as_ref()
                    && it.code != code
                    && (is_of_data || OF_BACKUPS.contains(&it.code))
            };
            let codes = problems.extract_if(.., follows).map(|it| it.code.to_string());
            let codes = Vec::from_iter(BTreeSet::from_iter(codes)).join(", ");
            if let Some(cause) = problems.iter_mut().find(|it| **it == cause && !codes.is_empty()) {
                cause.text += &format!(". That host also reports {codes}; see `status --wide`");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_related_problems_of_the_same_host_are_merged() {
        let on = |host: &str, code| Problem::new(code, Subject::Host(host.to_owned()), host);
        let others = [
            on("a", ProblemCode::ClockSkew),
            on("b", ProblemCode::TaskFailing),
            on("c", ProblemCode::WritesNotRecorded),
        ];
        let mut problems = vec![
            on("a", ProblemCode::WritesNotRecorded),
            on("a", ProblemCode::BackupSpaceLow),
            on("a", ProblemCode::TaskFailing),
            Problem::of_node(ProblemCode::LowDiskSpace, "n1", "low"),
            on("b", ProblemCode::BackupSpaceLow),
            on("b", ProblemCode::DeltasTrimmed),
        ];
        problems.extend(others.clone());
        merge(&mut problems, |_| Some("a"));
        assert!(problems[0].text.contains(" backup-space-low, task-failing, writes-not-recorded;"));
        assert!(problems[1].text.contains(" deltas-trimmed;"));
        assert_eq!(problems[2..], others);
    }
}

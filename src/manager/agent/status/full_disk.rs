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

/// If a host's backups lack space, merges the problems that may follow into one, which lists their
/// codes. That is the warning about the host's data disk, if there is one. `host_of` returns the host
/// of a node.
pub(super) fn merge<'a>(problems: &mut Vec<Problem>, host_of: impl Fn(&str) -> Option<&'a str>) {
    let shortages = problems.iter().filter(|it| it.code == ProblemCode::BackupSpaceLow);
    for shortage in Vec::from_iter(shortages.cloned()) {
        let is_of_data = |it: &&Problem| match (&it.subject, &shortage.subject) {
            (Subject::Node(node), Subject::Host(host)) => {
                it.code == ProblemCode::LowDiskSpace && host_of(node) == Some(host)
            }
            _ => false,
        };
        let kept = problems.iter().find(is_of_data).unwrap_or(&shortage).clone();
        let follows = |it: &mut Problem| {
            it.subject == shortage.subject && it.code != kept.code && OF_BACKUPS.contains(&it.code)
        };
        let codes = problems.extract_if(.., follows).map(|it| it.code.to_string());
        let codes = Vec::from_iter(BTreeSet::from_iter(codes)).join(", ");
        if let Some(kept) = problems.iter_mut().find(|it| **it == kept && !codes.is_empty()) {
            kept.text += &format!(". That host also reports {codes}; see `status --wide`");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_backup_problems_of_a_host_whose_backups_lack_space_are_merged() {
        let on = |host: &str, code| Problem::new(code, Subject::Host(host.to_owned()), host);
        let low = |node| Problem::of_node(ProblemCode::LowDiskSpace, node, "low");
        let others =
            [on("a", ProblemCode::TaskFailing), low("n3"), on("c", ProblemCode::BackupTaskFailing)];
        let mut problems = vec![
            on("a", ProblemCode::WritesNotRecorded),
            on("a", ProblemCode::BackupSpaceLow),
            low("n1"),
            on("b", ProblemCode::BackupSpaceLow),
            on("b", ProblemCode::DeltasTrimmed),
        ];
        problems.extend(others.clone());
        merge(&mut problems, |node| Some(if node == "n1" { "a" } else { "c" }));
        assert!(problems[0].text.contains(" backup-space-low, writes-not-recorded;"));
        assert!(problems[1].text.contains(" deltas-trimmed;"));
        assert_eq!(problems[2..], others);
    }
}

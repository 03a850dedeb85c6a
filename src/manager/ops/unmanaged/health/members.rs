//! The problems and the gaps in the members' reports. Pure.

use std::collections::BTreeSet;

use agent::doctor::{Check, Finding};
use base::{
    shown_bytes,
    versions::{Capability, Release},
};
use host::{
    MemberReport,
    problem::{Problem, ProblemCode},
};

/// Less unused space than this is not worth a defragmentation.
const UNUSED_BYTES_MIN: u64 = 100 << 20;
/// A shorter history is harmless.
pub(super) const REVISIONS_MIN: i64 = 10_000;

pub(super) fn member_problems(members: &[MemberReport]) -> Vec<Problem> {
    let mut found = agent::warnings_from_api(members);
    for member in members {
        let of_member = |code, text: &str| Problem::of_node(code, &member.name, text);
        found
            .extend(member.reason.as_deref().map(|it| of_member(ProblemCode::MemberUnhealthy, it)));
        if let (Some(bytes), Some(in_use)) = (member.db_bytes, member.db_in_use_bytes)
            && bytes.saturating_sub(in_use) >= in_use.max(UNUSED_BYTES_MIN)
        {
            let [bytes, in_use] = [bytes, in_use].map(shown_bytes);
            found.push(of_member(
                ProblemCode::Fragmented,
                &format!("only {in_use} of its {bytes} database is in use"),
            ));
        }
    }
    let revision = members.iter().filter_map(|it| it.revision).max().unwrap_or(0);
    if revision >= REVISIONS_MIN
        && members.iter().filter_map(|it| it.compact_revision).max() == Some(0)
    {
        let text =
            format!("the history has never been compacted; {revision} revisions are retained");
        found.push(Problem::of_cluster(ProblemCode::NoCompaction, text));
    }
    let versions: BTreeSet<&str> = members.iter().filter_map(|it| it.version.as_deref()).collect();
    if versions.len() > 1 {
        let text =
            format!("the members run different versions: {}", Vec::from_iter(versions).join(", "));
        found.push(Problem::of_cluster(ProblemCode::MixedVersions, text));
    }
    found
}

pub(super) fn not_checked(member: &MemberReport) -> Option<Finding> {
    let (text, remedy) = if !Release::parse(member.version.as_deref()?)?
        .can(Capability::DetailedStatus)
    {
        ("this version does not report its alarms and unused space", "run `etcdctl alarm list`")
    } else if member.quota_bytes.is_none() || member.compact_revision.is_none() {
        (
            if member.quota_bytes.is_none() {
                "no metrics were found for its quota, compaction, disk and load"
            } else {
                "no metrics were found for its compaction, disk and load"
            },
            "pass etcd's --listen-metrics-urls to --metrics-urls. For k3s and RKE2, that is http://127.0.0.1:2381 on the member's host; their option etcd-expose-metrics opens the port to other hosts",
        )
    } else {
        return None;
    };
    Some(Finding::not_checked(Check::Cluster, format!("{}: {text}", member.name), remedy))
}

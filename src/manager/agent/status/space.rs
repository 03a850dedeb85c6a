//! The warnings of `status` about database size and the space quota. Pure.

use base::shown_bytes;
use control::Drain;
use host::{
    MemberHealth, MemberReport,
    problem::{Problem, ProblemCode},
    reports_full_quota,
};

use crate::status::StatusReport;

/// The percentage of the quota at which a warning starts.
const NEAR: u64 = 80;
/// Warn if the quota is projected to be full within this time.
const SOON_S: u64 = 7 * 24 * 60 * 60;
/// Fewer uncompacted revisions than this are harmless, however old.
const REVISIONS_MIN: u64 = 10_000;
const USAGE: &str = "`etcd-manager backup usage` shows what uses the space";

/// Whether the cluster refuses writes because a quota is full.
#[must_use]
pub fn is_quota_full(report: &StatusReport) -> bool {
    report.members.iter().any(|member| reports_full_quota(&member.errors))
}

/// Whether every database is well below its quota, as after the quota was raised. An alarm can then
/// be cleared without compacting.
pub(super) fn is_below_quota(members: &[MemberReport]) -> bool {
    all_fit(members, |member| member.db_bytes)
}

/// Whether a defragmentation alone would make room, so that no history has to be dropped.
pub(super) fn can_reclaim(members: &[MemberReport]) -> bool {
    all_fit(members, |member| member.db_in_use_bytes.filter(|bytes| *bytes > 0))
}

fn all_fit(members: &[MemberReport], bytes: fn(&MemberReport) -> Option<u64>) -> bool {
    members.iter().all(|member| {
        let sizes = bytes(member).zip(member.quota_bytes);
        sizes.is_some_and(|(bytes, quota)| quota == 0 || bytes.saturating_mul(100) / quota < NEAR)
    })
}

/// A member that refuses writes is reported as unhealthy, as by etcd's `/health`. The planner still counts it as healthy: it votes, and
/// raising the quota takes a rolling restart.
pub(super) fn mark_full_quota(report: &mut StatusReport) {
    for member in report.members.iter_mut().filter(|member| reports_full_quota(&member.errors)) {
        report.converged = false;
        if !member.is_healthy() {
            continue;
        }
        member.health = MemberHealth::Unhealthy;
        member.reason = Some("it rejects writes because the space quota was exceeded".to_owned());
        if !member.is_learner() {
            report.quorum.healthy = report.quorum.healthy.saturating_sub(1);
        }
    }
}

/// Returns one warning per problem, however many members share it. `is_automatic` is `[space] auto`.
pub(super) fn space_warnings(
    members: &[MemberReport],
    is_automatic: bool,
    drain: Option<&Drain>,
) -> Vec<Problem> {
    let free_space = if members.iter().any(|member| reports_full_quota(&member.errors)) {
        let (cause, command) = if is_below_quota(members) {
            ("the space quota has room, but the NOSPACE alarm is still raised", "defrag")
        } else if can_reclaim(members) {
            ("the space quota is full", "defrag")
        } else {
            ("the space quota is full", "defrag --compact")
        };
        let then = if let Some(drain) = drain {
            format!(
                "The alarm cannot be cleared while {} holds the drain lock. Bring it back and run `etcd-manager {}`, or remove its members if it is lost",
                drain.holder(),
                drain.undrain()
            )
        } else if let Some(down) = blocks_defragmentation(members) {
            format!(
                "Stock etcd is not defragmented until {down} is healthy, so bring {down} back first. If it is lost, move it to another host, or continue with one member fewer: `etcd-manager member remove {down}` (docs/handbook/full-database.md)"
            )
        } else if is_automatic {
            "The agents are trying to free space; see `etcd-manager events`".to_owned()
        } else {
            format!("Run `etcd-manager {command}` (docs/handbook/full-database.md)")
        };
        let text = format!("{cause}, so the cluster rejects writes");
        Some(Problem::of_cluster(ProblemCode::QuotaFull, text).advising(format!("{then}. {USAGE}")))
    } else {
        near(members, drain).or_else(|| soon(members))
    };
    free_space.into_iter().chain(uncompacted(members)).collect()
}

/// A member that is not healthy while a stock etcd serves.
fn blocks_defragmentation(members: &[MemberReport]) -> Option<&str> {
    let down = members.iter().find(|it| !it.is_healthy())?;
    let mut serving = members.iter().filter(|it| it.is_healthy());
    serving.any(|it| it.program.is_some() && !it.is_etcd_node()).then_some(down.name.as_str())
}

fn near(members: &[MemberReport], drain: Option<&Drain>) -> Option<Problem> {
    let shares = members.iter().filter_map(|member| {
        let quota = member.quota_bytes.filter(|quota| *quota > 0)?;
        let bytes = member.db_bytes?;
        Some((bytes.saturating_mul(100) / quota, member, bytes, quota))
    });
    let (share, member, bytes, quota) = shares.max_by_key(|(share, ..)| *share)?;
    let in_use = member.db_in_use_bytes.unwrap_or(bytes);
    let remedy = if in_use.saturating_mul(100) / quota >= NEAR {
        "Delete unused keys or raise `quota-backend-bytes`"
    } else if drain.is_some() {
        "After the drain, run `etcd-manager defrag` to reclaim the unused space"
    } else {
        "Run `etcd-manager defrag` to reclaim the unused space"
    };
    (share >= NEAR).then(|| {
        let [bytes, quota, in_use] = [bytes, quota, in_use].map(shown_bytes);
        let text = format!("the database is {bytes} of its {quota} quota ({in_use} in use). Writes fail at the quota");
        Problem::of_node(ProblemCode::QuotaNearlyFull, &member.name, text)
            .advising(format!("{remedy}. {USAGE} (docs/handbook/full-database.md)"))
    })
}

fn soon(members: &[MemberReport]) -> Option<Problem> {
    let times = members.iter().filter_map(|member| Some((member.quota_full_s?, member)));
    let (left, member) = times.min_by_key(|(left, _)| *left)?;
    (left <= SOON_S).then(|| {
        let (days, hours) = (left / 86_400, left / 3600);
        let left = if days > 1 { format!("{days} days") } else { format!("{hours} hours") };
        let text = format!("at the last day's growth rate, the space quota will be full in {left}");
        Problem::of_node(ProblemCode::QuotaNearlyFull, &member.name, text)
            .advising(format!("{USAGE} (docs/handbook/full-database.md)"))
    })
}

fn uncompacted(members: &[MemberReport]) -> Option<Problem> {
    let kept = members.iter().filter_map(|member| member.uncompacted).max();
    let kept = kept.filter(|kept| *kept >= REVISIONS_MIN)?;
    let text = format!("no compaction for a day; {kept} revisions are retained");
    let remedy = "set `auto-compaction-retention` in the spec, or compact regularly from a client";
    Some(Problem::of_cluster(ProblemCode::NoCompaction, text).advising(remedy))
}

#[cfg(test)]
mod tests {
    use host::unknown_member;

    use super::*;

    const GIB: u64 = 1 << 30;

    fn space_warnings(members: &[MemberReport], is_automatic: bool) -> Vec<String> {
        super::space_warnings(members, is_automatic, None).iter().map(Problem::to_string).collect()
    }

    #[test]
    fn each_problem_is_reported_once_for_the_worst_member() {
        let member = |name: &str, db: u64, in_use: u64| MemberReport {
            db_bytes: Some(db * GIB / 10),
            db_in_use_bytes: Some(in_use * GIB / 10),
            quota_bytes: Some(2 * GIB),
            ..unknown_member(name)
        };
        let mut members = vec![member("n1", 15, 3), member("n2", 10, 3)];
        assert_eq!(space_warnings(&members, false), [""; 0]);
        members[1] = member("n2", 18, 3);
        let warnings = space_warnings(&members, false).join("\n");
        assert!(
            warnings.contains("n2: the database is 1.7 GiB of its 2.0 GiB quota"),
            "{warnings}"
        );
        assert!(warnings.contains("Run `etcd-manager defrag` to"), "{warnings}");
        members[1] = member("n2", 18, 17);
        assert!(space_warnings(&members, false)[0].contains("Delete unused keys"));
        members[0].errors = vec!["memberID:5 alarm:NOSPACE ".to_owned()];
        let warnings = space_warnings(&members, false);
        assert!(warnings.len() == 1 && warnings[0].contains("rejects writes"), "{warnings:?}");
        assert!(warnings[0].contains("`etcd-manager defrag --compact`"), "{warnings:?}");
        for size in [10, 21] {
            members[1] = member("n2", size, 3);
            assert!(space_warnings(&members, false)[0].contains("`etcd-manager defrag` "));
        }
        members = vec![member("n1", 1, 1)];
        members[0].quota_full_s = Some(50 * 3600);
        members[0].uncompacted = Some(20_000);
        let warnings = space_warnings(&members, false).join("\n");
        assert!(
            warnings.contains("full in 2 days") && warnings.contains("20000 revisions"),
            "{warnings}"
        );
        members[0].quota_full_s = Some(30 * 3600);
        assert!(space_warnings(&members, false)[0].contains("full in 30 hours"));
        members[0].quota_full_s = Some(8 * 86_400);
        assert_eq!(space_warnings(&members, false).len(), 1, "the quota is not near");
        members[0].quota_bytes = Some(0);
        assert_eq!(near(&members, None), None, "it has no limit");
    }
}

//! Observes the members' database sizes, and selects the next member to defragment.

use std::{path::Path, time::Duration};

use base::MemberId;
use client::{Client, ClientOptions};
use futures::future::join_all;
use host::{MemberReport, reports_full_quota};
use parking_lot::Mutex;
use plan::{Fact, NodeObservation, Process, Role};
use spec::{Binary, ClusterSpec, Launch, SpaceSpec};

use crate::{cluster::AgentContext, hosts};

/// The variable that sets the quota of a node started by the manager.
const QUOTA: &str = "ETCD_QUOTA_BACKEND_BYTES";

/// The timeout of a member's status call.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// A reachable voter. Learners do not accept maintenance calls.
#[derive(Debug, Clone)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) id: MemberId,
    pub(super) launch: Launch,
    pub(super) role: Role,
    pub(super) is_healthy: bool,
    /// Whether the member keeps serving during defragmentation, as `etcd-node` does.
    pub(super) defragments_online: bool,
    /// The database size.
    pub(super) bytes: u64,
    /// Database bytes in use, excluding free pages.
    pub(super) in_use: u64,
    pub(super) revision: Option<i64>,
    /// The space quota: 0 if unlimited, `None` if unknown.
    pub(super) quota: Option<u64>,
    /// Free space on the member's disk.
    pub(super) disk_free: Option<u64>,
    /// Restarts after unexpected exits.
    pub(super) restarts: u64,
    /// The errors in the member's status, such as alarms.
    pub(super) errors: Vec<String>,
}

impl Member {
    pub(super) fn leads(&self) -> bool {
        self.role == Role::Leader
    }

    /// Whether the member reports the NOSPACE alarm, which any member may have raised.
    pub(super) fn is_full(&self) -> bool {
        reports_full_quota(&self.errors)
    }

    fn free(&self) -> u64 {
        self.bytes.saturating_sub(self.in_use)
    }

    /// `None` if the quota is unknown or unlimited.
    pub(super) fn percent_of_quota(&self, bytes: u64) -> Option<u64> {
        bytes.saturating_mul(100).checked_div(self.quota?)
    }

    /// Whether the database is close to its quota, and a defragmentation would change that.
    pub(super) fn is_crowded(&self) -> bool {
        self.percent_of_quota(self.bytes) >= Some(80)
            && self.percent_of_quota(self.free()) >= Some(35)
    }

    /// Whether `bytes` leaves a tenth of the quota free, so that it does not fill up again
    /// immediately.
    pub(super) fn fits(&self, bytes: u64) -> bool {
        self.quota.is_some_and(|quota| quota == 0 || bytes < quota - quota / 10)
    }
}

/// The connections on which members have answered, so that the next round needs no handshakes.
#[derive(Debug, Default)]
pub(super) struct Connections(Mutex<Vec<(Launch, Client)>>);

/// All reachable voters, followers first.
pub(super) async fn observe(cluster: &AgentContext, spec: &ClusterSpec) -> Vec<Member> {
    let answers = hosts::ask_all_hosts(cluster, spec, None).await;
    from_answers(cluster, spec, &answers, &Connections::default()).await
}

/// Like [`observe`], for the periodic round.
pub(super) async fn poll(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    connections: &Connections,
) -> Vec<Member> {
    from_answers(cluster, spec, &hosts::routine_poll(cluster, spec).await, connections).await
}

async fn from_answers(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    answers: &[hosts::HostAnswer],
    connections: &Connections,
) -> Vec<Member> {
    let open = std::mem::take(&mut *connections.0.lock());
    let manager = &cluster.host.settings.manager;
    let observation = hosts::merge_answers(answers, manager, spec);
    let own = Binary::InTree.resolve(manager);
    let reports = || answers.iter().flat_map(hosts::HostAnswer::reports);
    let member = |observed: &NodeObservation| {
        let report = reports().find(|report| report.name == observed.name)?;
        member(observed, report, &own)
    };
    let members = observation.nodes.iter().filter_map(member);
    let requests =
        members.map(|member| async { refreshed(cluster, member, &open, connections).await });
    let mut members = join_all(requests).await;
    members.sort_by_key(Member::leads);
    members
}

/// Whether any host's latest report shows the NOSPACE alarm.
pub(super) async fn is_reported_full(cluster: &AgentContext, spec: &ClusterSpec) -> bool {
    let answers = hosts::ask_all_hosts(cluster, spec, None).await;
    answers.iter().flat_map(hosts::HostAnswer::reports).any(|it| reports_full_quota(&it.errors))
}

/// Another host whose agent is taking a backup.
pub(super) async fn reader(cluster: &AgentContext, spec: &ClusterSpec) -> Option<String> {
    let answers = hosts::ask_all_hosts(cluster, spec, None).await;
    let own = cluster.host.name().unwrap_or_default();
    let others = answers.into_iter().filter(|answer| answer.host != own);
    others
        .filter(|answer| answer.facts.as_ref().is_ok_and(|facts| facts.takes_backup))
        .map(|answer| answer.host)
        .next()
}

/// Updates a member from its own status. A host's report may be a second old, and so predate a
/// defragmentation.
async fn refreshed(
    cluster: &AgentContext,
    member: Member,
    open: &[(Launch, Client)],
    answered: &Connections,
) -> Member {
    let options = ClientOptions { request_timeout: ANSWER_MAX, ..ClientOptions::default() };
    let launch = std::slice::from_ref(&member.launch);
    let client = match open.iter().find(|(known, _)| *known == member.launch) {
        Some((_, client)) => Ok(client.clone().with_credential(cluster.host.desired.credential())),
        None => host::client_of(&cluster.host, launch, options),
    };
    let Ok(client) = client else { return member };
    let status = client.status().await;
    answered.0.lock().extend(status.is_ok().then(|| (member.launch.clone(), client)));
    match status {
        Ok(status) => Member {
            // Leadership may have moved since the host's report.
            role: if status.leader == Some(member.id) { Role::Leader } else { Role::Follower },
            bytes: status.db_bytes,
            in_use: status.db_in_use_bytes,
            revision: Some(status.revision.get()),
            errors: if host::status_has_alarms(&status) { status.errors } else { member.errors },
            ..member
        },
        Err(_) => member,
    }
}

fn member(observed: &NodeObservation, report: &MemberReport, own: &Path) -> Option<Member> {
    let Fact::Known(Process::Running(running)) = &observed.process else { return None };
    let status = observed.status.known().filter(|status| status.role != Role::Learner)?;
    let given = running.launch.environment.get(QUOTA).and_then(|given| given.parse::<i64>().ok());
    // 0 selects etcd's default, and a negative value disables the quota.
    let given = given.filter(|given| *given != 0).map(|given| u64::try_from(given).unwrap_or(0));
    Some(Member {
        name: observed.name.clone(),
        id: status.member,
        launch: running.launch.clone(),
        role: status.role,
        is_healthy: observed.is_healthy() && !observed.runs_without_data(),
        defragments_online: running.launch.binary == own,
        bytes: report.db_bytes?,
        in_use: report.db_in_use_bytes?,
        revision: report.revision,
        quota: given.or(report.quota_bytes),
        disk_free: report.disk_free_bytes,
        restarts: report.restarts,
        errors: report.errors.clone(),
    })
}

/// The member with the most reclaimable space above the thresholds. The leader comes last.
pub(super) fn next<'a>(
    members: impl Iterator<Item = &'a Member>,
    spec: &SpaceSpec,
) -> Option<&'a Member> {
    let is_due = |member: &&Member| {
        let free = member.free();
        member.is_crowded()
            || free >= spec.defrag_bytes.max(1)
                && free.saturating_mul(100) >= member.bytes.saturating_mul(spec.defrag_percent)
    };
    members.filter(is_due).max_by_key(|member| (!member.leads(), member.free()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn member(name: &str, leads: bool, bytes: u64, in_use: u64) -> Member {
        Member {
            name: name.to_owned(),
            id: MemberId::new(1),
            launch: Launch { binary: "/etcd".into(), user: None, environment: [].into() },
            role: if leads { Role::Leader } else { Role::Follower },
            is_healthy: true,
            defragments_online: true,
            bytes: bytes * MIB,
            in_use: in_use * MIB,
            revision: None,
            quota: Some(1000 * MIB),
            disk_free: None,
            restarts: 0,
            errors: Vec::new(),
        }
    }

    #[test]
    fn the_leader_comes_last_and_members_with_little_free_space_are_skipped() {
        let text = "[cluster]\nname = \"c\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n";
        let spec = spec::parse("/c.toml".as_ref(), text).unwrap().spec.space;
        let mut members = vec![
            member("leads", true, 900, 100),
            member("small", false, 150, 60),
            member("dense", false, 900, 600),
            member("some", false, 400, 200),
            member("most", false, 800, 200),
        ];
        let mut order = Vec::new();
        while let Some(next) = next(members.iter(), &spec) {
            order.push(next.name.clone());
            members.retain(|member| member.name != *order.last().unwrap());
        }
        assert_eq!(order, ["most", "some", "leads"]);
        assert!(next([member("crowded", false, 900, 540)].iter(), &spec).is_some());
        let all = SpaceSpec { defrag_bytes: 0, defrag_percent: 1, ..spec };
        assert_eq!(next(members.iter(), &all).unwrap().name, "dense");
        assert!(next([member("full", false, 9, 9)].iter(), &all).is_none());
    }

    #[test]
    fn a_tenth_of_the_quota_is_left() {
        let full = member("n1", false, 900, 1);
        assert!(!full.fits(full.bytes) && full.fits(899 * MIB));
        assert!(Member { quota: Some(0), ..full }.fits(u64::MAX));
    }
}

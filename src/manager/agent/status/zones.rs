//! Finds the zones and hosts that the running cluster's quorum depends on. Pure.

use host::MemberReport;
use plan::Observation;
use spec::{Placement, WeakPoint};

use crate::status::StatusReport;

/// Only healthy voters count while the cluster survives a failure. Otherwise every host would be
/// listed, so all voters count.
pub(super) fn weak_points(report: &StatusReport, observation: &Observation) -> Vec<WeakPoint> {
    let Some(members) = observation.members.known() else { return Vec::new() };
    let voters = members
        .iter()
        .filter(|member| !member.learner)
        .map(|voter| report.members.iter().find(|it| it.id == Some(voter.id.to_string())));
    // The location of a voter that the agents do not manage is unknown.
    let Some(voters) = voters.collect::<Option<Vec<&MemberReport>>>() else { return Vec::new() };
    let available = voters.iter().filter(|it| report.quorum.tolerance < 1 || it.is_healthy());
    let mut placed: Vec<_> = available
        .map(|it| Placement {
            node: &it.name,
            host: it.host.as_deref().unwrap_or("localhost"),
            zone: it.zone.as_deref(),
        })
        .collect();
    placed.sort_by_key(|it| it.node);
    spec::weak_points(&placed, voters.len())
}

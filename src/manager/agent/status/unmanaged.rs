//! The status of a host whose members outlived the agent's state. Pure.

use std::collections::BTreeSet;

use control::ControlState;
use host::{
    FoundMember, Orphans,
    problem::{AdvisedCommand, Problem, ProblemCode, Remedy},
};
use plan::{DataDir, Fact, Member, NodeObservation, Observation, Process};

use crate::{hosts::HostAnswer, status::StatusReport};

pub(super) fn warnings(orphans: &Orphans) -> Vec<Problem> {
    let text = "its record is lost too, so it exits at the next write";
    let warning = |name: &String| {
        Problem::of_node(ProblemCode::MemberUnmanaged, name, text).advising("adopt the cluster now")
    };
    orphans.without_record.iter().map(warning).collect()
}

/// Fills the report, and returns the next step.
pub(super) fn describe(
    orphans: &Orphans,
    host_with_state: Option<&str>,
    report: &mut StatusReport,
) -> Remedy {
    let Orphans { names, running, .. } = orphans;
    let serving = running.iter().find_map(|found| Some((found, found.members.as_ref().ok()?)));
    let condition = if serving.is_some() {
        "has a quorum and is serving"
    } else {
        "is not serving on this host"
    };
    let all_run = running.len() == names.len();
    report.unmanaged = names.iter().cloned().collect();
    let situation = format!(
        "this agent has lost its state, and does not manage {}. The cluster {condition}",
        report.unmanaged.join(", ")
    );
    let members = serving.map_or_default(|(_, members)| members.as_slice());
    if let Some((found, _)) = serving {
        let voters = members.iter().filter(|member| !member.learner).count();
        report.quorum.voters = u32::try_from(voters).unwrap_or(u32::MAX);
        // A linearizable member list proves a quorum, and no more.
        report.quorum.tolerance = 0;
        report.cluster_id = Some(base::ClusterId::new(found.ids.0).to_string());
    }
    let endpoint =
        serving.filter(|_| all_run).and_then(|(found, members)| client_url(found, members));
    match (host_with_state, endpoint) {
        (Some(host), _) => Remedy::run(
            format!(
                "{situation}. The agent on {host} still has the state, and a majority of agents admits this one automatically. If most have lost theirs, recover the control group on that host or from the workstation"
            ),
            AdvisedCommand::RecoverControlGroup,
        ),
        (None, Some(url)) => Remedy::run(
            format!(
                "{situation}. Adopt it again from the workstation that has its spec file; no member is restarted"
            ),
            AdvisedCommand::Adopt { endpoint: Some(url.clone()) },
        ),
        (None, None) => Remedy::run(
            format!(
                "{situation}. Adopt it again from the workstation that has its spec file; stopped members are started"
            ),
            AdvisedCommand::Adopt { endpoint: None },
        ),
    }
}

/// Marks the members on hosts whose agent has lost its state as unknown, and returns their names.
/// Such an agent reports them as never started, although they may be running.
pub(super) fn mark_unknown(
    observation: &mut Observation,
    state: &ControlState,
    answers: &[HostAnswer],
) -> Vec<String> {
    if state.formed_lineage().is_none() {
        return Vec::new();
    }
    let facts = answers.iter().flat_map(|answer| &answer.facts).filter(|facts| facts.lacks_cluster);
    let names: BTreeSet<&String> =
        facts.flat_map(|facts| &facts.nodes).map(|node| &node.name).collect();
    let is_unobserved = |node: &&mut NodeObservation| {
        names.contains(&node.name)
            && matches!(node.process, Fact::Known(Process::Stopped { ended: None }))
            && matches!(node.data_dir, Fact::Known(DataDir::Formed { .. }))
    };
    let reason = || "its agent has lost its state, so the member's state is unknown".to_owned();
    let mut marked = Vec::new();
    for node in observation.nodes.iter_mut().filter(is_unobserved) {
        node.process = Fact::Unknown(reason());
        node.health = Fact::Unknown(reason());
        node.status = Fact::Unknown(reason());
        marked.push(node.name.clone());
    }
    marked
}

fn client_url<'a>(found: &FoundMember, members: &'a [Member]) -> Option<&'a String> {
    members.iter().find(|member| member.id.get() == found.ids.1)?.client_urls.first()
}

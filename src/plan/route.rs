//! Chooses how a member switches between stock etcd and `etcd-node`: its data is converted in place
//! where that is possible, and otherwise the member is replaced.

use spec::{Launch, NodeSpec};

use crate::{
    observation::{AgentState, Fact, History, Observation, Process},
    table,
};

/// Why the node's data cannot be converted in place, if it cannot. `wanted` is the spec's launch.
pub(crate) fn obstacle(
    node: &NodeSpec,
    wanted: Option<&Launch>,
    observation: &Observation,
    history: &History,
) -> Option<String> {
    let seen = observation.node(&node.name)?;
    let agents = &history.agents_without_conversion;
    // An agent that the plan starts is of this build.
    if !agents.is_empty() && observation.agent != Fact::Known(AgentState::Absent) {
        return Some(format!("the agent on {} is too old to convert data", agents.join(", ")));
    }
    if !seen.compatibility.as_ref().is_some_and(|facts| facts.converts) {
        return Some("its `etcd-node` is too old to convert data".to_owned());
    }
    // A failed conversion returns to the running configuration, which must still fit.
    let is_readdressed = match (seen.process.known(), wanted) {
        (Some(Process::Running(run) | Process::Starting(run)), Some(wanted)) => {
            run.launch.again(wanted).is_err()
        }
        _ => false,
    };
    (is_readdressed || table::wanted_relocation(node, Some(seen), history).is_some())
        .then(|| "the same edit changes its directories or peer URLs".to_owned())
}

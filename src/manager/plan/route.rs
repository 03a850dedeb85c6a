//! Chooses how a member switches between stock etcd and `etcd-node`: its data is converted in place
//! where that is possible, and otherwise the member is replaced.

use spec::{Launch, NodeSpec};

use crate::{
    observation::{History, Observation, Process},
    table,
};

/// Why the node's data cannot be converted in place, if it cannot. `desired` is the spec's launch.
pub(crate) fn obstacle(
    node: &NodeSpec,
    desired: Option<&Launch>,
    observation: &Observation,
    history: &History,
) -> Option<String> {
    let observed = observation.node(&node.name)?;
    if !observed.compatibility.as_ref().is_some_and(|facts| facts.converts) {
        return Some("its `etcd-node` is too old to convert data".to_owned());
    }
    // A failed conversion returns to the running configuration, which must still fit.
    let is_readdressed = match (observed.process.known(), desired) {
        (Some(Process::Running(run) | Process::Starting(run)), Some(desired)) => {
            run.launch.again(desired).is_err()
        }
        _ => false,
    };
    (is_readdressed || table::desired_relocation(node, Some(observed), history).is_some())
        .then(|| "the same edit changes its directories or peer URLs".to_owned())
}

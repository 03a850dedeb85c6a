//! The drift of users and roles in the status document.

use control::ControlState;
use plan::{Observation, Plan};
use spec::{ApplyOptions, ClusterSpec, Goal};

use crate::{
    accounts::{self, read::Purpose},
    cluster::AgentContext,
};

const CONFINED: &str = "the first apply has not finished, so members still serve clients only on loopback. Let `etcd-manager apply` complete";
const UNPROTECTED: &str = "authentication is off although the spec enables it, so every client can read and write all keys. Run `etcd-manager apply`";

/// The plan of an `apply`, and a warning if the cluster lacks the authentication that it should have, or is not open yet.
pub(super) async fn plan(
    cluster: &AgentContext,
    state: &ControlState,
    spec: &ClusterSpec,
    observation: &Observation,
) -> (Plan, Option<String>) {
    let (goal, history) = (Goal::Converge(ApplyOptions::default()), host::history(state));
    let (plan, found) =
        accounts::plan(cluster, &goal, spec, observation, &history, Purpose::Status).await;
    let is_open = spec.accounts.enabled == Some(true) && found.is_some_and(|it| !it.enabled);
    let warning =
        if observation.is_confined(spec) { Some(CONFINED) } else { is_open.then_some(UNPROTECTED) };
    (plan, warning.map(str::to_owned))
}

//! The drift of users and roles in the status document.

use control::ControlState;
use plan::{Observation, Plan};
use spec::{ApplyOptions, ClusterSpec, Goal};

use crate::{
    accounts::{self, read::Purpose},
    cluster::AgentContext,
};

const UNPROTECTED: &str = "authentication is off although the spec enables it, so every client can read and write all keys. Run `etcd-manager apply`";

/// The plan of an `apply`, and a warning if the cluster lacks the authentication that it should have.
pub(super) async fn plan(
    cluster: &AgentContext,
    state: &ControlState,
    spec: &ClusterSpec,
    observation: &Observation,
) -> (Plan, Option<String>) {
    let (goal, history) = (Goal::Converge(ApplyOptions::default()), host::history(state));
    let (plan, found) =
        accounts::plan(cluster, &goal, spec, observation, &history, Purpose::Status).await;
    let is_open = spec.accounts.enabled == Some(true)
        && found.is_some_and(|it| !it.enabled)
        && !observation.is_confined(spec);
    (plan, is_open.then(|| UNPROTECTED.to_owned()))
}

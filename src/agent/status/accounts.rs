//! The drift of users and roles in the status document.

use control::ControlState;
use plan::{AccountChange, Action, Observation, Plan, accounts::AccountState};
use spec::{ApplyOptions, ClusterSpec, Goal, accounts::Login};

use crate::{
    accounts::{self, read::Purpose},
    cluster::AgentContext,
};

const CONFINED: &str = "the first apply has not finished, so members still serve clients only on loopback. Let `etcd-manager apply` complete";
const UNPROTECTED: &str = "authentication is off although the spec enables it, so every client can read and write all keys. Run `etcd-manager apply`";

#[derive(Debug)]
pub(super) struct Findings {
    /// Set if the cluster lacks the authentication that it should have, or is not open yet.
    pub(super) warning: Option<String>,
    /// The result of [`missing_user`].
    pub(super) missing_user: Option<String>,
}

/// The plan of an `apply`, and the findings about its users.
pub(super) async fn plan(
    cluster: &AgentContext,
    state: &ControlState,
    spec: &ClusterSpec,
    observation: &Observation,
) -> (Plan, Findings) {
    let (goal, history) = (Goal::Converge(ApplyOptions::default()), host::history(state));
    let (plan, found) =
        accounts::plan(cluster, &goal, spec, observation, &history, Purpose::Status).await;
    let missing_user = found.as_ref().and_then(|it| missing_user(spec, it, &plan));
    let is_open = spec.accounts.enabled == Some(true) && found.is_some_and(|it| !it.enabled);
    let warning =
        if observation.is_confined(spec) { Some(CONFINED) } else { is_open.then_some(UNPROTECTED) };
    (plan, Findings { warning: warning.map(str::to_owned), missing_user })
}

/// The first declared user that `apply` cannot create, because the hosts lack its password. `None`
/// while nodes need steps, which come first.
fn missing_user(spec: &ClusterSpec, found: &AccountState, plan: &Plan) -> Option<String> {
    if plan.is_refused() || plan.steps.iter().any(|step| !matches!(step.action, Action::Auth(_))) {
        return None;
    }
    let is_planned = |name: &str| {
        plan.steps.iter().any(|step| matches!(&step.action, Action::Auth(AccountChange::AddUser { user }) if user == name))
    };
    let (name, _) = spec.accounts.users.iter().find(|&(name, user)| {
        user.login == Login::Password && !found.users.contains_key(name) && !is_planned(name)
    })?;
    Some(name.clone())
}

#[cfg(test)]
mod tests {
    use plan::fixture::{self, PlanFixture};

    use super::{AccountState, missing_user};

    #[test]
    fn a_missing_password_user_is_found_once_the_nodes_need_no_repair() {
        let tables = "[[role]]\nname = 'r'\nread = '/a'\n[[user]]\nname = 'u'\nroles = 'r'\nlogin = 'password'\n";
        let (spec, mut cluster) = (fixture::spec(3, tables), PlanFixture::healthy(3));
        let (idle, mut found) = (cluster.converge(), AccountState::default());
        assert_eq!(missing_user(&spec, &found, &idle).as_deref(), Some("u"));
        cluster.down("n1", "exit code 1");
        assert_eq!(missing_user(&spec, &found, &cluster.converge()), None);
        found.users.insert("u".to_owned(), ["r".to_owned()].into());
        assert_eq!(missing_user(&spec, &found, &idle), None);
    }
}

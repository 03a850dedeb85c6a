//! The drift of users and roles in the status document. Pure.

use control::ControlState;
use host::problem::{AdvisedCommand, Problem, ProblemCode, Remedy};
use plan::{AccountChange, Action, Plan, accounts::AccountState};
use spec::{ClusterSpec, accounts::Login};

use crate::status::facts::ClusterFacts;

/// Warns if the cluster lacks the authentication that it should have, or is not open yet.
pub(super) fn warning(cluster: &ClusterFacts) -> Option<Problem> {
    if cluster.observation.is_confined(&cluster.spec) {
        let text =
            "members serve clients only on loopback until the spec's users have been applied";
        let problem = Problem::of_cluster(ProblemCode::ClientsConfined, text);
        return Some(
            problem.advising("let the `apply` or `restore` finish, or run `etcd-manager apply`"),
        );
    }
    let is_open =
        cluster.spec.accounts.enabled == Some(true) && !cluster.accounts.as_ref()?.enabled;
    let text = "authentication is off although the spec enables it, so every client can read and write all keys";
    let apply = Remedy::run("run", AdvisedCommand::Apply { file: None });
    is_open.then(|| Problem::of_cluster(ProblemCode::AuthenticationOff, text).with_remedy(apply))
}

/// Warns of the members that must be restarted to end the watches of those who have lost access.
pub(super) fn open_watches(state: &ControlState, cluster: &ClusterFacts) -> Option<Problem> {
    let nodes = state.accounts.open_watches.iter().filter(|it| cluster.spec.node(it).is_some());
    let nodes = Vec::from_iter(nodes.map(String::as_str)).join(", ");
    let text = format!(
        "open watches on {nodes} may keep access that was removed, because stock etcd checks only new watches"
    );
    let problem = Problem::of_cluster(ProblemCode::OpenWatches, text);
    (!nodes.is_empty()).then(|| problem.advising("run `etcd-manager restart --all`"))
}

/// The first declared user that `apply` cannot create, because the hosts lack its password. `None`
/// while nodes need steps, which come first.
pub(super) fn missing_user(
    spec: &ClusterSpec,
    found: &AccountState,
    plan: &Plan,
) -> Option<String> {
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

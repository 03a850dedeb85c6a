//! etcd's users and roles: reads them for the planner, records which ones the spec has declared, and
//! changes them.

pub(crate) mod call;
pub(crate) mod change;
pub(crate) mod read;

use base::ErrorChain;
use control::{ControlError, ControlState, Entry};
use plan::{
    Fact, History, Observation, Plan,
    accounts::{AccountState, Input},
};
use spec::{Binary, ClusterSpec, Goal};

use self::read::Purpose;
use crate::cluster::AgentContext;

/// Whether the goal includes users and roles. An automatic repair changes them only to open a cluster
/// that waits for them.
fn are_managed(state: &ControlState, goal: &Goal, spec: &ClusterSpec) -> bool {
    matches!(goal, Goal::Converge(options) if options.only.is_empty() && !options.keeps_settings && (!options.keeps_accounts || state.accounts.awaits_auth))
        && (!spec.accounts.is_empty() || !state.accounts.declared.is_empty())
        && !state.awaits_restore
        && state.recovery.is_none()
}

/// Plans a goal including its users and roles. Also returns those, if they were read.
pub(crate) async fn plan(
    cluster: &AgentContext,
    goal: &Goal,
    spec: &ClusterSpec,
    observation: &Observation,
    history: &History,
    purpose: Purpose,
) -> (Plan, Option<AccountState>) {
    let mut plan = plan::plan(goal, spec, observation, history);
    if !are_managed(&cluster.control.state(), goal, spec) {
        return (plan, None);
    }
    let state = extend(cluster, spec, observation, history, purpose, &mut plan).await;
    (plan, state)
}

/// Adds the changes of users and roles to a plan. Returns the current ones, if they could be read.
pub(crate) async fn extend(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    observation: &Observation,
    history: &History,
    purpose: Purpose,
    plan: &mut Plan,
) -> Option<AccountState> {
    let control = cluster.control.state();
    let state = match Box::pin(read::read(cluster, spec, observation, purpose)).await {
        Ok(state) => Fact::Known(state),
        Err(error) => Fact::Unknown(ErrorChain(&error).to_string()),
    };
    let declared = &control.accounts.declared;
    Input { spec, observation, history, declared, state: &state }.extend(plan);
    state.known().cloned()
}

/// Updates the control state before a step runs, so that no user is created without a record.
pub(crate) async fn record(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    observation: &Observation,
    accounts: Option<&AccountState>,
) -> Result<(), ControlError> {
    let state = cluster.control.state();
    let is_ready =
        accounts.is_some_and(|it| it.enabled) && observation.bad_password_file().is_none();
    // A recovery ends the wait itself, after its last change.
    let awaits_auth = state.accounts.awaits_auth && state.recovery.is_none();
    if awaits_auth && (is_ready || spec.accounts.enabled != Some(true)) {
        cluster.commit_as_leader(Entry::AuthAwaited { awaited: false }).await?;
    }
    let mut declared = state.accounts.declared.clone();
    if let Some((accounts, lineage)) = accounts.zip(state.lineage()) {
        declared = accounts.declared(&declared, &spec.accounts, lineage.epoch.get());
    } else if state.awaits_restore {
        // The restore creates these, and the next spec may already omit them.
        declared.users.extend(spec.accounts.users.keys().map(|name| (name.clone(), None)));
        declared.roles.extend(spec.accounts.roles.keys().map(|name| (name.clone(), None)));
    }
    if declared != state.accounts.declared {
        cluster.commit_as_leader(Entry::Accounts { declared, open_watches: Vec::new() }).await?;
    }
    Ok(())
}

/// Records the stock members that need a restart, before access is withdrawn. An interrupted command
/// therefore leaves the rest to the next one.
pub(crate) async fn record_withdrawal(
    cluster: &AgentContext,
    spec: &ClusterSpec,
) -> Result<(), ControlError> {
    let state = cluster.control.state();
    let (stopped, record) = (state.stopped(), &state.accounts);
    let stock = spec.nodes.iter().filter(|node| node.binary != Binary::InTree);
    let mut open_watches = Vec::from_iter(stock.map(|node| node.name.clone()));
    open_watches.retain(|node| !stopped.contains(node) && !record.open_watches.contains(node));
    let is_enabled = cluster.accounts.lock().as_ref().is_none_or(|it| it.state.enabled);
    if is_enabled && !open_watches.is_empty() {
        let declared = record.declared.clone();
        cluster.commit_as_leader(Entry::Accounts { declared, open_watches }).await?;
    }
    Ok(())
}

/// The note about the logins that a plan ends, if the cluster is known to use authentication.
pub(crate) fn lost_logins(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    plan: &Plan,
    observation: &Observation,
) -> Option<String> {
    let recorded = cluster.backups.deltas.lock().auth.map(|it| it.enabled);
    // `has_auth` is unset if the manager's certificate names its user.
    let is_enabled = recorded.or(spec.accounts.enabled) == Some(true)
        || observation.nodes.iter().any(|it| it.has_auth);
    plan::sessions::lost_logins(plan, observation)
        .filter(|_| is_enabled && !observation.is_confined(spec))
}

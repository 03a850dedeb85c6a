//! Restoring into a new cluster. The cluster is created empty and closed to clients, then restored
//! like any other.

use host::{remote_hosts, serde_name};
use spec::{
    Binary, ClusterSpec, Loaded,
    accounts::Login,
    edit::{Edit, edit_accounts},
};
use tonic::{Code, Status, transport::Channel};
use wire::agentpb::{ApplyRequest, agent_client::AgentClient, progress::Outcome as Verdict};

use super::RestoreRequest;
use crate::{
    catalog::discover::is_workstation,
    connect::{self, offline, options::AgentOptions},
    environment::Environment,
    outcome::{Failure, Outcome, REFUSED},
    planning::{self, view::NoteKind},
    provision::enrol,
    reporter::Reporter,
};

/// The first control entry version whose agents restore stock etcd.
const STOCK_VERSION: u32 = 14;
const HALF_FORMED: &str = "nothing was changed: an earlier `apply` partly created a cluster, which may have served clients. Finish it with `etcd-manager apply` or remove it with `etcd-manager destroy`, then restore";

/// Enrols the hosts that have joined, as the first `apply` would. A dry run only names them, and
/// returns false if it therefore has no agent to ask.
pub(super) async fn enrol(
    spec: &ClusterSpec,
    arguments: &RestoreRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<bool, Failure> {
    let agent_options = &arguments.source.agent_options;
    if arguments.dry_run {
        let waiting = Box::pin(enrol::waiting(spec, agent_options, environment)).await?;
        if waiting.is_empty() {
            return Ok(true);
        }
        reporter.error(&format!(
            "dry run: cannot check hosts that wait for enrolment ({}). The command enrols them when it runs without --dry-run",
            waiting.join(", ")
        ));
        return Ok(running_agent(spec, agent_options).await.is_ok());
    }
    let Err(failure) = Box::pin(enrol::complete(spec, agent_options, environment, reporter)).await
    else {
        return Ok(true);
    };
    // An existing cluster may not need that host. Its agents decide whether it can be restored.
    if is_new(spec, agent_options, environment).await.unwrap_or(true) {
        Err(failure)
    } else {
        Ok(true)
    }
}

/// Whether no cluster has served clients yet, according to an agent or else this machine's records.
pub(super) async fn is_new(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    environment: &Environment,
) -> Result<bool, Failure> {
    let (awaits_restore, bootstrap) =
        if let Ok(mut agent) = running_agent(spec, agent_options).await {
            let status = connect::status(&mut agent).await?;
            (status.awaits_restore, status.bootstrap)
        } else {
            let state = offline::state(&environment.disk, &spec.agent.state_dir)?;
            (state.awaits_restore, state.lineage.map(|record| serde_name(&record.phase)))
        };
    match bootstrap.as_deref().filter(|_| !awaits_restore) {
        Some("formed") => Ok(false),
        Some("started") => Err(Failure::new(REFUSED, HALF_FORMED)),
        _ => Ok(true),
    }
}

/// As [`is_new`], but refuses a new cluster that cannot be formed.
pub(super) async fn is_new_and_formable(
    loaded: &Loaded,
    agent_options: &AgentOptions,
    arguments: &RestoreRequest,
    environment: &Environment,
) -> Result<bool, Failure> {
    let is_new = is_new(&loaded.spec, agent_options, environment).await?;
    if is_new {
        Box::pin(check_plan(loaded, agent_options, arguments.dry_run, environment)).await?;
    }
    Ok(is_new)
}

/// Refuses to announce a new cluster that cannot be formed, for example because the data directories hold an unmanaged one.
async fn check_plan(
    loaded: &Loaded,
    agent_options: &AgentOptions,
    is_dry_run: bool,
    environment: &Environment,
) -> Result<(), Failure> {
    // An earlier restore has started to form it; that one is resumed.
    let lineage = match connect::find_agent(&loaded.spec, agent_options).await {
        Some(mut agent) => connect::lineage(&mut agent).await?,
        None => offline::state(&environment.disk, &loaded.spec.agent.state_dir)?.lineage().cloned(),
    };
    if lineage.is_some() {
        return Ok(());
    }
    let loaded = &without_password_users(loaded)?;
    let shown = planning::plan_of(loaded, agent_options, environment).await?;
    let plan = shown.view();
    // A real run waits for unreachable hosts. A dry run must not report success in that case.
    if shown.refused || plan.has(NoteKind::Blocked) || is_dry_run && plan.has(NoteKind::Wait) {
        let text = format!(
            "nothing was restored: cannot create a new cluster.\n{}",
            shown.text.trim_end()
        );
        return Err(Failure::new(REFUSED, text));
    }
    Ok(())
}

/// Removes the users whose passwords exist only in the restored data. They would block the plan for
/// an empty cluster.
fn without_password_users(loaded: &Loaded) -> Result<Loaded, Failure> {
    let users = loaded.spec.accounts.users.iter().filter(|(_, user)| user.login == Login::Password);
    let edits =
        Vec::from_iter(users.map(|(name, _)| ("user", Edit::Remove { name: name.clone() })));
    edit_accounts(loaded, &edits).map_err(|error| Failure::failed(error.to_string()))
}

/// Refuses to form a cluster whose binaries cannot hold API v2 keys.
pub(super) async fn check_v2_keys(
    loaded: &Loaded,
    agent_options: &AgentOptions,
    environment: &Environment,
) -> Result<(), Failure> {
    let refusal =
        Box::pin(planning::plan_of(loaded, agent_options, environment)).await?.refusal_of_v2_keys;
    refusal.map_or(Ok(()), |why| Err(Failure::new(REFUSED, format!("nothing was changed: {why}"))))
}

/// The agent that is named, or on a workstation any agent; otherwise that of this machine.
async fn running_agent(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
) -> Result<AgentClient<Channel>, Failure> {
    if is_remote(spec, agent_options) {
        return connect::require_agent(spec, agent_options).await;
    }
    connect::running_agent_here(spec, agent_options).await.map_err(|mut failure| {
        if !remote_hosts(spec).is_empty() {
            failure.text += ", or pass --agent";
        }
        failure
    })
}

fn is_remote(spec: &ClusterSpec, agent_options: &AgentOptions) -> bool {
    agent_options.agent.is_some() || is_workstation(spec)
}

/// Connects to the agent that will restore. A dry run starts none, and returns `None` if there is
/// no agent and no cluster yet.
pub(super) async fn find_agent(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    is_dry_run: bool,
    environment: &Environment,
) -> Result<Option<AgentClient<Channel>>, Failure> {
    if !is_dry_run && !is_remote(spec, agent_options) && remote_hosts(spec).is_empty() {
        return connect::agent_here(spec, agent_options, environment).await.map(Some);
    }
    let none = match running_agent(spec, agent_options).await {
        Ok(agent) => return Ok(Some(agent)),
        Err(none) => none,
    };
    let tls = agent_options.tls.clone();
    let is_alone = remote_hosts(spec).is_empty();
    if !is_alone
        || agent_options.agent.is_some()
        || connect::lineage_on_record(spec, tls, environment).await?.is_some()
    {
        return Err(none);
    }
    Ok(None)
}

/// Refuses to create a cluster of stock etcd on an agent that would open it to clients while it is
/// still empty.
pub(super) async fn check_agents(
    agent: &mut AgentClient<Channel>,
    spec: &ClusterSpec,
) -> Result<(), Failure> {
    if spec.nodes.iter().all(|node| node.binary == Binary::InTree) {
        return Ok(());
    }
    let status = connect::status(agent).await?;
    let old = status.hosts.iter().filter(|host| (1..STOCK_VERSION).contains(&host.entry_version));
    let old: Vec<&str> = old.map(|host| host.host.as_str()).collect();
    if old.is_empty() {
        return Ok(());
    }
    let text = format!(
        "nothing was changed: the agent on {} is too old to restore stock etcd; upgrade it first",
        old.join(", ")
    );
    Err(Failure::new(REFUSED, text))
}

/// Asks the agents to create the empty cluster, and follows their progress.
pub(super) async fn form(
    agent: &mut AgentClient<Channel>,
    agent_options: &AgentOptions,
    loaded: Loaded,
    arguments: &RestoreRequest,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<Outcome, Failure> {
    let request = ApplyRequest {
        source: loaded.spec.source.to_string_lossy().into_owned(),
        text: loaded.text,
        timeout_ms: base::millis(arguments.timeout),
        now: true,
        ..ApplyRequest::default()
    };
    let refused = |status: Status| match status.code() {
        Code::Unimplemented => Failure::new(
            REFUSED,
            "nothing was changed: the agent is too old to restore into a new cluster; upgrade it first",
        ),
        _ => status.into(),
    };
    let lines = agent.prepare_restore(request).await.map_err(refused)?.into_inner();
    let formed = reporter.follow_with_message("interrupted", lines, arguments.output).await;
    // This also fails if the agents have finished an earlier restore in the meantime.
    if !matches!(formed, Ok(Outcome::Verdict(Verdict::Converged)))
        && is_new(&loaded.spec, agent_options, environment).await.unwrap_or(false)
    {
        reporter.error("the backup has not been restored yet; run the same command to resume");
    }
    formed
}

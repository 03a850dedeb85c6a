//! `adopt`: takes over a running cluster. Generates a spec from its processes, shows what will
//! happen to them, and asks the agents to supervise them.

mod draft;
mod gather;

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use clap::Args;
use host::{FoundMember, MemberReport, problem::ProblemCode};
use ops::{
    connect,
    outcome::{Failure, NO_AGENT, Outcome, REFUSED},
    provision::ssh::adoption::Adoption,
    reporter::{Output, Reporter},
};
use tonic::transport::Channel;
use wire::agentpb::{
    AdoptRequest, ApplyRequest, FoundRequest, PlanRequest, RestartRequest, SpecResponse,
    StartRequest, UsersRequest, agent_client::AgentClient,
};

use self::{
    draft::Draft,
    gather::{Adoptee, gather},
};
use crate::{
    options::{AgentArgs, SpecArgument, SshArgs, cluster_name, output_format, parsed::Parsed},
    requests::require_applied,
    ui::{Session, Ui},
};

const LOCAL_ENDPOINT: &str = "http://127.0.0.1:2379";
/// How long `--undo` waits for a host to restore its original init files.
const UNDO_TIMEOUT: Duration = Duration::from_secs(20);
const UNDO_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of its own")]
pub(crate) struct Adopt {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// Client URLs of the cluster. A cluster on several hosts needs an agent on each
    #[arg(
        long,
        value_name = "URL",
        value_delimiter = ',',
        default_value = LOCAL_ENDPOINT
    )]
    endpoints: Vec<String>,
    /// Name of the cluster in the generated spec; by default derived from --initial-cluster-token
    #[arg(long, value_name = "NAME", value_parser = cluster_name, conflicts_with_all = ["undo", "stopped"])]
    name: Option<String>,
    /// Print the spec, describe the adoption on standard error, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Then restart the members under the manager, one at a time and the leader last
    #[arg(long, conflicts_with = "dry_run")]
    restart: bool,
    /// Stop managing the cluster. Members keep running, and the original init files are restored
    #[arg(long, conflicts_with_all = ["restart", "dry_run", "ssh"])]
    undo: bool,
    /// Re-adopt a cluster that has stopped members: identify them from the spec file and their data
    /// directories, then start them
    #[arg(long, conflicts_with_all = ["restart", "undo", "endpoints", "ssh"])]
    stopped: bool,
    /// CA file, on each host, for members that serve TLS without a trusted CA of their own
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
    /// etcd user with the root role, for the generated spec of a cluster with authentication
    #[arg(long, value_name = "NAME", requires = "password_file", conflicts_with_all = ["undo", "stopped"])]
    user: Option<String>,
    /// File, on each host, with that user's password
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    /// Time limit; with --restart, for each node
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    ssh: Parsed<SshArgs>,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
}

pub(crate) async fn run(arguments: &Adopt, session: &mut Session) -> Result<Outcome, Failure> {
    if arguments.stopped {
        return adopt_stopped(arguments, session).await;
    }
    draft::check_name(arguments)?;
    let adoption = Adoption {
        name: arguments.name.as_deref(),
        file: &std::path::absolute(arguments.spec.file())?,
        endpoints: &arguments.endpoints,
        trusted: arguments.trusted_ca_file.as_deref(),
        login: arguments.user.as_deref().zip(arguments.password_file.as_deref()),
        options: &arguments.ssh,
        agent_options: &arguments.agent_options,
        output: arguments.output,
        is_dry_run: arguments.dry_run,
    };
    if Box::pin(adoption.prepare(session)).await?.lacks_agents() && arguments.dry_run {
        session
            .error("then adopt the members; the spec can be generated only once these agents run");
        return Ok(Outcome::Done);
    }
    let mut members = gather(arguments, &session.environment).await?;
    members.sort_by(|one, other| one.listed.name.cmp(&other.listed.name));
    if arguments.undo {
        return undo(arguments, members, session).await;
    }
    let (mut agent, outcome) = if members.iter().all(|member| member.found.is_kept) {
        resume(arguments, members, session).await?
    } else {
        refuse_hindered(&members)?;
        let draft = Draft::of(arguments, &members, &session.environment)?;
        let announcement = draft.announcement(arguments, &members, &session.environment)?;
        if let Some(warning) = agent::v2_warning(&draft.loaded.spec, None) {
            session.warning(&warning);
        }
        if arguments.dry_run {
            session.error(&announcement);
            return preview(arguments, &members, &draft, session).await;
        }
        session.line(&announcement);

        let (mut agent, mut outcome) = take_over(arguments, &members, &draft, session).await?;
        if outcome.code() == 0 && draft::was_managed(&members) {
            outcome = confirm_spec(arguments, &draft, &mut agent, session).await?;
        }
        if outcome.code() == 0 {
            Box::pin(check_rights(&mut agent, session)).await;
            let hosts = hosts_with_units(&members);
            Box::pin(adoption.restart_agents(&draft.loaded.spec, &hosts, session)).await?;
            draft.next_step(&members).iter().for_each(|text| session.error(text));
        }
        (agent, outcome)
    };
    if !arguments.restart || outcome.code() != 0 {
        return Ok(outcome);
    }
    renew(arguments, &mut agent, session).await
}

/// Warns if the manager cannot list etcd's users, which needs the same role as changing members.
async fn check_rights(agent: &mut AgentClient<Channel>, ui: &mut Ui) {
    if let Err(status) = agent.users(UsersRequest {}).await {
        ui.warning(&format!(
            "the manager may be unable to back up the cluster or change its members: {}\nRun `etcd-manager status` for the next step",
            status.message()
        ));
    }
}

/// The hosts on which a systemd unit started a member.
fn hosts_with_units(members: &[Adoptee]) -> BTreeSet<&str> {
    let is_unit = |file: &PathBuf| file.extension().is_some_and(|it| it == "service");
    let started = members.iter().filter(|member| member.found.starters.iter().any(is_unit));
    started.map(|member| member.host.as_str()).collect()
}

/// Adopts the members that the spec file lists, identifying them by their data directories.
async fn adopt_stopped(arguments: &Adopt, session: &mut Session) -> Result<Outcome, Failure> {
    let file = std::path::absolute(arguments.spec.file())?;
    let draft = Draft { loaded: spec::load(&file)?, file, is_new: false };
    if arguments.dry_run {
        // Only an agent can check the data directories.
        connect::require_agent(&draft.loaded.spec, &arguments.agent_options).await?;
        return preview(arguments, &[], &draft, session).await;
    }
    let (mut agent, outcome) = take_over(arguments, &[], &draft, session).await?;
    if outcome.code() != 0 {
        return Ok(outcome);
    }
    confirm_spec(arguments, &draft, &mut agent, session).await
}

/// Applies the spec of a re-adopted cluster if that changes nothing. The agents replace lost
/// members automatically only after an apply has completed.
async fn confirm_spec(
    arguments: &Adopt,
    draft: &Draft,
    agent: &mut AgentClient<Channel>,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let AdoptRequest { text, source, timeout_ms, .. } = draft.request(arguments);
    let plan =
        agent.plan(PlanRequest { text: text.clone(), source: source.clone() }).await?.into_inner();
    if plan.steps > 0 || !plan.refused.is_empty() {
        ui.error("the cluster differs from the spec: review `etcd-manager plan`, then run `etcd-manager apply`");
        return Ok(Outcome::Done);
    }
    let request = ApplyRequest { text, source, timeout_ms, ..ApplyRequest::default() };
    ui.follow_apply(agent.apply(request).await?.into_inner(), arguments.output).await
}

/// Resumes the adoption of a cluster that is already managed. Uses the applied spec and ignores the
/// file.
async fn resume(
    arguments: &Adopt,
    members: Vec<Adoptee>,
    ui: &mut Ui,
) -> Result<(AgentClient<Channel>, Outcome), Failure> {
    let no_agent = || Failure::new(NO_AGENT, "no agent manages this cluster");
    let mut agent = members.iter().find_map(|member| member.agent.clone()).ok_or_else(no_agent)?;
    let message = "the cluster is already managed; `etcd-manager spec` prints its spec";
    if arguments.dry_run {
        ui.error(message);
        let applied_spec = connect::applied_spec(&mut agent, "").await?;
        ui.print(&applied_spec.unwrap_or_default().text);
        return Ok((agent, Outcome::Done));
    }
    ui.line(message);
    let timeout_ms = base::millis(arguments.timeout);
    if connect::status(&mut agent).await?.has(&ProblemCode::UnitOverwritten) {
        // Each agent replaces the units of its own host.
        let SpecResponse { text, source, .. } = require_applied(&mut agent).await?;
        let request = AdoptRequest { text, source, timeout_ms, ..AdoptRequest::default() };
        for mut own in members.into_iter().filter_map(|member| member.agent) {
            let mut lines = own.adopt(request.clone()).await?.into_inner();
            // The start that follows reports any obstacle.
            while lines.message().await?.is_some() {}
        }
        if connect::status(&mut agent).await?.has(&ProblemCode::UnitOverwritten) {
            return Err(Failure::failed(
                "a unit is still overwritten; `etcd-manager status` names it",
            ));
        }
        ui.error("replaced the overwritten units, and saved them for `adopt --undo`");
    }
    let request = StartRequest { timeout_ms, ..StartRequest::default() };
    let lines = agent.start(request).await?.into_inner();
    let outcome = ui.follow(lines, arguments.output).await?;
    Ok((agent, outcome))
}

/// The dry run: prints the spec and checks whether the cluster can be adopted with it.
async fn preview(
    arguments: &Adopt,
    members: &[Adoptee],
    draft: &Draft,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    if draft.is_new {
        ui.print(&draft.loaded.text);
    }
    let agent = connect::find_agent(&draft.loaded.spec, &arguments.agent_options).await;
    match agent.filter(|_| !needs_second_agent(members)) {
        Some(mut agent) => {
            let message = may_adopt(&mut agent, draft.request(arguments)).await?;
            ui.error(&message);
        }
        None => ui.error("no agent is running; without --dry-run, one is started"),
    }
    Ok(Outcome::Done)
}

/// Whether this machine's agent manages another cluster, so that these members need their own.
fn needs_second_agent(members: &[Adoptee]) -> bool {
    members.iter().any(|member| member.found.other_cluster.is_some())
}

/// Asks the agents to adopt the members. A new spec file is written only after their checks pass.
async fn take_over(
    arguments: &Adopt,
    members: &[Adoptee],
    draft: &Draft,
    session: &mut Session,
) -> Result<(AgentClient<Channel>, Outcome), Failure> {
    let (spec, agent_options) = (&draft.loaded.spec, &arguments.agent_options);
    let has_starters = members.iter().any(|member| !member.found.starters.is_empty());
    let pid_file = has_starters.then(|| host::agent_pid_file(&spec.agent.state_dir, &spec.name));
    let mut agent = if needs_second_agent(members) {
        session.start_agent(&spec.agent.state_dir, pid_file.as_deref()).await?
    } else {
        session.find_or_start_service(spec, agent_options, pid_file.as_deref()).await?
    };
    may_adopt(&mut agent, draft.request(arguments)).await?;
    if draft.is_new {
        draft.write(&*session.environment.disk)?;
        session.line(&format!("wrote {}", draft.file.display()));
    }
    let lines = agent.adopt(draft.request(arguments)).await?.into_inner();
    let outcome = session.follow(lines, arguments.output).await?;
    Ok((agent, outcome))
}

/// Asks the agents whether the cluster can be adopted, without changing anything.
async fn may_adopt(
    agent: &mut AgentClient<Channel>,
    request: AdoptRequest,
) -> Result<String, Failure> {
    let request = AdoptRequest { dry_run: true, ..request };
    let end = agent.adopt(request).await?.into_inner().message().await?.unwrap_or_default();
    match Outcome::Verdict(end.outcome()).code() {
        0 => Ok(end.text),
        code => Err(Failure::new(code, end.text)),
    }
}

/// Restarts the adopted processes under the manager, the leader last.
async fn renew(
    arguments: &Adopt,
    agent: &mut AgentClient<Channel>,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let mut renewed = BTreeSet::new();
    loop {
        let report = connect::status(agent).await?;
        let is_left = |member: &&MemberReport| member.adopted && !renewed.contains(&member.name);
        let left = report.members.iter().filter(is_left);
        let next = left.min_by_key(|member| member.is_leader());
        let Some(node) = next.map(|member| member.name.clone()) else { return Ok(Outcome::Done) };
        let request =
            RestartRequest { node: node.clone(), timeout_ms: base::millis(arguments.timeout) };
        let lines = agent.restart(request).await?.into_inner();
        let outcome = ui.follow(lines, arguments.output).await?;
        if outcome.code() != 0 {
            return Ok(outcome);
        }
        renewed.insert(node);
    }
}

/// Releases the cluster and waits until each host has restored its init files.
async fn undo(arguments: &Adopt, members: Vec<Adoptee>, ui: &mut Ui) -> Result<Outcome, Failure> {
    let refusals = members.iter().filter_map(|member| {
        let reason = member.found.kept_starters.as_ref().err()?;
        Some(format!("{} on {}: {reason}", member.listed.name, member.host))
    });
    let refusals: Vec<String> = refusals.collect();
    if !refusals.is_empty() {
        return Err(Failure::new(REFUSED, refusals.join("\n")));
    }
    let Some(mut agent) = members.iter().find_map(|member| member.agent.clone()) else {
        return Err(Failure::new(
            NO_AGENT,
            "cannot undo the adoption: no agent manages this cluster",
        ));
    };
    let timeout_ms = base::millis(arguments.timeout);
    let request = AdoptRequest { release: true, timeout_ms, ..AdoptRequest::default() };
    let lines = agent.adopt(request).await?.into_inner();
    let outcome = ui.follow(lines, arguments.output).await?;
    if outcome.code() != 0 {
        return Ok(outcome);
    }
    for Adoptee { host, found, agent, .. } in members {
        let starters = found.kept_starters.unwrap_or_default();
        let Some(mut agent) = agent.filter(|_| !starters.is_empty()) else {
            ui.line(&format!("{host}: no init files to restore"));
            continue;
        };
        let deadline = tokio::time::Instant::now() + UNDO_TIMEOUT;
        while !are_init_files_restored(&mut agent, found.pid).await {
            if tokio::time::Instant::now() >= deadline {
                let text = format!(
                    "{host} has not restored its original init files. Run `etcd-manager events` for the cause"
                );
                return Err(Failure::failed(text));
            }
            tokio::time::sleep(UNDO_POLL_INTERVAL).await;
        }
        for file in starters {
            let verb = if found.added_starters.contains(&file) { "deleted" } else { "restored" };
            ui.line(&format!("{host}: {verb} {}", file.display()));
        }
    }
    Ok(Outcome::Done)
}

/// Whether the host has restored all init files of the node with this PID.
async fn are_init_files_restored(agent: &mut AgentClient<Channel>, pid: i32) -> bool {
    let Ok(answer) = agent.found(FoundRequest::default()).await else { return false };
    let found: Vec<FoundMember> =
        serde_json::from_str(&answer.into_inner().json).unwrap_or_default();
    let is_kept =
        |member: &FoundMember| member.kept_starters.as_ref().is_ok_and(|kept| !kept.is_empty());
    found.iter().any(|member| member.pid == pid && !is_kept(member))
}

/// Fails if any host cannot adopt its member.
fn refuse_hindered(members: &[Adoptee]) -> Result<(), Failure> {
    let hindered = members.iter().filter_map(|member| {
        let blocker = member.found.blocker.as_ref()?;
        Some(format!("{} on {}: {blocker}", member.listed.name, member.host))
    });
    let hindered: Vec<String> = hindered.collect();
    if hindered.is_empty() { Ok(()) } else { Err(Failure::new(REFUSED, hindered.join("\n"))) }
}

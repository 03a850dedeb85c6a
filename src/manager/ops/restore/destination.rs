//! The cluster that receives a snapshot, from `restore` or from `migrate`. A new one is created empty
//! and closed to clients, and then restored like any other.

use std::time::Duration;

use control::recovery::Recovery;
use host::{
    problem::{AdvisedCommand, ProblemCode, Remedy},
    remote_hosts, serde_name,
};
use plan::view::PlanView;
use spec::{
    Loaded,
    accounts::Login,
    edit::{Edit, edit_accounts},
};
use tonic::transport::Channel;
use wire::agentpb::{
    ApplyRequest, PlanRequest, RecoverRequest, agent_client::AgentClient,
    progress::Outcome as Verdict,
};

use super::{access, admission::Earlier, handover::Handover, presence};
use crate::{
    connect::{self, offline, options::AgentOptions},
    environment::Environment,
    outcome::{Failure, HELD, Outcome, REFUSED},
    planning::{self, view::NoteKind},
    provision::enrol,
    reporter::{Interrupt, Output},
    scratch::is_workstation,
    session::Session,
};

const HALF_FORMED: &str = "nothing was changed: an earlier `apply` partly created a cluster, which may have served clients. Finish it with `etcd-manager apply` or remove it with `etcd-manager destroy`, then restore";

#[derive(Clone, Copy)]
pub(crate) struct Destination<'a> {
    pub(crate) loaded: &'a Loaded,
    pub(crate) agent_options: &'a AgentOptions,
    pub(crate) is_dry_run: bool,
    /// How long to follow each operation.
    pub(crate) timeout: Duration,
    pub(crate) output: Output,
    pub(crate) environment: &'a Environment,
}

enum Followed {
    Ended(Outcome),
    /// The restore continues, or has ended, without the agent that the command asked.
    Elsewhere(Box<Earlier>),
}

impl Destination<'_> {
    /// Enrols the hosts that have joined, as the first `apply` would. A dry run only names them, and
    /// returns false if it therefore has no agent to ask.
    pub(crate) async fn enrol(&self, session: &mut Session) -> Result<bool, Failure> {
        let Self { loaded: Loaded { spec, .. }, agent_options, environment, .. } = *self;
        if self.is_dry_run {
            let waiting = Box::pin(enrol::waiting(spec, agent_options, environment)).await?;
            if waiting.is_empty() {
                return Ok(true);
            }
            session.error(&format!(
                "dry run: cannot check hosts that wait for enrolment ({}). The command enrols them when it runs without --dry-run",
                waiting.join(", ")
            ));
            return Ok(self.running_agent().await.is_ok());
        }
        match Box::pin(enrol::complete(spec, agent_options, session)).await {
            // An existing cluster may not need that host. Its agents decide whether it can be restored.
            Err(failure) if self.is_new().await.unwrap_or(true) => Err(failure),
            _ => Ok(true),
        }
    }

    /// Whether no cluster has served clients yet, according to an agent or else this machine's records.
    async fn is_new(&self) -> Result<bool, Failure> {
        let (awaits_restore, bootstrap) = if let Ok(mut agent) = self.running_agent().await {
            let status = connect::status(&mut agent).await?;
            (status.awaits_restore, status.bootstrap)
        } else {
            let state = offline::state(&self.environment.disk, &self.loaded.spec.agent.state_dir)?;
            (state.awaits_restore, state.lineage.map(|record| serde_name(&record.phase)))
        };
        match bootstrap.as_deref().filter(|_| !awaits_restore) {
            Some("formed") => Ok(false),
            Some("started") => Err(Failure::new(REFUSED, HALF_FORMED)),
            _ => Ok(true),
        }
    }

    /// Whether the cluster is new. Refuses a new one that cannot be formed, for example because the
    /// data directories hold an unmanaged one.
    pub(crate) async fn is_new_and_formable(&self) -> Result<bool, Failure> {
        let Self { loaded, agent_options, environment, .. } = *self;
        if !self.is_new().await? {
            return Ok(false);
        }
        let lineage = match connect::find_agent(&loaded.spec, agent_options).await {
            Some(mut agent) => connect::lineage(&mut agent).await?,
            None => {
                offline::state(&environment.disk, &loaded.spec.agent.state_dir)?.lineage().cloned()
            }
        };
        // An earlier restore has started to form it; that one is resumed.
        if lineage.is_some() {
            return Ok(true);
        }
        let loaded = &without_password_users(loaded)?;
        let shown = Box::pin(planning::plan_of(loaded, agent_options, environment)).await?;
        let plan = shown.view();
        // A real run waits for unreachable hosts. A dry run must not report success in that case.
        if shown.refused
            || plan.has(NoteKind::Blocked)
            || self.is_dry_run && plan.has(NoteKind::Wait)
        {
            let plan = shown.text.trim_end();
            let text = format!("nothing was restored: cannot create a new cluster.\n{plan}");
            return Err(Failure::new(REFUSED, text));
        }
        Ok(true)
    }

    /// Refuses to form a cluster whose binaries cannot hold API v2 keys.
    pub(crate) async fn check_v2_keys(&self) -> Result<(), Failure> {
        let plan = Box::pin(planning::plan_of(self.loaded, self.agent_options, self.environment));
        let refuse = |why| Err(Failure::new(REFUSED, format!("nothing was changed: {why}")));
        plan.await?.refusal_of_v2_keys.map_or(Ok(()), refuse)
    }

    /// The agent that is named, or on a workstation any agent; otherwise that of this machine.
    async fn running_agent(&self) -> Result<AgentClient<Channel>, Failure> {
        let spec = &self.loaded.spec;
        if self.is_remote() {
            return Box::pin(connect::require_agent(spec, self.agent_options)).await;
        }
        Box::pin(connect::running_agent_here(spec, self.agent_options)).await.map_err(
            |mut failure| {
                if !remote_hosts(spec).is_empty() {
                    failure.text += ", or pass --agent";
                }
                failure
            },
        )
    }

    fn is_remote(&self) -> bool {
        self.agent_options.agent.is_some() || is_workstation(&self.loaded.spec)
    }

    /// Connects to the agent that will restore. A dry run starts none, and returns `None` if there is
    /// no agent and no cluster yet.
    pub(crate) async fn agent(
        &self,
        session: &Session,
    ) -> Result<Option<AgentClient<Channel>>, Failure> {
        let Self { loaded: Loaded { spec, .. }, agent_options, .. } = *self;
        let is_alone = remote_hosts(spec).is_empty();
        if !self.is_dry_run && !self.is_remote() && is_alone {
            return Box::pin(session.agent_here(spec, agent_options)).await.map(Some);
        }
        let none = match self.running_agent().await {
            Err(none) if is_alone && agent_options.agent.is_none() => none,
            agent => return agent.map(Some),
        };
        let lineage = session.lineage_on_record(spec, agent_options.tls.clone());
        Box::pin(lineage).await?.map_or(Ok(None), |_| Err(none))
    }

    /// Asks the agents to create the empty cluster, and follows their progress.
    pub(super) async fn form(
        &self,
        agent: &mut AgentClient<Channel>,
        session: &mut Session,
    ) -> Result<Outcome, Failure> {
        let lines = agent.prepare_restore(self.apply_request()).await?.into_inner();
        let formed = session.follow_with_message("interrupted", lines, self.output).await;
        // This also fails if the agents have finished an earlier restore in the meantime.
        if !matches!(formed, Ok(Outcome::Verdict(Verdict::Converged)))
            && self.is_new().await.unwrap_or(false)
        {
            session
                .error("the cluster has not received its data yet; run the same command to resume");
        }
        formed
    }

    /// Checks that the cluster has its spec's users, and applies those that the agents have not.
    pub(super) async fn enforce_users(
        &self,
        agent: &mut AgentClient<Channel>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let Some(spec) = access::spec_with_accounts(agent).await else { return Ok(()) };
        let unenforced = || {
            let text = "the cluster has the data, but the spec's users could not be applied to it, so removed users may be back, or clients may not be admitted yet";
            let apply = AdvisedCommand::Apply { file: None };
            Failure::failed(text).with_remedy(Remedy::run("correct any cause, and run", apply))
        };
        let (source, text) = (spec.source, spec.text);
        let request = PlanRequest { source: source.clone(), text: text.clone() };
        let Ok(plan) = Box::pin(agent.plan(request)).await else { return Err(unenforced()) };
        let (steps, view) = (plan.get_ref().steps, PlanView::parse(&plan.get_ref().json));
        let changes = view.account_changes().count();
        // The agents have applied them, and the rest of the plan concerns single nodes.
        if changes == 0 && view.concerns_only_nodes() {
            let status = connect::status(agent).await?;
            return if status.has(&ProblemCode::ClientsConfined) {
                Err(unenforced())
            } else {
                Ok(())
            };
        }
        // The operator has not asked for any other change that is pending.
        if u32::try_from(changes) != Ok(steps) {
            return Err(unenforced());
        }
        let request =
            ApplyRequest { source, text, expect: Some(spec.revision), ..self.apply_request() };
        let applied = match agent.apply(request).await {
            Ok(lines) => {
                session.follow_with_message("interrupted", lines.into_inner(), self.output).await
            }
            Err(status) => Err(status.into()),
        };
        match applied {
            Ok(Outcome::Verdict(Verdict::Converged)) => return Ok(()),
            Ok(_) => {}
            Err(failure) => session.error(&failure.text),
        }
        Err(unenforced())
    }

    fn apply_request(&self) -> ApplyRequest {
        ApplyRequest {
            source: self.loaded.spec.source.to_string_lossy().into_owned(),
            text: self.loaded.text.clone(),
            timeout_ms: base::millis(self.timeout),
            now: true,
            ..ApplyRequest::default()
        }
    }

    /// Follows a restore that an earlier command has started, unless it has ended.
    pub(super) async fn follow(
        &self,
        agent: &mut AgentClient<Channel>,
        restore: &Recovery,
        session: &mut Session,
    ) -> Result<Outcome, Failure> {
        if restore.ended_ms.is_some() {
            return Ok(Outcome::Done);
        }
        self.replay(agent, restore.id, session).await
    }

    /// Prints a restore's progress from its start, and its result.
    async fn replay(
        &self,
        agent: &mut AgentClient<Channel>,
        id: u64,
        session: &mut Session,
    ) -> Result<Outcome, Failure> {
        let interrupted = "interrupted; the restore continues. Run the same command to follow it";
        let timeout_ms = base::millis(self.timeout);
        let request = RecoverRequest { follow: id, timeout_ms, ..RecoverRequest::default() };
        let lines = agent.recover(request).await?.into_inner();
        session.follow_with_message(interrupted, lines, self.output).await
    }

    /// Asks the agents to restore the snapshot that `request` names, and follows their progress.
    /// `interrupt` must have listened since the caller's last step, because a new listener misses
    /// earlier signals. If `agent` is lost once the restore is recorded, another one replaces it.
    pub(super) async fn restore(
        &self,
        agent: &mut AgentClient<Channel>,
        request: RecoverRequest,
        mut interrupt: Interrupt,
        session: &mut Session,
    ) -> Result<Outcome, Failure> {
        let (id, timeout_ms) = (request.restore_id, base::millis(self.timeout));
        let request = RecoverRequest { restores: true, timeout_ms, ..request };
        let interrupted = "interrupted. This cancels the restore, unless it was already stopping the nodes. In that case it continues, and `etcd-manager report` shows it";
        let cluster = (&self.loaded.spec, self.agent_options);
        let followed = async {
            let handover = Handover::new(cluster, agent, request.snapshot.clone()).await;
            // The agent may search for a leader before it responds.
            let lines = agent.recover(request).await?.into_inner();
            let silence = Box::pin(handover.after_silence(agent.clone()));
            let done = tokio::select! {
                biased;
                done = session.follow_with_message(interrupted, lines, self.output) => done,
                found = silence => return Ok(Followed::Elsewhere(Box::new(found))),
                never = Box::pin(presence::report(agent, id)) => match never {},
            };
            match done {
                Ok(outcome) => Ok(Followed::Ended(outcome)),
                Err(lost) => {
                    handover.search().await.map(|it| Followed::Elsewhere(Box::new(it))).ok_or(lost)
                }
            }
        };
        let followed = tokio::select! {
            biased;
            followed = Box::pin(followed) => followed,
            () = &mut interrupt => Err(Failure::new(HELD, interrupted)),
        };
        let done = match followed? {
            Followed::Ended(outcome) => Ok(outcome),
            Followed::Elsewhere(found) => {
                let Earlier { agent: other, restore: Recovery { id, .. } } = *found;
                *agent = other;
                session.error(&format!(
                    "lost contact with the agent; following restore {id} from its start on a new connection"
                ));
                Box::pin(self.replay(agent, id, session)).await
            }
        };
        // The restore clears the alarms, but a client's write may have raised one again.
        if matches!(done, Ok(Outcome::Verdict(Verdict::Converged)))
            && let Ok(status) = connect::status(agent).await
            && status.members.iter().any(|member| host::reports_full_quota(&member.errors))
        {
            session.warning("the restored cluster has exhausted its space quota and rejects writes. Run `etcd-manager defrag --compact` (docs/handbook/full-database.md)");
        }
        done
    }
}

/// Removes the users whose passwords exist only in the restored data. They would block the plan for
/// an empty cluster.
fn without_password_users(loaded: &Loaded) -> Result<Loaded, Failure> {
    let users = loaded.spec.accounts.users.iter().filter(|(_, user)| user.login == Login::Password);
    let edits =
        Vec::from_iter(users.map(|(name, _)| ("user", Edit::Remove { name: name.clone() })));
    edit_accounts(loaded, &edits).map_err(|error| Failure::failed(error.to_string()))
}

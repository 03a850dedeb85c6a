//! Routes requests that change the cluster to the leader agent. If the leader changes, the client
//! still gets the result, from the committed state.

pub(crate) mod adopt;
pub(crate) mod audited;
mod call;
pub(crate) mod drain;
pub(crate) mod error;
mod follow;
pub(crate) mod key_writes;
mod leader;
pub(crate) mod moved_nodes;
mod nodes;
pub(crate) mod pause;
mod prepare;
pub(crate) mod protection;
pub(crate) mod requester;
mod takeover;
mod time_limit;
mod units;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use base::ErrorChain;
use control::{ControlError, Leadership};
use host::remote_hosts;
use spec::{ClusterSpec, Goal, Loaded};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};
use wire::agentpb::{AdoptRequest, InterruptRequest, Progress, progress::Outcome};

pub use self::call::Call;
use crate::{
    backups,
    cluster::AgentContext,
    group::{AgentGroup, connection::Target, peers::PeerError},
    group_membership::{
        catch_up::NO_QUORUM,
        form_group::{self, Purpose},
    },
    progress::{
        NO_SPEC, Origin, PROGRESS_QUEUE_MAX, ProgressSender, ProgressStream, ended, precondition,
    },
    requests::{error::SpecRefusal, follow::Relayed, prepare::Prepared, time_limit::TimeLimit},
};

/// How long to wait for a leader: somewhat more than one election.
const LEADER_MAX: Duration = Duration::from_secs(10);
const LEADER_PAUSE: Duration = Duration::from_millis(100);
/// Pause between two attempts to form the group.
const FORMING_PAUSE: Duration = Duration::from_secs(1);

/// A request to the reconcile loop.
#[derive(Debug)]
pub(crate) struct GoalRequest {
    pub(crate) goal: Goal,
    /// A new spec, to be committed first.
    pub(crate) spec: Option<Loaded>,
    /// The request is refused unless the committed spec has this revision.
    pub(crate) expect: Option<u64>,
    /// Whether the cluster is created only to restore a backup into it.
    pub(crate) for_restore: bool,
    /// The origin of the request, for the event history.
    pub(crate) requester: String,
    pub(crate) timeout: Duration,
    /// Whether `timeout` applies to each step instead of the whole request.
    pub(crate) per_step: bool,
    pub(crate) progress: ProgressSender,
}

/// Routes requests to the leader agent. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct RequestRouter {
    pub(crate) cluster: Arc<AgentContext>,
    pub(crate) requests: mpsc::Sender<GoalRequest>,
}

impl RequestRouter {
    /// Routes the request of a client or of a forwarding agent.
    pub(crate) async fn submit<T>(
        &self,
        request: Request<T>,
        call: fn(T) -> Call,
    ) -> Result<Response<ProgressStream>, Status> {
        let (origin, requester) = (Origin::of(&request), requester::of(&self.cluster, &request));
        let call = call(request.into_inner());
        let limit = TimeLimit::of(&call).filter(|_| origin == Origin::Operator);
        let response = Box::pin(self.route_for(call, origin, requester)).await?;
        Ok(match limit {
            Some(limit) => response.map(|lines| limit.enforce(lines)),
            None => response,
        })
    }

    /// Routes a request that this agent makes itself.
    pub(crate) async fn route(
        &self,
        call: Call,
        origin: Origin,
    ) -> Result<Response<ProgressStream>, Status> {
        let details = call.spec().map(|(source, text)| audited::spec_details(source, text));
        let lines = Box::pin(self.route_for(call, origin, requester::own(&self.cluster))).await?;
        Ok(match details {
            Some(details) => lines.map(|it| audited::own_apply(self.cluster.clone(), details, it)),
            None => lines,
        })
    }

    /// Checks a request, and handles it here or forwards it. Returns the stream of its progress.
    async fn route_for(
        &self,
        call: Call,
        origin: Origin,
        requester: String,
    ) -> Result<Response<ProgressStream>, Status> {
        if let Some(refusal) = self.cluster.clone_refusal() {
            return Ok(Response::new(ended(Outcome::Refused, refusal)));
        }
        if let Some((source, text)) = call.spec()
            && let Err(error) = self.check(source, text).await
        {
            return Ok(Response::new(rejected(&error)));
        }
        if let Call::Adopt(request) = &call
            && request.dry_run
        {
            return Ok(Response::new(self.preview_adoption(request).await));
        }
        if let Call::Adopt(request) = &call
            && !request.release
        {
            Box::pin(units::reclaim(&self.cluster, &request.text)).await?;
        }
        if self.cluster.group.is_none() {
            return Ok(Response::new(self.handle_here(call, origin, requester).await?));
        }
        let (listener, lines) = mpsc::channel(PROGRESS_QUEUE_MAX);
        if self.cluster.control.leadership() == Leadership::NoGroup {
            let (router, group) = (self.clone(), self.cluster.group.clone());
            if call.spec().is_none() {
                let text = "this agent is not in a control group yet; run `etcd-manager apply \
                     cluster.toml`";
                return Err(Status::failed_precondition(text));
            }
            tokio::spawn(async move {
                if let Some(group) = group {
                    router.form_group_and_go_on(&group, call, requester, listener).await;
                }
            });
        } else {
            let deadline = Instant::now() + call.timeout();
            let recoveries = self.cluster.control.state().recovery_number;
            let stream = self.to_leader(call.clone(), origin, &requester).await?;
            let relayed = Relayed { call, from: origin, requester, deadline, recoveries };
            host::spawn(follow::relay(self.clone(), stream, listener, relayed));
        }
        Ok(Response::new(Box::pin(ReceiverStream::new(lines).map(Ok))))
    }

    /// Validates a spec and checks that every agent supports it. An older leader would reject
    /// unknown keys as mistakes.
    async fn check(&self, source: &str, text: &str) -> Result<(), SpecRefusal> {
        let loaded = load_draft(&self.cluster, source, text)?;
        backups::check(&self.cluster, &loaded.spec, true).await.map_err(SpecRefusal::Backups)?;
        moved_nodes::check(&self.cluster, &loaded).await?;
        Ok(self.cluster.control.all_understand_soon(loaded.spec.entry_version).await?)
    }

    /// Handles a dry run of `adopt`.
    async fn preview_adoption(&self, request: &AdoptRequest) -> ProgressStream {
        let loaded = match load_draft(&self.cluster, &request.source, &request.text) {
            Ok(loaded) => loaded,
            Err(error) => return rejected(&error),
        };
        match adopt::record(&self.cluster, &loaded, request).await {
            Ok(()) => ended(
                Outcome::Converged,
                "the cluster can be adopted; nothing was changed".to_owned(),
            ),
            Err(error) => ended(Outcome::Refused, ErrorChain(&error).to_string()),
        }
    }

    /// Handles the first spec: forms the control group, then routes the request as usual.
    async fn form_group_and_go_on(
        &self,
        group: &AgentGroup,
        call: Call,
        requester: String,
        listener: mpsc::Sender<Progress>,
    ) {
        let progress = ProgressSender::to(listener.clone());
        let deadline = Instant::now() + call.timeout();
        let mut reported = String::new();
        let (source, text) = call.spec().unwrap_or_default();
        let loaded = match load_draft(&self.cluster, source, text) {
            Ok(loaded) => loaded,
            Err(error) => {
                let (outcome, text) = error.end();
                return progress.end(outcome, text).await;
            }
        };
        let purpose = if matches!(call, Call::Adopt(_)) { Purpose::Adopt } else { Purpose::Create };
        while let Err(error) =
            form_group::form_group(&self.cluster, group, &loaded.spec, purpose).await
        {
            let reason = ErrorChain(&error).to_string();
            if self.cluster.control.membership().is_some() {
                break;
            }
            if progress.has_hung_up() {
                return;
            }
            if Instant::now() + FORMING_PAUSE >= deadline {
                return progress.end(Outcome::Failed, format!("timed out: {reason}")).await;
            }
            if reason != reported {
                progress.note(format!("waiting: {reason}")).await;
                reported = reason;
            }
            tokio::time::sleep(FORMING_PAUSE).await;
        }
        let relayed = Relayed { call, from: Origin::Operator, requester, deadline, recoveries: 0 };
        let routed = self.to_leader(relayed.call.clone(), relayed.from, &relayed.requester).await;
        match routed {
            Ok(stream) => follow::relay(self.clone(), stream, listener, relayed).await,
            Err(status) => progress.end(Outcome::Failed, status.message().to_owned()).await,
        }
    }

    /// Waits for a leader and hands it the request.
    pub(crate) async fn to_leader(
        &self,
        call: Call,
        origin: Origin,
        requester: &str,
    ) -> Result<ProgressStream, Status> {
        let started = Instant::now();
        let mut deadline = started + LEADER_MAX;
        let mut reason = NO_QUORUM.to_owned();
        loop {
            match self.cluster.control.leadership() {
                Leadership::Own(_) if self.cluster.leader_term().is_some() => {
                    return self.handle_here(call, origin, requester.to_owned()).await;
                }
                Leadership::Other(member) if origin == Origin::Operator => {
                    match self.forward(member, call.clone(), requester).await {
                        Ok(stream) => return Ok(stream),
                        Err(status) if is_transient(&status) => {
                            reason = format!(
                                "{NO_QUORUM} ({})",
                                crate::group::connection::reason(&status)
                            );
                            // That agent is no longer the leader. Allow time to find the next.
                            if status.code() == tonic::Code::Aborted {
                                deadline = started + 2 * LEADER_MAX;
                            }
                        }
                        Err(status) if status.code() == tonic::Code::Unimplemented => {
                            return Ok(self.unknown_to(member));
                        }
                        Err(status) => return Err(status),
                    }
                }
                // The agent that forwarded the request looks for the next leader itself.
                Leadership::Other(_) | Leadership::Nobody if origin != Origin::Operator => {
                    return Err(Status::aborted("the agent is no longer the leader"));
                }
                Leadership::Own(_)
                | Leadership::Other(_)
                | Leadership::Nobody
                | Leadership::NoGroup => {}
            }
            if Instant::now() >= deadline {
                return Err(Status::aborted(format!(
                    "{reason}. For the next step, run `etcd-manager status`"
                )));
            }
            tokio::time::sleep(LEADER_PAUSE).await;
        }
    }

    /// The refusal when the leader is too old to implement the call.
    fn unknown_to(&self, leader: u64) -> ProgressStream {
        let state = self.cluster.control.state();
        let host = state.group.agents.get(&leader).map(|agent| agent.host.clone());
        let text = ControlError::NotYet { hosts: host.into_iter().collect() }.to_string();
        ended(Outcome::Refused, text)
    }

    async fn forward(
        &self,
        member: u64,
        call: Call,
        requester: &str,
    ) -> Result<ProgressStream, Status> {
        let state = self.cluster.control.state();
        let unknown = || Status::unavailable("the address of the leader agent is unknown");
        let target = state.group.agents.get(&member).map(Target::of_record).ok_or_else(unknown)?;
        let group = self.cluster.group.as_ref().ok_or_else(unknown)?;
        if let Err(error @ PeerError::TooOld(_)) = self.cluster.check_build(target).await {
            let text = format!("cannot use the leader agent on {}: {error}", target.host);
            return Ok(ended(Outcome::Refused, text));
        }
        let agent = match &call {
            Call::Recover(request) if request.restores => group.peers.patient_agent(target),
            _ => group.peers.agent(target),
        };
        let agent = agent.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Box::pin(call.forward(agent, requester).await?))
    }

    /// Handles a request on the leader agent. Goals go to the reconcile loop.
    async fn handle_here(
        &self,
        call: Call,
        origin: Origin,
        requester: String,
    ) -> Result<ProgressStream, Status> {
        if let Some(what) = call.event() {
            requester::record(&self.cluster, &requester, what.to_owned()).await;
        }
        let timeout = call.timeout();
        let sender =
            if origin == Origin::Agent { ProgressSender::to_relay } else { ProgressSender::to };
        let for_restore = matches!(call, Call::PrepareRestore(_));
        let per_step = matches!(&call, Call::Apply(request) if request.timeout_per_step);
        let (goal, spec, expect) = match self.prepare(call, &requester).await? {
            Prepared::Goal(goal, spec, expect) => (goal, spec.map(|spec| *spec), expect),
            Prepared::Handled(lines) => return Ok(lines),
        };
        let (listener, lines) = mpsc::channel(PROGRESS_QUEUE_MAX);
        let progress = sender(listener);
        if let Goal::Start { nodes } = &goal
            && let Some(why) = nodes::stopped_quorum(&self.cluster.control.state(), nodes)
        {
            progress.note(why).await;
        }
        let request =
            GoalRequest { goal, spec, expect, for_restore, requester, timeout, per_step, progress };
        let busy = || {
            Status::unavailable("the agent is shutting down or busy with other requests; try again")
        };
        self.requests.try_send(request).or(Err(busy()))?;
        Ok(Box::pin(ReceiverStream::new(lines).map(Ok)))
    }

    /// Notifies the leader agent that the client has interrupted a goal.
    pub(crate) async fn interrupt(&self, goal: u64) -> Result<(), PeerError> {
        let cluster = &self.cluster;
        let member = match cluster.control.leadership() {
            Leadership::Other(member) => member,
            Leadership::Own(_) => {
                cluster.interrupt(goal);
                return Ok(());
            }
            Leadership::Nobody | Leadership::NoGroup => return Err(PeerError::NoLeader),
        };
        let state = cluster.control.state();
        let target =
            state.group.agents.get(&member).map(Target::of_record).ok_or(PeerError::NoAddress)?;
        let group = cluster.group.as_ref().ok_or(PeerError::Embedded)?;
        let (_, number) = cluster.control.membership().ok_or(PeerError::NoGroup)?;
        group.peers.interrupt(target, InterruptRequest { group: number, goal }).await
    }

    /// The committed spec.
    pub(crate) fn spec(&self) -> Result<Arc<ClusterSpec>, Status> {
        self.cluster
            .spec()
            .map_err(precondition)?
            .ok_or_else(|| Status::failed_precondition(NO_SPEC))
    }

    /// Validates node names. An empty list means all current nodes. A removed node may still be named,
    /// for example to read its log.
    pub(crate) fn named(&self, names: Vec<String>) -> Result<BTreeSet<String>, Status> {
        let spec = self.spec()?;
        let state = self.cluster.control.state();
        let known: BTreeSet<String> = state
            .nodes
            .keys()
            .cloned()
            .chain(self.cluster.host.nodes().into_keys())
            .chain(spec.nodes.iter().map(|node| node.name.clone()))
            .collect();
        let current = known.iter().filter(|name| !nodes::is_removed(&state, &spec, name)).cloned();
        if names.is_empty() {
            return Ok(current.collect());
        }
        if let Some(unknown) = names.iter().find(|name| !known.contains(*name)) {
            let current: Vec<String> = current.collect();
            let text = format!("unknown node {unknown:?}; the nodes are {}", current.join(", "));
            return Err(Status::not_found(text));
        }
        Ok(names.into_iter().collect())
    }
}

/// Whether a retry, possibly with another agent, can succeed.
fn is_transient(status: &Status) -> bool {
    use tonic::Code;
    matches!(status.code(), Code::Unavailable | Code::Aborted | Code::Unknown | Code::Cancelled)
}

fn rejected(refusal: &SpecRefusal) -> ProgressStream {
    let (outcome, text) = refusal.end();
    ended(outcome, text)
}

/// Parses a submitted spec and checks that this agent accepts it.
pub(crate) fn load_draft(
    cluster: &AgentContext,
    source: &str,
    text: &str,
) -> Result<Loaded, SpecRefusal> {
    let loaded = spec::parse_draft(source.as_ref(), text).map_err(SpecRefusal::Invalid)?;
    // A choice that an earlier release left open must not block a repair, such as `member replace`.
    let applied = cluster.control.state().spec.clone();
    let applied = applied.and_then(|it| spec::parse(it.source.as_ref(), &it.text).ok());
    spec::choices::check(&loaded, applied.as_ref()).map_err(SpecRefusal::Invalid)?;
    let mut variables = loaded.spec.nodes.iter().flat_map(|node| &node.environment);
    if let Some((name, _)) = variables.find(|(_, value)| *value == spec::redaction::REDACTED) {
        return Err(SpecRefusal::Redacted(name.clone()));
    }
    accepts(cluster, &loaded.spec)?;
    Ok(loaded)
}

/// Checks a spec against this host's `agent.toml`, certificates and current cluster.
pub(crate) fn accepts(cluster: &AgentContext, spec: &ClusterSpec) -> Result<(), SpecRefusal> {
    if let Some(group) = &cluster.group {
        let hooks = [&spec.running.before, &spec.running.after, &spec.recovery.fence];
        for hook in hooks.into_iter().flatten() {
            group
                .file
                .allow
                .permits_hook(&hook.program, &group.file.host)
                .map_err(SpecRefusal::NotAllowed)?;
        }
        let (allow, applied) = (&group.file.allow, cluster.spec().ok().flatten());
        for node in spec.nodes.iter().filter(|node| node.host == group.file.host) {
            allow
                .permits_change(applied.as_deref(), spec, node)
                .map_err(SpecRefusal::NotAllowed)?;
        }
    }
    let (own, current) = (cluster.host.name(), cluster.spec().ok().flatten());
    for node in spec.nodes.iter().filter(|node| own.is_none_or(|own| node.host == own)) {
        // Check only changed certificates. A problem with those in use affects one node and must
        // not block the spec.
        let known = current.as_ref().and_then(|current| current.node(&node.name));
        if !known.is_some_and(|known| host::needs_same_certificates(known, node)) {
            host::check_certificates(spec, node, cluster.host.settings.clock.wall())
                .map_err(|error| SpecRefusal::Certificates(Box::new(error)))?;
        }
    }
    let remote = if cluster.group.is_some() { Vec::new() } else { remote_hosts(spec) };
    if !remote.is_empty() {
        return Err(SpecRefusal::RemoteHosts(remote));
    }
    if let Some(current) = current.filter(|current| current.name != spec.name) {
        return Err(SpecRefusal::OtherCluster {
            current: current.name.clone(),
            requested: spec.name.clone(),
        });
    }
    Ok(())
}

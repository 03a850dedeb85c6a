//! Turns a request that has reached the leader agent into a goal, or starts the task that handles it.

use std::{collections::BTreeSet, time::Duration};

use base::ErrorChain;
use plan::{Fact, Process};
use spec::{ApplyOptions, ClusterSpec, Goal, Loaded};
use tonic::Status;
use wire::agentpb::{
    AdoptRequest, ApplyRequest, DestroyRequest, RestartRequest, progress::Outcome,
};

use crate::{
    hosts,
    maintenance::space,
    progress::{ProgressStream, ended, in_task},
    recovery,
    requests::{
        Call, RequestRouter, adopt, drain, leader, load_draft, nodes, pause, protection, rejected,
        units,
    },
};

/// A request that has reached the leader agent.
pub(super) enum Prepared {
    /// A goal for the reconcile loop, with its new spec and the revision that it must replace.
    Goal(Goal, Option<Box<Loaded>>, Option<u64>),
    /// The progress of a request that needs no goal.
    Handled(ProgressStream),
}

impl RequestRouter {
    /// Turns a request into a goal, or handles it outside the reconcile loop.
    pub(super) async fn prepare(&self, call: Call, requester: &str) -> Result<Prepared, Status> {
        let (cluster, timeout) = (&self.cluster, call.timeout());
        let goal = |goal| Prepared::Goal(goal, None, None);
        let end = |outcome, text| Prepared::Handled(ended(outcome, text));
        if matches!(call, Call::Apply(_) | Call::Restart(_))
            && let Some(reason) = Box::pin(units::refusal(cluster)).await
        {
            return Ok(end(Outcome::Refused, reason));
        }
        Ok(match call {
            Call::Apply(request) | Call::PrepareRestore(request) => {
                match load_draft(cluster, &request.source, &request.text) {
                    Ok(mut loaded) => {
                        protection::keep_source(cluster, &mut loaded);
                        let goal = Goal::Converge(self.options(&request, &loaded.spec));
                        Prepared::Goal(goal, Some(Box::new(loaded)), request.expect)
                    }
                    Err(error) => Prepared::Handled(rejected(&error)),
                }
            }
            Call::Adopt(request) => self.prepare_adoption(&request).await,
            Call::Stop(_) if matches!(cluster.spec(), Ok(None)) => {
                end(Outcome::Converged, "nothing to stop: no spec has been applied".to_owned())
            }
            Call::Stop(request) => goal(Goal::Stop { nodes: self.named(request.nodes)? }),
            Call::Destroy(DestroyRequest { cluster, .. }) => {
                let name = &self.spec()?.name;
                if cluster != *name {
                    let text =
                        format!("cannot destroy {cluster:?}: this cluster is named {name:?}");
                    return Ok(end(Outcome::Refused, text));
                }
                goal(Goal::Destroy { cluster })
            }
            Call::Start(request) => goal(Goal::Start { nodes: self.startable(request.nodes)? }),
            Call::Restart(RestartRequest { node, .. }) => {
                let named = self.startable(vec![node.clone()])?;
                if let Some(why) = nodes::stopped_quorum(&cluster.control.state(), &named) {
                    return Ok(end(Outcome::Refused, format!("cannot restart {node}: {why}")));
                }
                let pid = self.pid(&node).await?;
                goal(Goal::Restart { node, pid })
            }
            Call::MoveLeader(request) => {
                self.named(vec![request.node.clone()])?;
                let requester = requester.to_owned();
                Prepared::Handled(leader::begin(cluster, self.spec()?, request.node, requester))
            }
            Call::Pause(request) => {
                Prepared::Handled(pause::begin(cluster, request, requester.to_owned(), timeout))
            }
            Call::Drain(request) => Prepared::Handled(drain::begin(
                cluster,
                &*self.spec()?,
                request,
                requester,
                timeout,
            )?),
            Call::Recover(request) => Prepared::Handled(recovery::begin(cluster, request, timeout)),
            Call::Defragment(request) => Prepared::Handled(space::begin(cluster, request)),
        })
    }

    /// Like `named`, but refuses drained nodes. An empty list means all other nodes.
    fn startable(&self, names: Vec<String>) -> Result<BTreeSet<String>, Status> {
        let (state, is_all) = (self.cluster.control.state(), names.is_empty());
        let (drained, others): (BTreeSet<_>, BTreeSet<_>) =
            self.named(names)?.into_iter().partition(|node| state.is_drained(node));
        match drained.first().zip(state.drain.as_ref()) {
            Some((node, drain)) if !is_all || others.is_empty() => {
                let text = format!(
                    "{node} is drained; to start it, run `etcd-manager {}`",
                    drain.undrain()
                );
                Err(Status::failed_precondition(text))
            }
            _ => Ok(others),
        }
    }

    async fn prepare_adoption(&self, request: &AdoptRequest) -> Prepared {
        // A release with a spec is an ejection, to units that were generated from that spec.
        if request.release && !request.text.is_empty() {
            let (cluster, text) = (self.cluster.clone(), request.text.clone());
            return Prepared::Handled(in_task(|progress| async move {
                match Box::pin(units::eject(&cluster, &text))
                    .await
                    .map_err(|it| ErrorChain(&it).to_string())
                {
                    Ok(()) => progress.end(Outcome::Converged, "ejected".to_owned()).await,
                    Err(reason) => progress.end(Outcome::Refused, reason).await,
                }
            }));
        }
        if request.release {
            return Prepared::Handled(match adopt::release(&self.cluster).await {
                Ok(()) => ended(
                    Outcome::Converged,
                    "released; the cluster's processes keep running".to_owned(),
                ),
                Err(error) => ended(Outcome::Refused, ErrorChain(&error).to_string()),
            });
        }
        let loaded = match load_draft(&self.cluster, &request.source, &request.text) {
            Ok(loaded) => loaded,
            Err(error) => return Prepared::Handled(rejected(&error)),
        };
        if let Err(error) = adopt::record(&self.cluster, &loaded, request).await {
            return Prepared::Handled(ended(Outcome::Refused, ErrorChain(&error).to_string()));
        }
        let nodes = loaded.spec.nodes.iter().map(|node| node.name.clone()).collect();
        Prepared::Goal(Goal::Start { nodes }, Some(Box::new(loaded)), None)
    }

    fn options(&self, request: &ApplyRequest, spec: &ClusterSpec) -> ApplyOptions {
        let requested = Duration::from_millis(request.deadline_ms);
        let deadline =
            Some(requested).filter(|requested| !requested.is_zero()).or(spec.running.deadline);
        let now = self.cluster.host.settings.clock.wall();
        ApplyOptions {
            deadline_ms: deadline.map(|deadline| base::unix_ms(now + deadline)),
            at_once: request.now,
            ..ApplyOptions::default()
        }
    }

    async fn pid(&self, node: &str) -> Result<Option<u32>, Status> {
        let observation = hosts::observe(&self.cluster, &*self.spec()?).await;
        let process = observation.node(node).map(|node| &node.process);
        Ok(match process {
            Some(Fact::Known(Process::Running(running) | Process::Starting(running))) => {
                Some(running.pid)
            }
            _ => None,
        })
    }
}

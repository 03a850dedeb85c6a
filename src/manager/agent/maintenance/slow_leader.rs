//! Moves etcd's leadership away from a member whose disk is slow. Every write waits for the leader's disk, but not for the slowest
//! follower's. Among members with adequate disks, it follows the spec's leader preference.

mod decide;

use std::sync::Arc;

use base::{ErrorChain, MemberId};
use control::Entry;
use plan::{Fact, NodeObservation, Process, Role};
use spec::{ClusterSpec, Launch};
use tokio::time::{Duration, Instant};

use self::decide::{Cause, Detector, Transfer, Voter};
use crate::{
    admission::Operation,
    background::{Periodic, Round},
    cluster::AgentContext,
    hosts,
};

const POLL: Duration = Duration::from_secs(2);

/// Only the leader agent acts.
#[derive(Debug, Default)]
pub(crate) struct SlowLeader(Detector);

impl Periodic for SlowLeader {
    const NAME: &'static str = "slow leader";
    const PERIOD: Duration = POLL;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let Some(spec) =
            cluster.spec().ok().flatten().filter(|spec| spec.nodes.len() > 1 && may_act(cluster))
        else {
            self.0.suspend();
            return Round::Done;
        };
        let voters = observe(cluster, &spec).await;
        if let Some(transfer) = self.0.observe(&voters, Instant::now())
            && may_act(cluster)
        {
            let succeeded = carry_out(cluster, &transfer).await;
            self.0.note_attempt(&transfer, succeeded, Instant::now());
        }
        Round::Done
    }
}

/// False on a follower, and during a pause, a request, a drain, a recovery or a defragmentation.
fn may_act(cluster: &AgentContext) -> bool {
    cluster.leader_term().is_some() && cluster.admit(Operation::LeaderTransfer).is_ok()
}

/// How a voter is reached.
#[derive(Debug)]
struct Contact {
    member: MemberId,
    launch: Launch,
}

async fn observe(cluster: &AgentContext, spec: &ClusterSpec) -> Vec<Voter<Contact>> {
    let answers = hosts::routine_poll(cluster, spec).await;
    let observation = hosts::merge_answers(&answers, &cluster.host.settings.manager, spec);
    let state = cluster.control.state();
    let voter = |node: &NodeObservation| {
        let status = node.status.known().filter(|status| status.role != Role::Learner)?;
        let Fact::Known(Process::Running(process)) = &node.process else { return None };
        let mut reports = answers.iter().flat_map(hosts::HostAnswer::reports);
        let report = reports.find(|report| report.name == node.name)?;
        Some(Voter {
            name: node.name.clone(),
            is_leader: status.role == Role::Leader,
            is_healthy: node.is_healthy()
                && !node.runs_without_data()
                && state.divergences().all(|(name, _)| *name != node.name),
            preference: spec.leader_preference(&node.name),
            // etcd 3.3 does not report its applied index.
            applied: if status.applied.get() == 0 { status.index } else { status.applied }.get(),
            fsync: report.fsync_ms.map(Duration::from_millis),
            contact: Contact { member: status.member, launch: process.launch.clone() },
        })
    };
    observation.nodes.iter().filter_map(voter).collect()
}

/// Asks the leader to step down, records an event, and returns whether the target leads.
async fn carry_out(cluster: &AgentContext, transfer: &Transfer<'_, Contact>) -> bool {
    let Transfer { from, to, cause } = *transfer;
    let moved =
        host::transfer_leadership(&cluster.host, &from.contact.launch, to.contact.member).await;
    let millis = |voter: &Voter<Contact>| voter.fsync.map_or(0, base::millis);
    let (slow, fast) = (millis(from), millis(to));
    let (from, to) = (&from.name, &to.name);
    let (cause, change) = match cause {
        Cause::SlowDisk => {
            ("slow disk", format!("from {from} ({slow} ms per sync) to {to} ({fast} ms)"))
        }
        Cause::Preference => ("leader preference", format!("from {from} to {to}")),
    };
    let text = match &moved {
        Ok(()) => format!("{cause}: moved leadership {change}"),
        Err(error) => {
            format!("{cause}: failed to move leadership {change}: {}", ErrorChain(&**error))
        }
    };
    tracing::warn!("{text}");
    if let Err(error) = cluster.commit_as_leader(Entry::event(text)).await {
        tracing::warn!("failed to record the event: {}", ErrorChain(&error));
    }
    moved.is_ok()
}

//! Asks the agents whether a restore may start, and whether an earlier one is still running.

use control::recovery::{Phase, Recovery};
use disk::Disk;
use tonic::{Code, transport::Channel};
use wire::agentpb::{EvidenceRequest, EvidenceResponse, ReportRequest, agent_client::AgentClient};

use super::{RestoreRequest, source::RestoreSource, upload::Link};
use crate::outcome::{Failure, NO_QUORUM, REFUSED};

const IN_PROGRESS: &str = "nothing was changed: a restore is already in progress. Run `etcd-manager recover` to follow it";

/// Checks that a new cluster can be formed for the restore.
pub(super) async fn may_form(agent: &mut AgentClient<Channel>) -> Result<(), Failure> {
    if is_needed(agent).await { Err(Failure::new(REFUSED, IN_PROGRESS)) } else { Ok(()) }
}

/// Asks the agent whether a restore can start.
pub(crate) async fn may_begin(
    agent: &mut AgentClient<Channel>,
    bytes: u64,
    has_v2_keys: bool,
    arguments: Option<&RestoreRequest>,
) -> Result<EvidenceResponse, Failure> {
    let request = EvidenceRequest {
        restores: true,
        snapshot_bytes: bytes,
        has_v2_keys,
        trust_records: arguments.is_some_and(|it| it.trust_records),
        skip_space_check: arguments.is_some_and(|it| it.skip_space_check),
        ..EvidenceRequest::default()
    };
    let found = agent.evidence(request).await?.into_inner();
    let refused = |text: String| Err(Failure::new(REFUSED, format!("nothing was changed: {text}")));
    if found.in_progress != 0 {
        let id = found.in_progress;
        return refused(format!(
            "recovery {id} is in progress. Run `etcd-manager recover` to follow it"
        ));
    }
    if !found.has_majority {
        let text = "nothing was changed: the agents have no quorum. Run `etcd-manager recover --dry-run` for details";
        return Err(Failure::new(NO_QUORUM, text));
    }
    if found.refused.is_empty() { Ok(found) } else { refused(found.refused) }
}

/// A restore that another command has started.
pub(crate) struct Earlier {
    pub(crate) agent: AgentClient<Channel>,
    pub(crate) restore: Recovery,
}

pub(super) async fn running_restore(link: Option<&mut Link>) -> Result<Option<Earlier>, Failure> {
    let Some(Link { agent, .. }) = link else { return Ok(None) };
    let last =
        last_recovery(agent).await?.filter(|it| it.request.restores() && it.ended_ms.is_none());
    Ok(last.map(|restore| Earlier { agent: agent.clone(), restore }))
}

/// Whether a recovery may still read the file. Assumes so if the agent does not answer.
pub(super) async fn is_needed(agent: &mut AgentClient<Channel>) -> bool {
    let reads = |last: Recovery| matches!(last.phase, Phase::Gathering | Phase::Chosen);
    last_recovery(agent).await.map_or(true, |last| last.is_some_and(reads))
}

/// The recovery in progress, or else the last one.
pub async fn last_recovery(agent: &mut AgentClient<Channel>) -> Result<Option<Recovery>, Failure> {
    recovery(agent, 0).await
}

/// A warning if `source` is the archive of a member whose log was behind another's.
pub(super) async fn shorter_archive(
    agent: &mut AgentClient<Channel>,
    source: &RestoreSource<'_>,
    disk: &dyn Disk,
) -> Result<Option<String>, Failure> {
    let Some(member) = source.member(disk) else { return Ok(None) };
    let mut next = last_recovery(agent).await?;
    while let Some(found) = next {
        if found.phase.has_opened() && found.request.voters.contains_key(&member) {
            return Ok(agent::shorter_archive(&found, member));
        }
        next = if found.id > 1 { recovery(agent, found.id - 1).await? } else { None };
    }
    Ok(None)
}

/// The recovery with this number, if the agents still have its report. 0 selects the latest.
async fn recovery(agent: &mut AgentClient<Channel>, id: u64) -> Result<Option<Recovery>, Failure> {
    match agent.report(ReportRequest { id }).await {
        Ok(report) => serde_json::from_str(&report.into_inner().json).map_err(|error| {
            Failure::failed(format!("cannot parse the agent's recovery report: {error}"))
        }),
        // There is no such recovery.
        Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => {
            Ok(None)
        }
        Err(status) => Err(status.into()),
    }
}

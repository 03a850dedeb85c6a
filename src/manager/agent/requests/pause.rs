//! Implements `pause` and `resume`. Both are control log entries, so they apply to all hosts and
//! survive restarts.

use std::{sync::Arc, time::Duration};

use control::{ControlError, ControlState, Entry};
use tokio::time::Instant;
use wire::agentpb::{PauseRequest, progress::Outcome};

use crate::{
    cluster::AgentContext,
    progress::{ProgressSender, ProgressStream, commit_failure, in_task},
    requests::requester,
};

/// How long a newly elected agent may take to start acting as leader.
const LEADER_MAX: Duration = Duration::from_secs(5);
const LEADER_PAUSE: Duration = Duration::from_millis(20);

/// Pauses or resumes, and streams the progress. Runs on the leader agent.
pub(crate) fn begin(
    cluster: &Arc<AgentContext>,
    request: PauseRequest,
    requester: String,
    timeout: Duration,
) -> ProgressStream {
    let cluster = cluster.clone();
    in_task(|progress| async move {
        match carry_out(&cluster, request, &requester, timeout, &progress).await {
            Ok((outcome, text)) => progress.end(outcome, text).await,
            Err(redirect) => {
                let text = base::ErrorChain(&redirect).to_string();
                progress.redirect(text).await;
            }
        }
    })
}

/// Fails only if this agent is no longer the leader.
async fn carry_out(
    cluster: &AgentContext,
    request: PauseRequest,
    requester: &str,
    timeout: Duration,
    progress: &ProgressSender,
) -> Result<(Outcome, String), ControlError> {
    let state = cluster.control.state();
    let entry = match (&state.paused, request.resume) {
        (None, true) => return Ok((Outcome::Converged, "the cluster was not paused".to_owned())),
        (Some(_), true) => Entry::Resumed,
        (_, false) => Entry::Paused { reason: request.reason },
    };
    let paused = match commit_soon_for(cluster, Some(requester), entry).await {
        Ok(state) => state.paused.clone(),
        Err(error) if error.is_not_leader() => return Err(error),
        Err(error) => return Ok(commit_failure(&error)),
    };
    cluster.host.touch();
    let Some(pause) = paused else {
        let text = match &state.deferred {
            Some(_) => "resumed; applying the pending changes",
            None => "resumed",
        };
        return Ok((Outcome::Converged, text.to_owned()));
    };
    let is_quiet = |state: &Arc<ControlState>| state.goal.is_none() || state.intent.is_none();
    if let Some(step) = cluster.control.state().intent.as_ref()
        && !is_quiet(&cluster.control.state())
    {
        progress.note(format!("waiting for the current step: {step}")).await;
    }
    let mut states = cluster.control.watch();
    let quiet = tokio::time::timeout(timeout, states.wait_for(is_quiet)).await.is_ok();
    Ok(if quiet {
        let text =
            "no changes are made until `etcd-manager resume`; crashed nodes are still restarted";
        (Outcome::Converged, format!("{pause}: {text}"))
    } else {
        (
            Outcome::Failed,
            format!("{pause}, but the current step is still running after {timeout:?}"),
        )
    })
}

/// Commits as leader, waiting briefly: an agent that was started for this request may not lead yet.
pub(crate) async fn commit_soon(
    cluster: &AgentContext,
    entry: Entry,
) -> Result<Arc<ControlState>, ControlError> {
    commit_soon_for(cluster, None, entry).await
}

async fn commit_soon_for(
    cluster: &AgentContext,
    requester: Option<&str>,
    entry: Entry,
) -> Result<Arc<ControlState>, ControlError> {
    let deadline = Instant::now() + LEADER_MAX;
    loop {
        let committed = match requester {
            Some(requester) => requester::commit(cluster, requester, entry.clone()).await,
            None => cluster.commit_as_leader(entry.clone()).await,
        };
        match committed {
            Err(ControlError::NotLeading) if Instant::now() < deadline => {
                tokio::time::sleep(LEADER_PAUSE).await;
            }
            done => return done,
        }
    }
}

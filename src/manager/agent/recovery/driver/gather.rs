//! First phase of recovery. The leader fences each reachable voter, collects its log position and
//! passes the evidence to `lineage::decide`.

use std::collections::BTreeMap;

use base::{ErrorChain, MemberId};
use control::{
    ControlError, Task,
    recovery::{Addresses, Recovery, RecoveryEntry},
};
use futures::future::join_all;
use lineage::{Choice, EntryId, FenceRequest, Identity, Loss, RecoveryVerdict, VoterReport};
use spec::ClusterSpec;
use tokio::time::Duration;

use crate::recovery::{
    driver::{Next, RecoveryDriver},
    view::View,
};

/// How long to wait for an unreachable host, even if a decision is possible without it.
const SILENCE: Duration = Duration::from_secs(3);
/// Time limit for the phase. After an abort, the nodes may run again.
const GATHERING_MAX: Duration = Duration::from_secs(60);

impl RecoveryDriver {
    pub(crate) async fn gather(
        &self,
        recovery: &Recovery,
        spec: &ClusterSpec,
    ) -> Result<Next, ControlError> {
        let answering = self.answering(spec).await;
        if let Some(reason) = self.lost_snapshot(recovery, &answering) {
            return self.abort(recovery, reason).await;
        }
        self.fence(recovery, spec, &answering).await?;
        let Some(recovery) = self.renewed(recovery) else { return Ok(Next::Again) };
        let unreachable = recovery.request.voters.keys().any(|member| !recovery.has_heard(*member));
        if unreachable && self.lasted() < SILENCE {
            return Ok(Next::Wait);
        }
        let evidence = recovery.evidence();
        let lineage = || Identity {
            cluster: evidence.cluster,
            epoch: recovery.attempt.epoch,
            token: host::recovery_token(&spec.token, &recovery),
            cluster_id: None,
        };
        if let Some((_, seed)) = recovery.request.begins_with_snapshot(&evidence) {
            let choice = Choice { lineage: lineage(), seed, image_end: EntryId::default() };
            return self.choose(&recovery, spec, choice, Loss::Unknown, false).await;
        }
        match recovery.request.decide(&evidence) {
            // A restore must wait until enough voters are fenced.
            RecoveryVerdict::Restart | RecoveryVerdict::Choose { .. }
                if recovery.request.restores() && self.lasted() < GATHERING_MAX =>
            {
                Ok(Next::Wait)
            }
            RecoveryVerdict::Restart | RecoveryVerdict::Choose { .. }
                if recovery.request.restores() =>
            {
                let reason = "too few hosts confirmed that their nodes will stay stopped";
                self.abort(&recovery, reason.to_owned()).await // R1
            }
            RecoveryVerdict::Restart if recovery.request.addresses == Addresses::Changed => {
                if unreachable && self.lasted() < GATHERING_MAX {
                    return Ok(Next::Wait);
                }
                let reason = crate::recovery::view::lacks_reports(&recovery.request, &evidence);
                self.abort(&recovery, reason).await // R1
            }
            RecoveryVerdict::Restart => {
                let reason = "enough voters may have intact data to form a quorum, so restart the nodes \
                     instead";
                self.abort(&recovery, reason.to_owned()).await // R1
            }
            RecoveryVerdict::Choose { seed, log, loss } => {
                let choice = Choice { lineage: lineage(), seed, image_end: log.last };
                self.choose(&recovery, spec, choice, loss, false).await
            }
            RecoveryVerdict::Adopt { choice, loss } => {
                self.choose(&recovery, spec, choice, loss, true).await
            }
            // A report is final, so only a voter that has not reported can change the verdict.
            RecoveryVerdict::Wait { .. } if unreachable && self.lasted() < GATHERING_MAX => {
                Ok(Next::Wait)
            }
            RecoveryVerdict::Wait { missing } => {
                let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
                let mut reason = missing.join("; ");
                if let Some(step) = View::of(&recovery).unblocked_by.first() {
                    reason = format!("{reason}. To proceed, {step}");
                }
                self.abort(&recovery, reason).await
            }
        }
    }

    /// Fences the reachable voters that have not reported yet, and records why the others are
    /// missing.
    async fn fence(
        &self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        answering: &BTreeMap<String, Result<(), String>>,
    ) -> Result<(), ControlError> {
        let attempt = recovery.attempt;
        let is_open = |member: MemberId| !recovery.has_heard(member);
        let requests = Self::reachable(recovery, answering, is_open);
        let request = FenceRequest {
            cluster: recovery.request.cluster,
            replaces: recovery.request.replaces,
            attempt,
        };
        let tasks = requests.into_iter().map(|(member, node)| async move {
            (member, self.run_task(spec, node, Task::Fence { request }).await)
        });
        let mut unreachable: Vec<(MemberId, String)> = Vec::new();
        for (member, done) in join_all(tasks).await {
            unreachable.extend(done.err().map(|error| (member, ErrorChain(&error).to_string())));
        }
        for (member, requests) in &recovery.request.voters {
            let away = match answering.get(&requests.host) {
                Some(Ok(())) => continue,
                Some(Err(reason)) => reason.clone(),
                None => "the host is unknown".to_owned(),
            };
            unreachable
                .push((*member, format!("the agent on {} is unreachable: {away}", requests.host)));
        }
        for (member, reason) in unreachable.into_iter().filter(|(member, _)| is_open(*member)) {
            let is_reported = matches!(recovery.reports.get(&member), Some(VoterReport::Unreachable { reason: reported }) if *reported == reason);
            if !is_reported {
                self.commit_recovery(RecoveryEntry::Unreachable { attempt, member, reason })
                    .await?;
            }
        }
        Ok(())
    }

    /// Commits the choice of the seed, or aborts if the possible loss exceeds the limit.
    async fn choose(
        &self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        choice: Choice,
        loss: Loss,
        is_adopted: bool,
    ) -> Result<Next, ControlError> {
        let has_backups = spec.backup.is_some() && !choice.is_of_snapshot();
        // Backups and deltas may reduce a bound. The limit is then checked when the content of the image is known.
        let may_shrink = has_backups && !is_adopted && loss != Loss::Unknown;
        if let Some(reason) = recovery.request.excess(loss).filter(|_| !may_shrink) {
            return self.abort(recovery, reason).await; // R18
        }
        let attempt = recovery.attempt;
        self.commit_recovery(RecoveryEntry::Chosen { attempt, choice, loss, is_adopted }).await?;
        Ok(Next::Again)
    }
}

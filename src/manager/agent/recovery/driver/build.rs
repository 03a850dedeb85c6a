//! Second phase of recovery. The hosts accept the chosen seed, the seed's host creates the image
//! (the recovered database), and each host builds a data directory from it. The leader then commits
//! the new cluster generation.

use std::collections::{BTreeMap, BTreeSet};

use base::{ErrorChain, MemberId};
use control::{
    ControlError, Task,
    recovery::{Built, Image, Recovery, RecoveryEntry},
};
use futures::future::join_all;
use host::ImageFacts;
use lineage::{Candidates, Choice, VoterReport, may_open, may_open_empty};
use spec::{ClusterSpec, INCARNATION_FIRST, InitialState, Lineage};
use tokio::time::Duration;

use crate::recovery::{
    driver::{Next, RecoveryDriver},
    view::{SOURCE_GONE, lacks_source},
};

/// Time limit for the whole phase.
const BUILDING_MAX: Duration = Duration::from_secs(6 * 60 * 60);
/// How long to wait for the fenced hosts to accept the choice.
const ACCEPTING_MAX: Duration = Duration::from_secs(60);
/// How long the seed's host may be unreachable. All nodes are stopped meanwhile.
const SEED_MAX: Duration = Duration::from_secs(10 * 60);
/// The number of attempts to create the image, or one host's data directory.
const TRIES_MAX: u32 = 3;

impl RecoveryDriver {
    pub(crate) async fn build(
        &mut self,
        recovery: &Recovery,
        spec: &ClusterSpec,
    ) -> Result<Next, ControlError> {
        let mut answering = self.answering(spec).await;
        let attested = |member: MemberId| {
            matches!(recovery.reports.get(&member), Some(VoterReport::Attested(_)))
        };
        let is_open = |member| attested(member) && !recovery.accepted.contains(&member);
        let open = Self::reachable(recovery, &answering, is_open);
        if !self.accept_all(recovery, spec, &open).await? {
            // A host may have failed while it was awaited.
            answering = self.answering(spec).await;
        }
        let here = Self::reachable(recovery, &answering, attested);
        let Some(recovery) = self.renewed(recovery) else { return Ok(Next::Again) };
        let evidence = recovery.evidence();
        if !may_open(&Candidates::of(&evidence), &evidence, &recovery.accepted) {
            if self.lasted() < ACCEPTING_MAX {
                return Ok(Next::Wait);
            }
            let reason = "too few hosts accepted the recovery source".to_owned();
            return self.abort(&recovery, reason).await;
        }
        if self.lasted() > BUILDING_MAX {
            return self.abort(&recovery, "rebuilding the cluster timed out".to_owned()).await;
        }
        if let Some(choice) = lost_choice(&recovery) {
            return self.open_empty(&recovery, spec, choice).await;
        }
        let seed = recovery.choice().map(|choice| choice.seed);
        let seed = here.iter().find(|(member, _)| Some(*member) == seed).map(|(_, node)| *node);
        // The seed's host makes and verifies the image, and may only be rebooting.
        let needs_seed = recovery.image.as_ref().is_none_or(|image| image.is_unverified);
        if needs_seed && seed.is_none() {
            if let Some(reason) = self.lost_snapshot(&recovery, &answering) {
                return self.abort(&recovery, reason).await;
            }
            if self.lasted() < SEED_MAX || recovery.request.restores() {
                return Ok(Next::Wait);
            }
        }
        let Some(image) = &recovery.image else {
            return self.make_image(&recovery, spec).await;
        };
        let members: BTreeMap<String, Vec<String>> = here
            .iter()
            .filter(|(member, node)| {
                recovery.accepted.contains(member) && self.failures(&stage(node)) < TRIES_MAX
            })
            .filter_map(|(member, node)| {
                let location = recovery.request.voters.get(member)?;
                Some(((*node).to_owned(), location.peer_urls.clone()))
            })
            .collect();
        if image.is_unverified && seed.is_none_or(|seed| !members.contains_key(seed)) {
            let reason =
                "the host with the recovery source could not verify the recovered database";
            return self.abort(&recovery, reason.to_owned()).await;
        }
        if members.is_empty() {
            return self
                .abort(&recovery, "no host could build a new data directory".to_owned())
                .await;
        }
        let staged = Built::Staged(members.keys().cloned().collect());
        if members.keys().all(|node| recovery.built.get(node) == Some(&staged)) {
            return self.open(&recovery, spec, members).await;
        }
        self.stage_all(&recovery, spec, image, &members).await
    }

    /// An adopted choice is never aborted. Without its source, it is opened without data and fails, so that
    /// a restore can follow (R19).
    async fn open_empty(
        &self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        choice: &Choice,
    ) -> Result<Next, ControlError> {
        let Recovery { request, accepted, attempt, .. } = recovery;
        if !(request.manual && may_open_empty(&recovery.evidence(), choice, accepted)) {
            let reason = "the source of an earlier attempt is gone. To end that attempt, run `etcd-manager recover` when every voter's host runs its agent or is named in `--lost`";
            return self.abort(recovery, reason.to_owned()).await;
        }
        let voters = request.voters.iter().filter(|(member, _)| accepted.contains(member));
        let members = voters.map(|(_, voter)| (voter.node.clone(), voter.peer_urls.clone()));
        self.open(recovery, spec, members.collect()).await?;
        let reason = SOURCE_GONE.to_owned();
        self.commit_recovery(RecoveryEntry::Failed { attempt: *attempt, reason }).await?;
        Ok(Next::Again)
    }

    /// Returns whether all have accepted.
    async fn accept_all(
        &mut self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        open: &[(MemberId, &str)],
    ) -> Result<bool, ControlError> {
        let Some(choice) = recovery.choice() else { return Ok(true) };
        let (attempt, mut have_all) = (recovery.attempt, true);
        let tasks = open.iter().map(|(_, node)| async {
            let task = Task::Accept { attempt, choice: choice.clone() };
            (*node, self.run_task(spec, node, task).await)
        });
        for (node, done) in join_all(tasks).await {
            if let Err(error) = done {
                let text =
                    format!("{node} did not accept the recovery source: {}", ErrorChain(&error));
                self.notify(recovery, text).await?;
                have_all = false;
            }
        }
        Ok(have_all)
    }

    /// Has the seed's host create the image. Aborts if the loss exceeds the limit or all attempts
    /// fail.
    async fn make_image(
        &mut self,
        recovery: &Recovery,
        spec: &ClusterSpec,
    ) -> Result<Next, ControlError> {
        let (attempt, Some(choice)) = (recovery.attempt, recovery.choice()) else {
            return Ok(Next::Again);
        };
        let Some(location) = recovery.request.voters.get(&choice.seed) else {
            let reason = "the recovery source is not a recorded voter".to_owned();
            return self.abort(recovery, reason).await;
        };
        let task = Task::Image { attempt, choice: choice.clone() };
        let made = self.run_task(spec, &location.node, task).await;
        let made = made.map_err(|error| ErrorChain(&error).to_string()).and_then(|text| {
            serde_json::from_str::<ImageFacts>(&text).map_err(|error| format!("{text}: {error}"))
        });
        let Some(renewed) = self.renewed(recovery) else { return Ok(Next::Again) };
        let refusal = match (&renewed.salvage, &renewed.chosen) {
            (Some(salvage), _) => renewed.refusal(salvage),
            (None, Some(chosen)) if made.is_ok() => renewed.request.excess(chosen.loss),
            (None, _) => None,
        };
        if let Some(reason) = refusal {
            return self.abort(recovery, reason).await; // R18
        }
        match made {
            Ok(ImageFacts { sha256, bytes, revision, is_unverified }) => {
                let host = location.host.clone();
                let image =
                    Image { host, sha256, bytes, revision, is_unverified, clears_alarms: true };
                self.commit_recovery(RecoveryEntry::Imaged { attempt, image }).await?;
                Ok(Next::Again)
            }
            Err(reason) => {
                let reason =
                    format!("{} cannot create the recovered database: {reason}", location.node);
                if self.failed("image") >= TRIES_MAX {
                    return self.abort(recovery, reason).await;
                }
                self.notify(recovery, reason).await?;
                Ok(Next::Wait)
            }
        }
    }

    /// Builds the data directories on all hosts concurrently. A host that fails too often is left
    /// out, and the others are rebuilt with the smaller membership.
    async fn stage_all(
        &mut self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        image: &Image,
        members: &BTreeMap<String, Vec<String>>,
    ) -> Result<Next, ControlError> {
        let (attempt, Some(choice)) = (recovery.attempt, recovery.choice()) else {
            return Ok(Next::Again);
        };
        let with: BTreeSet<String> = members.keys().cloned().collect();
        let staged = Built::Staged(with.clone());
        let is_open = |node: &&String| recovery.built.get(*node) != Some(&staged);
        let tasks = members.keys().filter(is_open).map(|node| async {
            let task = Task::Stage {
                attempt,
                choice: choice.clone(),
                from_host: image.host.clone(),
                sha256: image.sha256.clone(),
                bytes: image.bytes,
                members: members.clone(),
            };
            (node.clone(), self.run_task(spec, node, task).await)
        });
        let mut next = Next::Again;
        for (node, done) in join_all(tasks).await {
            match done {
                Ok(output) => {
                    // The lines after the summary are notes, which are the same on every host.
                    for note in output.lines().skip(1) {
                        self.notify(recovery, note.to_owned()).await?;
                    }
                    let with = with.clone();
                    let entry = RecoveryEntry::Staged { attempt, node, with };
                    self.commit_recovery(entry).await?;
                }
                Err(error) => {
                    self.failed(&stage(&node));
                    let text = format!(
                        "cannot build the new data directory of {node}: {}",
                        ErrorChain(&error)
                    );
                    self.notify(recovery, text).await?;
                    next = Next::Wait;
                }
            }
        }
        Ok(next)
    }

    /// Commits the new cluster generation. After this, the old one can never run again.
    async fn open(
        &self,
        recovery: &Recovery,
        spec: &ClusterSpec,
        members: BTreeMap<String, Vec<String>>,
    ) -> Result<Next, ControlError> {
        let (attempt, Some(choice)) = (recovery.attempt, recovery.choice()) else {
            return Ok(Next::Again);
        };
        let state = self.cluster.control.state();
        let lives = |node: &String| {
            let before = state.lineage().and_then(|lineage| lineage.incarnation(node));
            let desired = spec.node(node).map(|node| node.incarnation);
            before.or(desired).filter(|incarnation| *incarnation != INCARNATION_FIRST)
        };
        let incarnations = members.keys().filter_map(|node| Some((node.clone(), lives(node)?)));
        let lineage = Lineage {
            uuid: choice.lineage.cluster,
            token: choice.lineage.token.clone(),
            epoch: choice.lineage.epoch,
            initial_state: InitialState::Existing,
            incarnations: incarnations.collect(),
            initial_cluster: members.into_iter().collect(),
            joined: BTreeMap::new(),
            left: BTreeSet::new(),
            adopted: None,
        };
        self.commit_recovery(RecoveryEntry::Open { attempt, lineage }).await?;
        Ok(Next::Again)
    }
}

/// The adopted choice, if its image can no longer be made.
fn lost_choice(recovery: &Recovery) -> Option<&Choice> {
    let choice = &recovery.chosen.as_ref().filter(|chosen| chosen.is_adopted)?.choice;
    lacks_source(&recovery.request, &recovery.evidence(), choice).then_some(choice)
}

fn stage(node: &str) -> String {
    format!("stage {node}")
}

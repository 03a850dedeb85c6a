//! Checks whether the whole cluster can be restored from a backup now. The checks run before the
//! backup is unpacked and before any node is stopped.

use std::{collections::BTreeSet, time::Duration};

use plan::Observation;
use spec::{ApplyOptions, Goal};
use tokio::time::timeout;

use crate::{
    admission::Operation,
    cluster::AgentContext,
    hosts, pending,
    recovery::{
        error::RecoveryError,
        view::{Conclusion, View, VoterClass},
    },
};

/// How long to wait for a change in progress.
const SETTLED_MAX: Duration = Duration::from_secs(30);

/// The reason why the preview rules out a restore, if it does.
pub(crate) fn refusal(view: &View) -> Option<String> {
    if view.verdict == Conclusion::Choose {
        return None;
    }
    if view.verdict == Conclusion::Adopt {
        let text = "an earlier recovery is unfinished. Run `etcd-manager recover` to complete it, then \
             restore the backup";
        return Some(text.to_owned());
    }
    if let Some(confirmation) = &view.confirmation {
        return Some(format!(
            "too few hosts have a trusted member record. To proceed, {confirmation}"
        ));
    }
    let foreign = view.voters.iter().filter(|voter| voter.class == VoterClass::Amnesiac);
    let foreign: Vec<&str> = foreign.map(|voter| voter.node.as_str()).collect();
    if !foreign.is_empty() {
        return Some(format!(
            "cannot restore {}: the host has lost its member record, so it cannot show that the old cluster stays stopped. Bring back the other hosts, or restore into a new cluster (docs/backups/new-cluster.md)",
            foreign.join(", ")
        ));
    }
    let reasons: BTreeSet<&str> = view.missing.iter().map(String::as_str).collect();
    if reasons.is_empty() {
        return Some(
            "too few hosts are reachable to ensure that the old cluster stays stopped".to_owned(),
        );
    }
    Some(Vec::from_iter(reasons).join("; "))
}

/// Waits for the request in progress, and checks that the restore would not carry out a pending change
/// of members or programs. Neither applies to a cluster without a quorum.
pub(crate) async fn await_settled(
    cluster: &AgentContext,
    observation: &Observation,
) -> Result<(), RecoveryError> {
    if observation.members.known().is_none() {
        return Ok(());
    }
    let mut states = cluster.control.watch();
    // The admission reports a request that outlasts the wait.
    drop(timeout(SETTLED_MAX, states.wait_for(|state| state.goal.is_none())).await);
    cluster.admit(Operation::Restore)?;
    let state = cluster.control.state();
    let spec = cluster.spec().map_err(RecoveryError::Spec)?.ok_or(RecoveryError::NoSpec)?;
    if pending::changes_only_settings(&state, &spec) {
        return Ok(());
    }
    // A recovery may have completed the change.
    let observation = hosts::observe(cluster, &spec).await;
    let goal = Goal::Converge(ApplyOptions::default());
    let plan = plan::plan(&goal, &spec, &observation, &host::history(&state));
    plan.is_converged().then_some(()).ok_or(RecoveryError::NotConverged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::view::VoterView;

    #[test]
    fn a_refused_restore_names_the_cause_and_the_remedy() {
        let voter = |class| VoterView {
            node: "n1".to_owned(),
            host: "h1".to_owned(),
            member: "1".to_owned(),
            class,
            reason: String::new(),
            runs: true,
            reserved: None,
        };
        let view = |verdict, class, missing: &[&str]| View {
            schema: 1,
            cluster: String::new(),
            replaces: 1,
            voters: vec![voter(class)],
            configurations: Vec::new(),
            verdict,
            seed: None,
            snapshot: None,
            seed_end: None,
            loss: None,
            missing: missing.iter().map(|text| (*text).to_owned()).collect(),
            left_out: Vec::new(),
            unblocked_by: Vec::new(),
            confirmation: None,
            assumption: None,
            outlook: crate::recovery::backup_evidence::Outlook::default(),
        };
        assert_eq!(refusal(&view(Conclusion::Choose, VoterClass::Live, &[])), None);
        for (view, word) in [
            (
                view(Conclusion::Adopt, VoterClass::Live, &[]),
                "`etcd-manager recover` to complete it",
            ),
            (
                view(Conclusion::Wait, VoterClass::Amnesiac, &["n1: why"]),
                "restore into a new cluster",
            ),
            (view(Conclusion::Wait, VoterClass::Live, &["n1: full", "n1: full"]), "n1: full"),
            (view(Conclusion::Restart, VoterClass::Unknown, &[]), "too few hosts"),
        ] {
            let reported = refusal(&view).unwrap();
            assert!(reported.contains(word) && reported.matches(word).count() == 1, "{reported}");
        }
    }
}

//! Changes peer URLs, one member at a time: updates the member list, then restarts the node. Peers
//! cannot reach it in between, so no other change starts until then. A node that was stopped is
//! updated when it starts, or once a quorum answers.

use spec::NodeSpec;

use crate::{
    action::Action,
    assessment::Assessment,
    forecast::Forecast,
    membership::{has_outdated_peer_urls, is_permitted, listed, permitted},
    relocate, restart,
    table::NodeDecision,
};

const SERVES: &str = "it must restart to listen on its new peer URLs";
/// The flag that holds a node's advertised peer URLs.
const FLAG: &str = "initial-advertise-peer-urls";

impl Action {
    /// Whether this restart makes a node listen on peer URLs that the member list already has by then.
    #[must_use]
    pub fn completes_url_change(&self) -> bool {
        matches!(self, Self::RestartNode { changes, .. } if changes.iter().any(|it| it.what == FLAG))
    }
}

fn restart_reason(assessment: &Assessment<'_>) -> String {
    if assessment.spec.is_tls_transition {
        return format!("{SERVES}, and then admits plaintext clients without a certificate");
    }
    SERVES.to_owned()
}

/// Restarts the nodes whose member list entry has already been updated. Returns whether all of them
/// could be planned.
pub(crate) fn finish(assessment: &Assessment<'_>, forecast: &mut Forecast) -> bool {
    let mut is_done = true;
    for node in assessment.with(|decision| decision == NodeDecision::Restart) {
        let changes = assessment.changes(&node.name);
        let is_updated = changes.iter().any(|change| change.what == FLAG)
            && !has_outdated_peer_urls(assessment, node);
        if is_updated {
            let before = forecast.steps.len();
            let reason = restart_reason(assessment);
            restart::one(
                assessment,
                forecast,
                node,
                restart::RestartStep { changes, reason, soak_ms: None },
            );
            is_done &= forecast.steps.len() > before;
        }
    }
    is_done
}

/// Updates and restarts each node whose peer URLs differ from the spec, the leader last. Healthy
/// nodes are skipped unless earlier changes are `finished`.
pub(crate) fn begin(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    finished: bool,
) -> Option<()> {
    let leader = assessment.leader();
    for node in assessment.with(|decision| decision == NodeDecision::Keep) {
        if has_outdated_peer_urls(assessment, node) {
            permitted(assessment, forecast, &node.name)?;
            update_member(assessment, forecast, node);
        }
    }
    let mut nodes = assessment.with(|decision| decision == NodeDecision::Restart);
    nodes.sort_by_key(|node| Some(node.name.as_str()) == leader);
    for node in nodes {
        if !has_outdated_peer_urls(assessment, node) || !finished && forecast.is_healthy(&node.name)
        {
            continue;
        }
        if relocate::is_hindered(assessment, forecast, node)
            || restart::cannot_start(assessment, forecast, node)
        {
            continue;
        }
        permitted(assessment, forecast, &node.name)?;
        restart::hand_over(assessment, forecast, &node.name, &|other| other != node.name);
        update_member(assessment, forecast, node);
        let changes = assessment.changes(&node.name);
        forecast.step(
            restart::again(assessment, node, changes, None),
            restart_reason(assessment).as_str(),
        );
    }
    Some(())
}

/// Updates a stopped node's peer URLs before it starts, so that its peers can reach it.
pub(crate) fn before_start(assessment: &Assessment<'_>, forecast: &mut Forecast, node: &NodeSpec) {
    if has_outdated_peer_urls(assessment, node) && is_permitted(assessment, forecast, &node.name) {
        update_member(assessment, forecast, node);
    }
}

fn update_member(assessment: &Assessment<'_>, forecast: &mut Forecast, node: &NodeSpec) {
    let Some(member) = listed(assessment, &node.name) else { return };
    let reason =
        format!("its peer URLs in the spec have changed from {}", member.peer_urls.join(","));
    let (name, member) = (node.name.clone(), member.id.to_string());
    let peer_urls = node.advertise_peer_urls.clone();
    forecast.step(Action::UpdateMember { node: name, member, peer_urls }, reason);
}

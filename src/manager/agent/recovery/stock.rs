//! The additional conditions for recovering a cluster that has stock etcd members. Pure.

use control::{GroupRecord, recovery::STOCK_VERSION};
use lineage::{RecordState, VoterReport};
use spec::{Binary, ClusterSpec};

use crate::recovery::preview::Preview;

/// Why an automatic recovery does not start although the mode is `auto`.
pub(crate) const NEEDS_CONSENT: &str = "stock etcd cannot bound the possible data loss, and \
    `[recovery] max-loss` is not \"any\". Run `etcd-manager recover` to review it and decide";

/// Whether a voter's agent reports that it runs stock etcd.
pub(crate) fn has_stock_voter(preview: &Preview) -> bool {
    let mut reports = preview.reports.values();
    reports.any(|report| matches!(report, VoterReport::Attested(report) if report.is_stock()))
}

/// A refusal that names the agents that are too old to fence stock etcd (R3), if any voter runs it.
/// Hosts that are confirmed lost do not count.
pub(crate) fn old_agents(
    group: &GroupRecord,
    spec: &ClusterSpec,
    preview: &Preview,
) -> Option<String> {
    let request = &preview.request;
    let mut group = group.clone();
    for location in request.confirmed.iter().filter_map(|member| request.voters.get(member)) {
        group.agents.retain(|_, agent| agent.host != location.host);
    }
    // An older agent reports a stock member as one without a record.
    let looks_stock = request.voters.iter().any(|(member, location)| {
        let is_old =
            group.of_host(&location.host).is_some_and(|it| it.1.entry_version < STOCK_VERSION);
        let has_no_record = matches!(preview.reports.get(member),
            Some(VoterReport::Attested(report)) if report.record == RecordState::Absent);
        let is_ours = spec.node(&location.node).is_some_and(|node| node.binary == Binary::InTree);
        is_old && has_no_record && !is_ours
    });
    let old = group.lacking(STOCK_VERSION);
    ((looks_stock || has_stock_voter(preview)) && !old.is_empty()).then(|| {
        format!(
            "the cluster runs stock etcd, which these agents are too old to fence: {}. Upgrade etcd-manager there and restart the agents",
            old.join(", ")
        )
    })
}

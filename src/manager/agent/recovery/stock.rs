//! The additional conditions for recovering a cluster that has stock etcd members. Pure.

use lineage::VoterReport;

use crate::recovery::preview::Preview;

/// Why an automatic recovery does not start although the mode is `auto`.
pub(crate) const NEEDS_CONSENT: &str = "stock etcd cannot bound the possible data loss, and \
    `[recovery] max-loss` is not \"any\". Run `etcd-manager recover` to review it and decide";

/// Whether a voter's agent reports that it runs stock etcd.
pub(crate) fn has_stock_voter(preview: &Preview) -> bool {
    let mut reports = preview.reports.values();
    reports.any(|report| matches!(report, VoterReport::Attested(report) if report.is_stock()))
}

//! Decides how far a recovery trusts the member records of rebooted hosts, and tells the operator
//! what it assumes (R17, R19). Pure.

use std::collections::BTreeMap;

use base::MemberId;
use control::recovery::{RecoveryRequest, evidence};
use lineage::{Attempt, RecordState, RecordTrust, RecoveryVerdict, VoterReport, decide};

type Reports = BTreeMap<MemberId, VoterReport>;

/// The trust without a confirmation. It stays strict unless that makes a difference, so that the
/// report states no needless assumption.
pub(super) fn default_trust(
    request: &RecoveryRequest,
    attempt: Attempt,
    reports: &Reports,
) -> RecordTrust {
    let outcome = |trust| {
        let request = RecoveryRequest { trust, ..request.clone() };
        let evidence = evidence(&request, attempt, reports.clone());
        (request.decide(&evidence), lineage::may_restore(&evidence))
    };
    if outcome(RecordTrust::AllVoters) == outcome(RecordTrust::Strict) {
        RecordTrust::Strict
    } else {
        RecordTrust::AllVoters
    }
}

/// The advice to pass `--trust-records`, if that would allow a recovery or a restore.
pub(super) fn confirmation(
    request: &RecoveryRequest,
    attempt: Attempt,
    reports: &Reports,
) -> Option<String> {
    let is_possible = |trust| {
        let evidence =
            evidence(&RecoveryRequest { trust, ..request.clone() }, attempt, reports.clone());
        lineage::may_restore(&evidence)
            || matches!(decide(&evidence), RecoveryVerdict::Adopt { .. })
    };
    (!is_possible(request.trust) && is_possible(RecordTrust::Confirmed)).then(|| {
        let cause = match unproven(request, reports).as_str() {
            "" => "no member ran long enough to record the voters".to_owned(),
            nodes => format!("the member record is missing or predates a reboot for {nodes}"),
        };
        format!(
            "pass `--trust-records` to confirm that {CONFIRMED}. The agents cannot prove this, because {cause}"
        )
    })
}

const CONFIRMED: &str = "no reachable host was reverted to an earlier state, such as a VM snapshot, and that members were changed only through etcd-manager";

/// What the recovery relies on without proof.
pub(super) fn assumption(request: &RecoveryRequest, reports: &Reports) -> Option<String> {
    match request.trust {
        RecordTrust::Strict => None,
        RecordTrust::AllVoters => Some(format!(
            "The member record predates a reboot for {}. This recovery assumes that no majority of the voters' hosts was reverted to an earlier state, such as a VM snapshot.",
            unproven(request, reports)
        )),
        RecordTrust::Confirmed => {
            Some(format!("This recovery relies on the operator's confirmation that {CONFIRMED}."))
        }
    }
}

/// The nodes whose hosts have reported, but without a record that is known to be current.
fn unproven(request: &RecoveryRequest, reports: &Reports) -> String {
    let voters = request.voters.iter().filter(|(member, _)| {
        matches!(reports.get(member), Some(VoterReport::Attested(it)) if it.record != RecordState::Intact)
    });
    let mut nodes: Vec<&str> = voters.map(|(_, voter)| voter.node.as_str()).collect();
    nodes.sort_unstable();
    nodes.join(", ")
}

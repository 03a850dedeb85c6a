//! Lists the voters that a recovery involves, and previews this host's reports about them. Nothing
//! is stopped, promised or written.

use std::sync::Arc;

use base::{Epoch, MemberId};
use control::recovery::{RecoveryRequest, VoterLocation};
use lineage::{Attempt, Attestation, FenceRequest, LogState};
use plan::Fact;
use serde::{Deserialize, Serialize};
use spec::ClusterSpec;
use supervise::{Cause, NodeDir};
use uuid::Uuid;

use crate::{
    host::{Host, Node},
    recovery::{attest, error::RecoveryError, evidence::DirEvidence, promise},
};

/// The epoch used in previews, higher than any real one.
const PREVIEW_EPOCH: Epoch = Epoch::new(u64::MAX / 2);

/// The report that a host would give about one voter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VoterPreview {
    pub member: MemberId,
    /// The attestation, or why the host would refuse to promise.
    #[serde(rename = "word")]
    pub report: Result<Attestation, String>,
    /// The highest epoch that its host has promised or runs.
    pub epoch: Option<Epoch>,
    /// Whether the node is running.
    pub runs: bool,
    /// Size of the database on disk.
    #[serde(default)]
    pub store_bytes: u64,
    /// The last version that the node reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

/// Builds the request for a manual recovery of the current generation, listing its voters.
///
/// # Errors
/// No cluster has been formed.
pub fn recovery_request(host: &Host, spec: &ClusterSpec) -> Result<RecoveryRequest, RecoveryError> {
    let state = host.control.state();
    let lineage = state.formed_lineage().ok_or(RecoveryError::NotFormed)?;
    let voters = promise::recorded_voters(&state, lineage).map(|(node, member)| {
        let recorded = || lineage.initial_cluster_of(node).iter().find(|(name, _)| name == node);
        let peer_urls = match spec.node(node) {
            Some(node) => node.advertise_peer_urls.clone(),
            None => recorded().map_or_default(|(_, urls)| urls.clone()),
        };
        let kept_by = host.host_of(node, Some(spec));
        (member, VoterLocation { node: node.to_owned(), host: kept_by, peer_urls })
    });
    Ok(RecoveryRequest {
        cluster: lineage.uuid,
        replaces: lineage.epoch,
        why: String::new(),
        manual: true,
        loss_max: None,
        voters: voters.collect(),
        confirmed: [].into(),
        restart_failed: true,
        addresses: control::recovery::Addresses::Unchanged,
        prepared: None,
        applies_users: false,
        trust: lineage::RecordTrust::Strict,
        etcd_version: None,
        snapshot: None,
    })
}

/// The attempt used in previews.
#[must_use]
pub fn pretended_attempt(host: &Host) -> Attempt {
    Attempt { epoch: PREVIEW_EPOCH, by: attempt_author(host) }
}

/// The id of this control group, for [`Attempt::by`].
pub fn attempt_author(host: &Host) -> Uuid {
    let group = host.control.membership().map_or(0, |(_, group)| group);
    Uuid::from_u128(u128::from(group))
}

/// Previews the reports about this host's voters.
///
/// # Errors
/// There is no spec, or no cluster to recover.
pub async fn preview_voters(host: &Arc<Host>) -> Result<Vec<VoterPreview>, RecoveryError> {
    let spec = host.spec()?.ok_or(RecoveryError::NoSpec)?;
    host.keep_nodes(Some(&spec)).await;
    let request = recovery_request(host, &spec)?;
    let attempt = pretended_attempt(host);
    let fence_request =
        FenceRequest { cluster: request.cluster, replaces: request.replaces, attempt };
    let own = host.name().unwrap_or_default();
    let mut voters = Vec::new();
    for (member, location) in request.voters.iter().filter(|(_, location)| location.host == own) {
        if let Some(machine) = host.machine.get() {
            let (report, epoch) = machine.preview(*member, &fence_request);
            let runs = machine.running_member(&location.node).is_some();
            voters.push(VoterPreview {
                member: *member,
                report,
                epoch,
                runs,
                store_bytes: 0,
                version: None,
            });
            continue;
        }
        let Some(mut subject) = promise::subject(host, &location.node, *member).await else {
            continue;
        };
        // Taken before the phase is read, so that a stopped node stays stopped for its inspection.
        let guard = host.inspections.start_lock(&location.node).for_inspection().await;
        // After a reboot the node may have no supervisor yet, and then it is not running.
        let kept = host.node(&location.node);
        // The log of a running stock etcd is not read, so only the removed member shows that a
        // configuration without it exists. The recovery itself finds it in the logs.
        if let Some(voters) = &mut subject.stock_voters
            && kept.as_ref().is_some_and(|kept| kept.state.borrow().is_removed())
        {
            voters.remove(member);
        }
        let kept = kept.filter(|kept| kept.state.borrow().phase.running().is_some());
        let runs = kept.is_some();
        let running = kept.map(|kept| running(host, &kept, request.replaces));
        let elsewhere = host.others.as_ref().map_or(0, |others| others.epoch_elsewhere());
        let epoch =
            subject.epoch(&fence_request).max((elsewhere > 0).then(|| Epoch::new(elsewhere)));
        let preview = move || {
            let _guard = guard;
            subject.preview(&fence_request, running)
        };
        let report = tokio::task::spawn_blocking(preview).await;
        let report =
            report.unwrap_or_else(|error| Err(error.into())).map_err(|error| error.to_string());
        // A member cannot be rebuilt for a binary that is missing or has an unknown format.
        let stock = super::scratch_member::stock::StockEtcd::of(host, &location.node).await;
        let store = if matches!(stock, Ok(Some(_))) { "member/snap" } else { "member/kv" };
        let report = stock.map_err(|error| error.to_string()).and(report);
        let store = host.paths_of(&location.node).map(|it| it.data_dir.join(store));
        let store_bytes = store.and_then(|store| disk::dir_bytes(&store).ok()).unwrap_or(0);
        let version =
            NodeDir::of(&host.settings.state_dir, &location.node).version(&*host.settings.disk);
        voters.push(VoterPreview { member: *member, report, epoch, runs, store_bytes, version });
    }
    Ok(voters)
}

/// The evidence of a running node, as if it had just been stopped.
fn running(host: &Host, kept: &Node, epoch: Epoch) -> DirEvidence {
    let (state, probe) = (kept.state.borrow().clone(), kept.probe.borrow().clone());
    let last = state.last_end.as_ref().map(|end| end.cause);
    let is_lost = crate::probe::key_space::is_lost(&*host.settings.disk, &state, &probe);
    match &probe.status {
        Fact::Known(status) => attest::running(status.term, status.commit, status.applied, epoch),
        Fact::Unknown(_) if is_lost || last == Some(Cause::KeySpaceLost) => {
            let what = "the database is lost, and no other member has supplied a copy";
            DirEvidence {
                log: LogState::Corrupt(what.to_owned()),
                ..DirEvidence::unread(String::new())
            }
        }
        Fact::Unknown(reason) => {
            DirEvidence::unread(format!("the node is running but does not respond: {reason}"))
        }
    }
}

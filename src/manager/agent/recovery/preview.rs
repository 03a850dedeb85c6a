//! Collects the reports that the voters would give if they were fenced now, and checks the hosts'
//! disk space. Nothing is stopped or written. The preview only decides whether to start a recovery;
//! the recovery collects its own evidence.

use std::{collections::BTreeMap, sync::Arc};

use base::{
    Epoch, MemberId,
    versions::{NodeVersion, Release},
};
use control::recovery::{Addresses, RecoveryRequest, SnapshotFile};
use futures::future::join_all;
use host::{RECOVERY_RESERVE, VoterPreview};
use lineage::{Attempt, RecordTrust, VoterReport};
use plan::Observation;
use spec::ClusterSpec;

use crate::{
    cluster::AgentContext,
    group::{connection::Target, peers::PeerError},
    recovery::{error::RecoveryError, records},
};

const MIB: u64 = 1024 * 1024;

/// The provisional evidence of all voters.
#[derive(Debug, Clone)]
pub(crate) struct Preview {
    pub(crate) request: RecoveryRequest,
    pub(crate) attempt: Attempt,
    pub(crate) reports: BTreeMap<MemberId, VoterReport>,
    /// The voters whose process is running.
    pub(crate) running: Vec<MemberId>,
    /// The size of the snapshot to restore, or else of the largest database or snapshot.
    pub(crate) store_bytes: u64,
    /// Whether the operator has overridden the estimate of the disk space.
    pub(crate) skips_space_check: bool,
    /// An epoch above every reported or recorded one.
    pub(crate) next_epoch: Epoch,
}

impl Preview {
    /// Counts the voters on `host` as permanently lost.
    pub(crate) fn without(mut self, host: &str) -> Self {
        let voters = self.request.voters.iter().filter(|(_, location)| location.host == host);
        for member in voters.map(|(member, _)| *member) {
            self.reports.insert(
                member,
                VoterReport::Confirmed { by: "a dry run".to_owned(), attempt: self.attempt },
            );
            self.request.confirmed.insert(member);
        }
        self
    }

    /// Applies `--trust-records`.
    pub(crate) const fn with_trusted_records(mut self, is_confirmed: bool) -> Self {
        if is_confirmed {
            self.request.trust = RecordTrust::Confirmed;
        }
        self
    }

    /// Adds the snapshot, if the request names one or is a restore.
    ///
    /// # Errors
    /// The snapshot's host has no voter.
    pub(crate) fn with_snapshot(mut self, snapshot: Snapshot<'_>) -> Result<Self, RecoveryError> {
        let Snapshot { host, path, restores, bytes } = snapshot;
        if path.is_empty() && !restores {
            return Ok(self);
        }
        if !self.request.voters.values().any(|location| location.host == host) {
            return Err(if restores {
                RecoveryError::RestoreHostHasNoVoter(host.to_owned())
            } else {
                RecoveryError::SnapshotHostHasNoVoter {
                    host: host.to_owned(),
                    path: path.to_owned(),
                }
            });
        }
        self.store_bytes = if restores { bytes } else { self.store_bytes.max(bytes) };
        self.request.snapshot = Some(SnapshotFile {
            host: host.to_owned(),
            path: path.to_owned(),
            restores,
            recipe: String::new(),
        });
        Ok(self)
    }
}

/// A snapshot file on a voter's host, to recover from instead of a log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Snapshot<'a> {
    pub(crate) host: &'a str,
    /// The path on that host; empty if the backup is not unpacked yet.
    pub(crate) path: &'a str,
    /// Whether to use the snapshot even if intact logs exist.
    pub(crate) restores: bool,
    /// The size, or 0 if it is unknown.
    pub(crate) bytes: u64,
}

/// Polls the agents on all voters' hosts concurrently, each with a timeout.
///
/// # Errors
/// There is no cluster to recover.
pub(crate) async fn ask_all_hosts(
    cluster: &Arc<AgentContext>,
    spec: &ClusterSpec,
) -> Result<Preview, RecoveryError> {
    let request = host::recovery_request(&cluster.host, spec)
        .map_err(|error| RecoveryError::NoVoters(Box::new(error)))?;
    let mut hosts: Vec<&str> =
        request.voters.values().map(|location| location.host.as_str()).collect();
    hosts.sort_unstable();
    hosts.dedup();
    let own = cluster.host.name().unwrap_or_default();
    let reported = join_all(hosts.into_iter().map(|host| async move {
        let voters = if host == own {
            host::preview_voters(&cluster.host).await.map_err(|error| error.to_string())
        } else {
            ask_host(cluster, host, spec).await.map_err(|error| error.to_string())
        };
        (host.to_owned(), voters)
    }))
    .await;
    let reported: BTreeMap<String, Result<Vec<VoterPreview>, String>> =
        reported.into_iter().collect();
    let attempt = host::pretended_attempt(&cluster.host);
    let mut next_epoch = cluster.control.state().next_epoch();
    let mut running = Vec::new();
    let mut reports = BTreeMap::new();
    for (member, location) in &request.voters {
        let report = match reported.get(&location.host) {
            Some(Ok(voters)) => match voters.iter().find(|it| it.member == *member) {
                Some(voter) => {
                    if voter.runs {
                        running.push(*member);
                    }
                    let epoch = voter.epoch.map_or(0, |epoch| epoch.get() + 1);
                    next_epoch = next_epoch.max(Epoch::new(epoch));
                    match &voter.report {
                        Ok(report) => VoterReport::Attested(Box::new(report.clone())),
                        Err(reason) => VoterReport::Unreachable { reason: reason.clone() },
                    }
                }
                None => VoterReport::Unreachable {
                    reason: "its agent does not know this member".to_owned(),
                },
            },
            Some(Err(reason)) => VoterReport::Unreachable {
                reason: format!("the agent on {} is unreachable: {reason}", location.host),
            },
            None => continue,
        };
        reports.insert(*member, report);
    }
    let store_bytes = reported.values().flatten().flatten().map(|voter| voter.store_bytes).max();
    let store_bytes = store_bytes.unwrap_or(0);
    let etcd_version = kept_version(spec, reported.values().flatten().flatten());
    let mut request = RecoveryRequest { etcd_version, ..request };
    if cluster.group.as_ref().is_some_and(|group| group.readdressing.awaits_recovery()) {
        request.addresses = Addresses::Changed;
    }
    if !spec.recovery.boot_check {
        request.trust = records::default_trust(&request, attempt, &reports);
    }
    Ok(Preview {
        request,
        attempt,
        reports,
        running,
        store_bytes,
        skips_space_check: false,
        next_epoch,
    })
}

/// The value of [`RecoveryRequest::etcd_version`]: the spec's, or else the oldest voter's.
fn kept_version<'a>(
    spec: &ClusterSpec,
    voters: impl Iterator<Item = &'a VoterPreview>,
) -> Option<String> {
    let oldest = voters.filter_map(|voter| Release::parse(voter.version.as_ref()?)).min();
    let version = spec.etcd_version.or_else(|| oldest.map(NodeVersion::nearest))?;
    (version > NodeVersion::V3_5).then(|| version.to_string())
}

async fn ask_host(
    cluster: &AgentContext,
    host: &str,
    spec: &ClusterSpec,
) -> Result<Vec<VoterPreview>, PeerError> {
    let group = cluster.group.as_ref().ok_or(PeerError::Embedded)?;
    let address = cluster.host.address_of(host, Some(spec)).ok_or(PeerError::NoAddress)?;
    let number = cluster.control.membership().map_or(0, |(_, group)| group);
    let target = Target { host, address: &address };
    cluster.check_build(target).await?;
    group.peers.witness(target, number).await
}

/// The voters whose hosts cannot archive the old data or build the new directory, with the reasons.
/// `image_bytes` is an upper bound for the image's size.
pub(crate) fn obstacles(
    request: &RecoveryRequest,
    image_bytes: u64,
    skips_estimate: bool,
    observation: &Observation,
) -> BTreeMap<MemberId, String> {
    let found = request.voters.iter().filter_map(|(member, location)| {
        let storage = observation.node(&location.node)?.storage.as_ref()?;
        let away =
            storage.blocker.as_ref().map(|why| format!("its data cannot be archived: {why}"));
        let full = || {
            // All members of a host are built concurrently, usually on one disk.
            let alongside = request.voters.values().filter(|it| it.host == location.host).count();
            let bytes = image_bytes.saturating_mul(u64::try_from(alongside).unwrap_or(u64::MAX));
            let (free, estimate) = (storage.free_bytes?, base::limits::rebuild_bytes(bytes));
            // Only a restore knows the size of its image, which each host must store.
            let least = RECOVERY_RESERVE + if request.restores() { image_bytes } else { 0 };
            let advice = match free {
                // The command asks again when it knows the size.
                _ if request.restores() && image_bytes == 0 => return None,
                _ if free < least => "",
                _ if free < estimate && !skips_estimate => {
                    " (an estimate; to try anyway, pass --skip-space-check)"
                }
                _ => return None,
            };
            let (free, needed) = (free / MIB, estimate.div_ceil(MIB));
            Some(format!("its disk has {free} MiB free, but up to {needed} MiB are needed{advice}"))
        };
        Some((*member, away.or_else(|| storage.unfit.clone()).or_else(full)?))
    });
    found.collect()
}

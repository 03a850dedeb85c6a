//! The leader agent's part in preparing a restore: the seed's host tests the snapshot, and then every
//! host builds its data directories. Nothing is committed, and no node is stopped
//! (docs/internals/decisions/0042-a-restore-prepares-before-it-stops.md).

use std::collections::{BTreeMap, BTreeSet};

use base::limits::scan_time;
use control::recovery::{Image, Prepared, Recovery};
use futures::future::join_all;
use host::{PREPARATION_LEASE, PreparationReport, PreparationRequest};
use lineage::{Attempt, Blueprint, Choice, EntryId, Identity, VoterReport, revision_ceiling};
use spec::ClusterSpec;
use tokio::time::{Duration, Instant, sleep, timeout};
use wire::agentpb::{PrepareDataRequest, RecoverRequest};

use crate::{
    cluster::AgentContext,
    group::{connection::Target, peers::PeerError},
    progress::ProgressSender,
    recovery::{error::RecoveryError, preview::Preview},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long no host may write anything, in addition to the time to read the snapshot.
const STALL_MAX: Duration = Duration::from_secs(10 * 60);
/// How long a prepared restore waits to hear from its command.
const COMMAND_MAX: Duration = Duration::from_secs(20);

/// A restore as it would be decided if the voters were fenced now.
struct Forecast {
    recovery: Recovery,
    choice: Choice,
    members: BTreeMap<String, Vec<String>>,
    hosts: BTreeSet<String>,
}

impl Forecast {
    fn new(cluster: &AgentContext, spec: &ClusterSpec, preview: &Preview) -> Option<Self> {
        let (state, Preview { request, reports, .. }) = (cluster.control.state(), preview);
        let mut recovery = Recovery::new(preview.attempt, request.clone(), reports.clone());
        let (_, seed) = request.begins_with_snapshot(&recovery.evidence())?;
        let epoch = preview.next_epoch.max(state.next_epoch());
        recovery.attempt = Attempt { epoch, ..preview.attempt };
        let token = host::recovery_token(&spec.token, &recovery);
        let lineage = Identity { cluster: request.cluster, epoch, token, cluster_id: None };
        let voters = request.voters.iter();
        let voters =
            voters.filter(|(id, _)| matches!(reports.get(id), Some(VoterReport::Attested(_))));
        Some(Self {
            recovery,
            choice: Choice { lineage, seed, image_end: EntryId::default() },
            members: voters
                .clone()
                .map(|(_, it)| (it.node.clone(), it.peer_urls.clone()))
                .collect(),
            hosts: voters.map(|(_, it)| it.host.clone()).collect(),
        })
    }
}

pub(super) struct Preparation<'a> {
    cluster: &'a AgentContext,
    spec: &'a ClusterSpec,
    forecast: Forecast,
    request: PreparationRequest,
    stall_max: Duration,
}

impl<'a> Preparation<'a> {
    /// `None` if the preview does not lead to a restore.
    pub(super) fn new(
        cluster: &'a AgentContext,
        spec: &'a ClusterSpec,
        preview: &Preview,
        call: &RecoverRequest,
    ) -> Option<Self> {
        let forecast = Forecast::new(cluster, spec, preview)?;
        let request = PreparationRequest {
            id: if call.restore_id == 0 { cluster.now_ms() } else { call.restore_id },
            spec_revision: cluster.control.state().spec_revision(),
            choice: forecast.choice.clone(),
            voters: preview.request.voters.clone(),
            file: preview.request.snapshot.clone()?,
            is_temporary: call.snapshot_is_temporary,
            target: None,
        };
        let stall_max = STALL_MAX + scan_time(call.snapshot_bytes);
        Some(Self { cluster, spec, forecast, request, stall_max })
    }

    /// Returns when every host has its directories.
    pub(super) async fn run(
        &mut self,
        progress: &ProgressSender,
    ) -> Result<Prepared, RecoveryError> {
        progress.note("testing the snapshot while the cluster serves".to_owned()).await;
        let seed = BTreeSet::from([self.request.file.host.clone()]);
        let image = self.wait(&seed, progress, |it| it.image).await?;
        let ceiling = revision_ceiling(self.forecast.recovery.highest_revision());
        let blueprint = self.blueprint(&image, Some(ceiling));
        // Only a ceiling that has an effect is committed.
        let revision_ceiling = (blueprint != self.blueprint(&image, None)).then_some(ceiling);
        self.request.target = Some((image, blueprint));
        progress
            .note("building the new data directories while the cluster serves".to_owned())
            .await;
        self.wait(&self.forecast.hosts, progress, |it| it.result.map(drop)).await?;
        Ok(Prepared { id: self.request.id, revision_ceiling })
    }

    fn blueprint(&self, image: &Image, revision_ceiling: Option<i64>) -> Blueprint {
        let Forecast { recovery, choice, members, .. } = &self.forecast;
        let mut recovery = recovery.clone();
        recovery.request.prepared = Some(Prepared { id: self.request.id, revision_ceiling });
        host::blueprint(&self.cluster.control.state(), &recovery, choice, image, members)
    }

    /// Repeats the request until `done` accepts the report of each host, and returns one result.
    async fn wait<T>(
        &self,
        hosts: &BTreeSet<String>,
        progress: &ProgressSender,
        done: impl Fn(PreparationReport) -> Option<T>,
    ) -> Result<T, RecoveryError> {
        let mut answered = vec![Instant::now(); hosts.len()];
        let (mut written, mut advanced) = (0, Instant::now());
        loop {
            self.check(progress)?;
            let reports = ask_all(self.cluster, hosts, Some(&self.request), None).await;
            self.check(progress)?;
            let (line, bytes) = activity(hosts, &reports);
            progress.preparing(line);
            if std::mem::replace(&mut written, bytes) != bytes {
                advanced = Instant::now();
            }
            let mut results = Vec::new();
            for ((host, report), answered) in hosts.iter().zip(reports).zip(&mut answered) {
                let failed = |why: String| Err(RecoveryError::NotPrepared(on_host(host, &why)));
                let result = match report {
                    Ok(PreparationReport { result: Some(Err(why)), .. }) => return failed(why),
                    Ok(report) => {
                        *answered = Instant::now();
                        done(report)
                    }
                    Err(_) if answered.elapsed() < PREPARATION_LEASE => None,
                    Err(error) => return failed(format!("its agent is unreachable: {error}")),
                };
                if result.is_none() && advanced.elapsed() > self.stall_max {
                    return failed(format!("no progress for {} s", self.stall_max.as_secs()));
                }
                results.extend(result);
            }
            if results.len() == hosts.len() {
                return results.pop().ok_or(RecoveryError::ChangedMeanwhile);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn check(&self, progress: &ProgressSender) -> Result<(), RecoveryError> {
        let state = self.cluster.control.state();
        if progress.has_hung_up() {
            return Err(RecoveryError::Interrupted);
        }
        if state.next_epoch() > self.request.choice.lineage.epoch
            || state.spec_revision() != self.request.spec_revision
        {
            return Err(RecoveryError::ChangedMeanwhile);
        }
        self.cluster.leader_term().map(drop).ok_or(RecoveryError::LeaderChanged)
    }

    /// Keeps the hosts from discarding their directories while `work` runs.
    pub(super) async fn hold_during<T>(&self, work: impl Future<Output = T>) -> T {
        let renew = async {
            loop {
                sleep(PREPARATION_LEASE / 10).await;
                ask_all(self.cluster, &self.forecast.hosts, Some(&self.request), None).await;
            }
        };
        tokio::select! {
            biased;
            result = work => result,
            never = renew => never,
        }
    }

    /// Waits for proof that the command still runs, because an interrupt cannot cross a failed link.
    /// One report may have been delayed, but the command sends the next only after its answer.
    pub(super) async fn await_command(
        &self,
        progress: &ProgressSender,
    ) -> Result<(), RecoveryError> {
        let (mut commands, mut reports) = (self.cluster.restore_commands.subscribe(), 0);
        let heard = async {
            while reports < 2 && commands.changed().await.is_ok() {
                reports += u8::from(*commands.borrow_and_update() == self.request.id);
            }
        };
        let heard = timeout(COMMAND_MAX, heard).await;
        self.check(progress)?;
        heard.or(Err(RecoveryError::CommandLost))
    }

    /// R23: checks that the generation and its members are still those of the preparation.
    pub(super) fn check_unchanged(
        &self,
        preview: &Preview,
        progress: &ProgressSender,
    ) -> Result<(), RecoveryError> {
        self.check(progress)?;
        let is_same = Forecast::new(self.cluster, self.spec, preview).is_some_and(|now| {
            now.choice == self.forecast.choice
                && now.members == self.forecast.members
                && preview.request.voters == self.request.voters
        });
        is_same.then_some(()).ok_or(RecoveryError::ChangedMeanwhile)
    }

    /// A host that does not answer removes its files when the request expires.
    pub(super) async fn cancel(&self) {
        ask_all(self.cluster, &self.forecast.hosts, None, Some(self.request.id)).await;
    }
}

/// Describes the long steps that the hosts of a recovery are running.
pub(super) async fn recovery_activity(cluster: &AgentContext, recovery: &Recovery) -> String {
    let voters = recovery.request.voters.iter().filter(|(id, _)| recovery.accepted.contains(id));
    let hosts = voters.map(|(_, voter)| voter.host.clone()).collect();
    activity(&hosts, &ask_all(cluster, &hosts, None, None).await).0
}

/// One line about the running steps, and the bytes that they have written.
fn activity(
    hosts: &BTreeSet<String>,
    reports: &[Result<PreparationReport, PeerError>],
) -> (String, u64) {
    let steps = hosts.iter().zip(reports).filter_map(|(host, report)| {
        let Ok(report) = report else { return Some((on_host(host, "no report"), 0)) };
        let (text, bytes) = report.activity.as_ref()?;
        Some((on_host(host, text), *bytes))
    });
    let (lines, bytes): (Vec<_>, Vec<_>) = steps.unzip();
    let line = if lines.is_empty() { "waiting for the hosts".to_owned() } else { lines.join("; ") };
    (line, bytes.iter().sum())
}

fn on_host(host: &str, text: &str) -> String {
    if host.is_empty() { text.to_owned() } else { format!("{host}: {text}") }
}

async fn ask_all(
    cluster: &AgentContext,
    hosts: &BTreeSet<String>,
    request: Option<&PreparationRequest>,
    cancel: Option<u64>,
) -> Vec<Result<PreparationReport, PeerError>> {
    join_all(hosts.iter().map(|host| ask(cluster, host, request, cancel))).await
}

async fn ask(
    cluster: &AgentContext,
    host: &str,
    request: Option<&PreparationRequest>,
    cancel: Option<u64>,
) -> Result<PreparationReport, PeerError> {
    let call = PrepareDataRequest {
        group: cluster.control.membership().map_or(0, |(_, group)| group),
        min_index: request.map_or(0, |_| cluster.control.state().applied),
        request: serde_json::to_string(&request).map_err(PeerError::Encode)?,
        cancel,
    };
    if host == cluster.host.name().unwrap_or_default() {
        return answer(cluster, &call).map_err(PeerError::Decode);
    }
    let group = cluster.group.as_ref().ok_or(PeerError::Embedded)?;
    let spec = cluster.spec().ok().flatten();
    let address = cluster.host.address_of(host, spec.as_deref()).ok_or(PeerError::NoAddress)?;
    group.peers.prepare_data(Target { host, address: &address }, call).await
}

/// Handles `PrepareData` on this host.
pub(crate) fn answer(
    cluster: &AgentContext,
    call: &PrepareDataRequest,
) -> serde_json::Result<PreparationReport> {
    if let Some(id) = call.cancel {
        host::cancel_preparation(&cluster.host, id);
    }
    Ok(host::prepare(&cluster.host, serde_json::from_str(&call.request)?))
}

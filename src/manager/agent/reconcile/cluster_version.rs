//! The end of an upgrade: waits until etcd has raised the cluster version, which enables the new release's features.

use futures::future::join_all;
use plan::Observation;
use tokio::time::{Duration, Instant, sleep, timeout_at};

use crate::reconcile::{Reconciler, active::Active};

/// etcd's leader checks the members' versions every four seconds.
const RAISE_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Reconciler {
    /// Waits if this request upgraded the last member. Returns an addition to the final line if the
    /// voters do not report the new cluster version in time. The upgrade has succeeded either way.
    pub(super) async fn await_cluster_version(
        &self,
        active: &Active,
        observation: &Observation,
    ) -> Option<String> {
        let release = observation.oldest_release()?;
        if release <= active.first_release? {
            return None;
        }
        let text = format!("waiting for etcd to raise the cluster version to {release}");
        active.progress.note(text).await;
        let voters = host::voter_launches(observation, "");
        let limit = active.deadline.min(Instant::now() + RAISE_MAX);
        while Instant::now() < limit && self.requests.is_empty() && !self.is_interrupted(active) {
            let reads: Vec<_> =
                voters.iter().map(|it| host::cluster_release(&self.cluster.host, it)).collect();
            let reported = timeout_at(limit, join_all(reads)).await.unwrap_or_default();
            if reported.into_iter().flatten().min() >= Some(release) {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
        Some(format!(
            "; etcd has not reported the cluster version {release} yet. Check `etcdcluster` at /version on a client URL"
        ))
    }
}

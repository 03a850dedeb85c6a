//! Adds the NOSPACE alarm to the status of etcd 3.3, which lists no alarms there.

use std::time::Duration;

use client::{AlarmKind, Client, MemberStatus};
use tokio::time::Instant;

/// The interval while no alarm is raised. Each call adds an entry to etcd's log.
const INTERVAL: Duration = Duration::from_secs(5);

/// Whether the member lists its alarms in [`MemberStatus::errors`].
#[must_use]
pub fn status_has_alarms(status: &MemberStatus) -> bool {
    !status.version.starts_with("3.3.")
}

/// The last answer of the Alarm API.
#[derive(Debug, Default)]
pub(super) struct QuotaAlarms {
    requested: Option<Instant>,
    /// In the format of later versions.
    errors: Vec<String>,
}

impl QuotaAlarms {
    /// Keeps the last answer while the member has no leader, because the call needs a quorum.
    pub(super) async fn add_to(&mut self, status: &mut MemberStatus, client: &Client) {
        if status_has_alarms(status) {
            return;
        }
        let is_due =
            !self.errors.is_empty() || self.requested.is_none_or(|at| at.elapsed() >= INTERVAL);
        if is_due && status.leader.is_some() {
            if let Ok(alarms) = client.alarms().await {
                let full = alarms.iter().filter(|alarm| alarm.kind == AlarmKind::Nospace);
                self.errors =
                    full.map(|it| format!("memberID:{} alarm:NOSPACE", it.member.get())).collect();
            }
            self.requested = Some(Instant::now());
        }
        status.errors.clone_from(&self.errors);
    }
}

//! Cluster downgrades. A target one minor version lower is recorded through the log. From 3.6 on,
//! the leader then lowers the cluster version (see `version`). A client can cancel the downgrade,
//! and the leader does so once all members have reached the target.

use std::sync::Arc;

use base::versions::{NodeVersion, Release};
use semver::Version;
use state::{ApiError, Response};
use wire::{etcdserverpb::InternalRaftRequest, membershippb::DowngradeInfoSetRequest};

use super::{Server, propose::mismatch, version::INTERVAL};

/// The first version that can decode a downgrade entry. An older member with one in its log could
/// never start again.
const FIRST_CAPABLE: Version = Version::new(3, 5, 0);

impl Server {
    /// Checks that a downgrade to `target` is possible. Returns the cluster version.
    ///
    /// # Errors
    /// `WrongDowngradeFormat`, `InvalidDowngradeTarget`, `DowngradeInProgress`,
    /// `ClusterVersionUnavailable`; `NotCapable` if the cluster has 3.4 members; as
    /// [`Server::linearizable_read`].
    pub async fn validate_downgrade(&self, target: &str) -> Result<String, ApiError> {
        let target = parse_target(target)?;
        self.linearizable_read().await?;
        let text = self.membership.cluster_version().ok_or(ApiError::ClusterVersionUnavailable)?;
        let current =
            Version::parse(&text).map_err(|_malformed| ApiError::ClusterVersionUnavailable)?;
        let one_lower = current.minor.checked_sub(1);
        if target.major != current.major || Some(target.minor) != one_lower {
            return Err(ApiError::InvalidDowngradeTarget);
        }
        if current < FIRST_CAPABLE {
            return Err(ApiError::NotCapable);
        }
        if self.membership.downgrade_target().is_some() {
            return Err(ApiError::DowngradeInProgress);
        }
        Ok(self.shown(text))
    }

    /// Enables a downgrade. Returns the cluster version, which has not changed yet.
    ///
    /// # Errors
    /// As [`Server::validate_downgrade`] and [`Server::propose`].
    pub async fn enable_downgrade(&self, target: &str) -> Result<String, ApiError> {
        let version = self.validate_downgrade(target).await?;
        let ver = parse_target(target)?.to_string();
        self.announce_downgrade(DowngradeInfoSetRequest { enabled: true, ver }).await?;
        Ok(version)
    }

    /// Cancels the downgrade. Returns the cluster version.
    ///
    /// # Errors
    /// `NoInflightDowngrade`, only as version 3.5; as [`Server::propose`].
    pub async fn cancel_downgrade(&self) -> Result<String, ApiError> {
        self.linearizable_read().await?;
        // Read it first, because the leader raises it as soon as the downgrade is canceled.
        let version = self.membership.cluster_version();
        if self.membership.downgrade_target().is_some() {
            self.announce_downgrade(DowngradeInfoSetRequest::default()).await?;
        } else if self.version() == NodeVersion::V3_5 {
            return Err(ApiError::NoInflightDowngrade);
        }
        version.map(|text| self.shown(text)).ok_or(ApiError::ClusterVersionUnavailable)
    }

    /// From 3.6 on, responses show the cluster version without its patch number.
    fn shown(&self, version: String) -> String {
        let short = Release::parse(&version).filter(|_| self.version() > NodeVersion::V3_5);
        short.map_or(version, |release| release.to_string())
    }

    async fn announce_downgrade(&self, change: DowngradeInfoSetRequest) -> Result<(), ApiError> {
        tracing::info!(enabled = change.enabled, target = change.ver, "setting downgrade info");
        let request =
            InternalRaftRequest { downgrade_info_set: Some(change), ..Default::default() };
        match self.propose(request).await? {
            Response::Downgrade(_) => Ok(()),
            _ => Err(mismatch()),
        }
    }

    /// Whether every member runs `target`. For 3.4, which follows 3.5's protocol, it is enough that
    /// every member reports it as the cluster version.
    async fn all_are_at(&self, target: &str) -> bool {
        if self.membership.cluster_version().as_deref() != Some(target) {
            return false;
        }
        if let Some(target) = Release::parse(target).filter(|it| *it >= Release::V3_5) {
            return self.poll_versions(INTERVAL).await.all_are(target);
        }
        for member in self.membership.members() {
            if member.id != self.member && !self.is_at(&member.peer_urls, target).await {
                return false;
            }
        }
        true
    }

    async fn is_at(&self, urls: &[String], target: &str) -> bool {
        for url in urls {
            if let Ok(version) = self.fetcher.version(url, INTERVAL).await {
                return version.cluster == target;
            }
        }
        false
    }
}

/// Parses `major.minor`. A patch level is accepted and ignored.
fn parse_target(text: &str) -> Result<Version, ApiError> {
    let parsed = Version::parse(text).or_else(|_short| Version::parse(&format!("{text}.0")));
    let version = parsed.map_err(|_malformed| ApiError::WrongDowngradeFormat)?;
    Ok(Version::new(version.major, version.minor, 0))
}

/// On the leader, clears a completed downgrade. Checks every `--experimental-downgrade-check-time`;
/// zero disables the check.
pub(super) async fn run(server: Arc<Server>) {
    let every = server.settings.housekeeping.downgrade_check;
    if every.is_zero() {
        return;
    }
    let mut stop = server.stop.subscribe();
    loop {
        tokio::select! {
            () = tokio::time::sleep(every) => {}
            _ = stop.wait_for(Option::is_some) => return,
        }
        let Some(target) = server.membership.downgrade_target() else { continue };
        if !server.is_leader() || !server.all_are_at(&target).await {
            continue;
        }
        tracing::info!(version = target, "the cluster has been downgraded");
        if let Err(error) = server.cancel_downgrade().await {
            tracing::warn!(%error, "failed to cancel downgrade");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_minor_version() {
        assert_eq!(parse_target("3.4").unwrap(), Version::new(3, 4, 0));
        assert_eq!(parse_target("3.4.23").unwrap(), Version::new(3, 4, 0));
        for bad in ["", "3", "three", "3.4.5.6", "v3.4"] {
            assert_eq!(parse_target(bad), Err(ApiError::WrongDowngradeFormat), "{bad:?}");
        }
    }
}

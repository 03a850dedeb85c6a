//! Decides which version of etcd a member follows, and whether it may run in its cluster. Used at
//! startup and by the running server. See docs/etcd-node/node-versions.md.

use base::versions::{NodeVersion, Release};
use state::Membership;

/// The versions that a member's data or its cluster records.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Recorded {
    pub(crate) cluster: Option<Release>,
    pub(crate) storage: Option<Release>,
}

/// Why a member cannot follow its cluster. The first sentence of each message is etcd's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error(
        "invalid downgrade; server version is lower than determined cluster version (server {}, cluster {cluster}.0). {}",
        .own.full(), advice(*.cluster)
    )]
    Cluster { own: NodeVersion, cluster: Release },
    #[error(
        "version \"{storage}.0\" is not supported: the storage version is later than the server version {}. {}",
        .own.full(), advice(*.storage)
    )]
    Storage { own: NodeVersion, storage: Release },
    #[error(
        "membership: too many learner members in cluster. It has {learners}: start this member with --max-learners={learners} or more, like the other members"
    )]
    Learners { learners: usize },
}

/// Returns the next step for a member that is older than `needed`.
pub(crate) fn advice(needed: Release) -> String {
    match NodeVersion::of(needed) {
        Some(version) => {
            format!("Start this member with --etcd-version={version}, or without that flag")
        }
        None => format!("Use a program that supports etcd {needed}"),
    }
}

impl Recorded {
    pub(crate) fn of(membership: &Membership) -> Self {
        Self { cluster: membership.cluster_release(), storage: membership.storage_version() }
    }

    /// Returns the version to follow: `setting`, or else the recorded one, or else 3.5.
    ///
    /// The storage version counts only until a leader has heard from all members. It may lag behind
    /// a lowered cluster version after a crash, and the member then lowers it itself.
    pub(crate) fn choose(self, setting: Option<NodeVersion>) -> Result<NodeVersion, Mismatch> {
        let cluster = self.cluster.filter(|it| *it >= Release::V3_5);
        let is_unknown = |storage: &Release| *storage > Release::V3_7;
        let storage = self.storage.filter(|it| cluster.is_none() || is_unknown(it));
        let recorded = cluster.or(storage).map(NodeVersion::nearest);
        let own = setting.or(recorded).unwrap_or(NodeVersion::V3_5);
        match (cluster, storage) {
            (Some(cluster), _) if cluster > own.release() => {
                Err(Mismatch::Cluster { own, cluster })
            }
            (_, Some(storage)) if storage > own.release() => {
                Err(Mismatch::Storage { own, storage })
            }
            _ => Ok(own),
        }
    }

    /// A member with a lower `--max-learners` than the others would reject a learner that they
    /// accept. Existing learners reveal such a setting.
    pub(crate) fn check_learners(self, learners: usize, max: usize) -> Result<(), Mismatch> {
        let has_limit = self.cluster >= Some(Release::V3_6);
        if has_limit && learners > max { Err(Mismatch::Learners { learners }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(setting: &str, cluster: &str, storage: &str) -> String {
        let recorded =
            Recorded { cluster: Release::parse(cluster), storage: Release::parse(storage) };
        match recorded.choose(setting.parse().ok()) {
            Ok(version) => version.to_string(),
            Err(Mismatch::Cluster { .. }) => "cluster".to_owned(),
            Err(_) => "storage".to_owned(),
        }
    }

    #[test]
    fn a_member_follows_its_setting_or_else_its_data() {
        for (setting, cluster, storage, expected) in [
            ("", "", "", "3.5"),
            ("", "3.4", "", "3.5"),
            ("", "3.6", "", "3.6"),
            ("", "3.6", "3.7", "3.6"),
            ("", "", "3.7", "3.7"),
            ("", "3.0", "3.7", "3.7"),
            ("", "3.8", "3.8", "cluster"),
            ("", "3.7", "3.8", "storage"),
            ("3.7", "", "", "3.7"),
            ("3.6", "3.5", "", "3.6"),
            ("3.6", "3.6", "3.7", "3.6"),
            ("3.6", "3.7", "3.7", "cluster"),
            ("3.5", "", "3.6", "storage"),
        ] {
            assert_eq!(
                chosen(setting, cluster, storage),
                expected,
                "{setting}/{cluster}/{storage}"
            );
        }
    }
}

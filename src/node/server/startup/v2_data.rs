//! Refuses an upgrade to 3.6 that would leave API v2 data behind, as stock etcd does.

use base::versions::{NodeVersion, Release};
use state::{Membership, StateError};

use super::StartupError;
use crate::config::Config;

/// The number of keys, users and roles that the error names.
const NAMES_MAX: usize = 5;

/// Fails if starting as `version` could raise the cluster version to 3.6 while the member has v2
/// data. `content` replays the log, so it is called only in that case.
pub(super) fn check(
    config: &Config,
    version: NodeVersion,
    membership: &Membership,
    content: impl FnOnce() -> Result<Vec<String>, StateError>,
) -> Result<(), StartupError> {
    // A downgrade lowers the cluster version while the members still run as 3.6.
    let is_upgrade = version >= NodeVersion::V3_6
        && membership.cluster_release() < Some(Release::V3_6)
        && membership.downgrade_target().is_none();
    if !is_upgrade || config.before.skip_v2_check {
        return Ok(());
    }
    let mut names = content()?;
    if names.is_empty() {
        return Ok(());
    }
    let count = names.len();
    names.truncate(NAMES_MAX);
    Err(StartupError::DataDir(format!(
        "cannot start as etcd {version}, which has no API v2: {} has v2 keys, users or roles ({count} in total: {names:?}). To abandon them, add --v2-deprecation=write-only-skip-check. To save them first, start with --etcd-version=3.5 --enable-v2 and run `etcd-manager migrate-v2` (docs/start/migrate-v2.md)",
        config.data_dir.display()
    )))
}

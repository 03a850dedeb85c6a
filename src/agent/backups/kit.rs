//! Keeps the rebuild kit current in every backup destination.

use spec::BackupSpec;

use super::{dirs, error::BackupError};
use crate::cluster::AgentContext;

/// The public keys whose private keys are in this host's key file.
pub(crate) async fn host_keys(
    cluster: &AgentContext,
    desired: &BackupSpec,
) -> Result<Vec<String>, BackupError> {
    Ok(dirs::keyring(cluster, desired).await?.public_keys().to_vec())
}

//! Converts the data directory of a stock etcd before the member restarts from it.

use std::sync::Arc;

use base::versions::Release;
use datadir::{
    Layout,
    convert::{ConvertError, Locked, Owner},
};

use super::{StartupError, Surroundings, restart::check_membership, v2_data};
use crate::{config::Config, convert::V2_NOT_SERVED, managed::Managed};

/// Hands the directory to `etcd-node`. After an error, stock etcd can still start on it.
pub(super) async fn convert(
    config: &Config,
    layout: &Layout,
    around: &Surroundings,
    managed: Option<&Managed>,
) -> Result<(), StartupError> {
    let failed = |error: ConvertError| {
        let (dir, error) = (layout.data.display(), base::ErrorChain(&error));
        StartupError::DataDir(format!("cannot convert the stock etcd directory {dir}: {error}"))
    };
    let locked = Locked::new(&around.disk, layout).map_err(|error| match error {
        ConvertError::InUse { path } => StartupError::InUse { path },
        error => failed(error),
    })?;
    if locked.owner() == Owner::Node {
        return Ok(());
    }
    tracing::info!(data_dir = %layout.data.display(), "converting the data directory of a stock etcd");
    let clock = Arc::clone(&around.clock);
    let began = clock.now();
    let stopped = blocking(move || locked.read()).await.map_err(failed)?;
    if let Some(managed) = managed {
        managed.compare(&stopped.position(), stopped.cluster())?; // R17
    }
    let member = stopped.member();
    let staged = blocking(move || stopped.stage()).await.map_err(failed)?;
    staged.check_quota(config.settings.quota_backend_bytes).map_err(failed)?;
    let version = check_membership(config, &staged.membership, member)?;
    v2_data::check(config, version, &staged.membership, || staged.v2_content())?;
    if let Some(release) = staged.membership.cluster_release().filter(|it| *it < Release::V3_5) {
        let command = convert_command(layout, !staged.must_be_stopped().is_empty());
        return Err(failed(ConvertError::Version(format!(
            "its cluster has version {release}, and cannot return to it once every member runs etcd-node. To accept that, take a backup, {command}, and start again"
        ))));
    }
    if staged.has_v2_content() && !config.settings.enable_v2 {
        tracing::warn!("{V2_NOT_SERVED}");
    }
    let archived = blocking(move || staged.commit()).await.map_err(failed)?;
    tracing::info!(
        archived = %archived.display(),
        took = ?clock.now().saturating_duration_since(began),
        "converted the data directory; to return to stock etcd, run `etcd-node export`"
    );
    Ok(())
}

/// Runs a long step on another thread, so that a signal can still stop the process.
async fn blocking<T: Send + 'static>(step: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(step).await {
        Ok(result) => result,
        // The task is never cancelled while this future is polled.
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Advises the offline conversion.
fn convert_command(layout: &Layout, has_peers_of_3_3: bool) -> String {
    let [dir, wal] = [&layout.data, &layout.wal].map(|it| base::shell::word(&it.to_string_lossy()));
    let command = format!("etcd-node convert --data-dir {dir} --wal-dir {wal}");
    if has_peers_of_3_3 {
        format!("stop ALL members, run `{command} --all-members-stopped`")
    } else {
        format!("run `{command}`")
    }
}

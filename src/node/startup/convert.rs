//! Converts the data directory of a stock etcd before the member restarts from it.

use std::{sync::Arc, time::Duration};

use base::versions::Release;
use datadir::{
    Layout,
    convert::{ConvertError, Locked, Owner},
};
use peer::fetch::Fetcher;
use state::Member;

use super::{StartupError, Surroundings, restart::check_membership, v2_data};
use crate::{config::Config, convert::V2_NOT_SERVED, managed::Managed};

/// Time limit for fetching a version from one peer URL.
const VERSION_LIMIT: Duration = Duration::from_secs(3);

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
    // A forced cluster has no other members.
    if !config.cluster.is_forced {
        require_stopped(&around.fetcher, &staged.must_be_stopped()).await.map_err(failed)?;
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

/// Fails if one of the members responds as etcd 3.3.
async fn require_stopped(fetcher: &Fetcher, members: &[Member]) -> Result<(), ConvertError> {
    let urls = members.iter().flat_map(|member| &member.peer_urls);
    let running = futures::future::join_all(urls.map(|url| async move {
        let answer = fetcher.version(url, VERSION_LIMIT).await.ok()?;
        (Release::parse(&answer.server)? <= Release::V3_3).then_some(url.as_str())
    }));
    let running: Vec<&str> = running.await.into_iter().flatten().collect();
    if running.is_empty() {
        return Ok(());
    }
    Err(ConvertError::Version(format!(
        "etcd 3.3 is still running at {}, and etcd-node cannot run alongside it. Stop all members before you start the first etcd-node, or upgrade the cluster to 3.4 first",
        running.join(", ")
    )))
}

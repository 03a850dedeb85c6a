//! Fetches one status within a time limit, for `--check` and `--wait`.

use std::{
    path::Path,
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use agent::StatusReport;
use ops::{
    connect::{self, options::AgentOptions},
    outcome::Failure,
};

/// Finds an agent, which then observes the cluster. Returns `None` if `limit` passes first.
///
/// Finding an agent reads files and resolves names. Both can block, so it has its own thread.
pub(super) fn status_within(
    limit: Duration,
    file: &Path,
    agent_options: &AgentOptions,
) -> Result<Option<StatusReport>, Failure> {
    let (file, agent_options) = (file.to_owned(), agent_options.clone());
    let fetch = move || -> Result<Option<StatusReport>, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let call = Box::pin(async {
            let started = tokio::time::Instant::now();
            let mut agent = connect::agent_for(&file, &agent_options).await?;
            let mut report = connect::status(&mut agent).await?;
            // A status that has arrived must not be lost to the time limit.
            if started.elapsed() + connect::CROSS_CHECK_MAX * 2 < limit {
                connect::cross_check(&mut report, &file, &agent_options).await;
                let left = limit.saturating_sub(started.elapsed() + Duration::from_secs(1));
                connect::prefer_majority(&mut report, &file, &agent_options, left).await;
            }
            Ok::<_, Failure>(report)
        });
        let result = runtime.block_on(async { tokio::time::timeout(limit, call).await });
        runtime.shutdown_background();
        result.ok().transpose()
    };
    let (sender, receiver) = mpsc::sync_channel(1);
    std::thread::Builder::new()
        .name("status".to_owned())
        .spawn(move || drop(sender.send(fetch())))?;
    match receiver.recv_timeout(limit) {
        Ok(result) => result,
        Err(RecvTimeoutError::Timeout) => Ok(None),
        Err(RecvTimeoutError::Disconnected) => {
            Err(Failure::failed("the status thread has stopped"))
        }
    }
}

//! Reports the bytes, rate and remaining time of a step to its client.

use std::time::Duration;

use backup::Meter;

use crate::progress::ProgressSender;

const INTERVAL: Duration = Duration::from_millis(500);

/// Starts a step, and runs `work`, which counts its bytes in `meter`.
pub(super) fn step<T>(
    progress: &ProgressSender,
    text: String,
    meter: &Meter,
    work: impl Future<Output = T>,
) -> impl Future<Output = T> {
    let mut work = Box::pin(work);
    async move {
        progress.step(text.clone()).await;
        let mut shown = meter.describe();
        loop {
            if let Ok(result) = tokio::time::timeout(INTERVAL, &mut work).await {
                return result;
            }
            let detail = meter.describe();
            if detail != shown {
                progress.waiting(
                    detail.as_ref().map_or_else(|| text.clone(), |it| format!("{text}: {it}")),
                );
                shown = detail;
            }
        }
    }
}

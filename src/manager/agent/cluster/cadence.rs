//! Lets periodic tasks wake at the same moments, and share the result of one poll.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::{
    sync::OnceCell,
    time::{Duration, Instant},
};

/// Tasks with longer periods wake too rarely to matter.
const ALIGNED_MAX: Duration = Duration::from_secs(5);
/// A caller joins a poll that started at most this long ago. A task may first have waited for another host.
const JOIN_MAX: Duration = Duration::from_millis(250);

/// The common origin of all periods.
#[derive(Debug)]
pub(crate) struct Cadence(Instant);

impl Default for Cadence {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl Cadence {
    /// [`Self::pause`], for a task that has no access to the agent's context.
    pub(crate) fn pauses(&self) -> impl Fn(Duration) -> Duration + Send + Sync + use<> {
        let cadence = Self(self.0);
        move |period| cadence.pause(period)
    }

    /// The pause until the next multiple of `period`. It is never longer than `period`, and at most
    /// a quarter shorter, so a task that is out of step needs up to four rounds to rejoin the others.
    pub(crate) fn pause(&self, period: Duration) -> Duration {
        let past = base::millis(self.0.elapsed()).checked_rem(base::millis(period));
        let past = Duration::from_millis(past.filter(|_| period <= ALIGNED_MAX).unwrap_or(0));
        period - past.min(period / 4)
    }
}

/// The latest poll, which may still be running.
#[derive(Debug)]
pub(crate) struct SharedPoll<K, T>(Mutex<Option<Started<K, T>>>);

#[derive(Debug)]
struct Started<K, T> {
    at: Instant,
    inputs: K,
    result: Arc<OnceCell<T>>,
}

impl<K, T> Default for SharedPoll<K, T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<K: PartialEq, T: Clone> SharedPoll<K, T> {
    /// Runs `poll`, unless one with the same inputs has just started. If that one is cancelled, a
    /// waiting caller runs its own.
    pub(crate) async fn run(&self, inputs: K, poll: impl Future<Output = T>) -> T {
        let result = {
            let mut latest = self.0.lock();
            latest.take_if(|it| it.inputs != inputs || it.at.elapsed() > JOIN_MAX);
            let start = || Started { at: Instant::now(), inputs, result: Arc::default() };
            latest.get_or_insert_with(start).result.clone()
        };
        // A poll may block the thread, so let the other tasks that are due join it first.
        tokio::task::yield_now().await;
        result.get_or_init(|| poll).await.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::{advance, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_task_falls_into_step_without_ever_running_later() {
        let (cadence, mut pauses) = (Cadence::default(), Vec::new());
        advance(Duration::from_millis(1300)).await;
        assert_eq!(cadence.pause(2 * ALIGNED_MAX), 2 * ALIGNED_MAX);
        for _ in 0..4 {
            let pause = cadence.pause(Duration::from_secs(2));
            pauses.push(pause.as_millis());
            advance(pause).await;
        }
        assert_eq!(pauses, [1500, 1500, 1700, 2000]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_simultaneous_polls_with_equal_inputs_are_shared() {
        let shared = SharedPoll::default();
        assert_eq!(shared.run('a', ready(1)).await, 1);
        assert_eq!(shared.run('a', ready(2)).await, 1);
        assert_eq!(shared.run('b', ready(3)).await, 3);
        advance(2 * JOIN_MAX).await;
        assert_eq!(shared.run('b', ready(4)).await, 4);
        let cancelled = async { timeout(JOIN_MAX, shared.run('c', pending())).await.ok() };
        assert_eq!(futures::join!(cancelled, shared.run('c', ready(5))), (None, 5));
    }
}

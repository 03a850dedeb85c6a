//! The driver of the periodic background tasks. It owns their pace, admission and back-off, and
//! publishes each one's last result and deadline on the task board.

use std::sync::Arc;

use host::problem::ProblemCode;
use tokio::time::{Duration, timeout};

use crate::{admission::Operation, cluster::AgentContext};

/// The usual [`Periodic::LIMIT`].
pub(crate) const ROUND_LIMIT: Duration = Duration::from_secs(5 * 60);
/// The limit for a task that may read whole databases or backups.
pub(crate) const BULK_LIMIT: Duration = Duration::from_secs(2 * 60 * 60);

/// The result of an activation. A warning shows in `status` until a later result replaces it.
#[derive(Debug)]
pub(crate) enum Round {
    /// There is no problem.
    Done,
    /// Nothing was checked, so the last result still holds.
    Skipped,
    /// The task publishes its problems in a part of `status` of its own.
    Reported {
        is_failing: bool,
    },
    Warning(String),
    /// A warning, followed by a pause of [`Periodic::RETRY`].
    Failed(String),
}

impl From<Option<String>> for Round {
    fn from(warning: Option<String>) -> Self {
        warning.map_or(Self::Done, Self::Warning)
    }
}

/// A task that works in rounds for the agent's lifetime.
pub(crate) trait Periodic: Send + 'static {
    /// The name in warnings and metrics.
    const NAME: &'static str;
    /// The code of its warnings.
    const PROBLEM: ProblemCode = ProblemCode::TaskFailing;
    /// The longest pause between rounds. Short ones are trimmed, so that tasks wake together.
    const PERIOD: Duration;
    /// The pause after a failed round.
    const RETRY: Duration = Self::PERIOD;
    /// A round that takes longer is reported as stalled. It is not cancelled.
    const LIMIT: Duration = ROUND_LIMIT;
    /// The operation that must be admitted for a round to run.
    const ADMISSION: Option<Operation> = None;

    fn activate(&mut self, cluster: &Arc<AgentContext>) -> impl Future<Output = Round> + Send;

    /// Runs instead of a round that is not admitted.
    fn suspend(&mut self, _cluster: &AgentContext) {}

    /// Resolves to end the pause early.
    fn wake(&mut self, _cluster: &AgentContext) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// Never returns.
pub(crate) async fn drive<T: Periodic>(mut task: T, cluster: Arc<AgentContext>) {
    let board = &cluster.tasks;
    let mut pause = T::PERIOD;
    loop {
        board.expect(T::NAME, pause + T::LIMIT);
        timeout(pause, task.wake(&cluster)).await.unwrap_or_default();
        board.expect(T::NAME, T::LIMIT);
        let round = if T::ADMISSION.is_none_or(|operation| cluster.admit(operation).is_ok()) {
            Box::pin(task.activate(&cluster)).await
        } else {
            task.suspend(&cluster);
            Round::Done
        };
        pause = if matches!(round, Round::Failed(_)) {
            T::RETRY
        } else {
            cluster.cadence.pause(T::PERIOD)
        };
        match round {
            Round::Skipped => {}
            Round::Done => {
                board.set_problem(T::NAME, None);
                board.set_failing(T::NAME, false);
            }
            Round::Reported { is_failing } => board.set_failing(T::NAME, is_failing),
            Round::Warning(text) | Round::Failed(text) => {
                board.set_warning(T::NAME, T::PROBLEM, Some(text));
            }
        }
    }
}

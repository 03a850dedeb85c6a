//! The state of the agent's background tasks, for `status` and the metrics.

use std::collections::BTreeMap;

use host::problem::{Problem, ProblemCode};
use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

/// The tasks by name.
#[derive(Debug, Default)]
pub(crate) struct TaskBoard(Mutex<BTreeMap<&'static str, TaskState>>);

#[derive(Debug, Clone, Default)]
pub(crate) struct TaskState {
    /// When the task must report again.
    due: Option<Instant>,
    /// The problem that its last round found.
    pub(crate) problem: Option<Problem>,
    /// Whether it has reported a problem elsewhere.
    has_reported: bool,
}

impl TaskState {
    pub(crate) const fn is_failing(&self) -> bool {
        self.has_reported || self.problem.is_some()
    }

    pub(crate) fn warning(&self) -> Option<String> {
        self.problem.as_ref().map(Problem::to_string)
    }

    /// Whether the task has missed its deadline, because it hangs or has exited.
    pub(crate) fn is_stalled(&self) -> bool {
        self.due.is_some_and(|due| Instant::now() > due)
    }
}

impl TaskBoard {
    /// Announces that the task reports again within this time.
    pub(crate) fn expect(&self, task: &'static str, within: Duration) {
        self.0.lock().entry(task).or_default().due = Some(Instant::now() + within);
    }

    /// Like [`TaskBoard::expect`], but never shortens the time.
    pub(crate) fn extend(&self, task: &'static str, within: Duration) {
        let mut tasks = self.0.lock();
        let due = &mut tasks.entry(task).or_default().due;
        *due = (*due).max(Some(Instant::now() + within));
    }

    /// Replaces the task's problem, and logs it if it is new.
    pub(crate) fn set_problem(&self, task: &'static str, problem: Option<Problem>) {
        if let Some(new) = problem.as_ref().filter(|_| self.get(task).problem != problem) {
            tracing::warn!("{task}: {new}");
        }
        self.0.lock().entry(task).or_default().problem = problem;
    }

    /// Like [`TaskBoard::set_problem`], for a problem of this host. `status` adds the host's name.
    pub(crate) fn set_warning(&self, task: &'static str, code: ProblemCode, text: Option<String>) {
        self.set_problem(task, text.map(|text| Problem::of_own_host(code, text)));
    }

    pub(crate) fn set_failing(&self, task: &'static str, is_failing: bool) {
        self.0.lock().entry(task).or_default().has_reported = is_failing;
    }

    pub(crate) fn get(&self, task: &str) -> TaskState {
        self.0.lock().get(task).cloned().unwrap_or_default()
    }

    pub(crate) fn all(&self) -> BTreeMap<&'static str, TaskState> {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_task_is_stalled_from_its_deadline_until_it_reports_again() {
        let (board, second) = (TaskBoard::default(), Duration::from_secs(1));
        board.expect("task", second);
        board.extend("task", 3 * second);
        board.extend("task", second);
        advance(2 * second).await;
        assert!(!board.get("task").is_stalled());
        advance(2 * second).await;
        assert!(board.get("task").is_stalled() && !board.get("other").is_stalled());
        board.expect("task", second);
        assert!(!board.get("task").is_stalled());
    }
}

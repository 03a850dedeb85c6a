//! Tracks the task in progress for each node of this host, so that at most one runs per node.

use std::collections::BTreeMap;

use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct RunningTasks(Mutex<BTreeMap<String, RunningTask>>);

#[derive(Debug)]
struct RunningTask {
    task_id: u64,
    /// The work is finished, but its outcome may not be committed yet.
    is_done: bool,
}

impl RunningTasks {
    /// Claims the node for a task. Returns false if it already has one.
    pub(crate) fn take(&self, node: &str, task_id: u64) -> bool {
        let mut running_tasks = self.0.lock();
        if running_tasks.contains_key(node) {
            return false;
        }
        running_tasks.insert(node.to_owned(), RunningTask { task_id, is_done: false });
        true
    }

    /// Marks the work as finished, so that observations show its effect. Must precede the commit of
    /// the outcome, because the leader agent observes the node immediately afterwards.
    pub(crate) fn done(&self, node: &str) {
        if let Some(task) = self.0.lock().get_mut(node) {
            task.is_done = true;
        }
    }

    /// Allows the node's next task to start.
    pub(crate) fn free(&self, node: &str) {
        self.0.lock().remove(node);
    }

    /// The nodes with unfinished work, each with its task id.
    pub(crate) fn busy(&self) -> BTreeMap<String, u64> {
        let running_tasks = self.0.lock();
        let busy = running_tasks.iter().filter(|(_, task)| !task.is_done);
        busy.map(|(node, task)| (node.clone(), task.task_id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_task_is_not_busy_but_blocks_the_next_until_freed() {
        let running_tasks = RunningTasks::default();
        assert!(running_tasks.take("n1", 7));
        assert_eq!(running_tasks.busy(), BTreeMap::from([("n1".to_owned(), 7)]));
        running_tasks.done("n1");
        assert!(running_tasks.busy().is_empty());
        assert!(!running_tasks.take("n1", 8));
        running_tasks.free("n1");
        assert!(running_tasks.take("n1", 8));
    }
}

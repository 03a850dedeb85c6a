//! Notices the nodes that exit during a request although no step stopped them, so that the request's
//! final line can name them.

use std::collections::{BTreeMap, BTreeSet};

use plan::{Action, Observation, Process};

#[derive(Debug, Default)]
pub(crate) struct Exits {
    /// The pid of each node that was seen healthy and is expected to keep running.
    watched: BTreeMap<String, u32>,
    /// A removed member exits some time after its step.
    removed: BTreeSet<String>,
    exited: BTreeSet<String>,
}

impl Exits {
    pub(crate) fn observe(&mut self, observation: &Observation) {
        for node in observation.nodes.iter().filter(|node| !self.removed.contains(&node.name)) {
            let pid = match node.process.known() {
                Some(Process::Running(run) | Process::Starting(run)) => Some(run.pid),
                Some(_) => None,
                None => continue,
            };
            if self.watched.get(&node.name).is_some_and(|before| Some(*before) != pid) {
                self.watched.remove(&node.name);
                self.exited.insert(node.name.clone());
            }
            if let Some(pid) = pid.filter(|_| node.is_healthy()) {
                self.watched.insert(node.name.clone(), pid);
            }
        }
    }

    /// Stops watching the nodes that this step may stop.
    pub(crate) fn before_step(&mut self, action: &Action) {
        self.watched.retain(|node, _| !action.converted().contains(node));
        match (action, action.subject()) {
            (Action::MoveLeader { .. }, _) | (_, None) => {}
            (Action::RemoveMember { node, .. }, _) => {
                self.removed.insert(node.clone());
            }
            (_, Some((_, node))) => {
                self.watched.remove(node);
            }
        }
    }

    /// Stops watching all nodes, because a recovery restarts them.
    pub(crate) fn before_recovery(&mut self) {
        self.watched.clear();
    }

    /// Appends a warning to the final line if any node has exited.
    pub(crate) fn annotate(&self, line: String) -> String {
        let Some(first) = self.exited.first() else { return line };
        let nodes: Vec<&str> = self.exited.iter().map(String::as_str).collect();
        format!(
            "{line}; warning: {} exited unexpectedly during this request. For the cause, run \
             `etcd-manager logs {first}`",
            nodes.join(", ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plan::fixture::PlanFixture;

    #[test]
    fn only_an_exit_that_no_step_caused_is_reported() {
        let (mut exits, mut fixture) = (Exits::default(), PlanFixture::healthy(3));
        exits.observe(&fixture.observation);
        exits.before_step(&Action::StopNode { node: "n2".to_owned() });
        fixture.down("n2", "exit code 0");
        exits.observe(&fixture.observation);
        assert_eq!(exits.annotate("converged".to_owned()), "converged");

        exits.before_step(&Action::MoveLeader { from: "n1".to_owned(), to: "n3".to_owned() });
        fixture.down("n1", "panicked");
        exits.observe(&fixture.observation);
        exits.observe(&PlanFixture::healthy(3).observation);
        let line = exits.annotate("converged".to_owned());
        assert!(line.contains("n1 exited") && !line.contains("n2"), "{line}");
    }
}

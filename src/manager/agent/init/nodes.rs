//! Describes this host's nodes for `service etcd start` and `status`, from local state only. The
//! init script matches the words `runs` and `is starting` after a node's name.

use std::collections::BTreeSet;

use supervise::{NodeState, Phase};

use crate::cluster::AgentContext;

const SEE_STATUS: &str = "Run `etcd-manager status` for the next step";

/// Resolves when the description may differ from the one at this call. Unless all nodes run, that
/// is at once, because the reasons why a node is down have many sources.
pub(super) fn next_change(cluster: &AgentContext) -> impl Future<Output = ()> + use<> {
    let mut control = cluster.control.watch();
    control.mark_unchanged();
    let (spec, supervised) = (cluster.spec().ok().flatten(), cluster.host.nodes());
    let mut listed = spec.iter().flat_map(|spec| &spec.nodes);
    let is_complete =
        listed.all(|it| supervised.contains_key(&it.name) || !cluster.host.keeps(&it.name));
    let mut states: Vec<_> = supervised.into_values().map(|node| node.state).collect();
    let all_run = states.iter_mut().all(|it| it.borrow_and_update().phase.running().is_some());
    async move {
        if is_complete && all_run && !states.is_empty() {
            let changes: Vec<_> = states.iter_mut().map(|it| Box::pin(it.changed())).collect();
            tokio::select! {
                _ = futures::future::select_all(changes) => {}
                _ = control.changed() => {}
            }
        }
    }
}

/// One line for each node.
pub(super) fn describe_all(cluster: &AgentContext) -> Vec<String> {
    let (host, control) = (&cluster.host, cluster.control.state());
    let (spec, supervised) = (host.spec().ok().flatten(), host.nodes());
    let listed = spec.iter().flat_map(|spec| &spec.nodes).map(|node| &node.name);
    let running = supervised.iter().filter(|(_, it)| it.state.borrow().phase.running().is_some());
    let names: BTreeSet<&String> =
        listed.filter(|name| host.keeps(name)).chain(running.map(|(name, _)| name)).collect();
    let line = |name: &String| {
        let desired = control.node(name).and_then(|record| record.desired);
        let text = match supervised.get(name) {
            Some(node)
                if control.is_drained(name)
                    && matches!(node.state.borrow().phase, Phase::Stopped) =>
            {
                "is down: this host is drained. Run `etcd-manager undrain`".to_owned()
            }
            Some(node) => describe(name, &node.state.borrow(), desired),
            None => host
                .held_back()
                .map_or_else(|| "is starting".into(), |why| format!("is down: {why}")),
        };
        format!("{name} {}", text.replace(char::is_control, " "))
    };
    names.into_iter().map(line).collect()
}

/// `desired` is whether the last task started or stopped the node.
fn describe(name: &str, state: &NodeState, desired: Option<bool>) -> String {
    let last_exit = state.last_end.as_ref().map(|exit| exit.text.as_str());
    let cause = state.obstacle.as_deref().or(last_exit).unwrap_or("it exited");
    let reason = match &state.phase {
        _ if !state.is_looked_at => return "is starting".to_owned(),
        Phase::Running(run) => return format!("runs (pid {})", run.process.pid),
        Phase::Stopping(run) => return format!("is stopping (pid {})", run.process.pid),
        Phase::Unknown { reason } => return format!("is in an unknown state: {reason}"),
        Phase::BackingOff { crash_loop: false, .. } if state.obstacle.is_none() => {
            return format!("is starting again (last exit: {cause})");
        }
        Phase::BackingOff { .. } => {
            format!("{cause}. The agent keeps trying; see `etcd-manager logs {name}`")
        }
        Phase::Stopped if desired == Some(false) => {
            format!("it was stopped on request. Run `etcd-manager start {name}`")
        }
        Phase::Stopped => format!("the leader agent has not started it yet. {SEE_STATUS}"),
        Phase::Held => format!("{cause}. {SEE_STATUS}"),
        Phase::Foreign { owner } => format!("{owner} holds its data directory. Stop that process"),
    };
    format!("is down: {reason}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_down_has_a_reason_and_a_command() {
        let mut state = NodeState {
            phase: Phase::Stopped,
            restarts: 0,
            crashes: Vec::new(),
            last_end: None,
            obstacle: None,
            is_looked_at: false,
        };
        assert_eq!(describe("n1", &state, Some(false)), "is starting");
        state.is_looked_at = true;
        assert!(describe("n1", &state, Some(false)).ends_with("`etcd-manager start n1`"));
        assert!(describe("n1", &state, None).ends_with(SEE_STATUS));
        (state.phase, state.obstacle) = (Phase::Held, Some("it is fenced".to_owned()));
        assert!(describe("n1", &state, Some(true)).starts_with("is down: it is fenced. Run"));
    }
}

//! Runs a host on a [`Machine`] other than the local one, as `tests/simulator` does. The functions
//! give that machine this crate's decisions, so that it need not copy them.

use std::sync::Arc;

use control::ControlState;
use lineage::{Blueprint, Choice, Fence};
use plan::{Fact, Process};
use spec::{DataPaths, Launch};
use supervise::ShimConfig;

use crate::{
    host::Host,
    observe::node::of_this_process,
    recovery::{promise, rebuild::prepared},
    tasks::{self, error::TaskError},
};
pub use crate::{
    host::machine::Machine,
    spawn::{Executor, with_executor},
};

/// Must be called once, before the host is used.
pub fn attach(host: &Host, machine: Arc<dyn Machine>) {
    host.machine.set(machine).expect("a host has one machine");
}

/// The configuration with which a `Task::Start` starts a node.
pub fn start_config(
    host: &Host,
    node: &str,
    paths: &DataPaths,
    epoch: u64,
    previous: Option<&Launch>,
) -> Result<ShimConfig, TaskError> {
    let spec = host.spec()?.ok_or(TaskError::NoSpec)?;
    tasks::start_config(host, &spec, node, paths, epoch, previous)
}

/// The fact that the host reports for a process in this state.
pub fn process_fact(host: &Host, node: &str, process: Process) -> Fact<Process> {
    match host.running_tasks.busy().get(node) {
        Some(task) => Fact::Unknown(format!("task {task} is in progress")),
        None => of_this_process(node, Fact::Known(process), &host.control.state()),
    }
}

/// The change that `follow_fences` would make to a node's fence.
#[must_use]
pub fn next_fence(fence: &Fence, state: &ControlState, node: &str) -> Option<Fence> {
    let next = promise::next(fence, state, state.formed_lineage()?)?;
    (next.lineage == fence.lineage || !promise::is_of(state, node)).then_some(next)
}

/// Whether a `Task::Stage` would use the node's prepared directory.
pub fn claims_prepared(host: &Host, node: &str, choice: &Choice, blueprint: &Blueprint) -> bool {
    prepared::claim(host, node, choice, blueprint).is_some()
}

//! The commands that an operator sends straight to an agent.

use tokio::{sync::oneshot, time::Duration};
use tokio_stream::StreamExt as _;
use wire::agentpb::progress::{Kind, Outcome};

use crate::{operator::Operator, world::SharedWorld};

#[derive(Debug, Clone, Copy)]
pub(super) enum Command {
    Create,
    Verify,
    Prune,
}

/// Applies a spec under which no scheduled backup is due within the life.
pub(super) async fn stop_schedule(operator: &Operator) {
    operator.world.lock().storage().settings.every = Duration::from_secs(3600);
    let response = operator.command(operator.apply()).await;
    assert!(response.succeeded, "the schedule cannot be changed: {}", response.text);
}

/// Starts a command on a host, beside the following events. The result of `backup create` and
/// `backup verify` is whether they have succeeded.
pub(super) fn start(
    shared: &SharedWorld,
    command: Command,
    index: usize,
) -> oneshot::Receiver<bool> {
    let (mut world, (sender, result)) = (shared.lock(), oneshot::channel());
    world.note(format_args!("command {command:?} on host {}", index + 1));
    let Some(agent) = world.agents.get(&index) else { return result };
    let (handle, shared) = (agent.handle.clone(), shared.clone());
    world.spawner.spawn(&agent.crashed, async move {
        let (lines, situation) = match command {
            Command::Create => (handle.create_backup().await, "backup create"),
            Command::Verify => (handle.verify_latest_backup().await, "backup verify"),
            Command::Prune => {
                let report = handle.prune_backups().await;
                return shared
                    .lock()
                    .coverage
                    .extend(report.is_ok_and(|it| it.errors.is_empty()).then_some("backup prune"));
            }
        };
        let Ok(lines) = lines else { return };
        let Some(end) =
            lines.filter_map(Result::ok).filter(|it| it.kind() == Kind::End).next().await
        else {
            return;
        };
        let mut world = shared.lock();
        world.note(format_args!("{situation}: {:?}: {}", end.outcome(), end.text));
        let has_succeeded = end.outcome() == Outcome::Converged;
        world.coverage.extend(has_succeeded.then_some(situation));
        sender.send(has_succeeded).unwrap_or_default();
    });
    result
}

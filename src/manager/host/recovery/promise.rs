//! Maintains this host's fences (`lineage::Fence`). Runs `Task::Fence` and `Task::Accept`, and
//! releases a fence when its attempt is aborted or its generation is replaced (R3).

use std::{sync::Arc, time::Duration};

use base::MemberId;
use control::{
    ControlState, Entry, NodeRecord,
    recovery::{Phase, Recovery, RecoveryEntry},
};
use lineage::{Attempt, Choice, EntryId, Fence, FenceRequest, Hold};
use nix::sys::signal::Signal;
use records::{Record, record_dir};
use spec::{Binary, Lineage};
use supervise::{
    NodeDir, Phase as Running, Record as Kept,
    process::{ProcessId, data_dir_owner},
};

use crate::{
    boot,
    host::{Host, Node},
    recovery::{attest::StoppedNode, error::RecoveryError, rebuild::remove_leftovers, stock},
};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a node may wait for the others when it is fenced. Stock etcd commits every 100 ms.
const STOP_GRACE: Duration = Duration::from_millis(150);

/// Stops the node, promises the attempt and commits the evidence.
pub(crate) async fn fence(
    host: &Arc<Host>,
    name: &str,
    request: &FenceRequest,
) -> Result<String, RecoveryError> {
    let (member, kept) = requested(host, name, request.attempt, Phase::Gathering)?;
    take_over_boot(host, name).await;
    stop(host, name, &kept).await?;
    // No other task can restart the node now, because only one runs per node.
    match &kept.state.borrow().phase {
        Running::Stopped | Running::Held | Running::BackingOff { .. } => {}
        Running::Running(_) | Running::Stopping(_) => return Err(RecoveryError::StillRunning),
        Running::Foreign { owner } => {
            return Err(RecoveryError::DataDirLocked { owner: owner.clone() });
        }
        Running::Unknown { reason } => {
            return Err(RecoveryError::ProcessUnknown { reason: reason.clone() });
        }
    }
    let subject = subject(host, name, member)
        .await
        .ok_or_else(|| RecoveryError::DataDirUnknown { node: name.to_owned() })?;
    if let Some(owner) = data_dir_owner(&subject.paths.data_dir) {
        return Err(RecoveryError::DataDirLocked { owner: owner.to_string() });
    }
    if subject.stock_voters.is_some() {
        host.permits_archive(&subject.paths.data_dir)?;
    }
    let_go(host, name).await?;
    let request = *request;
    let attested = tokio::task::spawn_blocking(move || subject.attest(&request)).await;
    let attestation = Box::new(attested??);
    let attempt = request.attempt;
    let entry = RecoveryEntry::Attested { attempt, member, attestation };
    host.control.commit(Entry::Recovery(entry)).await?;
    Ok(format!("stopped and fenced for cluster generation {}", attempt.epoch))
}

/// When all members stop at once, they wait for seconds for a leadership transfer or for writes that
/// cannot complete. Every acknowledged write is in the WAL, so stock etcd is killed. A second SIGTERM
/// makes `etcd-node` close its store at once.
async fn stop(host: &Host, name: &str, node: &Node) -> Result<(), RecoveryError> {
    let is_stock = stock::is_stock(host, name).await;
    let mut stopping = std::pin::pin!(node.supervisor.stop());
    if let Ok(stopped) = tokio::time::timeout(STOP_GRACE, &mut stopping).await {
        return Ok(stopped?);
    }
    if let Running::Stopping(run) = &node.state.borrow().phase {
        // After a failure, the usual stop timeout applies.
        run.process
            .signal(if is_stock { Signal::SIGKILL } else { Signal::SIGTERM })
            .unwrap_or_default();
    }
    Ok(stopping.await?)
}

/// In an adopted cluster, makes the boot sequence start the agent instead of the node, as a restart
/// would. The recovered cluster no longer counts as adopted, so this is the last occasion. A failure
/// does not stop the recovery, because the guard holds against the original script too.
async fn take_over_boot(host: &Host, name: &str) {
    let is_adopted = host.control.state().lineage().is_some_and(|it| it.adopted.is_some());
    let Some(spec) = host.spec().ok().flatten().filter(|_| is_adopted) else { return };
    let last = NodeDir::of(&host.settings.state_dir, name).read_config(&*host.settings.disk);
    let Kept::Known(request) = last else { return };
    if let Err(error) = boot::replace_with_agent(host, &request, &spec.source, Vec::new()).await {
        let text = format!(
            "the boot sequence of {name} still starts etcd instead of the agent: {error}. Replace its init script or unit after the recovery"
        );
        tracing::warn!("{text}");
        drop(host.control.commit(Entry::event(text)).await);
    }
}

/// Durably accepts the choice and commits the acceptance.
pub(crate) async fn accept(
    host: &Arc<Host>,
    name: &str,
    attempt: Attempt,
    choice: &Choice,
) -> Result<String, RecoveryError> {
    let (member, _) = requested(host, name, attempt, Phase::Chosen)?;

    // R3: a stock etcd may have been past its check of the directory when the guard was placed.
    if let Some(paths) = host.paths_of(name)
        && stock::is_stock(host, name).await
        && let Some(owner) = data_dir_owner(&paths.data_dir)
    {
        return Err(RecoveryError::DataDirLocked { owner: owner.to_string() });
    }
    let settings = &host.settings;
    let dir = record_dir(&settings.records, choice.lineage.cluster, name)?;
    let record = Record::seize(settings.disk.clone(), &dir)?;
    let fence = record.read::<Fence>()?.ok_or(RecoveryError::FenceMissing)?;
    let fence = fence.accept(attempt, choice).map_err(RecoveryError::Fenced)?;
    record.write(&fence)?;
    let entry = RecoveryEntry::Accepted { attempt, member };
    host.control.commit(Entry::Recovery(entry)).await?;
    Ok("accepted".to_owned())
}

/// Checks that `attempt` is in progress and in `phase`, and returns the node's member id and
/// handles.
pub(crate) fn requested(
    host: &Host,
    name: &str,
    attempt: Attempt,
    phase: Phase,
) -> Result<(MemberId, Node), RecoveryError> {
    let state = host.control.state();
    let is_meant = |recovery: &&Recovery| recovery.attempt == attempt && recovery.phase == phase;
    let recovery = state.recovery.as_ref().filter(is_meant);
    let recovery = recovery.ok_or(RecoveryError::AttemptOver)?;
    let member = recovery.member_of(name).ok_or(RecoveryError::NotVoter)?;
    let kept =
        host.node(name).ok_or_else(|| RecoveryError::NotSupervised { node: name.to_owned() })?;
    Ok((member, kept))
}

/// Collects the inputs for examining a node's record and data directory. `None` if its directory is
/// unknown.
pub(crate) async fn subject(host: &Host, name: &str, member: MemberId) -> Option<StoppedNode> {
    let paths = host.paths_of(name)?;
    let is_stock = stock::is_stock(host, name).await;
    // The agent may have been upgraded or started only a moment ago.
    if is_stock && let Err(error) = stock::enrol(host, name) {
        tracing::warn!(node = name, "cannot create the member record: {error}");
    }
    let state = host.control.state();
    let voters = recorded_voters(&state, state.lineage()?).map(|(_, member)| member);
    let settings = &host.settings;
    let last = NodeDir::of(&settings.state_dir, name).run(&*settings.disk);
    let boot = i32::try_from(std::process::id()).ok().and_then(|pid| ProcessId::of(pid).ok());
    let saw_the_end = match (last, boot) {
        (Kept::Known(run), Some(own)) => {
            run.process.boot == own.boot && run.data_dir == paths.data_dir
        }
        _ => false,
    };
    Some(StoppedNode {
        disk: settings.disk.clone(),
        root: settings.records.clone(),
        inspector: Binary::InTree.resolve(&settings.manager),
        node: name.to_owned(),
        member,
        paths,
        saw_the_end,
        is_divergent: state.divergence(name).is_some(),
        is_replaced: state.recovery.iter().any(|it| it.request.prepared.is_some()),
        stock_voters: is_stock.then(|| voters.collect()),
    })
}

/// The node and member ID of each voter, according to the control state.
pub(crate) fn recorded_voters<'a>(
    state: &'a ControlState,
    lineage: &'a Lineage,
) -> impl Iterator<Item = (&'a str, MemberId)> {
    lineage.members().filter_map(move |node| {
        let is_learner = lineage.joined.get(node).is_some_and(|joined| !joined.votes);
        let observed = state.node(node).and_then(NodeRecord::member);
        let (_, member) = observed.or_else(|| lineage.member(node)).filter(|_| !is_learner)?;
        Some((node, member))
    })
}

/// Keeps the fences, and the guards and records of stock etcd, in step with the control state, and
/// removes the unused files of recoveries, until the control group shuts down.
/// `pause` trims a period, so that the agent's tasks wake together.
pub async fn follow_fences(host: Arc<Host>, pause: impl Fn(Duration) -> Duration) {
    tokio::select! {
        () = Box::pin(follow_states(&host)) => {}
        () = Box::pin(stock::follow(&host, pause)) => {}
        () = Box::pin(remove_leftovers(&host)) => {}
    }
}

async fn follow_states(host: &Arc<Host>) {
    let mut states = host.control.watch();
    // The inputs at the time when all fences were last up to date.
    let mut settled = None;
    loop {
        let state = states.borrow_and_update().clone();
        let inputs = inputs(&state);
        if settled != Some(inputs) {
            settled = follow(host, &state).await.then_some(inputs);
        }
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY_DELAY), if settled.is_none() => {}
        }
    }
}

/// The parts of the control state that fences depend on.
fn inputs(state: &ControlState) -> (u64, u64, bool, usize) {
    let epoch = state.lineage().map_or(0, |lineage| lineage.epoch.get());
    (epoch, state.recovery_epoch, state.recovery.is_some(), state.nodes.len())
}

/// Updates every node's fence. Returns false if one has to be retried.
async fn follow(host: &Arc<Host>, state: &ControlState) -> bool {
    let Some(lineage) = state.formed_lineage() else { return true };
    let spec = host.spec().ok().flatten();
    host.keep_nodes(spec.as_deref()).await;
    let mut is_settled = true;
    for name in host.nodes().into_keys() {
        if let Err(reason) = follow_node(host, state, lineage, &name).await {
            tracing::warn!(node = name, "cannot update the recovery fence: {reason}");
            is_settled = false;
        }
    }
    is_settled
}

/// Releases the node's promise to an aborted attempt, so that the next attempt does not mistake it
/// for an open one.
async fn let_go(host: &Arc<Host>, name: &str) -> Result<(), RecoveryError> {
    let state = host.control.state();
    match state.formed_lineage() {
        Some(lineage) => follow_node(host, &state, lineage, name).await,
        None => Ok(()),
    }
}

async fn follow_node(
    host: &Arc<Host>,
    state: &ControlState,
    lineage: &Lineage,
    name: &str,
) -> Result<(), RecoveryError> {
    let settings = &host.settings;

    let dir = record_dir(&settings.records, lineage.uuid, name)?;
    let read_only = Record::open_read_only(settings.disk.clone(), &dir);
    let Some(fence) = read_only.read::<Fence>()? else { return Ok(()) };
    let Some(next) = next(&fence, state, lineage) else { return Ok(()) };
    // For a node that takes part in the recovery, `Task::Install` opens the fence.
    if next.lineage != fence.lineage && is_of(state, name) {
        return Ok(());
    }
    if next.lineage != fence.lineage
        && let Some(kept) = host.node(name)
    {
        kept.supervisor.stop().await?;
    }
    let record = Record::seize(settings.disk.clone(), &dir)?;
    // A task may have changed the fence before it was locked.
    if record.read::<Fence>()?.as_ref() != Some(&fence) {
        return Err(RecoveryError::FenceChanged);
    }
    let _lock = host.stock_lock.lock();
    // The guard goes first, so that its removal is repeated after a crash.
    if next.lineage == fence.lineage
        && next.hold == Hold::Free
        && let Some(member) = host.paths_of(name).and_then(|it| host.stock_member(state, name, it))
    {
        member.release()?;
    }
    record.write(&next)?;
    tracing::info!(
        node = name,
        "released the recovery fence for cluster generation {}",
        fence.promised.epoch
    );
    Ok(())
}

/// Whether a recovery in progress is rebuilding this node.
pub(crate) fn is_of(state: &ControlState, name: &str) -> bool {
    state.recovery.as_ref().is_some_and(|recovery| recovery.built.contains_key(name))
}

/// The fence that follows from the committed state, or `None` if it is up to date.
pub(crate) fn next(fence: &Fence, state: &ControlState, lineage: &Lineage) -> Option<Fence> {
    let next = if lineage.epoch > fence.lineage {
        let (seed, image_end) = (0.into(), EntryId::default());
        fence.open(&Choice { lineage: lineage.identity(), seed, image_end })
    } else if fence.hold != Hold::Free && state.has_abandoned(fence.promised) {
        // An adopted choice stays held, because it may have been opened elsewhere.
        fence.abort(fence.promised)
    } else {
        return None;
    };
    (next != *fence).then_some(next)
}

#[cfg(test)]
mod tests {
    use base::Epoch;
    use control::{BootstrapPhase, LineageRecord};
    use spec::InitialState;
    use uuid::Uuid;

    use super::*;

    const CLUSTER: Uuid = Uuid::from_u128(7);

    fn lineage(epoch: u64) -> Lineage {
        Lineage {
            uuid: CLUSTER,
            token: format!("t-{epoch}"),
            epoch: Epoch::new(epoch),
            initial_state: InitialState::Existing,
            initial_cluster: vec![("n1".into(), vec!["http://127.0.0.1:1".into()])],
            incarnations: [].into(),
            joined: [].into(),
            left: [].into(),
            adopted: None,
        }
    }

    fn promised(epoch: u64) -> Fence {
        let attempt = Attempt { epoch: Epoch::new(epoch), by: Uuid::from_u128(1) };
        let request = FenceRequest { cluster: CLUSTER, replaces: Epoch::new(1), attempt };
        Fence::new(CLUSTER, Epoch::new(1)).promise(&request).unwrap()
    }

    fn state(epoch: u64, recovery_epoch: u64) -> ControlState {
        let record = LineageRecord { lineage: lineage(epoch), phase: BootstrapPhase::Formed };
        ControlState { lineage: Some(record), recovery_epoch, ..ControlState::default() }
    }

    #[test]
    fn a_promise_is_kept_until_its_attempt_is_known_to_be_aborted_r3() {
        let fence = promised(3);
        // A state that is being replayed after a restart may not have reached the attempt yet.
        assert_eq!(next(&fence, &state(1, 2), &lineage(1)), None);
        let next = next(&fence, &state(1, 3), &lineage(1)).unwrap();
        assert_eq!((next.hold, next.promised.epoch), (Hold::Free, Epoch::new(3)), "never reused");
    }

    #[test]
    fn a_host_that_missed_a_recovery_never_runs_the_old_generation_r3() {
        for fence in [Fence::new(CLUSTER, Epoch::new(1)), promised(2), promised(3)] {
            let next = next(&fence, &state(3, 3), &lineage(3)).unwrap();
            assert_eq!(next.lineage, Epoch::new(3));
            assert!(next.permits(&lineage(1).identity()).is_err());
        }
        let fence = Fence::new(CLUSTER, Epoch::new(3));
        assert_eq!(next(&fence, &state(3, 3), &lineage(3)), None, "it is so");
    }
}

//! Runs the committed tasks for this host's nodes, one at a time per node, and commits their
//! outcomes. A task that was withdrawn meanwhile gets no outcome; the leader agent observes the
//! node again.

pub(crate) mod convert;
pub(crate) mod error;
pub(crate) mod hooks;
pub(crate) mod leader;
mod move_data;
mod secrets;

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use base::MemberId;
use client::ClientOptions;
use control::{Entry, Task, TaskRecord, recovery::Phase};
use disk::Directory;
use spec::{Binary, ClusterSpec, DataPaths, Goal, Launch, LaunchChange};
use supervise::{NodeDir, Record, ShimConfig};

use self::{
    error::TaskError,
    leader::{MOVE_LEADER_MAX, hand_over},
};
use crate::{
    archives::{self, Note, leave_note},
    boot, certificates,
    compat::StopOutcome,
    error::PathError,
    host::{Host, Node},
    member_client,
    probe::stock_directories,
    recovery::{
        promise,
        rebuild::{self, Salvager, image},
    },
};

/// Delay before retrying after the control group was unavailable.
const OUTCOME_PAUSE: Duration = Duration::from_millis(300);

/// Runs this host's tasks as they are committed, until the control group shuts down.
pub async fn run_tasks(host: Arc<Host>, salvager: Arc<dyn Salvager>) {
    let mut states = host.control.watch();
    let mut changes = host.changes.subscribe();
    let mut is_current = false;
    let (mut was_released, mut given_back) = (false, BTreeSet::new());
    loop {
        changes.borrow_and_update();
        let state = states.borrow_and_update().clone();
        let is_released = state.is_released();
        if is_released && !was_released {
            host.let_go();
            given_back.clear();
        }
        was_released = is_released;
        if is_released && !state.is_ejected() {
            boot::restore_originals(&host, &mut given_back).await;
        }
        let own = host.name().unwrap_or_default();
        let tasks = || state.tasks.iter().filter(|(_, record)| record.host == own);
        // After a restart the local state may be stale, and list tasks that were already done.
        if !is_current && tasks().next().is_some() {
            match host.control.catch_up().await {
                Ok(()) => is_current = true,
                Err(error) if error.is_fatal() => return,
                Err(_) => tokio::time::sleep(OUTCOME_PAUSE).await,
            }
            continue;
        }
        for (node, record) in tasks() {
            if host.running_tasks.take(node, record.id) {
                crate::spawn::spawn(carry_out(
                    host.clone(),
                    node.clone(),
                    record.clone(),
                    salvager.clone(),
                ));
            }
        }
        tokio::select! {
            biased;
            changed = states.changed() => if changed.is_err() { return },
            // A task may have finished, which unblocks the node's next one.
            _ = changes.changed() => {}
        }
    }
}

async fn carry_out(host: Arc<Host>, node: String, record: TaskRecord, salvager: Arc<dyn Salvager>) {
    let TaskRecord { id, task, .. } = record;
    let is_open = || host.control.state().tasks.get(&node).is_some_and(|open| open.id == id);
    // The task may have been withdrawn since it was claimed.
    if is_open() {
        let result = perform(&host, &node, &task, &*salvager).await;
        host.running_tasks.done(&node);
        let (done, text) = match result {
            Ok(text) => (true, text),
            Err(error) => {
                tracing::debug!(node, kind = ?error.kind(), "task {id} did not succeed: {error}");
                (false, error.to_string())
            }
        };
        let untouched = !done && move_data::has_moved_nothing(&host, &task);
        let outcome = Entry::TaskDone { node: node.clone(), id, done, text, untouched };
        while is_open() {
            match host.control.commit(outcome.clone()).await {
                Ok(_) => break,
                Err(error) if error.is_fatal() => break,
                Err(error) => {
                    tracing::warn!(
                        "cannot commit the outcome of task {id} for {node}: {}",
                        base::ErrorChain(&error)
                    );
                    tokio::time::sleep(OUTCOME_PAUSE).await;
                }
            }
        }
    }
    host.end_task(&node);
}

/// Runs one task and returns its outcome text.
async fn perform(
    host: &Arc<Host>,
    name: &str,
    task: &Task,
    salvager: &dyn Salvager,
) -> Result<String, TaskError> {
    if let Some(machine) = host.machine.get() {
        return machine
            .perform(name, task)
            .await
            .map_err(|error| std::io::Error::other(error).into());
    }
    let spec = host.spec()?;
    host.keep_nodes(spec.as_deref()).await;
    let kept = || supervised(host, name);
    match task {
        Task::Hook(call) => {
            let spec = spec.ok_or(TaskError::NoSpec)?;
            hooks::run_hook(host, &spec, call).await
        }
        // A removed node may no longer have a supervisor.
        Task::Archive { data_dir, wal_dir, label } => {
            if let Ok(kept) = kept() {
                kept.supervisor.stop().await?;
            }
            for dir in [data_dir, wal_dir].into_iter().flatten() {
                host.permits_archive(Path::new(dir))?;
            }
            crate::recovery::stock::guard_before_archiving(host, name);
            let dirs = [(data_dir, label.clone()), (wal_dir, format!("{label}-wal"))];
            let paths = archive_dirs(host, name, spec.as_deref(), dirs)?;
            retire(host, name, label)?;
            spec.inspect(|spec| secrets::delete_if_removed(host, spec));
            Ok(paths)
        }
        Task::Move { relocation, label } => {
            move_data::move_data(host, name, relocation, label).await
        }
        Task::Start { data_dir, wal_dir, epoch, launch } => {
            let kept = kept()?;
            let spec = spec.ok_or(TaskError::NoSpec)?;
            let paths =
                DataPaths { data_dir: data_dir.into(), wal_dir: wal_dir.as_ref().map(Into::into) };
            let config = start_config(host, &spec, name, &paths, *epoch, launch.as_ref())?;
            start(host, &kept, config, &spec).await
        }
        Task::Convert { epoch, launch } => {
            let spec = spec.ok_or(TaskError::NoSpec)?;
            let paths = host.paths_of(name);
            let paths = paths.ok_or_else(|| TaskError::NotInSpec { node: name.to_owned() })?;
            let config = start_config(host, &spec, name, &paths, *epoch, launch.as_ref())?;
            Box::pin(convert::convert(host, &config)).await
        }
        Task::StartUnchecked => start_unchecked(host, name).await,
        Task::Image { attempt, choice } => Ok(image(host, name, *attempt, choice, salvager).await?),
        Task::Stage { attempt, choice, members, .. } => {
            Ok(Box::pin(rebuild::stage(host, name, *attempt, choice, members, salvager)).await?)
        }
        Task::Install { choice, label } => Ok(rebuild::install(host, name, choice, label).await?),
        Task::Fence { request } => Ok(promise::fence(host, name, request).await?),
        Task::Accept { attempt, choice } => {
            Ok(promise::accept(host, name, *attempt, choice).await?)
        }
        Task::Stop { for_good } => {
            Ok(stop(host, name, spec.as_deref().filter(|_| !for_good)).await?.to_string())
        }
        Task::MoveLeader { to } => move_leader(host, &kept()?, *to).await,
    }
}

/// Starts a node, or takes over its running process.
async fn start(
    host: &Host,
    kept: &Node,
    config: ShimConfig,
    spec: &ClusterSpec,
) -> Result<String, TaskError> {
    if kept.state.borrow().phase.running().is_none() {
        can_begin(host, &config).await?;
        convert::before_start(host, &config).await?;
        prepare(host, &config).await?;
    }
    // Do this first, so that no reboot can start the node both directly and through the
    // agent.
    let replaced = start_agent_at_boot(host, &config, &spec.source).await?;
    if kept.state.borrow().phase.running().is_none() {
        boot::ejected::check_is_managed(&config.data_dir)?;
        host.admit(&config)?;
    }
    kept.supervisor.start(config).await?;
    let pid = kept.state.borrow().phase.running().map(|run| run.process.pid);
    Ok(pid.map_or_else(
        || "the process exited immediately".to_owned(),
        |pid| format!("pid {pid}{replaced}"),
    ))
}

/// Stops a node. If it is to be started again under `restart_spec`, first checks that this will be possible.
async fn stop(
    host: &Host,
    name: &str,
    restart_spec: Option<&ClusterSpec>,
) -> Result<StopOutcome, TaskError> {
    let supervised = supervised(host, name)?;
    if let Some(spec) = restart_spec
        && let Some(node) = spec.node(name)
    {
        certificates::check_certificates(spec, node, host.settings.clock.wall())?;
        host.permits(&host.shim_config(spec, node)?)?;
    }
    supervised.supervisor.stop().await?;
    let was_killed = supervised.state.borrow().last_end.as_ref().is_some_and(|end| end.was_killed);
    Ok(if was_killed { StopOutcome::Killed } else { StopOutcome::Graceful })
}

/// R4: archives the directories. Returns the path of the first archive, or an empty string if there
/// was nothing to archive.
fn archive_dirs(
    host: &Host,
    node: &str,
    spec: Option<&ClusterSpec>,
    dirs: [(&Option<String>, String); 2],
) -> Result<String, TaskError> {
    let mut paths = Vec::new();
    for (dir, label) in dirs {
        let Some(dir) = dir else { continue };
        let data_paths = archive_dir(host, Path::new(dir), &label)?;
        let has_note = |data_paths: &String| archives::has_note(Path::new(data_paths));
        if let Some((data_paths, is_new)) = &data_paths
            && (*is_new || !has_note(data_paths))
        {
            let is_destroyed = matches!(host.control.state().goal, Some(Goal::Destroy { .. }));
            let reason = match spec.and_then(|spec| spec.node(node)) {
                _ if is_destroyed => "the cluster was destroyed",
                Some(_) => "the member was replaced, or removed outside the manager",
                None => "the node was removed from the spec",
            };
            let note = Note {
                at_ms: base::unix_ms(host.settings.clock.wall()),
                node: node.to_owned(),
                from: dir.clone(),
                reason: reason.to_owned(),
                ..Note::default()
            };
            leave_note(&*host.settings.disk, Path::new(data_paths), note);
        }
        paths.push(data_paths.map_or_default(|(data_paths, _)| data_paths));
    }
    Ok(paths.into_iter().next().unwrap_or_default())
}

/// Archives one directory. Returns the archive's path and whether it is new; an interrupted attempt
/// may have created it already.
fn archive_dir(host: &Host, dir: &Path, label: &str) -> Result<Option<(String, bool)>, TaskError> {
    let disk = &*host.settings.disk;
    let at_path = PathError::at(dir);
    let directory = Directory::find(dir).map_err(at_path)?;
    if let Some(paths) = directory.archive(disk, label).map_err(at_path)? {
        return Ok(Some((paths.display().to_string(), true)));
    }
    let before = archives::of_member(disk, &directory.archive_root(), label).map_err(at_path)?;
    Ok(before.map(|paths| (paths.display().to_string(), false)))
}

pub(crate) fn start_config(
    host: &Host,
    spec: &ClusterSpec,
    name: &str,
    paths: &DataPaths,
    epoch: u64,
    before: Option<&Launch>,
) -> Result<ShimConfig, TaskError> {
    let earlier = spec_of_leaving_voter(host, spec, name);
    let spec = earlier.as_ref().unwrap_or(spec);
    let node = spec.node(name).ok_or_else(|| TaskError::NotInSpec { node: name.to_owned() })?;
    let node = &paths.give(node);
    let state = host.control.state();
    // R3: the generation has been replaced since the task was issued.
    if state.lineage().is_none_or(|lineage| lineage.epoch.get() != epoch) {
        return Err(TaskError::EpochOver { epoch });
    }
    certificates::check_certificates(spec, node, host.settings.clock.wall())?;
    let config = host.shim_config(spec, node)?;
    let config = match before {
        Some(before) => {
            let launch = before
                .again(&config.launch)
                .map_err(|reason| TaskError::CannotRollBack { reason })?;
            ShimConfig { launch, ..config }
        }
        None if state.keeps_settings() => with_previous_settings(host, config),
        None => config,
    };
    host.permits(&config)?;
    certificates::prepare_files(&host.settings, spec, &config)?;
    // Stock members that start together each wait 7 s per peer for a hash, because none answers
    // before its own check ends. After a recovery they all hold the same verified image.
    let opened = state.recovery.as_ref().filter(|it| it.phase == Phase::Opened);
    let is_rebuilt = opened.is_some_and(|it| it.built.contains_key(name));
    let is_stock = config.launch.binary != Binary::InTree.resolve(&host.settings.manager);
    Ok(ShimConfig { skips_initial_check: is_rebuilt && is_stock, ..config })
}

/// During a recovery, the last spec that listed a voter whose removal is still pending. The recovered
/// cluster may have no quorum without that voter (R19).
fn spec_of_leaving_voter(host: &Host, spec: &ClusterSpec, name: &str) -> Option<ClusterSpec> {
    let state = host.control.state();
    if spec.node(name).is_some() || !promise::is_of(&state, name) {
        return None;
    }
    let earlier = state.earlier_specs.iter().rev();
    let mut parsed = earlier.filter_map(|it| Some(spec::parse(&spec.source, &it.text).ok()?.spec));
    parsed.find(|it| it.node(name).is_some())
}

/// Uses the settings of the node's last start, if they fit its data and its program.
fn with_previous_settings(host: &Host, config: ShimConfig) -> ShimConfig {
    let last =
        NodeDir::of(&host.settings.state_dir, &config.node).read_config(&*host.settings.disk);
    let Record::Known(ShimConfig { launch: last, .. }) = last else { return config };
    // A member that awaited a restore was hidden from clients.
    let fits = !last.environment.contains_key(base::flags::AWAITS_RESTORE)
        && last.user == config.launch.user
        && (!last.changes(&config.launch).iter().any(LaunchChange::is_of_program)
            || host.control.state().keeps_program(&config.node) && last.binary.exists());
    match last.again(&config.launch) {
        Ok(launch) if fits => ShimConfig { launch, ..config },
        _ => config,
    }
}

/// In an adopted cluster, makes the boot sequence start the agent instead of the node. Returns a
/// suffix for the task's outcome.
async fn start_agent_at_boot(
    host: &Host,
    config: &ShimConfig,
    spec: &Path,
) -> Result<String, TaskError> {
    let state = host.control.state();
    if state.lineage().is_none_or(|lineage| lineage.adopted.is_none()) {
        return Ok(String::new());
    }
    let replaced = boot::replace_with_agent(host, config, spec, Vec::new()).await?;
    let notes = replaced.iter().map(|file| {
        format!("; {} now starts the agent, and the original is saved", file.display())
    });
    Ok(notes.collect())
}

/// R4: stock etcd deletes and recreates a WAL directory that holds no log.
async fn can_begin(host: &Host, config: &ShimConfig) -> Result<(), TaskError> {
    let (user, binary) = (config.launch.user.as_deref(), &config.launch.binary);
    let Some(wal_dir) = config.wal_dir.as_deref() else { return Ok(()) };
    let Some(problem) = stock_directories::check(&config.data_dir, wal_dir, user) else {
        return Ok(());
    };
    let has_log = wal::exists(&*host.settings.disk, wal_dir);
    let has_log = has_log.map_err(PathError::at(wal_dir))?;
    if has_log || host.programs.is_ours(user, binary).await == Some(true) {
        return Ok(());
    }
    Err(TaskError::WalDir(problem))
}

/// R3, R13, R17: prepares the member record unless the binary is known to be upstream etcd.
/// `etcd-node` may be installed at any path.
async fn prepare(host: &Host, config: &ShimConfig) -> Result<(), TaskError> {
    let (user, binary) = (config.launch.user.as_deref(), &config.launch.binary);
    if *binary != Binary::InTree.resolve(&host.settings.manager)
        && host.programs.is_ours(user, binary).await == Some(false)
    {
        return Ok(());
    }
    Ok(host.prepare_record(config)?)
}

/// Archives the member record, so that the next member with this name gets a new one.
fn retire(host: &Host, name: &str, label: &str) -> Result<(), TaskError> {
    let state = host.control.state();
    let Some(lineage) = state.lineage() else { return Ok(()) };
    let settings = &host.settings;
    let paths =
        records::Record::retire(&*settings.disk, &settings.records, lineage.uuid, name, label)
            .map_err(TaskError::ArchiveRecord)?;
    if let Some(paths) = paths {
        tracing::info!(node = name, "archived the member record in {}", paths.display());
    }
    Ok(())
}

/// R11: transfers leadership, within a time limit, before the leader is stopped.
async fn move_leader(host: &Host, kept: &Node, target: MemberId) -> Result<String, TaskError> {
    let launch = kept.state.borrow().phase.running().map(|run| run.launch.clone());
    let launch = launch.ok_or(TaskError::LeaderNotRunning)?;
    let options = ClientOptions { request_timeout: MOVE_LEADER_MAX, ..ClientOptions::default() };
    let client = member_client::node_client(&[launch], options)?;
    let client = client.with_credential(host.desired.credential());
    Ok(hand_over(&client, target).await?)
}

/// Restarts a node that fails its initial corruption check, skipping the check for this one run.
async fn start_unchecked(host: &Host, name: &str) -> Result<String, TaskError> {
    let node = supervised(host, name)?;
    let last = NodeDir::of(&host.settings.state_dir, name).read_config(&*host.settings.disk);
    let Record::Known(last) = last else { return Err(TaskError::LastStartUnreadable) };
    let run = node.state.borrow().phase.running().map(|run| run.run);
    let serves = {
        let probe = node.probe.borrow();
        probe.was_ready && probe.run == run
    };
    if run.is_some() && (last.skips_initial_check || serves) {
        return Ok("has already passed or skipped its initial corruption check".to_owned());
    }
    if !host.control.state().is_desired(name) {
        return Err(TaskError::StoppedByOperator);
    }
    let config = host.restart_config(&last)?;
    // An etcd that fails the check spends most of its time in it, waiting for other members that fail it too.
    node.supervisor.stop().await?;
    node.supervisor.start(ShimConfig { skips_initial_check: true, ..config }).await?;
    Ok("was started without its initial corruption check, so that the members' data can be compared"
        .to_owned())
}

fn supervised(host: &Host, name: &str) -> Result<Node, TaskError> {
    host.node(name).ok_or_else(|| TaskError::NotSupervised { node: name.to_owned() })
}

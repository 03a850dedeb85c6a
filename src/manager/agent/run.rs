//! Starts and stops an agent (`etcd-manager agent`): locks the state directory, opens the control
//! log and spawns all tasks. Stopping the agent does not stop its nodes (R10, R14).

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base::{Clock, ErrorChain};
use control::{Control, ControlError, Marks};
use disk::Disk;
use futures::FutureExt;
use host::HostSettings;
use spec::agent_file::{self, AgentFile};
use supervise::dirs::make_private;
use tokio::{
    runtime::Handle,
    signal::unix::{SignalKind, signal},
    sync::{mpsc, watch},
};
use tokio_stream::wrappers::UnixListenerStream;
use wire::agentpb::agent_server::AgentServer;

use crate::{
    api::{
        audit::{Audit, writer::AuditWriter},
        listen, metrics,
        service::Service,
    },
    backups,
    certificates::{renewal::Renewal, revocation::Revocations},
    cluster::AgentContext,
    config_warnings,
    enrol::{self, Pending},
    error::AgentError,
    group::{
        AgentGroup, blockage,
        connection::Dialer,
        joining::Joining,
        peers::Peers,
        readdressing::{AddressChange, Readdressing},
        superseded::Superseded,
        transport::RaftTransport,
    },
    group_membership::{address_change, clones, reconcile_group, superseded_check},
    init,
    maintenance::{
        comparison, elections, health_watch::HealthWatch, links::Links, reachability::Reachability,
        sampling, slow_leader, space,
    },
    reconcile::{REQUESTS_MAX, Reconciler},
    recovery::boot_check,
    requests::RequestRouter,
    runtime_thread::RuntimeThread,
    spec_watch::{self, equal_specs},
    state_dir::{self, Predecessor, SOCKET},
    task_set::TaskSet,
    units::Units,
};

/// Capacity of the queue of node events for the journal.
const EVENTS_MAX: usize = 64;
/// Delay before exiting, so that the response to the call that caused the exit is sent.
const ANSWERED: Duration = Duration::from_millis(50);

/// The settings and dependencies of an agent.
#[derive(Debug, Clone)]
pub struct AgentOptions {
    /// Path of `etcd-manager`, which is also the shim.
    pub manager: PathBuf,
    /// Created if it does not exist.
    pub state_dir: PathBuf,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    /// Object store settings from the environment.
    pub variables: bucket::Variables,
    /// Where to write a pid file once the agent is ready.
    pub pid_file: Option<PathBuf>,
    /// The content of `agent.toml`, or `None` for the embedded agent of a single machine.
    pub file: Option<AgentFile>,
    /// Whether to terminate an agent that already uses the state directory, instead of failing.
    pub replaces: bool,
}

/// Runs an agent until a signal or the API stops it. SIGUSR1 also stops the nodes of this host.
pub async fn run(options: AgentOptions) -> Result<(), AgentError> {
    let in_state_dir = |source| AgentError::StateDir { path: options.state_dir.clone(), source };
    make_private(&*options.disk, &options.state_dir).map_err(in_state_dir)?;
    let state_dir = options.state_dir.canonicalize().map_err(in_state_dir)?;
    let predecessor = if options.replaces { Predecessor::Ends } else { Predecessor::Stays };
    let _lock = state_dir::take(&*options.disk, &state_dir, predecessor).await?;
    tracing::info!(
        "starting agent {} with state directory {}",
        control::build_name(),
        state_dir.display()
    );
    if let Some(file) = &options.file
        && Pending::of(&state_dir).exists(&*options.disk).map_err(in_state_dir)?
    {
        return await_enrolment(&options, file, &state_dir).await;
    }
    run_locked(options, state_dir).await
}

/// Runs in enrolment mode. Once enrolled, the agent starts again with its certificates.
async fn await_enrolment(
    options: &AgentOptions,
    file: &AgentFile,
    state_dir: &Path,
) -> Result<(), AgentError> {
    let (_shutdown, ending) = watch::channel(false);
    let requested = asked_to_end(ending);
    let (disk, clock) = (options.disk.clone(), &options.clock);
    tokio::select! {
        enrolled = enrol::wait(file, state_dir, disk, clock, options.pid_file.as_ref()) => {
            enrolled.and(Err(AgentError::RestartRequired))
        }
        _ = requested => Ok(()),
    }
}

/// Runs an agent that holds the lock on its state directory.
async fn run_locked(options: AgentOptions, state_dir: PathBuf) -> Result<(), AgentError> {
    let records = record_dir(options.file.as_ref(), &state_dir);
    let mut tasks = TaskSet::new();
    let (control, group) = tokio::select! {
        opened = open_control(&options, &state_dir, &records) => opened?,
        panicked = tasks.first_exit() => return panicked,
    };
    let settings = HostSettings {
        manager: options.manager,
        records,
        state_dir,
        disk: options.disk,
        clock: options.clock,
    };
    Box::pin(address_change::stop_nodes(group.as_deref(), &settings)).await?;
    let (events_in, events) = mpsc::channel(EVENTS_MAX);
    let (requests_in, requests) = mpsc::channel(REQUESTS_MAX);
    let (shutdown, ending) = watch::channel(false);
    // Install the handlers before serving: a client may send a signal right after its first
    // response.
    let requested = asked_to_end(ending.clone());
    let thread = RuntimeThread::start("supervision").map_err(AgentError::Thread)?;
    let supervision = thread.handle().clone();
    let cluster =
        AgentContext::new(settings, control, group, events_in, options.variables, supervision);
    clones::check_at_start(&cluster).await;
    let router = RequestRouter { cluster: cluster.clone(), requests: requests_in };
    spawn_background_tasks(&mut tasks, &router);
    let in_control = |error: ControlError| {
        tracing::error!("{}; the agent exits, and its nodes keep running", ErrorChain(&error));
        AgentError::from(error)
    };
    let journal = host::commit_events(cluster.host.clone(), events);
    tasks.spawn("journal", async move { journal.await.map_err(in_control) });
    let reconciler = Reconciler::new(cluster.clone(), requests);
    tasks.spawn("reconciler", async move { reconciler.run().await.map_err(in_control) });
    let service = Service { router: router.clone(), shutdown, relay: Arc::default() };
    if let Some(group) = cluster.group.clone() {
        spawn_group_tasks(&mut tasks, &router, group, service.clone(), ending.clone());
    }
    let broken = cluster.control.clone();
    tasks.spawn("control log", async move {
        Err(in_control(ControlError::Broken(broken.broken().await)))
    });
    let reporting = init::report_nodes(cluster.clone(), options.pid_file.clone());
    tasks.spawn_endless("service status", reporting);
    tasks.spawn_lasting("unix socket", serve(service, options.pid_file, ending));
    tasks.spawn_lasting("init notifications", init::ping_watchdog(cluster.clone()).map(Ok));
    let (ended, is_drained) = tokio::select! {
        exit = tasks.first_exit() => (exit, false),
        drains = requested => (Ok(()), drains),
    };
    if ended.is_err() && cluster.control.leave_if_rolled_back()? {
        return Err(AgentError::RestartRequired);
    }
    if !matches!(ended, Err(AgentError::RestartRequired)) {
        init::notify(sd_notify::NotifyState::Stopping);
    }
    if let Err(error @ AgentError::TaskFailed { .. }) = &ended {
        tracing::error!("{error}");
    }
    tasks.stop_work();
    if is_drained {
        init::drain(cluster).await;
    } else {
        tracing::info!("agent exiting; its nodes keep running");
    }
    ended
}

/// Spawns the background tasks of every agent.
fn spawn_background_tasks(tasks: &mut TaskSet, router: &RequestRouter) {
    let cluster = &router.cluster;
    let panics = tasks.blocking_panic();
    tasks.spawn_endless("panic warnings", report_panics(cluster.clone(), panics));
    tasks.spawn_endless("spec file", spec_watch::run(router.clone()));
    let salvager = Arc::new(crate::recovery::salvage::FromBackups(cluster.clone()));
    let preparations = host::run_preparations(cluster.host.clone(), salvager.clone());
    let context = cluster.clone();
    tasks.spawn_endless("restore preparation", async move {
        tokio::join!(preparations, backups::remove_built(&context));
    });
    tasks.spawn_endless("host tasks", host::run_tasks(cluster.host.clone(), salvager));
    tasks.spawn_endless(
        "fences",
        host::follow_fences(cluster.host.clone(), cluster.cadence.pauses()),
    );
    tasks.spawn_endless("boot check", boot_check::run(cluster.clone()));
    tasks.spawn_endless("metrics", metrics::run(cluster.clone()));
    tasks.drive::<config_warnings::CertificateLog>(cluster);
    tasks.drive::<Renewal>(cluster);
    tasks.drive::<Revocations>(cluster);
    tasks.drive::<Units>(cluster);
    tasks.drive::<backups::Schedule>(cluster);
    tasks.drive::<backups::RecorderCheck>(cluster);
    tasks.drive::<backups::Files>(cluster);
    tasks.drive::<backups::kit::Kits>(cluster);
    tasks.drive::<backups::replaced::ReplacementCheck>(cluster);
    tasks.spawn_endless("deltas", backups::record_deltas(cluster.clone()));
    tasks.drive::<comparison::ComparisonTask>(cluster);
    tasks.drive::<comparison::examine::Examination>(cluster);
    tasks.drive::<slow_leader::SlowLeader>(cluster);
    tasks.drive::<elections::Elections>(cluster);
    tasks.drive::<AuditWriter>(cluster);
    tasks.drive::<sampling::Sampling>(cluster);
    tasks.spawn("state directory", state_dir::watch_identity(cluster.clone()));
    tasks.drive::<space::SpaceTask>(cluster);
    tasks.drive::<space::ballast::Ballast>(cluster);
}

/// Spawns the tasks that only an agent in a group of several needs.
fn spawn_group_tasks(
    tasks: &mut TaskSet,
    router: &RequestRouter,
    group: Arc<AgentGroup>,
    service: Service,
    ending: watch::Receiver<bool>,
) {
    let cluster = &router.cluster;
    tasks.spawn_endless("spec copies", equal_specs::run(router.clone(), group.clone()));
    tasks.spawn_endless("agent addresses", group.clone().follow_addresses(cluster.control.clone()));
    let marks = Marks::new(
        cluster.host.settings.disk.clone(),
        &cluster.host.settings.records,
        &group.file.host,
    );
    tasks.spawn_endless(
        "high-water mark",
        control::keep_mark(cluster.control.clone(), marks, cluster.cadence.pauses()),
    );
    tasks.drive::<reconcile_group::GroupMembership>(cluster);
    tasks.spawn_endless("newer groups", superseded_check::run(cluster.clone(), group.clone()));
    tasks.drive::<clones::CloneCheck>(cluster);
    tasks.drive::<address_change::AddressWatch>(cluster);
    tasks.drive::<Reachability>(cluster);
    tasks.drive::<Links>(cluster);
    tasks.drive::<HealthWatch>(cluster);
    let abandoned = group.clone();
    tasks.spawn("group replacement", async move {
        abandoned.requires_restart.notified().await;
        tokio::time::sleep(ANSWERED).await;
        Err(AgentError::RestartRequired)
    });
    let (peers, pause) = (group.peers.clone(), cluster.cadence.pauses());
    tasks.spawn_endless("trusted CAs", async move { peers.watch_trust(pause).await });
    let transport = group.transport.handle().clone();
    let watching = blockage::watch_main(
        Handle::current(),
        cluster.control.clone(),
        group.blocked.clone(),
        cluster.cadence.pauses(),
    );
    tasks.spawn_on("main thread", watching.map(Ok), &transport);
    let served = listen::serve_others(service, Handle::current(), cluster.clone(), group, ending);
    tasks.spawn_on("agent port", served, &transport);
}

fn record_dir(file: Option<&AgentFile>, state_dir: &Path) -> PathBuf {
    let named = file.and_then(|file| file.record_dir.clone());
    named.unwrap_or_else(|| agent_file::default_record_dir(state_dir))
}

/// Logs each panic in blocking work, and keeps the latest for `status`.
async fn report_panics(cluster: Arc<AgentContext>, mut warnings: watch::Receiver<Option<String>>) {
    while warnings.changed().await.is_ok() {
        let Some(warning) = warnings.borrow_and_update().clone() else { continue };
        tracing::error!("{warning}");
        *cluster.panic_warning.lock() = Some(warning);
    }
}

/// Opens the control log, for an embedded agent or for a member of a group.
async fn open_control(
    options: &AgentOptions,
    state_dir: &Path,
    records: &Path,
) -> Result<(Control, Option<Arc<AgentGroup>>), AgentError> {
    let dir = state_dir.join("control");
    let (disk, clock) = (options.disk.clone(), options.clock.clone());
    state_dir::wait_for_control_log(&*disk, &dir).await;
    let Some(file) = options.file.clone() else {
        return Ok((Control::open(disk, clock, &dir).await?, None));
    };
    let now = clock.wall();
    crate::certificates::renewal::at_start(&*disk, &file, now);
    let dialer = Dialer::of(&file);

    let transport = RuntimeThread::start("transport").map_err(AgentError::Thread)?;
    // Raft messages use their own connections, so that a large response cannot delay a heartbeat.
    let raft_peers = Arc::new(Peers::new(dialer.clone()));
    let raft_transport = Arc::new(RaftTransport::new(raft_peers, transport.handle().clone()));
    let peers = Arc::new(Peers::new(dialer));
    let marks = Marks::new(disk.clone(), records, &file.host);
    let (control, local_agent) = Control::open_in_group(disk, clock, &dir, &marks, |local_agent| {
        raft_transport.learn(local_agent.contacts().iter().cloned());
        raft_transport.clone()
    })
    .await?;
    raft_transport.attach(control.clone());
    if local_agent.group().is_none() {
        // Without a group there are no nodes to supervise, so fail early on a bad configuration.
        config_warnings::check_agent_file(&file, now)?;
    }
    let superseded =
        Superseded::new(control.clone(), raft_transport.clone(), options.disk.clone(), state_dir);
    let joining = Joining::read(options.disk.clone(), state_dir);
    let mut group =
        AgentGroup::new(file, local_agent, transport, peers, raft_transport, superseded, joining);
    group.readdressing =
        Readdressing::new(AddressChange::read(&*options.disk, state_dir)?, &control);
    Ok((control, Some(Arc::new(group))))
}

/// Installs the signal handlers immediately. The future resolves at shutdown, to whether the nodes
/// must be stopped too (SIGUSR1).
fn asked_to_end(mut ending: watch::Receiver<bool>) -> impl Future<Output = bool> {
    let signals =
        [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::user_defined1()].map(signal);
    async move {
        let [Ok(mut terminate), Ok(mut interrupt), Ok(mut drain)] = signals else { return false };
        let by_api = async {
            if ending.wait_for(|ending| *ending).await.is_err() {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(ANSWERED).await;
        };
        tokio::select! {
            _ = terminate.recv() => false,
            _ = interrupt.recv() => false,
            _ = drain.recv() => true,
            () = by_api => false,
        }
    }
}

/// Serves the unix socket. Readiness is reported after the first attempt to bind the agent port.
async fn serve(
    service: Service,
    pid_file: Option<PathBuf>,
    mut ending: watch::Receiver<bool>,
) -> Result<(), AgentError> {
    let cluster = service.router.cluster.clone();
    let settings = &cluster.host.settings;
    let listener = state_dir::bind(&*settings.disk, &settings.state_dir)?;
    let stop = async move {
        drop(ending.wait_for(|ending| *ending).await);
    };
    let audited = cluster.clone();
    let serving = tonic::transport::Server::builder()
        .layer(tower::layer::layer_fn(move |inner| Audit { inner, cluster: audited.clone() }))
        .add_service(AgentServer::new(service))
        .serve_with_incoming_shutdown(UnixListenerStream::new(listener), stop);
    let report_readiness = async {
        if let Some(group) = &cluster.group {
            group.has_tried_port.notified().await;
        }
        init::leave_pid_file(&*settings.disk, pid_file.as_ref());
        init::notify(sd_notify::NotifyState::Ready);
        std::future::pending().await
    };
    let served = tokio::select! {
        served = serving => served,
        never = report_readiness => never,
    };
    let path = settings.state_dir.join(SOCKET);
    served.map_err(|error| AgentError::Socket { path, source: io::Error::other(error) })?;
    // Streams may still be open; `run` decides when the agent exits.
    std::future::pending().await
}

/// Stops the agent and the nodes of this host, including nodes that a killed agent left running.
/// The desired state is unchanged, so the next agent starts them again.
///
/// # Errors
/// [`AgentError::NotStopped`], or the state directory cannot be used.
pub async fn stop_nodes(options: AgentOptions) -> Result<(), AgentError> {
    let in_state_dir = |source| AgentError::StateDir { path: options.state_dir.clone(), source };
    let state_dir = match options.state_dir.canonicalize() {
        Ok(state_dir) => state_dir,
        // Nothing was ever started.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(in_state_dir(error)),
    };
    let _lock = state_dir::take(&*options.disk, &state_dir, Predecessor::StopsNodes).await?;
    let (manager, disk, clock) = (options.manager, options.disk, options.clock);
    let failures = supervise::stop_left(&state_dir, manager, disk, clock).await;
    let failures = failures.map_err(in_state_dir)?;
    if failures.is_empty() { Ok(()) } else { Err(AgentError::NotStopped(failures.join("; "))) }
}

//! Assembles an agent on a given machine, network and control log, as `tests/simulator` does.
//!
//! Unlike [`run()`](crate::run()), this opens no socket and starts no thread or task. The caller
//! polls the futures of the tasks that it wants, and delivers the calls of other agents.

use std::sync::Arc;

use control::{Control, ControlError, LocalAgent};
use futures::{future::BoxFuture, stream::BoxStream};
use host::{Host, HostFacts, HostSettings, PreparationReport, Salvager, machine::Machine};
use spec::agent_file::AgentFile;
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};
use tonic::{Status, body::Body, codegen::http};
use tower::ServiceExt as _;
use wire::agentpb::{
    GreetResponse, LookRequest, PrepareDataRequest, Progress, PruneBackupsResponse,
    agent_server::AgentServer, peers_server::PeersServer,
};

use crate::{
    api::{peer_service::PeerService, service::Service},
    background::{self, Periodic},
    backups::{self, BackupKind},
    cluster::AgentContext,
    group::{
        AgentGroup, joining::Joining, peers::Peers, superseded::Superseded,
        transport::RaftTransport,
    },
    group_membership::form_group,
    maintenance::{comparison::ComparisonTask, slow_leader::SlowLeader},
    progress::Origin,
    reconcile::{REQUESTS_MAX, Reconciler},
    recovery::salvage::FromBackups,
    requests::RequestRouter,
    runtime_thread::RuntimeThread,
    status::{StatusReport, gather::gather},
};
pub use crate::{
    backups::BUILT,
    group::peers::{Network, OBSERVATION_MAX},
    quorum_loss::voters,
    requests::Call,
};

type Reply<'a, T> = BoxFuture<'a, Result<T, Status>>;
type Lines = BoxStream<'static, Result<Progress, Status>>;

/// The dependencies of an agent that is already a member of a group.
#[derive(Debug)]
pub struct Parts {
    pub file: AgentFile,
    pub settings: HostSettings,
    pub control: Control,
    pub local_agent: LocalAgent,
    pub network: Box<dyn Network>,
}

/// The warnings that an agent keeps about its backups.
#[derive(Debug, Clone, Copy)]
pub struct BackupWarnings {
    pub has_closed_gap: bool,
    pub has_conflict: bool,
    pub failed_refills: usize,
}

/// An assembled agent. Cheap to clone. Its futures are boxed, so that only this crate compiles them.
#[derive(Debug, Clone)]
pub struct AgentHandle {
    router: RequestRouter,
    group: Arc<AgentGroup>,
}

impl AgentHandle {
    /// Returns the agent and its reconcile loop. Must be called within a Tokio runtime.
    pub fn new(
        Parts { file, settings, control, local_agent, network }: Parts,
        machine: &dyn Fn(&Arc<Host>) -> Arc<dyn Machine>,
    ) -> (Self, BoxFuture<'static, Result<(), ControlError>>) {
        let HostSettings { disk, state_dir, .. } = &settings;
        let peers = Arc::new(Peers::on_network(network));
        let transport = Arc::new(RaftTransport::new(peers.clone(), Handle::current()));
        let superseded =
            Superseded::new(control.clone(), transport.clone(), disk.clone(), state_dir);
        superseded.has_asked.send_replace(true);
        let (joining, thread) = (Joining::read(disk.clone(), state_dir), RuntimeThread::current());
        let group =
            AgentGroup::new(file, local_agent, thread, peers, transport, superseded, joining);
        let (group, (events, _)) = (Arc::new(group), mpsc::channel(1));
        let (variables, runtime) = (bucket::Variables::default(), Handle::current());
        let cluster =
            AgentContext::new(settings, control, Some(group.clone()), events, variables, runtime);
        host::machine::attach(&cluster.host, machine(&cluster.host));
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        let reconciler = Box::pin(Reconciler::new(cluster.clone(), inbox).run());
        (Self { router: RequestRouter { cluster, requests }, group }, reconciler)
    }

    pub fn host(&self) -> &Arc<Host> {
        &self.router.cluster.host
    }

    /// The argument for [`host::run_tasks`] and [`host::run_preparations`].
    pub fn salvager(&self) -> Arc<dyn Salvager> {
        Arc::new(FromBackups(self.router.cluster.clone()))
    }

    /// The tasks that take, copy and check backups and deltas.
    pub fn backup_tasks(&self) -> Vec<BoxFuture<'static, ()>> {
        vec![
            self.drive::<backups::Schedule>(),
            self.drive::<backups::RecorderCheck>(),
            self.drive::<backups::Files>(),
            self.drive::<backups::kit::Kits>(),
            self.drive::<ComparisonTask>(),
            Box::pin(backups::record_deltas(self.router.cluster.clone())),
        ]
    }

    /// The task that moves etcd's leadership to a better member.
    pub fn leadership_task(&self) -> BoxFuture<'static, ()> {
        self.drive::<SlowLeader>()
    }

    fn drive<T: Periodic + Default>(&self) -> BoxFuture<'static, ()> {
        Box::pin(background::drive(T::default(), self.router.cluster.clone()))
    }

    /// Answers a gRPC call of either service, without the checks and the audit log of the agent port.
    pub fn serve(&self, request: http::Request<Body>) -> BoxFuture<'_, http::Response<Body>> {
        Box::pin(async move {
            let Ok(response) = if request.uri().path().starts_with("/agentpb.Peers/") {
                PeersServer::new(self.peer_service()).oneshot(request).await
            } else {
                let (router, shutdown) = (self.router.clone(), watch::Sender::new(false));
                let service = Service { router, shutdown, relay: Arc::default() };
                AgentServer::new(service).oneshot(request).await
            };
            response
        })
    }

    fn peer_service(&self) -> PeerService {
        PeerService { cluster: self.router.cluster.clone(), group: self.group.clone() }
    }

    /// Answers [`Network::handshake`].
    pub fn handshake(&self) -> BoxFuture<'_, GreetResponse> {
        Box::pin(form_group::handshake(&self.router.cluster, &self.group, false))
    }

    /// Answers [`Network::observe`].
    pub fn observe(&self, request: LookRequest) -> Reply<'_, (HostFacts, (u64, u64))> {
        Box::pin(async move {
            let received_ms = self.router.cluster.now_ms();
            let facts = self.peer_service().observe(request).await?;
            Ok((facts, (received_ms, self.router.cluster.now_ms())))
        })
    }

    /// Answers [`Network::prepare_data`].
    pub fn prepare_data(&self, request: PrepareDataRequest) -> Reply<'_, PreparationReport> {
        Box::pin(async move { self.peer_service().prepare_restore(&request).await })
    }

    /// Submits a request as if another agent had forwarded it.
    pub fn submit(&self, call: Call, requester: &'static str) -> Reply<'_, Lines> {
        Box::pin(self.router.to_leader(call, Origin::Agent, requester))
    }

    /// Reports that the client of a goal has disconnected.
    pub fn interrupt(&self, goal: u64) {
        self.router.cluster.interrupt(goal);
    }

    pub fn status(&self) -> BoxFuture<'_, StatusReport> {
        Box::pin(gather(&self.router.cluster))
    }

    pub fn create_backup(&self) -> Reply<'_, Lines> {
        Box::pin(backups::create(self.router.cluster.clone(), BackupKind::Manual, true))
    }

    pub fn verify_latest_backup(&self) -> Reply<'_, Lines> {
        Box::pin(backups::inspect(self.router.cluster.clone(), String::new(), true))
    }

    pub fn prune_backups(&self) -> Reply<'_, PruneBackupsResponse> {
        Box::pin(backups::prune_on_request(self.router.cluster.clone(), true))
    }

    pub fn backup_warnings(&self) -> BackupWarnings {
        let backups = &self.router.cluster.backups;
        let (view, deltas) = (backups.files.view(), backups.deltas.lock());
        BackupWarnings {
            has_closed_gap: deltas.gap.as_ref().is_some_and(|gap| gap.closed.is_some()),
            has_conflict: view.dispute.is_some(),
            failed_refills: 0,
        }
    }
}

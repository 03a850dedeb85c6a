//! gRPC connections in memory, to other agents and to the members of etcd. They break with their link
//! or their server.

use std::{convert::Infallible, io};

use agent::assembly::AgentHandle;
use hyper::{body::Incoming, http, server::conn::http2};
use hyper_util::rt::TokioIo;
use tokio::{
    io::DuplexStream,
    time::{Duration, sleep},
};
use tokio_util::sync::CancellationToken;
use tonic::{
    body::Body,
    transport::{Channel, Endpoint},
};

use super::{
    etcd_server,
    executor::Spawner,
    node::ProcessState,
    ports::{Connection, Port, Route},
    world::{SharedWorld, WORKSTATION, World},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 1 << 20;

/// Runs the tasks of one end of a connection.
#[derive(Clone)]
struct Tasks {
    spawner: Spawner,
    process: CancellationToken,
    broken: CancellationToken,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, task: F) {
        // The tasks that it starts outlive the connection.
        let task = self.broken.clone().run_until_cancelled_owned(Box::pin(task));
        self.spawner.spawn(&self.process, async { task.await.unwrap_or_default() });
    }
}

/// The channel of an agent to a port. It connects on demand.
pub(super) fn channel(shared: &SharedWorld, route: Route) -> Channel {
    let mut world = shared.lock();
    let spawner = world.spawner.clone();
    let agent = world.agents.get_mut(&route.0).expect("only a running agent connects");
    let tasks = Tasks { spawner, process: agent.crashed.clone(), broken: CancellationToken::new() };
    agent.channels.entry((route.1, route.2)).or_insert_with(|| open(shared, route, tasks)).clone()
}

/// A channel of a command on the workstation.
pub(super) fn from_workstation(shared: &SharedWorld, to: usize) -> Channel {
    let (spawner, never) = (shared.lock().spawner.clone(), CancellationToken::new());
    let tasks = Tasks { spawner, process: never.clone(), broken: never };
    open(shared, (WORKSTATION, to, Port::PatientAgent), tasks)
}

fn open(shared: &SharedWorld, route: Route, tasks: Tasks) -> Channel {
    let shared = shared.clone();
    let connector = tower::service_fn(move |_| connect(shared.clone(), route));
    Endpoint::from_static("http://simulated").executor(tasks).connect_with_connector_lazy(connector)
}

async fn connect(shared: SharedWorld, route: Route) -> io::Result<TokioIo<DuplexStream>> {
    let (from, to, port) = route;
    while port == Port::Etcd && shared.lock().storage().stalled == Some(from) {
        sleep(CONNECT_TIMEOUT).await;
    }
    if !shared.lock().can_reach(from, to) {
        sleep(CONNECT_TIMEOUT).await;
        return Err(io::ErrorKind::TimedOut.into());
    }
    let mut world = shared.lock();
    let process = Some(world.process_at(route).ok_or(io::ErrorKind::ConnectionRefused)?);
    let agent = world.agents.get(&to).filter(|_| port != Port::Etcd);
    let (handle, owner) = agent.map(|it| (it.handle.clone(), it.crashed.clone())).unzip();
    let (broken, (near, far)) = (CancellationToken::new(), tokio::io::duplex(BUFFER_BYTES));
    world.connections.push(Connection { route, process, broken: broken.clone() });
    let tasks = Tasks {
        spawner: world.spawner.clone(),
        process: owner.unwrap_or_default(),
        broken: broken.clone(),
    };
    let served = shared.clone();
    let service = hyper::service::service_fn(move |request| {
        let (world, handle) = (served.clone(), handle.clone());
        async move {
            Ok::<_, Infallible>(match handle {
                Some(handle) => answer(handle, request).await,
                None => Box::pin(etcd_server::answer(world, to, request)).await,
            })
        }
    });
    let mut connection =
        Box::pin(http2::Builder::new(tasks).serve_connection(TokioIo::new(far), service));
    let shared = shared.clone();
    world.spawner.spawn(&CancellationToken::new(), async move {
        let has_ended = broken.run_until_cancelled(&mut connection).await.is_some();
        if !has_ended && !shared.lock().can_reach(from, to) {
            sleep(port.patience()).await;
        }
        broken.cancel();
    });
    Ok(TokioIo::new(near))
}

async fn answer(agent: AgentHandle, request: http::Request<Incoming>) -> http::Response<Body> {
    // The audit log does not use the simulated disk.
    if request.uri().path().ends_with("/ReportOperation") {
        return tonic::Status::unimplemented("no audit log").into_http();
    }
    agent.serve(request.map(Body::new)).await
}

impl World {
    /// Identifies the process that listens on a port.
    fn process_at(&self, (_, to, port): Route) -> Option<u32> {
        let node = &self.nodes[to];
        match port {
            Port::Etcd => (node.process == ProcessState::Running).then_some(node.pid),
            Port::Agent | Port::PatientAgent => self.agents.get(&to).map(|_| node.agent_starts),
        }
    }

    pub(super) fn break_connections(&mut self) {
        let mut open = std::mem::take(&mut self.connections);
        open.retain(|Connection { route, process, broken }| {
            if !self.can_reach(route.0, route.1) || self.process_at(*route) != *process {
                broken.cancel();
            }
            !broken.is_cancelled()
        });
        self.connections = open;
    }
}

//! Starts and stops serving the ports: peers immediately, and clients once this member is
//! published.

use std::sync::Arc;

use base::SystemClock;
use peer::Timeouts;
use port::admission::{self, Limits, Pool};
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    client_list,
    listeners::{Listeners, Port},
    starting::Routes,
};
use crate::{
    api::{self, PortOptions, Traffic},
    config::{ClientPort, traces_endpoint},
    server::Server,
    traces::{self, Tracer, TracesConfig},
};

#[derive(Debug)]
pub(super) struct Ports {
    /// The client listeners, until they are served.
    closed: parking_lot::Mutex<Option<Listeners>>,
    peer_routes: Routes,
    /// The accept loops of the peer ports. `clients` has those of the client ports.
    tasks: TaskTracker,
    clients: TaskTracker,
    stop_peers: CancellationToken,
    stop_clients: watch::Sender<bool>,
    /// Shared by client connections and by peer connections beyond their reserved pool.
    pool: Arc<Pool>,
    /// The runtime that serves clients.
    runtime: Handle,
}

impl Ports {
    /// Starts serving peers, who get 503 until the server exists. Clients wait until
    /// [`Ports::serve_clients`], and are then served on `runtime` within `limits`.
    pub(super) fn bind(
        mut listeners: Listeners,
        limits: Limits,
        runtime: &Handle,
        timeouts: Timeouts,
    ) -> Self {
        let (tasks, clients) = (TaskTracker::new(), TaskTracker::new());
        let stop_peers = CancellationToken::new();
        let peer_routes = Routes::default();
        let pool = Pool::new(limits);
        let terms = peer::Terms {
            timeouts,
            reserved: Pool::new(admission::PEERS),
            shared: Arc::clone(&pool),
        };
        for Port { listener, tls } in listeners.peer.drain(..) {
            let (router, stop) = (peer_routes.router(), stop_peers.clone());
            tasks.spawn(peer::serve(listener, tls, router, terms.clone(), stop));
        }
        let closed = parking_lot::Mutex::new(Some(listeners));
        let stop_clients = watch::Sender::new(false);
        let runtime = runtime.clone();
        Self { closed, peer_routes, tasks, clients, stop_peers, stop_clients, pool, runtime }
    }

    pub(super) fn serve_peers(&self, server: &Arc<Server>) {
        let raft = server.transport().map_or_default(peer::Transport::router);
        let requests = api::peer::router(server);
        let requests = peer::with_short_bodies(requests, server.config().peer_timeouts);
        self.peer_routes.open(raft.merge(requests));
        let listing = client_list::serve(Arc::clone(server), Arc::clone(&self.pool));
        self.tasks.spawn(self.stop_peers.clone().run_until_cancelled_owned(listing));
    }

    pub(super) fn serve_clients(&self, server: &Arc<Server>, settings: &ClientPort) {
        let Some(listeners) = self.closed.lock().take() else { return };
        let terms = |pool| port::Terms { keep_alive: settings.keep_alive.clone(), pool };
        let traffic = match listeners.client_http.is_empty() {
            true => Traffic::Both,
            false => Traffic::Grpc,
        };
        let apart = listeners.client_http.into_iter().map(|port| (port, Traffic::Http));
        let clients = listeners.client.into_iter().map(|port| (port, traffic)).chain(apart);
        let tracer = settings.traces.as_ref().and_then(|traces| self.trace(traces));
        let clients = clients.map(|(port, traffic)| {
            let options = PortOptions { tls: port.tls.is_some(), traffic, tracer: tracer.clone() };
            let routes = api::routes(server, settings, options);
            (port, routes, terms(Arc::clone(&self.pool)))
        });
        let metrics_pool = Pool::new(admission::METRICS);
        let metrics_routes = api::metrics_routes(server);
        let metrics = listeners
            .metrics
            .into_iter()
            .map(|port| (port, metrics_routes.clone(), terms(Arc::clone(&metrics_pool))));
        for (Port { listener, tls }, routes, terms) in clients.chain(metrics) {
            let stop = self.stop_clients.subscribe();
            self.clients.spawn_on(port::serve(listener, tls, routes, terms, stop), &self.runtime);
        }
    }

    /// Stops accepting client requests, and gives active ones a moment to finish.
    pub(super) async fn close_to_clients(&self) {
        self.stop_clients.send_replace(true);
        self.clients.close();
        self.clients.wait().await;
    }

    pub(super) async fn close(&self) {
        self.close_to_clients().await;
        self.stop_peers.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Starts the trace exporter.
    fn trace(&self, settings: &TracesConfig) -> Option<Tracer> {
        let endpoint = traces_endpoint(settings).ok()?;
        let (finished, spans) = mpsc::channel(traces::SPANS_MAX);
        let stop = self.stop_clients.subscribe();
        let sending = traces::run(settings.clone(), endpoint, spans, stop);
        self.clients.spawn_on(sending, &self.runtime);
        tracing::info!(address = settings.address, "distributed tracing setup enabled");
        Some(Tracer::new(settings.per_million, Arc::new(SystemClock), finished))
    }
}

//! Serves the agent port: the TCP listener for other agents and for remote command lines.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use base::ErrorChain;
use spec::agent_file::AgentTls;
use tls::{Clients, Refusals, ServerSettings, ServerTls, TlsIo};
use tokio::{
    net::TcpListener,
    runtime::Handle,
    sync::{mpsc, watch},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use tower::layer::layer_fn;
use wire::agentpb::{agent_server::AgentServer, peers_server::PeersServer};

use crate::{
    api::{audit::Audit, guard::Guard, peer_service::PeerService, service::Service},
    certificates::{refusal, revocation},
    cluster::AgentContext,
    error::AgentError,
    group::{
        AgentGroup,
        connection::{HeldIo, MESSAGE_BYTES_MAX, Open, own, pair},
        transport::Dispatch,
    },
    group_membership::authorize::{self, Caller, MembershipOf},
};

/// Capacity of the queue of connections that have finished their handshake.
const WAITING_MAX: usize = 16;
/// Delay after a failed `accept`.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Delay before binding the port again.
const SERVE_DELAY: Duration = Duration::from_secs(2);

/// Serves the agent port until shutdown. Calls other than Raft messages run on the runtime `main`.
pub(crate) async fn serve_others(
    service: Service,
    main: Handle,
    cluster: Arc<AgentContext>,
    group: Arc<AgentGroup>,
    mut ending: watch::Receiver<bool>,
) -> Result<(), AgentError> {
    let address = group.file.listen;
    let (secured, listener) = open(&cluster, &group).await?;
    let how = if secured.is_some() { "with mutual TLS" } else { "in plain text" };
    tracing::info!("listening for other agents on {address} as host {}, {how}", group.file.host);
    let (admitted, connections) = mpsc::channel(WAITING_MAX);
    let stop = async move {
        drop(ending.wait_for(|ending| *ending).await);
    };
    let membership_of: MembershipOf = {
        let (cluster, group) = (cluster.clone(), group.clone());
        Arc::new(move |host| authorize::membership(&cluster, &group, host))
    };
    let revocations = revocation::Check::new(cluster.clone(), membership_of.clone());
    let blocked = group.blocked.subscribe();
    let (audited, pause) = (cluster.clone(), cluster.cadence.pauses());
    let peers = PeersServer::new(PeerService { cluster, group })
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let served = tonic::transport::Server::builder()
        .layer(layer_fn(move |inner| Dispatch {
            inner,
            main: main.clone(),
            blocked: blocked.clone(),
        }))
        .layer(layer_fn(move |inner| Audit { inner, cluster: audited.clone() }))
        .layer(layer_fn(move |inner| Guard { inner, membership_of: membership_of.clone() }))
        .add_service(AgentServer::new(service))
        .add_service(peers)
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop);
    let open = Open::default();
    let served = tokio::select! {
        served = served => served,
        () = accept(&listener, secured, &revocations, &open, &admitted) => Ok(()),
        () = open.watch(pause) => Ok(()),
    };
    served.map_err(|error| AgentError::Address { address, source: io::Error::other(error) })?;
    // Streams may still be open; `run` decides when the agent exits.
    std::future::pending().await
}

/// Loads the certificates and binds the port. An agent in a group retries instead of exiting,
/// because it must keep supervising its nodes.
async fn open(
    cluster: &AgentContext,
    group: &AgentGroup,
) -> Result<(Option<ServerTls>, TcpListener), AgentError> {
    loop {
        let error = match try_open(group) {
            Ok(opened) => {
                *group.unserved.lock() = None;
                group.has_tried_port.notify_one();
                return Ok(opened);
            }
            Err(error) if cluster.control.membership().is_none() => return Err(error),
            Err(error) => ErrorChain(&error).to_string(),
        };
        if group.unserved.lock().as_ref() != Some(&error) {
            tracing::error!("other agents cannot reach this one: {error}; its nodes keep running");
            *group.unserved.lock() = Some(error);
            group.has_tried_port.notify_one();
        }
        tokio::time::sleep(SERVE_DELAY).await;
    }
}

fn try_open(group: &AgentGroup) -> Result<(Option<ServerTls>, TcpListener), AgentError> {
    let (file, address) = (&group.file, group.file.listen);
    let secured = file.tls.as_ref().map(|tls| ServerTls::new(settings(tls, &file.host)));
    let listener = tls::listen(address, false).map_err(|source| match source.kind() {
        io::ErrorKind::AddrNotAvailable => AgentError::NoSuchAddress { address },
        _ => AgentError::Address { address, source },
    });
    Ok((secured.transpose()?, listener?))
}

fn settings(tls: &AgentTls, host: &str) -> ServerSettings {
    let mut settings = ServerSettings::mutual(pair(tls), tls.trusted.clone());
    settings.own = Some(own(host));
    if let Clients::Certified { revoked, .. } = &mut settings.clients {
        revoked.clone_from(&tls.revoked);
    }
    settings
}

/// Accepts connections. Each handshake has its own task, so a slow one blocks no other.
async fn accept(
    listener: &TcpListener,
    tls: Option<ServerTls>,
    revocations: &revocation::Check,
    open: &Open,
    admitted: &mpsc::Sender<io::Result<HeldIo>>,
) {
    let refusals = Refusals::default();
    loop {
        let (io, from) = match tls::accept(listener).await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        let (tls, open, revocations) = (tls.clone(), open.clone(), revocations.clone());
        let (admitted, refusals) = (admitted.clone(), refusals.clone());
        tokio::spawn(async move {
            let io = match tls::admit(tls.as_ref(), io, from).await {
                Ok(io) => io,
                Err(error) => return refusals.log_handshake(from, &error),
            };
            if let Err(error) = revocations.admits(io.peer_certificates()) {
                refusals.log_handshake(from, &error);
                return Box::pin(refusal::explain(io)).await;
            }
            // If the server has stopped, the connection is dropped.
            drop(admitted.send(Ok(hold(io, from, tls, revocations, &open))).await);
        });
    }
}

/// Registers an accepted connection, so that it is closed when its certificate is no longer
/// trusted.
fn hold(
    io: TlsIo,
    from: SocketAddr,
    tls: Option<ServerTls>,
    revocations: revocation::Check,
    open: &Open,
) -> HeldIo {
    tracing::debug!("{from} is {:?}", Caller::of(&io));
    let chain = io.peer_certificates().to_vec();
    let evaluate = move || match &tls {
        Some(tls) => {
            tls.still_admits(&chain).and_then(|()| revocations.admits(&chain)).map_err(Into::into)
        }
        None => Ok(()),
    };
    open.hold(io, from.to_string(), Box::new(evaluate))
}

/// Attaches the caller's identity to every request on the connection.
impl Connected for HeldIo {
    type ConnectInfo = Option<Caller>;

    fn connect_info(&self) -> Self::ConnectInfo {
        Caller::of(&self.io)
    }
}

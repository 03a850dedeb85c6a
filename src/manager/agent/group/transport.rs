//! Sends the control group's Raft messages, with one bounded queue and one task per agent. Messages
//! that do not fit or arrive are dropped and reported to Raft, which resends them. Sending and
//! receiving run on a dedicated thread, so a busy agent still handles heartbeats.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use control::{Contact, Control, Transport};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Status,
    body::Body,
    codegen::{
        Service,
        http::{Request, Response},
    },
};
use wire::{
    agentpb::PostRequest,
    raftpb::{Message, MessageType},
};

use crate::group::{
    connection::Target,
    heartbeats::{self, HeartbeatStream},
    peers::{PeerError, Peers},
    refusal::GroupRefusal,
};

/// Capacity of the queue for one agent.
const QUEUE_MAX: usize = 512;
/// The most messages in one call.
const BATCH_MAX: usize = 64;
/// The gRPC path that carries Raft messages.
const RAFT_MESSAGES: &str = "/agentpb.Peers/Post";

/// The latest heartbeat stream to one agent.
#[derive(Debug)]
struct Session {
    /// Counts the streams to that agent.
    number: u64,
    contact: Contact,
    stream: HeartbeatStream,
}

/// Sends Raft messages to the other agents.
#[derive(Debug)]
pub(crate) struct RaftTransport {
    runtime: Handle,
    peers: Arc<Peers>,
    /// Set right after the control group is opened.
    control: OnceLock<Control>,
    contacts: Arc<Mutex<BTreeMap<u64, Contact>>>,
    queues: Mutex<BTreeMap<u64, mpsc::Sender<Message>>>,
    sessions: Arc<Mutex<BTreeMap<u64, Session>>>,
    /// Whether the latest response from any agent rejected this one as a non-member.
    turned_away: Arc<AtomicBool>,
    /// Set on a cloned machine, which must not send messages under the original's identity.
    is_muted: AtomicBool,
}

impl RaftTransport {
    /// The sender tasks run on `runtime`.
    pub(crate) fn new(peers: Arc<Peers>, runtime: Handle) -> Self {
        Self {
            runtime,
            peers,
            control: OnceLock::new(),
            contacts: Arc::default(),
            queues: Mutex::default(),
            sessions: Arc::default(),
            turned_away: Arc::default(),
            is_muted: AtomicBool::new(false),
        }
    }

    /// Sets the control group that receives delivery reports.
    pub(crate) fn attach(&self, control: Control) {
        // Called only once.
        self.control.set(control).unwrap_or_default();
    }

    /// Stores the addresses of agents.
    pub(crate) fn learn(&self, contacts: impl IntoIterator<Item = Contact>) {
        let mut known = self.contacts.lock();
        for contact in contacts.into_iter().filter(|contact| !contact.address.is_empty()) {
            known.insert(contact.member, contact);
        }
    }

    /// Whether the other agents reject this one as a non-member.
    pub(crate) fn is_turned_away(&self) -> bool {
        self.turned_away.load(Ordering::Relaxed)
    }

    /// Identifies the open heartbeat stream to a member. A stream ends with the member's process,
    /// and when that process refuses a heartbeat.
    pub(crate) fn session(&self, member: u64) -> Option<u64> {
        self.sessions.lock().get(&member).filter(|it| it.stream.is_open()).map(|it| it.number)
    }

    /// Drops all further messages.
    pub(crate) fn mute(&self) {
        self.is_muted.store(true, Ordering::Relaxed);
    }

    fn queue(&self, to: u64) -> Option<mpsc::Sender<Message>> {
        let control = self.control.get().filter(|_| !self.is_muted.load(Ordering::Relaxed))?;
        let mut queues = self.queues.lock();
        let queue = queues.entry(to).or_insert_with(|| {
            let (queue, inbox) = mpsc::channel(QUEUE_MAX);
            let sender = PeerSender {
                to,
                peers: self.peers.clone(),
                control: control.clone(),
                contacts: self.contacts.clone(),
                sessions: self.sessions.clone(),
                turned_away: self.turned_away.clone(),
            };
            self.runtime.spawn(sender.run(inbox));
            queue
        });
        Some(queue.clone())
    }
}

impl Transport for RaftTransport {
    fn send(&self, message: Message) {
        let (to, is_snapshot) = (message.to, message.r#type() == MessageType::MsgSnap);
        let is_taken = self.queue(to).is_some_and(|queue| queue.try_send(message).is_ok());
        if !is_taken && let Some(control) = self.control.get() {
            control.report(to, is_snapshot.then_some(false));
        }
    }
}

struct PeerSender {
    to: u64,
    peers: Arc<Peers>,
    control: Control,
    contacts: Arc<Mutex<BTreeMap<u64, Contact>>>,
    sessions: Arc<Mutex<BTreeMap<u64, Session>>>,
    turned_away: Arc<AtomicBool>,
}

impl PeerSender {
    async fn run(self, mut inbox: mpsc::Receiver<Message>) {
        let mut batch = Vec::new();
        while inbox.recv_many(&mut batch, BATCH_MAX).await > 0 {
            let snapshots =
                batch.iter().filter(|message| message.r#type() == MessageType::MsgSnap).count();
            let sent = self.carry(std::mem::take(&mut batch)).await;
            self.note(sent.as_ref().err());
            if let Err(reason) = &sent {
                tracing::debug!(
                    to = format_args!("{:x}", self.to),
                    "cannot send Raft messages: {reason}"
                );
                self.control.report(self.to, None);
            }
            for _ in 0..snapshots {
                self.control.report(self.to, Some(sent.is_ok()));
            }
        }
    }

    /// Tracks rejections. This is how an agent learns that it was removed while it was down.
    fn note(&self, refused: Option<&PeerError>) {
        let is_turned_away = match refused {
            None => false,
            Some(error) if error.is(GroupRefusal::NotAMember) => true,
            Some(_silent) => return,
        };
        if self.turned_away.swap(is_turned_away, Ordering::Relaxed) != is_turned_away
            && let Some(reason) = refused
        {
            tracing::warn!("the other agents reject this one as a non-member: {reason}");
        }
    }

    async fn carry(&self, batch: Vec<Message>) -> Result<(), PeerError> {
        let contact = self.contacts.lock().get(&self.to).cloned();
        let contact = contact.ok_or(PeerError::NoAddress)?;
        let (_, group) = self.control.membership().ok_or(PeerError::NoGroup)?;
        if self.control.state().group.may_be_too_old(self.to) {
            self.peers.check_build(Target::of(&contact)).await?;
        }
        let messages = batch.iter().map(|message| message.encode_to_vec().into()).collect();
        let request = PostRequest { group, messages };
        // Only a response shows that a rejection is over.
        let may_stream =
            batch.iter().all(is_heartbeat) && !self.turned_away.load(Ordering::Relaxed);
        if may_stream && self.stream(&contact, &request) {
            return Ok(());
        }
        let is_offered = self.peers.post(Target::of(&contact), request).await?;
        if may_stream && is_offered {
            let stream = self.peers.heartbeats(Target::of(&contact))?;
            let mut sessions = self.sessions.lock();
            let number = sessions.get(&self.to).map_or(0, |last| last.number + 1);
            sessions.insert(self.to, Session { number, contact, stream });
        }
        Ok(())
    }

    /// Returns whether an open stream to this address took the request.
    fn stream(&self, contact: &Contact, request: &PostRequest) -> bool {
        let sessions = self.sessions.lock();
        sessions
            .get(&self.to)
            .is_some_and(|it| it.contact == *contact && it.stream.send(request.clone()))
    }
}

/// Raft repeats these messages anyway, so they need no delivery report.
fn is_heartbeat(message: &Message) -> bool {
    matches!(message.r#type(), MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResp)
}

/// Middleware that handles Raft messages on the connection's thread and moves every other call to
/// the runtime `main`.
#[derive(Debug, Clone)]
pub(crate) struct Dispatch<S> {
    pub(crate) inner: S,
    pub(crate) main: Handle,
    /// While `main` is blocked, calls fail.
    pub(crate) blocked: watch::Receiver<bool>,
}

impl<S> Service<Request<Body>> for Dispatch<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if matches!(request.uri().path(), RAFT_MESSAGES | heartbeats::PATH) {
            return Box::pin(self.inner.call(request));
        }
        let refusal = || Ok(Status::unavailable(super::blockage::BLOCKED).into_http());
        let mut blocked = self.blocked.clone();
        if *blocked.borrow() {
            return Box::pin(std::future::ready(refusal()));
        }
        // Only the service that `poll_ready` was called on may take the call, not its clone.
        let clone = self.inner.clone();
        let mut ready = std::mem::replace(&mut self.inner, clone);
        // A client that disconnects cancels the call, as it would without the extra task.
        let answer =
            AbortOnDropHandle::new(self.main.spawn(async move { ready.call(request).await }));
        Box::pin(async move {
            let answer = tokio::select! {
                answer = answer => answer,
                Ok(_) = blocked.wait_for(|blocked| *blocked) => return refusal(),
            };
            answer.unwrap_or_else(|failed| {
                Ok(Status::internal(format!("the call failed: {failed}")).into_http())
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::thread::{self, ThreadId};

    use futures::future::{Ready, ready};

    use super::*;

    /// Answers with the thread that it was called on.
    #[derive(Debug, Clone)]
    struct WhereAmI;

    impl Service<Request<Body>> for WhereAmI {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = Ready<Result<Response<Body>, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> Self::Future {
            let mut response = Response::new(Body::empty());
            response.extensions_mut().insert(thread::current().id());
            ready(Ok(response))
        }
    }

    #[tokio::test]
    async fn raft_messages_are_received_on_the_transport_thread_and_calls_answered_on_the_main_one()
    {
        let transport = crate::runtime_thread::RuntimeThread::start("transport").unwrap();
        let main = Handle::current();
        let ask = |path: &'static str| {
            let mut service =
                Dispatch { inner: WhereAmI, main: main.clone(), blocked: watch::channel(false).1 };
            let requested = transport.handle().spawn(async move {
                let request = Request::builder().uri(path).body(Body::empty()).unwrap();
                let answer = service.call(request).await.unwrap();
                (*answer.extensions().get::<ThreadId>().unwrap(), thread::current().id())
            });
            async move { requested.await.unwrap() }
        };
        for path in [RAFT_MESSAGES, heartbeats::PATH] {
            let (answered_on, transport_thread) = ask(path).await;
            assert_eq!(answered_on, transport_thread);
        }
        for path in ["/agentpb.Peers/Look", "/agentpb.Agent/Apply", "/else"] {
            assert_eq!(ask(path).await.0, thread::current().id(), "{path}");
        }
    }
}

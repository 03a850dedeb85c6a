//! The gRPC client: chooses an endpoint, logs in, applies timeouts and retries where that is safe.

use std::{
    cell::{Cell, RefCell},
    error::Error,
    rc::Rc,
    time::Duration,
};

use base::ErrorChain;
use bytes::Bytes;
use http::uri::{PathAndQuery, Uri};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Code, Request, Status, Streaming,
    client::Grpc,
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint},
};
use wire::{
    Encoded,
    etcdserverpb::{AuthenticateRequest, AuthenticateResponse},
};

use crate::{
    console,
    dial::{Address, Security, with_advice},
    failure::{BAD_CONNECTION, Failure},
    go,
    rpc::{self, Method, Rpc},
};

pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);
const ATTEMPTS_MAX: usize = 100;
/// One attempt to connect may take this long, unless `--dial-timeout` is longer.
const CONNECT_LIMIT: Duration = Duration::from_secs(20);
/// The head start of the other endpoints over the one that failed last.
const AVOIDANCE: Duration = Duration::from_millis(500);
/// Servers close the connection of a client that pings too often. gRPC for Go has the same minimum.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);
const PROBE: &str = "/grpc.health.v1.Health/Check";
const LEARNER: &str = "etcdserver: rpc not supported for learner";
const TOKEN_ERRORS: [&str; 3] = [
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    "etcdserver: user name is empty",
];

/// How to reach the members of one cluster.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) security: Security,
    pub(crate) credential: Credential,
    pub(crate) dial_timeout: Duration,
    pub(crate) command_timeout: Duration,
    pub(crate) keepalive_time: Duration,
    pub(crate) keepalive_timeout: Duration,
    pub(crate) request_bytes_max: usize,
    pub(crate) response_bytes_max: usize,
    pub(crate) is_verbose: bool,
}

#[derive(Clone)]
pub(crate) enum Credential {
    /// No user, or the common name of the client certificate.
    None,
    Password {
        user: String,
        password: String,
    },
    Token(String),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RpcError {
    #[error("{}", describe(.0))]
    Status(#[from] Status),
    /// Starts with Go's words, which scripts look for.
    #[error("context deadline exceeded: {cause}")]
    Deadline { cause: String },
}

impl RpcError {
    /// Whether the server returned this error text.
    pub(crate) fn is(&self, text: &str) -> bool {
        matches!(self, Self::Status(status) if status.message() == text)
    }
}

impl From<RpcError> for Failure {
    fn from(error: RpcError) -> Self {
        Self::failed(error.to_string())
    }
}

pub(crate) fn describe(status: &Status) -> String {
    match status.source() {
        Some(source) => format!("the connection failed: {}", with_advice(ErrorChain(source))),
        None if status.message().starts_with("etcdserver: ") => status.message().to_owned(),
        None => format!("rpc error: code = {:?} desc = {}", status.code(), status.message()),
    }
}

/// Whether the member or the connection failed, so that another attempt may succeed.
pub(crate) fn is_transient(status: &Status) -> bool {
    status.code() == Code::Unavailable || status.source().is_some()
}

fn was_never_sent(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |cause| (*cause).source());
    causes.any(<dyn Error>::is::<tonic::ConnectError>)
}

/// A connection to whichever endpoint answers first. It reconnects after a failure.
pub(crate) struct Client {
    settings: Rc<Settings>,
    addresses: Vec<Address>,
    link: RefCell<Option<Link>>,
    /// The index of the address that failed last.
    avoided: Cell<Option<usize>>,
    /// Why the last attempt failed.
    problem: RefCell<Option<String>>,
}

#[derive(Clone)]
struct Link {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
    address: usize,
}

/// An open streaming call. Dropping it cancels the call.
pub(crate) struct Stream {
    /// `None` once all requests are sent.
    requests: Option<mpsc::Sender<Bytes>>,
    responses: Streaming<Bytes>,
}

impl Client {
    /// Logs in if there is a password. Otherwise the first call connects.
    pub(crate) async fn new(settings: Rc<Settings>, endpoints: &[String]) -> Result<Self, Failure> {
        let parse = |text: &String| Address::new(text, &settings.security, "h2");
        let addresses = endpoints.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        if addresses.is_empty() {
            return Err(Failure::new(BAD_CONNECTION, "--endpoints is empty"));
        }
        let (link, avoided, problem) = Default::default();
        let client = Self { settings, addresses, link, avoided, problem };
        if client.has_password() {
            let limit = Some(client.settings.dial_timeout).filter(|limit| !limit.is_zero());
            let login = client.within(limit, client.link()).await;
            login.map_err(|error| Failure::from(error).with_status(BAD_CONNECTION))?;
        }
        Ok(client)
    }

    /// Connects within `--command-timeout`.
    pub(crate) async fn ready(&self) -> Result<(), RpcError> {
        self.bounded(self.link()).await.map(drop)
    }

    /// Makes a call within `--command-timeout`.
    pub(crate) async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, RpcError> {
        self.call_within(Some(self.settings.command_timeout), request).await
    }

    pub(crate) async fn call_within<R: Rpc>(
        &self,
        limit: Option<Duration>,
        request: R,
    ) -> Result<R::Response, RpcError> {
        Ok(rpc::decode(self.exchange(limit, R::METHOD, rpc::encode(&request)).await?)?)
    }

    /// Runs `work` within `--command-timeout`.
    pub(crate) async fn bounded<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, RpcError> {
        self.within(Some(self.settings.command_timeout), work).await
    }

    pub(crate) async fn within<T>(
        &self,
        limit: Option<Duration>,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, RpcError> {
        let work = Box::pin(work);
        let Some(limit) = limit else { return Ok(work.await?) };
        let Ok(result) = timeout(limit, work).await else {
            let endpoints = match &*self.link.borrow() {
                Some(link) => self.addresses[link.address].text.clone(),
                None => self.addresses.iter().map(|it| &*it.text).collect::<Vec<_>>().join(","),
            };
            let silence = || format!("no response from {endpoints} within {}", go::duration(limit));
            let cause = self.problem.take().unwrap_or_else(silence);
            self.disconnect();
            return Err(RpcError::Deadline { cause });
        };
        Ok(result?)
    }

    /// Starts a call that streams responses to one request. The caller must apply a timeout.
    pub(crate) async fn download(
        &self,
        path: &'static str,
        request: Bytes,
    ) -> Result<Stream, Status> {
        Box::pin(self.open(path, request, false)).await
    }

    /// Starts a two-way stream, which the member ends if it has no leader. Waits for a connection
    /// without a limit.
    pub(crate) async fn converse<R: Rpc>(&self, first: &R) -> Result<Stream, Status> {
        Box::pin(self.open(R::METHOD.path, rpc::encode(first), true)).await
    }

    /// Makes the next call connect and log in again, preferably elsewhere.
    pub(crate) fn disconnect(&self) {
        if let Some(link) = self.link.take() {
            self.avoided.set(Some(link.address));
        }
    }

    /// The endpoint and the cause of the last failed attempt to connect, if there is no connection.
    pub(crate) fn obstacle(&self) -> Option<String> {
        self.problem.borrow().clone().filter(|_| self.link.borrow().is_none())
    }

    /// Whether a new login may cure the error with this text.
    pub(crate) fn needs_login(&self, error: &str) -> bool {
        self.has_password() && TOKEN_ERRORS.iter().any(|known| error.ends_with(known))
    }

    fn has_password(&self) -> bool {
        matches!(self.settings.credential, Credential::Password { .. })
    }

    fn is_for_another_member(&self, status: &Status) -> bool {
        status.message() == LEARNER && self.addresses.len() > 1
    }

    async fn open(
        &self,
        path: &'static str,
        first: Bytes,
        is_two_way: bool,
    ) -> Result<Stream, Status> {
        let link = self.link().await?;
        let (sender, receiver) = mpsc::channel(8);
        // A Go server sends its headers only with its first response.
        drop(sender.try_send(first));
        let requests = is_two_way.then_some(sender);
        let mut request = link.request(ReceiverStream::new(receiver));
        if is_two_way {
            request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        }
        let mut grpc = self.grpc(&link).await?;
        let response = grpc.streaming(request, PathAndQuery::from_static(path), Encoded).await?;
        Ok(Stream { requests, responses: response.into_inner() })
    }

    async fn exchange(
        &self,
        limit: Option<Duration>,
        method: Method,
        body: Bytes,
    ) -> Result<Bytes, RpcError> {
        let (size, max) = (body.len(), self.settings.request_bytes_max);
        if size > max {
            let text = format!("the request has {size} bytes, and --max-request-bytes is {max}");
            return Err(Status::resource_exhausted(text).into());
        }
        self.within(limit, self.retry(method, body)).await
    }

    async fn retry(&self, method: Method, body: Bytes) -> Result<Bytes, Status> {
        let mut attempts = 0;
        loop {
            let link = self.link().await?;
            let status = match self.unary(&link, method.path, body.clone()).await {
                Ok(response) => {
                    self.problem.take();
                    return Ok(response);
                }
                Err(status) => status,
            };
            let had_no_effect = was_never_sent(&status)
                || self.needs_login(status.message())
                || self.is_for_another_member(&status);
            let may_repeat =
                method.is_repeatable && is_transient(&status) && status.message() != LEARNER;
            attempts += 1;
            if attempts == ATTEMPTS_MAX || !(had_no_effect || may_repeat) {
                return Err(status);
            }
            self.note(link.address, &describe(&status));
            self.disconnect();
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn unary(&self, link: &Link, path: &'static str, body: Bytes) -> Result<Bytes, Status> {
        let mut grpc = self.grpc(link).await?;
        let call = grpc.unary(link.request(body), PathAndQuery::from_static(path), Encoded);
        Ok(Box::pin(call).await?.into_inner())
    }

    async fn grpc(&self, link: &Link) -> Result<Grpc<Channel>, Status> {
        let grpc = Grpc::new(link.channel.clone());
        let mut grpc = grpc.max_decoding_message_size(self.settings.response_bytes_max);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(grpc)
    }

    /// The current connection, or a new one. Only a rejected login is an error.
    async fn link(&self) -> Result<Link, Status> {
        let current = self.link.borrow().clone();
        if let Some(link) = current {
            return Ok(link);
        }
        loop {
            let attempts = (0..self.addresses.len()).map(|index| Box::pin(self.connect_to(index)));
            let (mut link, ..) = futures::future::select_all(attempts).await;
            match Box::pin(self.token(&link)).await {
                Ok(token) => {
                    link.token = token;
                    // Another endpoint's problem does not explain a timeout on this one.
                    let endpoint = format!("{}: ", self.addresses[link.address].text);
                    self.problem.borrow_mut().take_if(|problem| !problem.starts_with(&endpoint));
                    self.link.replace(Some(link.clone()));
                    return Ok(link);
                }
                Err(status) if is_transient(&status) || self.is_for_another_member(&status) => {
                    self.note(link.address, &describe(&status));
                    self.avoided.set(Some(link.address));
                    sleep(RETRY_PAUSE).await;
                }
                Err(status) => return Err(status),
            }
        }
    }

    /// Tries one address until it answers. Warns once if that takes longer than any timeout would allow.
    async fn connect_to(&self, index: usize) -> Link {
        if self.avoided.get() == Some(index) && self.addresses.len() > 1 {
            sleep(AVOIDANCE).await;
        }
        let mut warn_at = Some(Instant::now() + self.settings.command_timeout + RETRY_PAUSE);
        let (backoff, mut pause) = (base::Backoff::new(RETRY_PAUSE, Duration::from_secs(1)), None);
        loop {
            let limit = CONNECT_LIMIT.max(self.settings.dial_timeout);
            let problem = match timeout(limit, Box::pin(self.connect(index))).await {
                Ok(Ok(link)) => return link,
                Ok(Err(problem)) => problem,
                Err(_) => "no response".to_owned(),
            };
            self.note(index, &problem);
            if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                let endpoint = &self.addresses[index].text;
                console::warn(format_args!(
                    "Warning: cannot reach {endpoint}, still trying: {problem}"
                ));
            }
            sleep(*pause.insert(backoff.after(pause))).await;
        }
    }

    async fn connect(&self, index: usize) -> Result<Link, String> {
        let address = self.addresses[index].clone();
        let mut endpoint =
            Endpoint::from_shared(address.origin()).map_err(|error| error.to_string())?;
        if !self.settings.keepalive_time.is_zero() {
            endpoint = endpoint
                .http2_keep_alive_interval(self.settings.keepalive_time.max(PING_INTERVAL_MIN))
                .keep_alive_timeout(self.settings.keepalive_timeout);
        }
        let connector = tower::service_fn(move |_: Uri| {
            let address = address.clone();
            async move { address.connect().await.map(TokioIo::new) }
        });
        let channel = endpoint
            .connect_with_connector(connector)
            .await
            .map_err(|error| error.source().map_or_else(|| error.to_string(), with_advice))?;
        let link = Link { channel, token: None, address: index };
        // The kernel accepts connections for a frozen member too. Any reply shows that it runs.
        if self.addresses.len() > 1
            && let Err(status) = self.unary(&link, PROBE, Bytes::new()).await
            && status.source().is_some()
        {
            return Err(describe(&status));
        }
        if self.settings.is_verbose {
            console::warn(format_args!("connected to {}", self.addresses[index].text));
        }
        Ok(link)
    }

    async fn token(&self, link: &Link) -> Result<Option<AsciiMetadataValue>, Status> {
        let token = match self.settings.credential.clone() {
            Credential::None => return Ok(None),
            Credential::Token(token) => token,
            Credential::Password { user, password } => {
                let request = rpc::encode(&AuthenticateRequest { name: user, password });
                match self.unary(link, AuthenticateRequest::METHOD.path, request).await {
                    Ok(response) => rpc::decode::<AuthenticateResponse>(response)?.token,
                    Err(status)
                        if status.message() == "etcdserver: authentication is not enabled" =>
                    {
                        return Ok(None);
                    }
                    Err(status) => return Err(status),
                }
            }
        };
        let invalid = |_error| Status::invalid_argument("the token contains invalid characters");
        token.parse().map(Some).map_err(invalid)
    }

    fn note(&self, address: usize, problem: &str) {
        let problem = format!("{}: {problem}", self.addresses[address].text);
        if self.settings.is_verbose {
            console::warn(&problem);
        }
        self.problem.replace(Some(problem));
    }
}

impl Link {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

impl Stream {
    /// The next response, or `None` at the end. Safe to cancel.
    pub(crate) async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        self.responses.message().await?.map(rpc::decode).transpose()
    }

    /// Queues a request. It is dropped if the stream is broken or has a backlog.
    pub(crate) fn send(&self, request: &impl Message) {
        if let Some(requests) = &self.requests {
            drop(requests.try_send(rpc::encode(request)));
        }
    }
}

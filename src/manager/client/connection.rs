//! Lazy connections to a list of endpoints. Every call goes through this module, which handles
//! deadlines, token renewal and failover.

use std::{path::PathBuf, sync::Arc, time::Duration};

use tls::ClientTls;
use tonic::{
    Response, Status,
    service::interceptor::InterceptedService,
    transport::{Channel, Endpoint},
};
use wire::etcdserverpb::{
    auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, watch_client::WatchClient,
};

use crate::{
    auth::{Bearer, Credential, Token, denies_user, is_of_learner, is_overtaken, wants_token},
    dial::{Dialer, on_socket},
    error::{Advice, ClientError, from_status},
};

/// The first renewal may return a token that another call has just obtained, which a member that restarted since does not know.
const RENEWALS_MAX: usize = 2;

/// The timeouts of a [`Client`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientOptions {
    /// Timeout for establishing a TCP connection.
    pub connect_timeout: Duration,
    /// Timeout for a whole request, including the time to connect.
    pub request_timeout: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self { connect_timeout: Duration::from_secs(1), request_timeout: Duration::from_secs(5) }
    }
}

/// Connections to the members of one cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    connections: Vec<Connection>,
    options: ClientOptions,
    credential: Option<Arc<Credential>>,
    /// Members to log in at if the endpoint is a learner, which does not serve logins.
    logins: Vec<Connection>,
}

/// A channel that adds the token to each request.
pub(crate) type Calls = InterceptedService<Channel, Bearer>;

/// A connection to one endpoint.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    url: String,
    channel: Channel,
    limit: Duration,
    bearer: Bearer,
}

impl Client {
    /// Creates a client without TLS. Connections are opened on first use. Must be called inside a
    /// tokio runtime.
    ///
    /// # Errors
    /// [`ClientError::Endpoint`], [`ClientError::NoTls`] or [`ClientError::NoEndpoints`].
    pub fn new<S: AsRef<str>>(
        endpoints: &[S],
        options: ClientOptions,
    ) -> Result<Self, ClientError> {
        Self::with_tls(endpoints, options, None)
    }

    /// Like [`Client::new`], but uses `tls` (see [`crate::tls`]) for `https` endpoints.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub fn with_tls<S: AsRef<str>>(
        endpoints: &[S],
        options: ClientOptions,
        tls: Option<&ClientTls>,
    ) -> Result<Self, ClientError> {
        let connections = endpoints
            .iter()
            .map(|url| Connection::new(url.as_ref(), options, tls))
            .collect::<Result<Vec<_>, _>>()?;
        if connections.is_empty() {
            return Err(ClientError::NoEndpoints);
        }
        Ok(Self { connections, options, credential: None, logins: Vec::new() })
    }

    /// Connects to a member that listens on a Unix socket.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`] if the connection fails.
    pub async fn on_socket(socket: PathBuf, options: ClientOptions) -> Result<Self, ClientError> {
        let url = format!("unix://{}", socket.display());
        let channel = on_socket(socket).await.map_err(|error| ClientError::Unreachable {
            call: "connect",
            endpoint: url.clone(),
            reason: base::ErrorChain(&error).to_string(),
        })?;
        Ok(Self::on_channels([(url, channel)], options))
    }

    /// Uses existing channels, each with the URL by which errors name it.
    pub fn on_channels(
        channels: impl IntoIterator<Item = (String, Channel)>,
        options: ClientOptions,
    ) -> Self {
        let limit = options.request_timeout;
        let connection =
            |(url, channel)| Connection { url, channel, limit, bearer: Bearer::default() };
        let connections = channels.into_iter().map(connection).collect();
        Self { connections, options, credential: None, logins: Vec::new() }
    }

    pub fn endpoints(&self) -> impl Iterator<Item = &str> {
        self.connections.iter().map(|connection| connection.url.as_str())
    }

    #[must_use]
    pub fn options(&self) -> ClientOptions {
        self.options
    }

    /// Returns a client that shares these connections but has a different request timeout.
    #[must_use]
    pub fn with_request_timeout(&self, limit: Duration) -> Self {
        let mut client = self.clone();
        client.options.request_timeout = limit;
        for connection in &mut client.connections {
            connection.limit = limit;
        }
        client
    }

    /// Sets the user to log in as when authentication is enabled. With `None`, the client
    /// certificate's common name is the user.
    #[must_use]
    pub fn with_credential(self, credential: Option<Arc<Credential>>) -> Self {
        Self { credential, ..self }
    }

    /// Sets the members to log in at if the endpoint is a learner. A learner accepts their tokens.
    #[must_use]
    pub fn with_logins_at(self, others: Self) -> Self {
        Self { logins: others.connections, ..self }
    }

    pub(crate) fn user(&self) -> Option<&str> {
        self.credential.as_ref().map(|credential| credential.user())
    }

    /// Calls the endpoints in order, moving to the next only if the call had no effect. Returns the
    /// response and the endpoint that sent it.
    pub(crate) async fn call<T, F>(
        &self,
        name: &'static str,
        mut request: impl FnMut(Connection) -> F,
    ) -> Result<(T, &str), ClientError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut last = ClientError::NoEndpoints;
        for connection in &self.connections {
            match self.attempt(name, connection, &mut request).await {
                Ok(answer) => return Ok((answer, &connection.url)),
                Err(error) if error.advice() == Advice::Retry => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    /// Calls one endpoint, logging in and retrying if it rejects the token. A rejected call had no
    /// effect, so the retry is safe.
    async fn attempt<T, F>(
        &self,
        name: &'static str,
        connection: &Connection,
        request: &mut impl FnMut(Connection) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut token = self.credential.as_ref().and_then(|credential| credential.token());
        for _ in 0..RENEWALS_MAX {
            match connection.call(name, request(connection.bearing(token.clone()))).await {
                // A certificate's user needs no login. The member identifies it again.
                Err(error) if self.credential.is_none() && is_overtaken(&error) => continue,
                Err(error) if wants_token(&error) => {}
                // Without a token, etcd takes the user from the client's certificate.
                Err(error)
                    if token.is_none()
                        && self.credential.is_some()
                        && denies_user(name, &error) => {}
                answer => return answer,
            }
            token = self.renew(connection, token.as_ref()).await?;
        }
        connection.call(name, request(connection.bearing(token))).await
    }

    /// Replaces a token that a member refused. A learner cannot log anyone in, so the other members are tried then.
    async fn renew(
        &self,
        connection: &Connection,
        refused: Option<&Token>,
    ) -> Result<Option<Token>, ClientError> {
        let credential = self.credential.as_ref().ok_or(ClientError::NoUser)?;
        let mut login = credential.renew(connection, refused).await;
        for other in &self.logins {
            if !login.as_ref().is_err_and(is_of_learner) {
                break;
            }
            login = credential.renew(other, refused).await.or(login);
        }
        login
    }
}

impl Connection {
    fn new(
        url: &str,
        options: ClientOptions,
        tls: Option<&ClientTls>,
    ) -> Result<Self, ClientError> {
        if url.starts_with("https://") && tls.is_none() {
            return Err(ClientError::NoTls { endpoint: url.to_owned() });
        }
        // `etcd-node` marks this user agent in its list of clients.
        let endpoint = Endpoint::from_shared(url.to_owned())
            .and_then(|endpoint| endpoint.user_agent("etcd-manager"))
            .map_err(|source| ClientError::Endpoint { endpoint: url.to_owned(), source })?;
        let dialer = Dialer(tls.filter(|_| url.starts_with("https://")).cloned());
        let channel =
            endpoint.connect_timeout(options.connect_timeout).connect_with_connector_lazy(dialer);
        let (url, limit) = (url.to_owned(), options.request_timeout);
        Ok(Self { url, channel, limit, bearer: Bearer::default() })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn limit(&self) -> Duration {
        self.limit
    }

    fn bearing(&self, token: Option<Token>) -> Self {
        Self { bearer: Bearer(token), ..self.clone() }
    }

    pub(crate) async fn call<T>(
        &self,
        call: &'static str,
        answer: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, ClientError> {
        match tokio::time::timeout(self.limit, answer).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(from_status(call, &self.url, self.limit, &status)),
            Err(_elapsed) => {
                Err(ClientError::Deadline { call, endpoint: self.url.clone(), limit: self.limit })
            }
        }
    }

    /// Returns the channel itself, for a call that has no generated client.
    pub(crate) fn calls(self) -> Calls {
        InterceptedService::new(self.channel, self.bearer)
    }

    pub(crate) fn keys(self) -> KvClient<Calls> {
        let client = KvClient::with_interceptor(self.channel, self.bearer);
        client.max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn cluster(self) -> ClusterClient<Calls> {
        ClusterClient::with_interceptor(self.channel, self.bearer)
    }

    pub(crate) fn maintenance(self) -> MaintenanceClient<Calls> {
        MaintenanceClient::with_interceptor(self.channel, self.bearer)
    }

    pub(crate) fn leases(self) -> LeaseClient<Calls> {
        let client = LeaseClient::with_interceptor(self.channel, self.bearer);
        client.max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn watches(self) -> WatchClient<Calls> {
        WatchClient::with_interceptor(self.channel, self.bearer)
    }

    /// The channel and the token, for a call that wraps the channel.
    pub(crate) fn into_parts(self) -> (Channel, Bearer) {
        (self.channel, self.bearer)
    }

    pub(crate) fn roles(self) -> AuthClient<Calls> {
        AuthClient::with_interceptor(self.channel, self.bearer)
    }

    /// Returns an auth client that sends no token, for logins.
    pub(crate) fn users(self) -> AuthClient<Channel> {
        AuthClient::new(self.channel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_closed_port_is_unreachable_and_may_be_retried() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        drop(listener);
        let client = Client::new(&[&url], ClientOptions::default()).unwrap();
        let error = client.status().await.unwrap_err();
        assert!(matches!(error, ClientError::Unreachable { .. }), "{error:?}");
        assert_eq!(error.advice(), Advice::Retry);
    }

    #[tokio::test]
    async fn a_certificate_user_repeats_a_call_that_a_change_of_users_overtook() {
        let client = Client::new(&["http://127.0.0.1:1"], ClientOptions::default()).unwrap();
        let answer_after = async |message: &str| {
            let mut answers = vec![Ok(Response::new(())), Err(Status::invalid_argument(message))];
            client.call("test", |_| std::future::ready(answers.pop().unwrap())).await.map(drop)
        };
        answer_after("etcdserver: revision of auth store is old").await.unwrap();
        let anonymous = answer_after("etcdserver: user name is empty").await;
        assert!(matches!(anonymous, Err(ClientError::NoUser)), "{anonymous:?}");
    }

    #[tokio::test]
    async fn an_unresponsive_server_times_out() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let options =
            ClientOptions { request_timeout: Duration::from_millis(50), ..Default::default() };
        let error = Client::new(&[&url], options).unwrap().put("k", "v").await.unwrap_err();
        assert!(matches!(error, ClientError::Deadline { .. }), "{error:?}");
        assert_eq!(error.advice(), Advice::Observe);
    }

    #[tokio::test]
    async fn missing_and_invalid_endpoints_are_distinct_errors() {
        let none = Client::new::<&str>(&[], ClientOptions::default()).unwrap_err();
        assert!(matches!(none, ClientError::NoEndpoints));
        let bad = Client::new(&["http://[::1"], ClientOptions::default()).unwrap_err();
        assert!(matches!(bad, ClientError::Endpoint { .. }), "{bad:?}");
    }
}

//! v3 discovery, which etcd 3.6 added. Each member puts its `name=url` pairs under a token in another
//! etcd cluster. The first `_config/size` members, by creation revision, form the new cluster.

use std::{io, time::Duration};

use base::MemberId;
use hyper_util::rt::TokioIo;
use tls::{ClientTls, TlsIo};
use tokio::{net::TcpStream, time::timeout};
use tonic::{
    Code, Request, Response, Status,
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint},
};
use wire::{
    etcdserverpb::{
        AuthenticateRequest, PutRequest, RangeRequest, auth_client::AuthClient, kv_client::KvClient,
    },
    mvccpb::KeyValue,
};

use super::{
    Members, parse,
    service::{AttemptError, DOUBLINGS_MAX, ServiceError},
};
use crate::config::{Registry, RegistryEndpoint};

/// The interval between reads of the list while members are missing.
const POLL: Duration = Duration::from_millis(500);
const AUTH_DISABLED: &str = "etcdserver: authentication is not enabled";

/// Registers `member` as `own` (`name=url` pairs) and waits for the others. Registering again is
/// harmless, so every failure restarts the procedure, on the next endpoint.
pub(super) async fn join(
    registry: &Registry,
    member: MemberId,
    own: &str,
) -> Result<Members, ServiceError> {
    let is_secure = registry.endpoints.iter().any(|endpoint| endpoint.is_secure);
    let tls = is_secure.then(|| ClientTls::new(registry.tls.clone())).transpose();
    let tls =
        tls.map_err(|error| ServiceError::Refused(format!("discovery: {}", causes(&error))))?;
    let mut tries = 0;
    loop {
        for endpoint in &registry.endpoints {
            let joined = async {
                let tls = tls.clone().filter(|_| endpoint.is_secure);
                Session::open(registry, endpoint, tls).await?.join(member, own).await
            };
            match joined.await {
                Ok(members) => return Ok(members),
                Err(AttemptError::End(error)) => return Err(error),
                Err(AttemptError::Again(error)) => {
                    let endpoint = endpoint.address.as_str();
                    tracing::warn!(endpoint, %error, "failed to use the discovery service");
                }
            }
        }
        tries = (tries + 1).min(DOUBLINGS_MAX);
        let pause = Duration::from_secs(1 << tries);
        tracing::info!(backoff = ?pause, "retry connecting to discovery service");
        tokio::time::sleep(pause).await;
    }
}

/// An authenticated connection to one endpoint.
struct Session<'a> {
    registry: &'a Registry,
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

impl<'a> Session<'a> {
    async fn open(
        registry: &'a Registry,
        endpoint: &RegistryEndpoint,
        tls: Option<ClientTls>,
    ) -> Result<Self, AttemptError> {
        let channel = connect(registry, &endpoint.address, tls).await?;
        let mut session = Self { registry, channel, token: None };
        let Some(login) = &registry.login else { return Ok(session) };
        let request =
            AuthenticateRequest { name: login.user.clone(), password: login.password.clone() };
        let mut auth = AuthClient::new(session.channel.clone());
        match session.within(auth.authenticate(request)).await {
            Ok(response) => session.token = response.token.parse().ok(),
            Err(status) if status.message() == AUTH_DISABLED => {}
            Err(status) if status.code() == Code::InvalidArgument => {
                return Err(ServiceError::Refused(status.message().to_owned()).into());
            }
            Err(status) => return Err(failed(&status)),
        }
        Ok(session)
    }

    async fn join(&self, member: MemberId, own: &str) -> Result<Members, AttemptError> {
        let root = format!("/_etcd/registry/{}", self.registry.token.trim_matches('/'));
        let key = format!("{root}/members/{:x}", member.get());
        let mut reported = 0;
        loop {
            let size = self.get(format!("{root}/_config/size"), String::new()).await?;
            // `0` is the character after `/`.
            let rows = self.get(format!("{root}/members/"), format!("{root}/members0")).await?;
            match progress(size.first(), rows, &key)? {
                Progress::Unregistered => self.put(&key, own).await?,
                Progress::Waiting { found, needed } => {
                    if std::mem::replace(&mut reported, found) != found {
                        let (found_peers, needed_peers) = (found, needed);
                        let text = "waiting for peers from discovery service";
                        tracing::info!(found_peers, needed_peers, "{text}");
                    }
                    tokio::time::sleep(POLL).await;
                }
                Progress::Complete(members) => {
                    let found_peers = members.len();
                    tracing::info!(found_peers, "found all needed peers from discovery service");
                    return Ok(members);
                }
            }
        }
    }

    async fn get(&self, key: String, end: String) -> Result<Vec<KeyValue>, AttemptError> {
        let range = RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() };
        let mut kv = KvClient::new(self.channel.clone());
        let response = self.within(kv.range(self.request(range))).await;
        response.map(|response| response.kvs).map_err(|status| failed(&status))
    }

    async fn put(&self, key: &str, value: &str) -> Result<(), AttemptError> {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        let put = PutRequest { key, value, ..Default::default() };
        let mut kv = KvClient::new(self.channel.clone());
        self.within(kv.put(self.request(put))).await.map(drop).map_err(|status| failed(&status))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    async fn within<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        let limit = self.registry.request_timeout;
        let late = |_elapsed| Status::deadline_exceeded(format!("no response within {limit:?}"));
        timeout(limit, call).await.map_err(late)?.map(Response::into_inner)
    }
}

async fn connect(
    registry: &Registry,
    address: &str,
    tls: Option<ClientTls>,
) -> Result<Channel, AttemptError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let mut endpoint = endpoint.map_err(|_parse| ServiceError::InvalidUrl)?;
    if !registry.keepalive_time.is_zero() {
        endpoint = endpoint.http2_keep_alive_interval(registry.keepalive_time);
        endpoint = endpoint.keep_alive_timeout(registry.keepalive_timeout);
    }
    let address = address.to_owned();
    let dialer = tower::service_fn(move |_uri: http::Uri| dial(address.clone(), tls.clone()));
    let limit = registry.dial_timeout;
    match timeout(limit, endpoint.connect_with_connector(dialer)).await {
        Ok(connected) => connected.map_err(|error| AttemptError::again(causes(&error))),
        Err(_elapsed) => Err(AttemptError::again(format!("no connection within {limit:?}"))),
    }
}

async fn dial(address: String, tls: Option<ClientTls>) -> io::Result<TokioIo<TlsIo>> {
    let io = TcpStream::connect(&address).await?;
    let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
    Ok(TokioIo::new(match tls {
        Some(tls) => tls.connect(host, io).await?,
        None => TlsIo::Plain(io),
    }))
}

fn failed(status: &Status) -> AttemptError {
    AttemptError::again(format!("{:?}: {}", status.code(), status.message()))
}

/// Formats an error and its sources.
fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    let mut texts: Vec<String> = chain.map(ToString::to_string).collect();
    texts.dedup();
    texts.join(": ")
}

#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Unregistered,
    Waiting { found: usize, needed: usize },
    Complete(Members),
}

/// Decides the next step of the member whose key is `own`. As in etcd, a row that is not a
/// `name=url` pair does not count.
fn progress(
    size: Option<&KeyValue>,
    mut rows: Vec<KeyValue>,
    own: &str,
) -> Result<Progress, ServiceError> {
    let size = String::from_utf8_lossy(&size.ok_or(ServiceError::NoSize)?.value);
    let size = size.parse::<usize>().ok().filter(|size| *size > 0).ok_or(ServiceError::BadSize)?;
    rows.retain(|row| row.value.contains(&b'='));
    rows.sort_by_key(|row| row.create_revision);
    rows.truncate(size);
    match (rows.iter().any(|row| row.key == own), size - rows.len()) {
        (false, 0) => Err(ServiceError::Full),
        (false, _) => Ok(Progress::Unregistered),
        (true, 0) => {
            let text = |row: &KeyValue| String::from_utf8_lossy(&row.value).trim().to_owned();
            let pairs: Vec<String> = rows.iter().map(text).collect();
            let members = parse(&pairs.join(",")).ok_or(ServiceError::InvalidUrl)?;
            let is_distinct = members.len() == size;
            is_distinct.then_some(Progress::Complete(members)).ok_or(ServiceError::DuplicateName)
        }
        (true, needed) => Ok(Progress::Waiting { found: rows.len(), needed }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &'static str, value: &'static str, create_revision: i64) -> KeyValue {
        KeyValue { key: key.into(), value: value.into(), create_revision, ..Default::default() }
    }

    #[test]
    fn the_first_members_by_creation_form_the_cluster() {
        let rows = vec![
            row("a", "a=http://h:1", 9),
            row("b", "b=http://h:2", 3),
            row("c", "c=http://h:3", 4),
            row("d", "nonsense", 2),
            row("e", "b=http://h:5", 10),
        ];
        let of = |size, own| progress(Some(&row("", size, 1)), rows.clone(), own);
        let first_two = parse("b=http://h:2,c=http://h:3").unwrap();
        assert_eq!(of("2", "c"), Ok(Progress::Complete(first_two)));
        assert_eq!(
            [of("2", "a"), of("4", "x")],
            [Err(ServiceError::Full), Err(ServiceError::Full)]
        );
        assert_eq!(of("4", "a"), Err(ServiceError::DuplicateName));
        assert_eq!(of("5", "a"), Ok(Progress::Waiting { found: 4, needed: 1 }));
        assert_eq!(of("5", "x"), Ok(Progress::Unregistered));
        for size in ["0", "-1", "three"] {
            assert_eq!(of(size, "a"), Err(ServiceError::BadSize));
        }
        assert_eq!(progress(None, Vec::new(), "a"), Err(ServiceError::NoSize));
    }
}

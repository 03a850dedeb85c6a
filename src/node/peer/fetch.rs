//! Single requests to another member's peer port: member list, version, key space hash, learner
//! promotion, leases and snapshots. Every response has a time limit, and all except snapshots have
//! a size limit.

mod lease;
mod snapshot;

use std::time::Duration;

use base::{ClusterId, MemberId, Revision};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioTimer},
};
use serde::{Deserialize, Serialize};

pub use self::lease::{LeaseBatchRequest, LeaseBatchResponse};
pub use self::snapshot::Requester;
use crate::{
    connect::Connector,
    urls::{PeerUrl, PeerUrlError},
};

/// Maximum size of a response body. It is etcd's limit for the keys of a lease.
const ANSWER_BYTES_MAX: usize = 100 * 1024 * 1024;
/// How much of an error's body is kept.
const ERROR_TEXT_BYTES_MAX: usize = 512;

/// The client for these requests. Cheap to clone. It drops idle connections before etcd's 5 s read
/// deadline does.
#[derive(Debug, Clone)]
pub struct Fetcher {
    client: Client<Connector, Full<Bytes>>,
}

/// Why a request to a peer failed. A retry may succeed, except after `Url`.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The URL cannot be dialled.
    #[error("invalid peer URL")]
    Url(#[source] PeerUrlError),
    /// The connection could not be opened, or it broke.
    #[error("cannot reach {url}")]
    Connect {
        url: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("{url} did not answer within {limit:?}")]
    Timeout { url: String, limit: Duration },
    /// The peer returned an error status.
    #[error("{url} answered {status}: {text}")]
    Status {
        url: String,
        status: StatusCode,
        /// The start of the body, without trailing whitespace.
        text: String,
    },
    /// A snapshot arrived incomplete, or there is not enough disk space for it.
    #[error("cannot download a snapshot from {url}: {reason}")]
    Snapshot { url: String, reason: String },
    /// The response is malformed or unusable.
    #[error("unexpected response from {url}: {reason}")]
    Answer { url: String, reason: String },
}

/// A member in the response of `/members`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedMember {
    pub id: u64,
    #[serde(rename = "peerURLs", default, deserialize_with = "null_is_empty")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default)]
    pub is_learner: bool,
    /// Empty until the member has published its attributes.
    #[serde(default)]
    pub name: String,
    /// Empty until the member has published its attributes.
    #[serde(rename = "clientURLs", default, deserialize_with = "null_is_empty")]
    pub client_urls: Vec<String>,
}

/// A cluster as one of its members sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedMembers {
    /// From the `X-Etcd-Cluster-ID` header.
    pub cluster: ClusterId,
    pub members: Vec<FetchedMember>,
}

/// The response of `/version`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct FetchedVersion {
    #[serde(rename = "etcdserver")]
    pub server: String,
    /// The cluster version, or `not_decided` before one is set.
    #[serde(rename = "etcdcluster", default)]
    pub cluster: String,
}

/// The response of `/members/hashkv`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedHashKv {
    /// The cluster ID, if the peer sent it.
    pub cluster: Option<ClusterId>,
    /// The peer's current revision.
    pub revision: Revision,
    /// The hash at the requested revision.
    pub hash: u32,
    /// The peer's compacted revision; -1 if it never compacted.
    pub compact_revision: Revision,
}

#[derive(Serialize)]
struct HashKvRequest {
    revision: i64,
}

#[derive(Deserialize)]
struct HashKvResponse {
    #[serde(default)]
    header: HashKvHeader,
    #[serde(default)]
    hash: u32,
    #[serde(default)]
    compact_revision: i64,
}

#[derive(Default, Deserialize)]
struct HashKvHeader {
    #[serde(default)]
    revision: i64,
}

struct Answer {
    url: String,
    headers: HeaderMap,
    body: Bytes,
}

impl Fetcher {
    /// Must be called inside a tokio runtime.
    #[must_use]
    pub fn new(connector: Connector) -> Self {
        Self { client: http_client(connector) }
    }

    /// `GET /members`.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn members(&self, url: &str, limit: Duration) -> Result<FetchedMembers, FetchError> {
        let answer = self.ask(url, "/members", FetchRequest::get(limit)).await?;
        let Some(cluster) = answer.cluster() else {
            return Err(answer.unexpected("no X-Etcd-Cluster-ID header"));
        };
        Ok(FetchedMembers { cluster, members: answer.json()? })
    }

    /// `GET /version`.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn version(&self, url: &str, limit: Duration) -> Result<FetchedVersion, FetchError> {
        self.ask(url, "/version", FetchRequest::get(limit)).await?.json()
    }

    /// `GET /members/hashkv` at a revision (0: the peer's current one).
    ///
    /// # Errors
    /// See [`FetchError`]; a compacted or future revision is a `Status` with 400.
    pub async fn hash_kv(
        &self,
        url: &str,
        cluster: ClusterId,
        revision: Revision,
        limit: Duration,
    ) -> Result<FetchedHashKv, FetchError> {
        let body = serde_json::to_vec(&HashKvRequest { revision: revision.get() })
            .expect("a struct of one number is JSON");
        let request =
            FetchRequest { body: body.into(), cluster: Some(cluster), ..FetchRequest::get(limit) };
        let answer = self.ask(url, "/members/hashkv", request).await?;
        let cluster = answer.cluster();
        let hash: HashKvResponse = answer.json()?;
        Ok(FetchedHashKv {
            cluster,
            revision: Revision::new(hash.header.revision),
            hash: hash.hash,
            compact_revision: Revision::new(hash.compact_revision),
        })
    }

    /// `GET /downgrade/enabled`; a 3.4 peer answers 404.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn downgrade_enabled(&self, url: &str, limit: Duration) -> Result<bool, FetchError> {
        let answer = self.ask(url, "/downgrade/enabled", FetchRequest::get(limit)).await?;
        match answer.body.as_ref() {
            b"true" => Ok(true),
            b"false" => Ok(false),
            _ => Err(answer.unexpected("neither true nor false")),
        }
    }

    /// `POST /members/promote/ID`: asks the leader to promote a learner.
    ///
    /// # Errors
    /// See [`FetchError`]. Status 404 means that there is no such member, and 412 that it is not a
    /// learner or has not caught up.
    pub async fn promote(
        &self,
        url: &str,
        learner: MemberId,
        token: Option<&str>,
        limit: Duration,
    ) -> Result<Vec<FetchedMember>, FetchError> {
        let path = format!("/members/promote/{}", learner.get());
        let request = FetchRequest {
            method: Method::POST,
            token: token.map(str::to_owned),
            ..FetchRequest::get(limit)
        };
        self.ask(url, &path, request).await?.json()
    }

    async fn ask(
        &self,
        url: &str,
        path: &str,
        request: FetchRequest,
    ) -> Result<Answer, FetchError> {
        let url = PeerUrl::parse(url).map_err(FetchError::Url)?.join(path);
        let limit = request.limit;
        match tokio::time::timeout(limit, self.ask_unbounded(&url, request)).await {
            Ok(answer) => answer,
            Err(_elapsed) => Err(FetchError::Timeout { url, limit }),
        }
    }

    async fn ask_unbounded(&self, url: &str, query: FetchRequest) -> Result<Answer, FetchError> {
        let mut request = Request::builder().method(query.method).uri(url);
        if let Some(cluster) = query.cluster {
            request = request.header("X-Etcd-Cluster-ID", cluster.to_string());
        }
        if let Some(token) = query.token {
            request = request.header(header::AUTHORIZATION, token);
        }
        if !query.body.is_empty() {
            request = request.header(header::CONTENT_TYPE, query.kind);
        }
        let request = request
            .body(Full::new(query.body))
            .map_err(|error| unexpected(url, &format!("cannot build the request: {error}")))?;
        let broken = |source| FetchError::Connect { url: url.to_owned(), source };
        let response =
            self.client.request(request).await.map_err(|error| broken(Box::new(error)))?;
        let (parts, body) = response.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(broken)?.to_bytes();
        if !parts.status.is_success() {
            let start = body.slice(..body.len().min(ERROR_TEXT_BYTES_MAX));
            let text = String::from_utf8_lossy(&start).trim_end().to_owned();
            return Err(FetchError::Status { url: url.to_owned(), status: parts.status, text });
        }
        Ok(Answer { url: url.to_owned(), headers: parts.headers, body })
    }
}

struct FetchRequest {
    method: Method,
    body: Bytes,
    /// The content type of `body`.
    kind: &'static str,
    cluster: Option<ClusterId>,
    /// The token of the client on whose behalf the request is made.
    token: Option<String>,
    limit: Duration,
}

impl FetchRequest {
    fn get(limit: Duration) -> Self {
        Self {
            method: Method::GET,
            body: Bytes::new(),
            kind: "application/json",
            token: None,
            cluster: None,
            limit,
        }
    }
}

impl Answer {
    fn cluster(&self) -> Option<ClusterId> {
        self.headers.get("X-Etcd-Cluster-ID")?.to_str().ok()?.parse().ok()
    }

    fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, FetchError> {
        serde_json::from_slice(&self.body)
            .map_err(|error| unexpected(&self.url, &error.to_string()))
    }

    fn unexpected(&self, reason: &str) -> FetchError {
        unexpected(&self.url, reason)
    }
}

fn unexpected(url: &str, reason: &str) -> FetchError {
    FetchError::Answer { url: url.to_owned(), reason: reason.to_owned() }
}

/// Go writes an empty list as null.
fn null_is_empty<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// Builds an HTTP/1.1 client that closes idle connections before the peer's read deadline does.
pub(crate) fn http_client<B>(connector: Connector) -> Client<Connector, B>
where
    B: http_body::Body + Send,
    B::Data: Send,
{
    Client::builder(TokioExecutor::new())
        .pool_idle_timeout(Duration::from_secs(4))
        .pool_timer(TokioTimer::new())
        .build(connector)
}

#[cfg(test)]
mod tests;

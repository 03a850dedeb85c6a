//! The discovery service protocol. A token is a directory in etcd's API v2, in which each member
//! registers under its ID. The first `_config/size` members to register form the cluster.

use std::time::Duration;

use base::MemberId;
use http::{Method, StatusCode};
use serde::Deserialize;

use super::{
    Members,
    ask::{Asker, HttpResponse, Unanswered},
    parse,
};

/// The request timeout of etcd's v2 client.
const LIMIT: Duration = Duration::from_secs(5);
/// How long to wait for the next member before reading the list again.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The retry delay doubles up to 2 to this power, in seconds.
pub(super) const DOUBLINGS_MAX: u32 = 8;

/// A permanent discovery failure, with etcd's text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// The discovery URL, or a URL that a member registered, is invalid.
    #[error("discovery: invalid URL")]
    InvalidUrl,
    #[error("invalid proxy address {0:?}")]
    InvalidProxy(String),
    /// `_config/size` is not a number.
    #[error("discovery: size key is bad")]
    BadSize,
    /// The token has no `_config/size`.
    #[error("discovery: size key not found")]
    NoSize,
    /// The server is not a discovery service.
    #[error("discovery: bad discovery endpoint")]
    NoService,
    /// This member registered earlier but has no data. Use a new token.
    #[error("discovery: found duplicate id")]
    DuplicateId,
    #[error("discovery: found duplicate name")]
    DuplicateName,
    /// Enough other members registered first.
    #[error("discovery: cluster is full")]
    Full,
    /// Any other error, such as an unknown token.
    #[error("{0}")]
    Refused(String),
}

/// A client for one discovery token.
#[derive(Debug)]
pub(super) struct Service {
    asker: Asker,
    /// The URL of the token's directory, without a trailing slash.
    directory: String,
    /// This member's key in it.
    key: String,
}

/// The registrations under a token.
#[derive(Debug)]
struct Registered {
    /// The size of the cluster.
    size: usize,
    /// The first `size` registrations, oldest first.
    nodes: Vec<Node>,
    /// The v2 index at which they were read.
    index: u64,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Node {
    key: String,
    value: String,
    created_index: u64,
    nodes: Vec<Node>,
}

#[derive(Debug, Deserialize)]
struct Event {
    node: Node,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Fault {
    error_code: u64,
    message: String,
    cause: String,
    index: u64,
}

/// The API v2 error code for a key that already exists.
const EXISTS: u64 = 105;

/// A failure that is either retried or permanent.
#[derive(Debug)]
pub(super) enum AttemptError {
    Again(Unanswered),
    End(ServiceError),
}

impl AttemptError {
    pub(super) fn again(cause: String) -> Self {
        Self::Again(Unanswered(cause))
    }
}

impl From<Unanswered> for AttemptError {
    fn from(unanswered: Unanswered) -> Self {
        Self::Again(unanswered)
    }
}

impl From<ServiceError> for AttemptError {
    fn from(error: ServiceError) -> Self {
        Self::End(error)
    }
}

impl Service {
    pub(super) fn new(url: &str, proxy: &str, member: MemberId) -> Result<Self, ServiceError> {
        let parsed = url::Url::parse(url).map_err(|_parse| ServiceError::InvalidUrl)?;
        if !["http", "https"].contains(&parsed.scheme()) || parsed.host().is_none() {
            return Err(ServiceError::InvalidUrl);
        }
        let Some(asker) = Asker::new(proxy) else {
            return Err(ServiceError::InvalidProxy(proxy.to_owned()));
        };
        let directory = parsed.as_str().trim_end_matches('/').to_owned();
        Ok(Self { asker, directory, key: format!("{:x}", member.get()) })
    }

    /// Registers this member as `own` (`name=url` pairs), if given, and waits for the others.
    pub(super) async fn join(&self, own: Option<&str>) -> Result<Members, ServiceError> {
        let mut tries = 0;
        // Fail before registering if the cluster is already full.
        self.patiently(&mut tries, async || self.registered().await).await?;
        if let Some(own) = own {
            self.register(own).await?;
        }
        let all = loop {
            let seen = self.patiently(&mut tries, async || self.registered().await).await?;
            let count = seen.nodes.len();
            if count >= seen.size {
                break seen;
            }
            tracing::info!(
                discovery_url = self.directory,
                found_peers = count,
                needed_peers = seen.size - count,
                "found peers from discovery server; waiting for more"
            );
            self.wait_for_more(&mut tries, seen.index).await;
        };
        tracing::info!(
            discovery_url = self.directory,
            found_peers = all.size,
            "found all needed peers from discovery server"
        );
        members_of(&all)
    }

    /// Retries with exponential backoff while the service is unreachable.
    async fn patiently<T>(
        &self,
        tries: &mut u32,
        ask: impl AsyncFn() -> Result<T, AttemptError>,
    ) -> Result<T, ServiceError> {
        loop {
            match ask().await {
                Ok(answer) => return Ok(answer),
                Err(AttemptError::End(error)) => return Err(error),
                Err(AttemptError::Again(error)) => {
                    tracing::warn!(discovery_url = self.directory, %error, "failed to get from discovery server");
                    self.pause(tries).await;
                }
            }
        }
    }

    async fn pause(&self, tries: &mut u32) {
        *tries = (*tries + 1).min(DOUBLINGS_MAX);
        let pause = Duration::from_secs(1 << *tries);
        tracing::info!(url = self.directory, backoff = ?pause, "retry connecting to discovery service");
        tokio::time::sleep(pause).await;
    }

    async fn registered(&self) -> Result<Registered, AttemptError> {
        let size = self.get("/_config/size", "", LIMIT).await?;
        let size = match event(&size) {
            Ok(event) => event.node.value,
            Err(Some(fault)) => return Err(refused(&fault).into()),
            Err(None) => return Err(ServiceError::NoService.into()),
        };
        let size: usize = size.parse().map_err(|_parse| ServiceError::BadSize)?;
        let directory = self.get("", "", LIMIT).await?;
        let index = directory.headers.get("X-Etcd-Index");
        let index = index.and_then(|index| index.to_str().ok()?.parse().ok()).unwrap_or(0);
        let mut nodes = match event(&directory) {
            Ok(event) => event.node.nodes,
            Err(fault) => return Err(refused(&fault.unwrap_or_default()).into()),
        };
        nodes.retain(|node| base_of(&node.key) != "_config");
        nodes.sort_by_key(|node| node.created_index);
        let own = nodes.iter().position(|node| base_of(&node.key) == self.key);
        if own.unwrap_or(nodes.len()) >= size {
            return Err(ServiceError::Full.into());
        }
        nodes.truncate(size);
        Ok(Registered { size, nodes, index })
    }

    /// Is not retried: an unanswered registration may have succeeded, and a second one would be
    /// rejected.
    async fn register(&self, own: &str) -> Result<(), ServiceError> {
        let uri = format!("{}/{}?prevExist=false", self.directory, self.key);
        let form =
            url::form_urlencoded::Serializer::new(String::new()).append_pair("value", own).finish();
        let answer = self.asker.ask(&Method::PUT, &uri, Some(&form), LIMIT).await;
        let answer = answer.map_err(|error| ServiceError::Refused(error.to_string()))?;
        match event(&answer) {
            Ok(_) => Ok(()),
            Err(Some(fault)) if fault.error_code == EXISTS => Err(ServiceError::DuplicateId),
            Err(fault) => Err(refused(&fault.unwrap_or_default())),
        }
    }

    /// Waits for a change under the token, or for a timeout. The caller reads the list again either
    /// way.
    async fn wait_for_more(&self, tries: &mut u32, index: u64) {
        let query = format!("?wait=true&recursive=true&waitIndex={}", index.saturating_add(1));
        let started = tokio::time::Instant::now();
        match self.get("", &query, WAIT_MAX).await {
            Ok(answer) if answer.status.is_success() => *tries = 0,
            Ok(_) => self.pause(tries).await,
            Err(_) if started.elapsed() >= WAIT_MAX => {}
            Err(error) => {
                tracing::warn!(discovery_url = self.directory, %error, "error while waiting for peers");
                self.pause(tries).await;
            }
        }
    }

    async fn get(
        &self,
        path: &str,
        query: &str,
        limit: Duration,
    ) -> Result<HttpResponse, Unanswered> {
        let uri = format!("{}{path}{query}", self.directory);
        let answer = self.asker.ask(&Method::GET, &uri, None, limit).await?;
        if answer.status.is_server_error() {
            let status = answer.status;
            return Err(std::io::Error::other(format!("the service answered {status}")).into());
        }
        Ok(answer)
    }
}

/// Parses an API v2 response. The error is `None` if the body is not an API v2 error either.
fn event(answer: &HttpResponse) -> Result<Event, Option<Fault>> {
    if answer.status == StatusCode::OK || answer.status == StatusCode::CREATED {
        return serde_json::from_slice(&answer.body).map_err(|_no_event| None);
    }
    let fault: Result<Fault, _> = serde_json::from_slice(&answer.body);
    Err(fault.ok().filter(|fault| fault.error_code != 0))
}

fn refused(fault: &Fault) -> ServiceError {
    if fault.error_code == 0 {
        return ServiceError::NoService;
    }
    let Fault { error_code, message, cause, index } = fault;
    ServiceError::Refused(format!("{error_code}: {message} ({cause}) [{index}]"))
}

fn base_of(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

fn members_of(all: &Registered) -> Result<Members, ServiceError> {
    let texts: Vec<&str> = all.nodes.iter().map(|node| node.value.as_str()).collect();
    let members = parse(&texts.join(",")).ok_or(ServiceError::InvalidUrl)?;
    if members.len() == all.size { Ok(members) } else { Err(ServiceError::DuplicateName) }
}

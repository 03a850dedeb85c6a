//! The global flags of API v2, and a client that tries the endpoints in order.

use std::{cell::Cell, path::PathBuf, time::Duration};

use base::flags::parse_duration;
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use http::{Method, Request, Response, header};
use serde_json::Value;
use tokio::time::timeout;

use crate::{
    connection::Credential,
    console,
    context::{self, Environment},
    dial::{self, Address, Security},
    failure::{BAD_CONNECTION, FAILED, Failure},
    go,
    http::{PROTOCOL, send},
};

pub(super) const SERVER_ERROR: u8 = 4;
const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Output {
    Simple,
    Extended,
    Json,
}

#[derive(Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub(super) struct Options {
    /// Members to connect to, separated by commas [default: $ETCDCTL_ENDPOINTS, or ports 2379 and 4001 of 127.0.0.1]
    #[arg(short = 'C', long, value_name = "URLS", aliases = ["endpoint", "peers"])]
    endpoints: Option<String>,
    /// Use only these endpoints, instead of the client URLs in their member list
    #[arg(long)]
    no_sync: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "simple")]
    pub(super) output: Output,
    /// Read the endpoints from this domain's SRV records
    #[arg(short = 'D', long, value_name = "DOMAIN")]
    discovery_srv: Option<String>,
    /// Accept SRV records without TLS
    #[arg(long)]
    insecure_discovery: bool,
    /// CA bundle that verifies the servers
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Client certificate
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Authenticate as this user; prompts if the password is not given
    #[arg(short, long, value_name = "NAME[:PASSWORD]")]
    username: Option<String>,
    /// Time limit for connecting to one endpoint, and for a read from it
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration)]
    timeout: Duration,
    /// Time limit for a request, except a watch
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    total_timeout: Duration,
    /// Log each request to standard error
    #[arg(long)]
    debug: bool,
}

/// A request, which can be sent to any member.
pub(super) struct Call {
    pub(super) method: Method,
    /// With the query.
    pub(super) path: String,
    pub(super) content_type: &'static str,
    pub(super) body: Bytes,
    /// Whether the response may take any time.
    pub(super) is_watch: bool,
}

impl Call {
    pub(super) fn new(method: Method, path: impl Into<String>) -> Self {
        let content_type = "application/x-www-form-urlencoded";
        Self { method, path: path.into(), content_type, body: Bytes::new(), is_watch: false }
    }
}

pub(super) struct Client<'a> {
    options: &'a Options,
    security: Security,
    addresses: Vec<Address>,
    /// The index of the address that answered last.
    answered: Cell<usize>,
    authorization: Option<String>,
}

impl<'a> Client<'a> {
    /// A flag takes precedence over its variable.
    pub(super) async fn new(
        options: &'a Options,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let text = |flag: Option<&String>, name: &str| {
            flag.cloned().or_else(|| environment.variable(name))
        };
        let file = |flag: Option<&PathBuf>, name: &str| {
            flag.cloned().or_else(|| environment.raw_variable(name).map(PathBuf::from))
        };
        let domain = text(options.discovery_srv.as_ref(), "ETCDCTL_DISCOVERY_SRV");
        let allows_plain = options.insecure_discovery
            || environment.variable("ETCDCTL_INSECURE_DISCOVERY").is_some();
        let security = Security {
            certificate: file(options.cert_file.as_ref(), "ETCDCTL_CERT_FILE"),
            key: file(options.key_file.as_ref(), "ETCDCTL_KEY_FILE"),
            authorities: file(options.ca_file.as_ref(), "ETCDCTL_CA_FILE"),
            server_name: domain.clone().filter(|_| !allows_plain),
            ..Security::default()
        };
        let endpoints = if let Some(domain) = domain {
            Box::pin(dial::discover(&domain, None, allows_plain)).await?
        } else {
            let names = ["ETCDCTL_ENDPOINTS", "ETCDCTL_ENDPOINT", "ETCDCTL_PEERS"];
            let list = names.into_iter().find_map(|name| text(options.endpoints.as_ref(), name));
            list.as_deref().unwrap_or(DEFAULT_ENDPOINTS).split(',').map(str::to_owned).collect()
        };
        let login = text(options.username.as_ref(), "ETCDCTL_USERNAME");
        let authorization = match context::credential(login.as_deref(), None, "Password: ")? {
            Credential::Password { user, password } => {
                Some(format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))))
            }
            Credential::None | Credential::Token(_) => None,
        };
        Self { options, security, addresses: Vec::new(), answered: Cell::new(0), authorization }
            .at(&endpoints)
    }

    /// A client with the same settings for other endpoints.
    pub(super) fn at(&self, endpoints: &[String]) -> Result<Self, Failure> {
        let address = |text: &String| Address::new(text.trim(), &self.security, PROTOCOL);
        let addresses = endpoints.iter().map(address).collect::<Result<Vec<_>, _>>();
        Ok(Self {
            options: self.options,
            security: self.security.clone(),
            addresses: addresses.map_err(|failure| failure.with_status(FAILED))?,
            answered: Cell::new(0),
            authorization: self.authorization.clone(),
        })
    }

    /// Switches to the client URLs of all members, unless `--no-sync` is given.
    pub(super) async fn synced(self) -> Result<Self, Failure> {
        if self.options.no_sync {
            return Ok(self);
        }
        let response = self.send(&Call::new(Method::GET, "/v2/members")).await;
        let response = response.map_err(|failure| failure.with_status(BAD_CONNECTION))?;
        let list = json_of(&response);
        let members = list["members"].as_array().into_iter().flatten();
        let urls: Vec<String> = members.flat_map(|member| texts(&member["clientURLs"])).collect();
        // Without a list, the command itself reports what is wrong with these endpoints.
        if urls.is_empty() {
            return Ok(self);
        }
        // A write gets one attempt, so start with the member that has just answered.
        let live = &self.addresses[self.answered.get()].authority;
        let mut synced = self.at(&urls)?;
        synced.addresses.sort_by_key(|address| address.authority != *live);
        Ok(synced)
    }

    pub(super) async fn send(&self, call: &Call) -> Result<Response<Bytes>, Failure> {
        let mut problems = Vec::new();
        let limit = self.options.total_timeout;
        let attempts = Box::pin(self.try_each(call, &mut problems));
        let result =
            if call.is_watch { Ok(attempts.await) } else { timeout(limit, attempts).await };
        match result {
            Ok(Some(response)) => return Ok(response),
            Ok(None) => {}
            Err(_) => problems.push(format!("no response within {}", go::duration(limit))),
        }
        Err(Failure::new(
            SERVER_ERROR,
            format!("etcd cluster is unavailable or misconfigured: {}", problems.join("; ")),
        ))
    }

    /// A write moves on to the next endpoint only if it was never sent.
    async fn try_each(&self, call: &Call, problems: &mut Vec<String>) -> Option<Response<Bytes>> {
        let is_read = call.method == Method::GET;
        let limit = Some(self.options.timeout).filter(|it| !it.is_zero()).unwrap_or(Duration::MAX);
        for (index, address) in self.addresses.iter().enumerate() {
            if self.options.debug {
                console::warn(format_args!("{} {}{}", call.method, address.origin(), call.path));
            }
            let stream = match timeout(limit, address.connect())
                .await
                .unwrap_or_else(|elapsed| Err(elapsed.into()))
            {
                Ok(stream) => stream,
                Err(error) => {
                    problems.push(format!("{}: {}", address.text, dial::with_advice(error)));
                    continue;
                }
            };
            let exchange = async {
                send(address, stream, self.request(call).map_err(std::io::Error::other)?).await
            };
            let allowed = if is_read && !call.is_watch { limit } else { Duration::MAX };
            match timeout(allowed, Box::pin(exchange))
                .await
                .unwrap_or_else(|elapsed| Err(elapsed.into()))
            {
                Ok(response) => {
                    self.answered.set(index);
                    return Some(response);
                }
                Err(error) => problems.push(format!("{}: {error}", address.text)),
            }
            if !is_read {
                break;
            }
        }
        None
    }

    fn request(&self, call: &Call) -> Result<Request<Bytes>, http::Error> {
        let mut request = Request::builder().method(call.method.clone()).uri(call.path.as_str());
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization.as_str());
        }
        request.header(header::CONTENT_TYPE, call.content_type).body(call.body.clone())
    }
}

/// The body, or null if it is not JSON.
pub(super) fn json_of(response: &Response<Bytes>) -> Value {
    serde_json::from_slice(response.body()).unwrap_or_default()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().map(|item| text(item).to_owned()).collect()
}

/// Describes a response that is not one of API v2's key errors.
pub(super) fn unexpected(response: &Response<Bytes>) -> Failure {
    let message = json_of(response)["message"].as_str().map(str::to_owned);
    let text = message.unwrap_or_else(|| {
        format!(
            "unexpected response {}. If the server does not serve API v2, unset ETCDCTL_API",
            response.status()
        )
    });
    Failure::new(SERVER_ERROR, text)
}

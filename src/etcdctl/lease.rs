//! `lease`, and the renewals that `lock` and `elect` share with it.

use std::time::Duration;

use clap::Subcommand;
use prost::Message;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tonic::Status;
use wire::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};

use crate::{
    connection::{self, Client, RETRY_PAUSE, RpcError},
    console,
    context::Context,
    failure::{BAD_CONNECTION, Failure},
    output::{
        Done, Format, Report, Text,
        json::{self, Object},
        lease_id,
    },
    parse,
};

/// The longest TTL that etcd grants.
const TTL_MAX: Duration = Duration::from_secs(9_000_000_000);

#[derive(Debug, Subcommand)]
pub(crate) enum Lease {
    /// Create a lease
    Grant {
        /// Seconds until the lease expires, unless it is renewed
        ttl: i64,
    },
    /// Delete a lease and its keys
    Revoke {
        /// The lease's hexadecimal ID
        #[arg(value_parser = parse::lease_id)]
        id: i64,
    },
    /// Print the remaining time of a lease
    Timetolive {
        /// The lease's hexadecimal ID
        #[arg(value_parser = parse::lease_id)]
        id: i64,
        /// List the attached keys too
        #[arg(long)]
        keys: bool,
    },
    /// List the IDs of all leases
    List,
    /// Renew a lease until it is revoked
    KeepAlive {
        /// The lease's hexadecimal ID
        #[arg(value_parser = parse::lease_id)]
        id: i64,
        /// Renew it once and exit
        #[arg(long)]
        once: bool,
    },
}

impl Lease {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let (client, printer) = (context.client().await?, context.printer);
        let failed = |verb: &str, error: RpcError| {
            Failure::failed(format!("failed to {verb} lease ({error})"))
        };
        let unreadable = |error: RpcError| Failure::from(error).with_status(BAD_CONNECTION);
        match *self {
            Self::Grant { ttl } => {
                let response = client.call(LeaseGrantRequest { ttl, id: 0 }).await;
                printer.print(&response.map_err(|error| failed("grant", error))?)
            }
            Self::Revoke { id } => {
                let response = client.call(LeaseRevokeRequest { id }).await;
                let header = response.map_err(|error| failed("revoke", error))?.header;
                printer.print(&Done { header, line: format!("lease {} revoked", lease_id(id)) })
            }
            Self::Timetolive { id, keys } => {
                let response = client.call(LeaseTimeToLiveRequest { id, keys }).await;
                printer.print(&Remaining { lease: response.map_err(unreadable)?, lists_keys: keys })
            }
            Self::List => {
                printer.print(&client.call(LeaseLeasesRequest {}).await.map_err(unreadable)?)
            }
            Self::KeepAlive { id, once: true } => {
                let response =
                    client.call(LeaseKeepAliveRequest { id }).await.map_err(unreadable)?;
                if response.ttl <= 0 {
                    return Err(Failure::new(
                        BAD_CONNECTION,
                        "etcdserver: requested lease not found",
                    ));
                }
                printer.print(&response)
            }
            Self::KeepAlive { id, once: false } => {
                let mut renewals = Renewals::new(&client, id, context.settings()?.command_timeout);
                while let Some(response) = renewals.next().await? {
                    printer.print(&response)?;
                }
                if printer.format == Format::Simple {
                    console::line(format_args!("lease {} expired or revoked.", lease_id(id)))?;
                }
                Ok(())
            }
        }
    }
}

/// Renews a lease three times per TTL.
pub(crate) struct Renewals<'a> {
    client: &'a Client,
    id: i64,
    due: Instant,
    /// When the lease must be assumed to have expired.
    deadline: Instant,
}

impl<'a> Renewals<'a> {
    /// The first renewal must succeed within `timeout`.
    pub(crate) fn new(client: &'a Client, id: i64, timeout: Duration) -> Self {
        let now = Instant::now();
        Self { client, id, due: now, deadline: now + timeout }
    }

    /// Waits for the next renewal. `None` if the server reports that the lease is gone. Fails if no
    /// renewal succeeds in time; the lease may then still exist.
    pub(crate) async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Failure> {
        sleep_until(self.due).await;
        // A member that does not answer leaves time to try another.
        let attempt_limit = (self.deadline - self.due) / 2;
        let mut problem = None;
        let attempts = async {
            loop {
                match timeout(attempt_limit, self.renew()).await {
                    Ok(Ok(response)) => return response,
                    Ok(Err(status)) => problem = Some(connection::describe(&status)),
                    Err(_) => {}
                }
                self.client.disconnect();
                sleep(RETRY_PAUSE).await;
            }
        };
        let Ok(response) = timeout_at(self.deadline, Box::pin(attempts)).await else {
            let problem = problem.or_else(|| self.client.obstacle());
            let problem = problem.as_deref().unwrap_or("no response");
            let text = format!("cannot renew lease {}: {problem}", lease_id(self.id));
            return Err(Failure::new(BAD_CONNECTION, text));
        };
        if response.ttl <= 0 {
            return Ok(None);
        }
        let ttl = Duration::from_secs(response.ttl.unsigned_abs()).min(TTL_MAX);
        let now = Instant::now();
        (self.due, self.deadline) = (now + ttl / 3, now + ttl);
        Ok(Some(response))
    }

    /// Renews the lease until it is lost, and returns the reason.
    pub(crate) async fn until_lost(mut self) -> String {
        loop {
            match self.next().await {
                Ok(Some(_)) => {}
                Ok(None) => return "the lease expired or was revoked".to_owned(),
                Err(failure) => return failure.text,
            }
        }
    }

    async fn renew(&self) -> Result<LeaseKeepAliveResponse, Status> {
        let mut stream = self.client.converse(&LeaseKeepAliveRequest { id: self.id }).await?;
        stream.next().await?.ok_or_else(|| Status::unavailable("the stream ended"))
    }
}

/// Upstream's lease types embed the header, so its fields are at the top level of the JSON.
fn embedded(header: Option<ResponseHeader>) -> Object {
    Object::header(header.unwrap_or_default())
}

/// For the same reason, upstream's `protobuf` format has only the header.
fn header_only(header: Option<ResponseHeader>) -> Vec<u8> {
    header.unwrap_or_default().encode_to_vec()
}

impl Report for LeaseGrantResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!("lease {} granted with TTL({}s)", lease_id(self.id), self.ttl));
    }

    fn json(&self, _: bool) -> String {
        let object = embedded(self.header).always("ID", self.id).always("TTL", self.ttl);
        object.always("Error", json::string(&self.error)).end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        LeaseKeepAliveResponse { header: self.header, id: self.id, ttl: self.ttl }.fields(text)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(header_only(self.header))
    }
}

impl Report for LeaseKeepAliveResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!("lease {} keepalived with TTL({})", lease_id(self.id), self.ttl));
    }

    fn json(&self, _: bool) -> String {
        embedded(self.header).always("ID", self.id).always("TTL", self.ttl).end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        text.lease_id("ID", self.id);
        text.field("TTL", self.ttl);
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(header_only(self.header))
    }
}

struct Remaining {
    lease: LeaseTimeToLiveResponse,
    lists_keys: bool,
}

impl Report for Remaining {
    fn simple(&self, text: &mut Text) {
        let LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. } = &self.lease;
        let id = lease_id(*id);
        let line = format!("lease {id} granted with TTL({granted_ttl}s), remaining({ttl}s)");
        if (*granted_ttl, *ttl) == (0, -1) {
            text.line(format_args!("lease {id} already expired"));
        } else if self.lists_keys {
            let keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
            text.raw_line(&[line.as_bytes(), b", attached keys([", &keys.join(&b' '), b"])"]);
        } else {
            text.line(line);
        }
    }

    fn json(&self, _: bool) -> String {
        embedded(self.lease.header)
            .always("id", self.lease.id)
            .always("ttl", self.lease.ttl)
            .always("granted-ttl", self.lease.granted_ttl)
            .always("keys", json::array_or_null(&self.lease.keys, |key| json::bytes(key)))
            .end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.lease.header);
        text.lease_id("ID", self.lease.id);
        text.field("TTL", self.lease.ttl);
        text.field("GrantedTTL", self.lease.granted_ttl);
        self.lease.keys.iter().for_each(|key| text.quoted("Key", key));
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(header_only(self.lease.header))
    }
}

impl Report for LeaseLeasesResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!("found {} leases", self.leases.len()));
        self.leases.iter().for_each(|lease| text.line(lease_id(lease.id)));
    }

    fn json(&self, _: bool) -> String {
        let lease = |lease: &LeaseStatus| Object::default().always("id", lease.id).end();
        embedded(self.header).always("leases", json::array(&self.leases, lease)).end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        self.leases.iter().for_each(|lease| text.lease_id("ID", lease.id));
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(header_only(self.header))
    }
}

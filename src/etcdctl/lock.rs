//! `lock` and `elect`. Each contender writes the key `NAME/LEASE`, and the oldest key wins. This is
//! the layout of etcd's client libraries, so they can contend for the same names.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
    pin::pin,
    process::Stdio,
    time::Duration,
};

use bytes::Bytes;
use clap::Args;
use futures::FutureExt;
use tokio::process::Command;
use wire::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RangeResponse,
    WatchCreateRequest,
    range_request::{SortOrder, SortTarget},
};

use crate::{
    connection::Client,
    console::{self, Interrupts},
    context::Context,
    failure::Failure,
    kv,
    lease::Renewals,
    output::Printer,
    parse,
    watcher::{COMPACTED, Canceled, Watcher},
};

const DEFAULT_TTL: i64 = 60;

#[derive(Debug, Args)]
pub(crate) struct Lock {
    /// The name of the lock
    name: OsString,
    /// Run this with ETCD_LOCK_KEY and ETCD_LOCK_REV set, then unlock; put `--` before its flags
    command: Vec<OsString>,
    /// Seconds until the lock is released if this process dies
    #[arg(long, default_value = "10", value_parser = parse::integer)]
    ttl: i64,
}

impl Lock {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let ttl = if self.ttl > 0 { self.ttl } else { DEFAULT_TTL };
        let claim =
            Claim { prefix: prefix(&self.name), value: Bytes::new(), ttl, command: &self.command };
        claim.run(context).await
    }
}

#[derive(Debug, Args)]
pub(crate) struct Elect {
    /// The name of the election
    name: OsString,
    /// The value to publish as the leader
    proposal: Option<OsString>,
    /// Print each leader instead of campaigning
    #[arg(short, long)]
    listen: bool,
}

impl Elect {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let prefix = prefix(&self.name);
        match (&self.proposal, self.listen) {
            (Some(proposal), false) => {
                Claim { prefix, value: parse::bytes(proposal), ttl: DEFAULT_TTL, command: &[] }
                    .run(context)
                    .await
            }
            (None, true) => {
                let client = context.client().await?;
                let mut interrupts = Interrupts::catch()?;
                tokio::select! {
                    result = Box::pin(observe(&client, &prefix, context.printer)) => result,
                    () = interrupts.next() => Ok(()),
                }
            }
            _ => Err(Failure::arguments("elect needs either a proposal or --listen")),
        }
    }
}

fn prefix(name: &OsStr) -> Bytes {
    [name.as_bytes(), b"/"].concat().into()
}

/// A request for a lock or for leadership.
struct Claim<'a> {
    prefix: Bytes,
    value: Bytes,
    ttl: i64,
    /// If empty, the claim is held until a signal arrives.
    command: &'a [OsString],
}

impl Claim<'_> {
    async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let client = context.client().await?;
        let lease = client.call(LeaseGrantRequest { ttl: self.ttl, id: 0 }).await?;
        let ttl = Duration::from_secs(lease.ttl.unsigned_abs());
        let held = Box::pin(self.hold(&client, lease.id, ttl, context.printer)).await;
        // Revoking the lease deletes the key.
        let released = client.call(LeaseRevokeRequest { id: lease.id }).await;
        held?;
        match released {
            Err(error) if !error.is("etcdserver: requested lease not found") => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn hold(
        &self,
        client: &Client,
        lease: i64,
        ttl: Duration,
        printer: Printer,
    ) -> Result<(), Failure> {
        let mut interrupts = Interrupts::catch()?;
        let mut expired = pin!(Renewals::new(client, lease, ttl).until_lost().fuse());
        let key = Bytes::from([&self.prefix[..], format!("{lease:x}").as_bytes()].concat());
        let own = tokio::select! {
            own = Box::pin(self.acquire(client, &key, lease)) => own?,
            cause = &mut expired => return Err(session_expired(&cause)),
            () = interrupts.next() => return Err(Failure::failed("interrupted while waiting")),
        };
        let Some((program, arguments)) = self.command.split_first() else {
            printer.print(&own)?;
            return tokio::select! {
                cause = &mut expired => Err(session_expired(&cause)),
                () = interrupts.next() => Ok(()),
            };
        };
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).env("ETCD_LOCK_KEY", OsStr::from_bytes(&key));
        command.env("ETCD_LOCK_REV", own.header.unwrap_or_default().revision.to_string());
        let mut running = pin!(command.status());
        let status = loop {
            tokio::select! {
                status = &mut running => break status,
                cause = &mut expired => console::warn(format_args!(
                    "Warning: the lock is lost, but the command is still running: {cause}"
                )),
            }
        };
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => {
                let code = status.code().and_then(|code| u8::try_from(code).ok());
                Err(Failure::new(
                    code.unwrap_or(u8::MAX),
                    format!("{} failed: {status}", program.display()),
                ))
            }
            Err(error) => {
                Err(Failure::failed(format!("cannot run {}: {error}", program.display())))
            }
        }
    }

    /// Writes `key`, waits until no older key is left, and reads `key` again.
    async fn acquire(
        &self,
        client: &Client,
        key: &Bytes,
        lease: i64,
    ) -> Result<RangeResponse, Failure> {
        let put = PutRequest {
            key: key.clone(),
            value: self.value.clone(),
            lease,
            ..PutRequest::default()
        };
        let created = client.call(put).await?.header.unwrap_or_default().revision;
        loop {
            let newest = by_age(&self.prefix, SortOrder::Descend);
            let request = RangeRequest { max_create_revision: created - 1, ..newest };
            let older = client.call_within(None, request).await?;
            let Some(previous) = older.kvs.first() else { break };
            let start_revision = older.header.unwrap_or_default().revision + 1;
            let request = WatchCreateRequest {
                key: previous.key.clone(),
                start_revision,
                ..WatchCreateRequest::default()
            };
            changed(Watcher::new(client, request).next().await.map(drop))?;
        }
        let own = client.call(RangeRequest { key: key.clone(), ..RangeRequest::default() }).await?;
        if own.kvs.is_empty() { Err(session_expired("its key was deleted")) } else { Ok(own) }
    }
}

fn session_expired(cause: &str) -> Failure {
    Failure::failed(format!("session expired: {cause}"))
}

/// Compaction counts as a change, because the caller reads the keys again.
fn changed(result: Result<(), Canceled>) -> Result<(), Failure> {
    match result {
        Err(canceled) if canceled.response.compact_revision == 0 => {
            Err(Failure::failed(canceled.reason))
        }
        _ => Ok(()),
    }
}

/// A request for the oldest or the newest contender.
fn by_age(prefix: &Bytes, order: SortOrder) -> RangeRequest {
    RangeRequest {
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..kv::under(prefix)
    }
}

/// Prints the leader's key whenever the leader or its proposal changes.
async fn observe(client: &Client, prefix: &Bytes, printer: Printer) -> Result<(), Failure> {
    client.ready().await?;
    let (key, range_end) = kv::prefix_range(prefix.clone());
    let (mut shown, mut revision) = (Vec::new(), 0);
    loop {
        let request = RangeRequest { revision, ..by_age(prefix, SortOrder::Ascend) };
        let leader = match client.call_within(None, request).await {
            Err(error) if error.is(COMPACTED) => {
                revision = 0;
                continue;
            }
            leader => leader?,
        };
        if revision == 0 {
            revision = leader.header.unwrap_or_default().revision;
        }
        if !leader.kvs.is_empty() && leader.kvs != shown {
            shown.clone_from(&leader.kvs);
            printer.print(&RangeResponse { more: false, count: 0, ..leader })?;
        }
        let request = WatchCreateRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            start_revision: revision + 1,
            ..WatchCreateRequest::default()
        };
        // Reading at the revision of the next event shows even a leader that is gone by now.
        let next = Watcher::new(client, request).next().await;
        let first = next.as_ref().ok().and_then(|next| next.events.first()?.kv.as_ref());
        revision = first.map_or(0, |pair| pair.mod_revision);
        changed(next.map(drop))?;
    }
}

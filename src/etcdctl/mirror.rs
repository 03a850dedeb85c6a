//! `make-mirror`: copies a prefix to another cluster, and then follows its changes.

use std::{cell::Cell, ffi::OsString, fmt::Display, path::PathBuf, rc::Rc, time::Duration};

use bytes::Bytes;
use clap::Args;
use wire::{
    etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
        request_op::Request,
    },
    mvccpb::{Event, KeyValue, event::EventType},
};

use crate::{
    connection::{Client, Settings},
    console,
    context::{self, Context},
    dial::Security,
    failure::Failure,
    kv, parse,
    rpc::Rpc,
    watcher::Watcher,
};

const PAGE_KEYS: i64 = 1000;
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(crate) struct MakeMirror {
    /// An endpoint of the cluster to write to
    destination: String,
    /// Mirror only the keys that start with this
    #[arg(long)]
    prefix: Option<OsString>,
    /// Skip the initial copy, and mirror the changes from this revision on
    #[arg(long, value_parser = parse::integer)]
    rev: Option<i64>,
    /// Split a revision into transactions of at most this many changes
    #[arg(long, value_name = "N", default_value = "128")]
    max_txn_ops: usize,
    /// Replace the prefix with this in the destination
    #[arg(long, value_name = "PREFIX")]
    dest_prefix: Option<OsString>,
    /// Remove the prefix in the destination
    #[arg(long)]
    no_dest_prefix: bool,
    /// CA bundle that verifies the destination
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<PathBuf>,
    /// Client certificate for the destination
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<PathBuf>,
    /// Private key of that certificate
    #[arg(long, value_name = "FILE")]
    dest_key: Option<PathBuf>,
    /// With false, use TLS for a destination without a scheme
    #[arg(long, default_value = "true")]
    dest_insecure_transport: bool,
    /// Log in to the destination as this user
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    dest_user: Option<String>,
    /// Password of --dest-user
    #[arg(long, value_name = "PASSWORD")]
    dest_password: Option<String>,
}

impl MakeMirror {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let prefix = self.prefix.as_deref().map_or_default(parse::bytes);
        let replacement = self.dest_prefix.as_deref().filter(|it| !it.is_empty()).map(parse::bytes);
        let replacement = match (replacement, self.no_dest_prefix) {
            (Some(_), true) => {
                return Err(Failure::arguments(
                    "give only one of --dest-prefix and --no-dest-prefix",
                ));
            }
            (Some(replacement), false) => replacement,
            (None, true) => Bytes::new(),
            (None, false) => prefix.clone(),
        };
        let security = Security {
            certificate: self.dest_cert.clone(),
            key: self.dest_key.clone(),
            authorities: self.dest_cacert.clone(),
            is_required: !self.dest_insecure_transport,
            ..Security::default()
        };
        let credential = context::credential(
            self.dest_user.as_deref(),
            self.dest_password.as_deref(),
            "Destination password: ",
        )?;
        let settings =
            Rc::new(Settings { security, credential, ..Settings::clone(&*context.settings()?) });
        let mirror = Mirror {
            destination: Box::pin(Client::new(settings, std::slice::from_ref(&self.destination)))
                .await?,
            destination_name: self.destination.clone(),
            source: context.client().await?,
            prefix,
            replacement,
            changes_max: if self.max_txn_ops == 0 { usize::MAX } else { self.max_txn_ops },
            written: Cell::new(0),
        };
        tokio::select! {
            result = Box::pin(mirror.run(self.rev.filter(|revision| *revision > 1))) => result,
            result = mirror.report() => result,
        }
    }
}

struct Mirror {
    source: Client,
    destination: Client,
    destination_name: String,
    prefix: Bytes,
    replacement: Bytes,
    changes_max: usize,
    /// The number of puts and deletes so far.
    written: Cell<usize>,
}

fn unreadable(cause: impl Display) -> String {
    format!("cannot read the source: {cause}")
}

impl Mirror {
    async fn run(&self, start: Option<i64>) -> Result<(), Failure> {
        let start_revision = match start {
            Some(revision) => revision,
            None => {
                self.copy().await.map_err(|cause| {
                    Failure::failed(format!("{cause}\nThe initial copy is incomplete"))
                })? + 1
            }
        };
        let (key, range_end) = kv::prefix_range(self.prefix.clone());
        let request =
            WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        let mut watcher = Watcher::new(&self.source, request);
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
        loop {
            let response = watcher.next().await;
            let response =
                response.map_err(|canceled| Failure::failed(unreadable(canceled.reason)))?;
            let revisions = response.events.chunk_by(|one, other| revision(one) == revision(other));
            for events in revisions.flat_map(|events| events.chunks(self.changes_max)) {
                let success =
                    events.iter().map(|event| RequestOp { request: self.change(event) }).collect();
                // A write that failed may still be applied, so a retry could reorder the changes.
                self.write(TxnRequest { success, ..TxnRequest::default() }).await.map_err(|cause| {
                    Failure::failed(format!(
                        "{cause}\nTo resume without missing a deletion, run the command again with --rev {}",
                        revision(&events[0])
                    ))
                })?;
                self.written.set(self.written.get() + events.len());
            }
        }
    }

    async fn write(&self, request: impl Rpc) -> Result<(), String> {
        let result = self.destination.call_within(None, request).await;
        result
            .map(drop)
            .map_err(|error| format!("cannot write to {}: {error}", self.destination_name))
    }

    /// Copies the keys of one revision, and returns that revision.
    async fn copy(&self) -> Result<i64, String> {
        let mut request = RangeRequest { limit: PAGE_KEYS, ..kv::under(&self.prefix) };
        let bar = console::progress("{wide_bar} {pos} of {len} keys, {eta} left", 0);
        loop {
            let page = self.source.call_within(None, request.clone()).await.map_err(unreadable)?;
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
                bar.set_length(page.count.unsigned_abs());
            }
            for pair in &page.kvs {
                self.write(self.put(pair)).await?;
                self.written.set(self.written.get() + 1);
                bar.inc(1);
            }
            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], &[0]].concat().into(),
                _ => return Ok(request.revision),
            }
        }
    }

    fn change(&self, event: &Event) -> Option<Request> {
        let put = self.put(event.kv.as_ref()?);
        Some(match event.r#type() {
            EventType::Put => Request::RequestPut(put),
            EventType::Delete => Request::RequestDeleteRange(DeleteRangeRequest {
                key: put.key,
                ..DeleteRangeRequest::default()
            }),
        })
    }

    fn put(&self, pair: &KeyValue) -> PutRequest {
        let rest = pair.key.get(self.prefix.len()..).unwrap_or_default();
        let key = [&self.replacement[..], rest].concat().into();
        PutRequest { key, value: pair.value.clone(), ..PutRequest::default() }
    }

    async fn report(&self) -> Result<(), Failure> {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            console::line(self.written.get())?;
        }
    }
}

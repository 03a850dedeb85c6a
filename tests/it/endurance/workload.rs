//! A rate-limited workload on a fixed set of keys, so that the data itself does not grow.
//!
//! Each node has a writer and a watcher, which keep their connections and authenticate by certificate. It also gets a series of
//! short sessions, which connect, log in with a password, use a watch and a lease, and disconnect.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Interval, MissedTickBehavior, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming, metadata::AsciiMetadataValue, transport::Channel};
use wire::{
    etcdserverpb::{
        AuthenticateRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
        PutRequest, RangeRequest, WatchCancelRequest, WatchCreateRequest, WatchRequest,
        WatchResponse, auth_client::AuthClient, kv_client::KvClient, lease_client::LeaseClient,
        watch_client::WatchClient, watch_request::RequestUnion,
    },
    mvccpb::event::EventType,
};

use super::clients::{Connector, KEYS_END, KEYS_START, PASSWORD, USER};
use crate::harness::hosts::{Hosts, OPERATOR};

const WRITE_INTERVAL: Duration = Duration::from_millis(200);
const SESSION_INTERVAL: Duration = Duration::from_secs(2);
const SESSION_MAX: Duration = Duration::from_secs(20);
const KEYS_PER_WRITER: u64 = 20;
const VALUE_BYTES: usize = 1024;
const LEASE_TTL_S: i64 = 4;

/// Handle of the workload, which stops when this is dropped.
#[derive(Debug)]
pub(super) struct Workload {
    tally: Arc<Tally>,
    _stop: oneshot::Sender<()>,
}

/// Calls fail while nodes restart, so errors do not fail the test; a lack of successes does.
#[derive(Debug, Default)]
struct Tally {
    successes: Mutex<BTreeMap<&'static str, u64>>,
    last_errors: Mutex<BTreeMap<&'static str, String>>,
}

const WRITES: &str = "writes";
const EVENTS: &str = "watch events";
const SESSIONS: &str = "client sessions";
const EXPIRIES: &str = "lease expiry events";

impl Workload {
    /// # Errors
    /// If the certificate of [`USER`] cannot be used.
    pub(super) fn start(hosts: &Hosts) -> Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let successes = Mutex::new([WRITES, EVENTS, SESSIONS, EXPIRIES].map(|it| (it, 0)).into());
        let tally = Arc::new(Tally { successes, ..Tally::default() });
        let workload = Self { tally: tally.clone(), _stop: stop };
        let (connector, numbers) = (Connector::new(&hosts.person(USER))?, hosts.numbers.clone());
        hosts.network.on(OPERATOR, move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                let mut tasks = JoinSet::new();
                for host in numbers {
                    tasks.spawn(write(connector.channel(host), host, tally.clone()));
                    tasks.spawn(watch(connector.channel(host), tally.clone()));
                    tasks.spawn(sessions(connector.clone(), host, tally.clone()));
                }
                stopped.await.unwrap_or_default();
            });
            Ok(())
        });
        Ok(workload)
    }

    /// The number of successful operations of each kind.
    pub(super) fn successes(&self) -> BTreeMap<&'static str, u64> {
        self.tally.successes.lock().clone()
    }

    pub(super) fn last_errors(&self) -> BTreeMap<&'static str, String> {
        self.tally.last_errors.lock().clone()
    }
}

impl Tally {
    fn record(&self, kind: &'static str, result: Result<()>) {
        match result {
            Ok(()) => *self.successes.lock().entry(kind).or_default() += 1,
            Err(error) => drop(self.last_errors.lock().insert(kind, format!("{error:#}"))),
        }
    }
}

/// Ticks that are missed on a busy machine are not made up for.
fn ticker(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

async fn write(node: Channel, host: u8, tally: Arc<Tally>) {
    let (mut kv, mut ticker) = (KvClient::new(node), ticker(WRITE_INTERVAL));
    for number in (0..KEYS_PER_WRITER).cycle() {
        ticker.tick().await;
        // Random values do not compress, so deltas that are never pruned show up as disk use.
        let mut value = vec![0_u8; VALUE_BYTES];
        rand::fill(&mut value[..]);
        let key = format!("{KEYS_START}{host}/{number}").into();
        let put = kv.put(PutRequest { key, value: value.into(), ..Default::default() }).await;
        tally.record(WRITES, put.map(drop).map_err(Into::into));
    }
}

async fn watch(node: Channel, tally: Arc<Tally>) {
    let mut ticker = ticker(SESSION_INTERVAL);
    loop {
        ticker.tick().await;
        tally.record(EVENTS, count_events(node.clone(), &tally).await);
    }
}

/// Watches all keys until the stream fails.
async fn count_events(node: Channel, tally: &Tally) -> Result<()> {
    let (key, range_end) = (KEYS_START.into(), KEYS_END.into());
    let create = WatchCreateRequest { key, range_end, ..Default::default() };
    let mut watch = Watch::open(node, create, None).await?;
    loop {
        let response = watch.next().await?;
        ensure!(!response.canceled, "the watch was canceled: {response:?}");
        for event in response.events {
            tally.record(EVENTS, Ok(()));
            let is_abandoned = event.kv.as_ref().is_some_and(|kv| kv.key.ends_with(b"abandoned"));
            if is_abandoned && event.r#type() == EventType::Delete {
                tally.record(EXPIRIES, Ok(()));
            }
        }
    }
}

/// How a session ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// It cancels its watch and revokes its lease.
    Clean,
    /// It disconnects and leaves the clean-up to the node.
    Abandoned,
}

async fn sessions(connector: Connector, host: u8, tally: Arc<Tally>) {
    let mut ticker = ticker(SESSION_INTERVAL);
    for (number, ending) in [Ending::Clean, Ending::Abandoned].into_iter().cycle().enumerate() {
        ticker.tick().await;
        let key = format!("{KEYS_START}{host}/session-{number}-{ending:?}").to_lowercase();
        let done = timeout(SESSION_MAX, session(connector.channel(host), key, ending)).await;
        tally.record(SESSIONS, done.unwrap_or_else(|elapsed| Err(elapsed.into())));
    }
}

async fn session(node: Channel, key: String, ending: Ending) -> Result<()> {
    let login = AuthenticateRequest { name: USER.to_owned(), password: PASSWORD.to_owned() };
    let token = AuthClient::new(node.clone()).authenticate(login).await?.into_inner().token;
    let token = Some(token.parse()?);
    let token = token.as_ref();
    let create = WatchCreateRequest { key: key.clone().into(), ..Default::default() };
    let mut watch = Watch::open(node.clone(), create, token).await?;

    let (mut kv, mut leases) = (KvClient::new(node.clone()), LeaseClient::new(node));
    let grant = request(LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 }, token);
    let id = leases.lease_grant(grant).await?.into_inner().id;
    let put = PutRequest { key: key.clone().into(), lease: id, ..Default::default() };
    kv.put(request(put, token)).await?;
    ensure!(!watch.next().await?.events.is_empty(), "no event for {key}");
    kv.range(request(RangeRequest { key: key.into(), ..Default::default() }, token)).await?;
    let (renewals, stream) = mpsc::channel(1);
    renewals.send(LeaseKeepAliveRequest { id }).await?;
    let renewed = leases.lease_keep_alive(request(ReceiverStream::new(stream), token)).await?;
    let mut renewed = renewed.into_inner();
    ensure!(renewed.message().await?.is_some_and(|it| it.ttl > 0), "lease {id} was not renewed");

    if ending == Ending::Clean {
        watch.cancel().await?;
        leases.lease_revoke(request(LeaseRevokeRequest { id }, token)).await?;
    }
    Ok(())
}

fn request<T>(message: T, token: Option<&AsciiMetadataValue>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.clone());
    }
    request
}

/// A stream with one watcher. Dropping it closes both directions.
struct Watch {
    id: i64,
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watch {
    async fn open(
        node: Channel,
        create: WatchCreateRequest,
        token: Option<&AsciiMetadataValue>,
    ) -> Result<Self> {
        let (requests, stream) = mpsc::channel(1);
        let request_union = Some(RequestUnion::CreateRequest(create));
        requests.send(WatchRequest { request_union }).await?;
        let call = request(ReceiverStream::new(stream), token);
        let mut responses = WatchClient::new(node).watch(call).await?.into_inner();
        let created = responses.message().await?.context("the watch stream ended")?;
        ensure!(created.created && !created.canceled, "the watch was refused: {created:?}");
        Ok(Self { id: created.watch_id, requests, responses })
    }

    async fn next(&mut self) -> Result<WatchResponse> {
        self.responses.message().await?.context("the watch stream ended")
    }

    async fn cancel(&mut self) -> Result<()> {
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: self.id });
        self.requests.send(WatchRequest { request_union: Some(cancel) }).await?;
        while !self.next().await?.canceled {}
        Ok(())
    }
}

//! Measures one member's CPU time for single operations whose cost depends on the amount of data or
//! on the number of watchers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::task::JoinSet;
use tonic::{Request, Streaming, metadata::AsciiMetadataValue, transport::Channel};
use wire::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest, CompactionRequest, PutRequest, RangeRequest, WatchCreateRequest,
    WatchRequest, WatchResponse, auth_client::AuthClient, kv_client::KvClient,
    watch_client::WatchClient, watch_request::RequestUnion,
};

use crate::{
    calls::key,
    report::{self, median},
    servers::{self, Program, Servers},
    usage,
};

/// The numbers of keys, and the sizes of their values in KiB.
const STORES: [(u64, usize); 2] = [(10_000, 2), (500, 100)];
/// A prime that spreads consecutive puts over the keys.
const STRIDE: u64 = 7919;
const WRITERS: usize = 50;
const WATCHERS: usize = 1000;
const EVENTS: usize = 300;

/// Named CPU times, in the same order for each server.
type Rows = Vec<(String, Duration)>;

struct Member {
    servers: Servers,
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

/// Measures the servers alternately, and prints the medians.
pub(crate) async fn measure(stock: Option<&Program>, rounds: usize) -> Result<()> {
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        report::progress(&format!("operations: round {} of {rounds}", round + 1));
        ours.push(Box::pin(once(&Program::Ours)).await.context("etcd-node")?);
        if let Some(stock) = stock {
            theirs.push(Box::pin(once(stock)).await.context("stock etcd")?);
        }
    }
    report::comparison_header("CPU time, ms", stock);
    for (row, (name, _)) in ours.first().into_iter().flatten().enumerate() {
        let ms = |all: &[Rows]| {
            median(all.iter().map(|it| it[row].1.as_secs_f64() * 1e3).collect::<Vec<_>>())
        };
        report::compared(name, ms(&ours), ms(&theirs));
    }
    Ok(())
}

async fn once(program: &Program) -> Result<Rows> {
    let mut rows = Rows::new();
    for (keys, kib) in STORES {
        rows.extend(Member::start(program).await?.store(keys, kib).await?);
    }
    let mut member = Member::start(program).await?;
    rows.extend(member.watchers().await?);
    rows.push(("Add a role beside 10,000 watchers".to_owned(), member.roles().await?));
    Ok(rows)
}

impl Member {
    async fn start(program: &Program) -> Result<Self> {
        let servers = Servers::start(program, 1).await?;
        Ok(Self { channel: servers::connect(&servers.url()).await?, servers, token: None })
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// The mean CPU time of an operation, once earlier writes have been flushed.
    async fn cpu(
        &self,
        times: u32,
        mut operation: impl AsyncFnMut(u64) -> Result<()>,
    ) -> Result<Duration> {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let pid = self.servers.pids()[0];
        let before = usage::cpu_time(pid)?;
        for number in 0..times {
            Box::pin(operation(number.into())).await?;
        }
        Ok((usage::cpu_time(pid)? - before) / times)
    }

    /// Puts every `step`th of `keys` keys, in a scattered order.
    async fn write(&self, keys: u64, step: usize, bytes: usize) -> Result<()> {
        let (value, mut writers) = (Bytes::from(vec![b'v'; bytes]), JoinSet::new());
        for first in 0..WRITERS {
            let (mut kv, value) = (self.kv(), value.clone());
            writers.spawn(async move {
                for number in (0..keys).step_by(step).skip(first).step_by(WRITERS) {
                    let (key, value) = (key(number * STRIDE % keys).into(), value.clone());
                    kv.put(PutRequest { key, value, ..Default::default() }).await?;
                }
                Ok(())
            });
        }
        writers.join_all().await.into_iter().collect()
    }

    async fn list(&self, from: u64, count: u64, keys_only: bool) -> Result<()> {
        let (key, range_end) = (key(from).into(), key(from + count).into());
        let request = RangeRequest { key, range_end, keys_only, ..Default::default() };
        let listed = self.kv().range(request).await?.into_inner().kvs.len();
        ensure!(u64::try_from(listed)? == count, "keys are missing");
        Ok(())
    }

    async fn store(&self, keys: u64, kib: usize) -> Result<Rows> {
        let name = |what: &str| format!("{keys} values of {kib} KiB: {what}");
        self.write(keys, 1, kib * 1024).await?;
        let all_keys = self.cpu(20, async |_| self.list(0, keys, true).await).await?;
        let pages = self.cpu(50, async |at| self.list(at * 100 % keys, 100, false).await).await?;
        let mut rows = vec![(name("list all keys"), all_keys), (name("list 100 values"), pages)];
        for (step, what) in [(1, "compact after all have changed"), (3, "compact after a third")] {
            self.write(keys, step, kib * 1024).await?;
            let revision = servers::revision(&self.servers.url()).await?;
            let request = CompactionRequest { revision, physical: true };
            let compact = async |_| Ok(self.kv().compact(request).await.map(drop)?);
            rows.push((name(what), self.cpu(1, compact).await?));
        }
        Ok(rows)
    }

    /// Requests `count` watchers of all keys on one stream.
    async fn watch(&self, count: usize, start_revision: i64) -> Result<Streaming<WatchResponse>> {
        let (key, range_end) = ("/".into(), "0".into());
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = self.request(tokio_stream::iter(vec![request; count]));
        Ok(WatchClient::new(self.channel.clone()).watch(requests).await?.into_inner())
    }

    async fn watchers(&self) -> Result<Rows> {
        let mut responses = self.watch(WATCHERS, 0).await?;
        receive(&mut responses, WATCHERS).await?;
        let live = self.cpu(1, async |_| {
            let write = async {
                for number in (0..).take(EVENTS) {
                    let (key, value) = (key(number).into(), crate::calls::VALUE.into());
                    self.kv().put(PutRequest { key, value, ..Default::default() }).await?;
                }
                Ok(())
            };
            tokio::try_join!(write, receive(&mut responses, WATCHERS * EVENTS)).map(drop)
        });
        let live = live.await?;
        let resume =
            async |_| receive(&mut self.watch(WATCHERS, 1).await?, WATCHERS * (EVENTS + 1)).await;
        let name =
            |what: &str| format!("{WATCHERS} watchers on one stream: {EVENTS} {what} events");
        Ok(vec![(name("new"), live), (name("past"), self.cpu(1, resume).await?)])
    }

    async fn roles(&mut self) -> Result<Duration> {
        let mut auth = AuthClient::new(self.channel.clone());
        let (name, password) = ("root".into(), "secret".into());
        auth.user_add(AuthUserAddRequest { name, password, ..Default::default() }).await?;
        let (user, role) = ("root".into(), "root".into());
        auth.user_grant_role(AuthUserGrantRoleRequest { user, role }).await?;
        auth.auth_enable(AuthEnableRequest {}).await?;
        let login = AuthenticateRequest { name: "root".into(), password: "secret".into() };
        self.token = Some(auth.authenticate(login).await?.into_inner().token.parse()?);
        let mut responses = self.watch(10_000, 0).await?;
        receive(&mut responses, 10_000).await?;
        let add = async |number| {
            let role = AuthRoleAddRequest { name: format!("role-{number}") };
            Ok(auth.role_add(self.request(role)).await.map(drop)?)
        };
        self.cpu(100, add).await
    }
}

/// Receives this many creations and events together.
async fn receive(responses: &mut Streaming<WatchResponse>, mut count: usize) -> Result<()> {
    while count > 0 {
        let response = responses.message().await?.context("the watch ended")?;
        ensure!(!response.canceled, "{response:?}");
        let received = response.events.len() + usize::from(response.created);
        count = count.checked_sub(received).context("too many events")?;
    }
    Ok(())
}

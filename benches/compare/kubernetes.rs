//! A load shaped like that of Kubernetes' API servers: conditional updates of objects of 1 to
//! 16 KiB, reads, paged lists, and a watch of everything with the previous values.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use wire::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    kv_client::KvClient,
    request_op::Request,
};

use crate::{
    fill::{self, ValueBytes},
    repeat::{self, Measured, Repeated},
    watch::Watcher,
};

const PREFIX: &str = "/registry/";
const PREFIX_END: &str = "/registry0";
/// The key of the last put, which ends the watchers.
const LAST_KEY: &str = "/registry/stopped";
const OBJECTS_PER_CLIENT: usize = 20;
const PAGE_KEYS: i64 = 100;

/// Runs `count` clients, which share one connection and one watch per API server.
pub(crate) async fn drive(
    channels: &[Channel],
    count: usize,
    length: Duration,
) -> Result<Measured> {
    let mut watchers = JoinSet::new();
    for channel in channels {
        let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
        let request = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        watchers.spawn(Watcher::create(channel.clone(), request).await?.until(LAST_KEY));
    }
    fill::prepare();
    let clients = (0..).zip(channels.iter().cycle()).take(count).map(|(number, channel)| Client {
        kv: KvClient::new(channel.clone()),
        number,
        revisions: [0; OBJECTS_PER_CLIENT],
    });
    let measured = repeat::run(clients.collect(), length).await?;
    let last = PutRequest { key: LAST_KEY.into(), ..Default::default() };
    KvClient::new(channels[0].clone()).put(last).await?;
    measured.after_watchers(watchers).await
}

struct Client {
    kv: KvClient<Channel>,
    number: u64,
    /// The last revision of each object, or 0 before its creation.
    revisions: [i64; OBJECTS_PER_CLIENT],
}

impl Repeated for Client {
    /// Of 100 calls, one is a list, 49 are reads and 50 are updates.
    async fn call(&mut self, number: u64) -> Result<()> {
        let object = usize::try_from(fill::random(number))? % OBJECTS_PER_CLIENT;
        let key = Bytes::from(format!("{PREFIX}pods/{}/{object}", self.number));
        if number.is_multiple_of(100) {
            let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
            self.kv
                .range(RangeRequest { key, range_end, limit: PAGE_KEYS, ..Default::default() })
                .await?;
        } else if number.is_multiple_of(2) {
            let read =
                self.kv.range(RangeRequest { key, ..Default::default() }).await?.into_inner();
            let revision = read.kvs.first().map_or(0, |it| it.mod_revision);
            ensure!(revision == self.revisions[object], "a read returned an old revision");
        } else {
            self.revisions[object] = self.update(key, self.revisions[object]).await?;
        }
        Ok(())
    }
}

impl Client {
    async fn update(&mut self, key: Bytes, revision: i64) -> Result<i64> {
        let is_unchanged = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        };
        let value = ValueBytes::KUBERNETES.value(fill::random((&key, revision)))?;
        let put = Request::RequestPut(PutRequest { key: key.clone(), value, ..Default::default() });
        let read = Request::RequestRange(RangeRequest { key, ..Default::default() });
        let request = TxnRequest {
            compare: vec![is_unchanged],
            success: vec![RequestOp { request: Some(put) }],
            failure: vec![RequestOp { request: Some(read) }],
        };
        let response = self.kv.txn(request).await?.into_inner();
        ensure!(response.succeeded, "an object changed unexpectedly");
        Ok(response.header.context("a header")?.revision)
    }
}

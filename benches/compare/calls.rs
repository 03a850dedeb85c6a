//! The requests that a benchmark client sends, and the checks of their responses.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Streaming, transport::Channel};
use wire::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    kv_client::KvClient,
    lease_client::LeaseClient,
    request_op::Request,
};

use crate::repeat::Repeated;

/// Number of keys that reads choose from.
pub(crate) const KEYS: u64 = 1000;
/// Long enough that no lease expires during a measurement.
pub(crate) const LEASE_SECONDS: i64 = 3600;
/// The value of every put of a load.
pub(crate) const VALUE: &[u8] = &[b'v'; 256];

/// The request that a client repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    /// Puts a new key.
    Put,
    /// Puts a value of 1 MB.
    LargePut,
    /// Puts a key if it does not exist, as locks and counters do.
    Txn,
    /// A linearizable read of one key.
    Get,
    /// A serializable read of one key.
    SerializableGet,
    /// Reads a thousand keys with their values.
    RangeThousand,
    /// Grants a new lease.
    Grant,
    /// Renews a lease, on one stream per client.
    KeepAlive,
}

/// A benchmark client.
#[derive(Debug)]
pub(crate) struct Caller {
    call: Call,
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    kept: Option<Kept>,
}

/// A lease and its keep-alive stream.
#[derive(Debug)]
struct Kept {
    id: i64,
    asks: mpsc::Sender<LeaseKeepAliveRequest>,
    answers: Streaming<LeaseKeepAliveResponse>,
}

pub(crate) fn key(number: u64) -> Vec<u8> {
    format!("/compare/{number:016}").into_bytes()
}

impl Caller {
    /// Creates a client. For keep-alives it also grants a lease and opens the stream.
    pub(crate) async fn new(channel: Channel, call: Call) -> Result<Self> {
        let (kv, mut lease) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
        let kept = if call == Call::KeepAlive {
            let (asks, queue) = mpsc::channel(1);
            let request = LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
            let id = lease.lease_grant(request).await?.into_inner().id;
            // A server may withhold its response headers until it has received a request.
            asks.send(LeaseKeepAliveRequest { id }).await?;
            let mut answers =
                lease.lease_keep_alive(ReceiverStream::new(queue)).await?.into_inner();
            answers.message().await?.context("a first answer")?;
            Some(Kept { id, asks, answers })
        } else {
            None
        };
        let kv = kv.max_decoding_message_size(usize::MAX);
        Ok(Self { call, kv, lease, kept })
    }

    async fn put_if_new(&mut self, key: Bytes) -> Result<()> {
        let is_new = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Create.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Default::default()
        };
        let value = Bytes::from_static(VALUE);
        let put = Request::RequestPut(PutRequest { key, value, ..Default::default() });
        let request = TxnRequest {
            compare: vec![is_new],
            success: vec![RequestOp { request: Some(put) }],
            failure: Vec::new(),
        };
        let answer = self.kv.txn(request).await?.into_inner();
        ensure!(answer.succeeded, "the transaction failed because the key already exists");
        Ok(())
    }
}

impl Repeated for Caller {
    async fn call(&mut self, number: u64) -> Result<()> {
        match self.call {
            Call::Put => {
                let (key, value) = (key(number).into(), Bytes::from_static(VALUE));
                self.kv.put(PutRequest { key, value, ..Default::default() }).await?;
            }
            Call::LargePut => {
                let (key, value) = (key(number).into(), vec![b'v'; 1_000_000].into());
                self.kv.put(PutRequest { key, value, ..Default::default() }).await?;
            }
            Call::Txn => self.put_if_new(key(number).into()).await?,
            Call::Get | Call::SerializableGet => {
                let serializable = self.call == Call::SerializableGet;
                let key = key(number % KEYS).into();
                let request = RangeRequest { key, serializable, ..Default::default() };
                let answer = self.kv.range(request).await?.into_inner();
                ensure!(answer.count == 1, "a key is missing");
            }
            Call::RangeThousand => {
                let (key, range_end) = (key(0).into(), key(KEYS).into());
                let request = RangeRequest { key, range_end, ..Default::default() };
                let answer = self.kv.range(request).await?.into_inner();
                ensure!(answer.kvs.len() == usize::try_from(KEYS)?, "keys are missing");
            }
            Call::Grant => {
                let request = LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
                self.lease.lease_grant(request).await?;
            }
            Call::KeepAlive => {
                let kept = self.kept.as_mut().context("a lease")?;
                kept.asks.send(LeaseKeepAliveRequest { id: kept.id }).await?;
                let answer = kept.answers.message().await?.context("the stream ended")?;
                ensure!(answer.ttl == LEASE_SECONDS, "the lease has expired");
            }
        }
        Ok(())
    }
}

//! Records the v2 index up to which the keys were copied. The record is a v3 key, so every
//! workstation finds it, and it is backed up together with the copies.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wire::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op::Request,
};

use crate::{
    catalog::key_text::escape,
    outcome::{Failure, REFUSED},
    restore::prefix::cluster::{Cluster, ClusterError},
};

/// The prefix of the copies follows this. Without a leading slash, it is outside the usual key spaces.
const KEY: &[u8] = b"etcd-manager/migrate-v2:";

/// The result of the last verified copy to one prefix.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyRecord {
    uuid: String,
    epoch: u64,
    pub(super) copied_at: u64,
}

impl CopyRecord {
    fn new(cluster: &Cluster, copied_at: u64) -> Self {
        let lineage = &cluster.lineage;
        Self { uuid: lineage.uuid.to_string(), epoch: lineage.epoch.get(), copied_at }
    }

    /// Whether the record is of this cluster generation. A restore can replace the v2 store.
    pub(super) fn is_current(&self, cluster: &Cluster) -> bool {
        *self == Self::new(cluster, self.copied_at)
    }
}

fn key(prefix: &[u8]) -> Bytes {
    [KEY, prefix.strip_suffix(b"/").unwrap_or(prefix)].concat().into()
}

pub(super) async fn read(
    cluster: &mut Cluster,
    prefix: &[u8],
) -> Result<Option<CopyRecord>, Failure> {
    let key = key(prefix);
    let found = cluster.connection.read(async |member| member.get(key.clone()).await).await;
    let found = found.map_err(|error| {
        Failure::failed(format!(
            "cannot read the v3 key {}: {error}. Check `etcd-manager status`, then run the command again",
            escape(&key)
        ))
    })?;
    found.kvs.first().map(|it| serde_json::from_slice(&it.value)).transpose().map_err(|error| {
        let text = format!(
            "the v3 key {} is not a record of an earlier copy: {error}; nothing was changed. Pass the --copied-at that the earlier run printed, or `--copied-at 0` to copy all keys",
            escape(&key)
        );
        Failure::new(REFUSED, text)
    })
}

/// Stores the index, unless it is stored already.
pub(super) async fn write(
    cluster: &mut Cluster,
    prefix: &[u8],
    copied_at: u64,
) -> Result<(), Failure> {
    let record = CopyRecord::new(cluster, copied_at);
    if read(cluster, prefix).await.is_ok_and(|stored| stored.as_ref() == Some(&record)) {
        return Ok(());
    }
    let value = serde_json::to_vec(&record).map_err(std::io::Error::from)?.into();
    let put = PutRequest { key: key(prefix), value, ..PutRequest::default() };
    send(cluster, Request::RequestPut(put)).await.map_err(|error| {
        Failure::failed(format!(
            "the keys are copied, but their v2 index cannot be recorded: {error}. No v2 key was deleted. Run the command again with `--copied-at {copied_at}`"
        ))
    })
}

pub(super) async fn remove(cluster: &mut Cluster, prefix: &[u8]) -> Result<(), Failure> {
    let delete = DeleteRangeRequest { key: key(prefix), ..DeleteRangeRequest::default() };
    send(cluster, Request::RequestDeleteRange(delete)).await.map_err(|error| {
        Failure::failed(format!(
            "cannot delete the v3 key {}: {error}. It is no longer needed; remove it with `etcd-manager ctl del`",
            escape(&key(prefix))
        ))
    })
}

/// Sends an idempotent write, which can be retried like a read.
async fn send(cluster: &mut Cluster, request: Request) -> Result<(), ClusterError> {
    let success = vec![RequestOp { request: Some(request) }];
    let txn = TxnRequest { success, ..TxnRequest::default() };
    cluster.connection.read(async |member| member.txn(txn.clone()).await).await.map(drop)
}

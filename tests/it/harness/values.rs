//! Fills a store with values that compress to about 30% of their size.

use anyhow::{Context, Result};
use rand::{Rng, SeedableRng, rngs::StdRng};
use tonic::transport::Channel;
use wire::etcdserverpb::{
    PutRequest, RequestOp, TxnRequest, kv_client::KvClient, request_op::Request,
};

pub(crate) const KEYS_PER_MB: u64 = 100;
const KEYS_PER_TXN: u64 = 20;
/// A value is 500 copies of this, of which the first [`RANDOM_BYTES`] are overwritten.
const TEXT: &[u8; 20] = b"{\"phase\":\"Running\"},";
const RANDOM_BYTES: usize = 3000;

/// Writes values of 10 kB to numbered keys under `prefix`, which also seeds their contents. Returns
/// the last revision.
pub(crate) async fn fill(kv: &mut KvClient<Channel>, prefix: &str, megabytes: u64) -> Result<i64> {
    let mut random = StdRng::seed_from_u64(crc32c::crc32c(prefix.as_bytes()).into());
    let mut put = |number: u64| {
        let (key, mut value) = (format!("{prefix}{number:08}"), TEXT.repeat(500));
        random.fill_bytes(&mut value[..RANDOM_BYTES]);
        let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let mut revision = 0;
    for batch in 0..megabytes * KEYS_PER_MB / KEYS_PER_TXN {
        let success = (0..KEYS_PER_TXN).map(|at| put(batch * KEYS_PER_TXN + at)).collect();
        let response = kv.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        revision = response.into_inner().header.context("a header")?.revision;
    }
    Ok(revision)
}

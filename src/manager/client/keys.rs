//! Key-value calls: put, range, delete, transactions, lease grants and compaction.

use bytes::Bytes;
use wire::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};

use crate::{connection::Client, error::ClientError};

impl Client {
    /// Writes one key.
    ///
    /// # Errors
    /// After an error with [`crate::Advice::Observe`], the key may have been written.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<PutResponse, ClientError> {
        let request = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        let answer = self.call("put", |to| {
            let request = request.clone();
            async move { to.keys().put(request).await }
        });
        Ok(answer.await?.0)
    }

    /// Reads one key linearizably.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<RangeResponse, ClientError> {
        self.range(RangeRequest { key: key.into(), ..Default::default() }).await
    }

    /// Sends a range request.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, ClientError> {
        let answer = self.call("range", |to| {
            let request = request.clone();
            async move { to.keys().range(request).await }
        });
        Ok(answer.await?.0)
    }

    /// Counts the keys at `revision`, using a serializable read.
    pub async fn count_keys(&self, revision: base::Revision) -> Result<u64, ClientError> {
        let all = Bytes::from_static(&[0]);
        let (range_end, revision) = (all.clone(), revision.get());
        let (serializable, count_only) = (true, true);
        let request = RangeRequest {
            key: all,
            range_end,
            revision,
            serializable,
            count_only,
            ..Default::default()
        };
        Ok(u64::try_from(self.range(request).await?.count).unwrap_or_default())
    }

    /// Deletes one key.
    ///
    /// # Errors
    /// After an error with [`crate::Advice::Observe`], the key may have been deleted.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<DeleteRangeResponse, ClientError> {
        let request = DeleteRangeRequest { key: key.into(), ..Default::default() };
        let answer = self.call("delete", |to| {
            let request = request.clone();
            async move { to.keys().delete_range(request).await }
        });
        Ok(answer.await?.0)
    }

    /// Executes a transaction.
    ///
    /// # Errors
    /// After an error with [`crate::Advice::Observe`], the transaction may have been applied.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, ClientError> {
        let answer = self.call("txn", |to| {
            let request = request.clone();
            async move { to.keys().txn(request).await }
        });
        Ok(answer.await?.0)
    }

    /// Grants a lease of `ttl` seconds, and returns its ID.
    pub async fn grant_lease(&self, ttl: i64) -> Result<i64, ClientError> {
        let grant = LeaseGrantRequest { ttl, id: 0 };
        let granted =
            self.call("lease grant", |to| async move { to.leases().lease_grant(grant).await });
        Ok(granted.await?.0.id)
    }

    /// Compacts the history before `revision`. With `physical`, waits until the responding member
    /// has deleted it.
    pub async fn compact(
        &self,
        revision: base::Revision,
        physical: bool,
    ) -> Result<(), ClientError> {
        let request = CompactionRequest { revision: revision.get(), physical };
        self.call("compact", |to| async move { to.keys().compact(request).await }).await?;
        Ok(())
    }
}

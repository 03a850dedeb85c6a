//! Reads a member's hash. Stock etcd caches the hash of each compaction, and returns it instead of
//! reading the store, which would hide any later damage.

use std::time::Duration;

use base::{MemberId, limits::scan_time};
use tonic::Code;
use verdict::KeysHash;
use wire::etcdserverpb::{HashKvRequest, RangeRequest, ResponseHeader};

use crate::{connection::Client, error::ClientError, health::HEALTH_KEY, members::MemberStatus};

/// The time limit of a call that reads the whole database, in addition to the time to read it.
const SCAN_MAX: Duration = Duration::from_secs(120);
/// The hash of a store without any revision. It is cached by a compaction at revision 0.
const EMPTY: KeysHash = KeysHash { hash: 1_084_519_789, compact_revision: -1 };

impl Client {
    /// Returns the hash of the key space at `revision`, as the member's store has it now.
    ///
    /// # Errors
    /// The revision is compacted or in the future, or a call fails.
    pub async fn hash_at(&self, revision: i64) -> Result<KeysHash, ClientError> {
        Ok(self.hash_after(&self.status().await?, revision).await?.0)
    }

    /// Like [`Self::hash_at`], with the member's current status. Also returns who answered.
    pub(crate) async fn hash_after(
        &self,
        status: &MemberStatus,
        revision: i64,
    ) -> Result<(KeysHash, MemberId), ClientError> {
        let slow = self.for_scan(status.db_bytes);
        // An idle cluster is often compacted at its current revision. Asked for that number, stock
        // etcd refuses or returns the cached hash; asked for 0, it reads the store.
        if status.revision.get() == revision {
            let (hash, header) = slow.hash_kv(0).await?;
            if header.revision == revision && hash != EMPTY {
                return Ok((hash, header.member_id.into()));
            }
        }
        let compacted = self.compaction_error(revision - 1).await?;
        let (hash, header) = slow.hash_kv(revision).await?;
        match compacted {
            // A cached hash names the compaction before its own.
            Some(error) if hash.compact_revision < revision => Err(error),
            _ => Ok((hash, header.member_id.into())),
        }
    }

    /// A client for calls that read the member's whole database.
    pub async fn for_whole_database(&self) -> Self {
        self.for_scan(self.status().await.map_or(0, |it| it.db_bytes))
    }

    pub(crate) fn for_scan(&self, db_bytes: u64) -> Self {
        let limit = SCAN_MAX + scan_time(db_bytes);
        self.with_request_timeout(limit.max(self.options().request_timeout))
    }

    /// The member's refusal to read at `revision`, if it refuses.
    async fn compaction_error(&self, revision: i64) -> Result<Option<ClientError>, ClientError> {
        let (key, serializable, count_only) = (HEALTH_KEY.into(), true, true);
        let request =
            RangeRequest { key, revision, serializable, count_only, ..Default::default() };
        match self.range(request).await {
            Ok(_) => Ok(None),
            Err(error @ ClientError::Refused { code: Code::OutOfRange, .. }) => Ok(Some(error)),
            Err(error) => Err(error),
        }
    }

    async fn hash_kv(&self, revision: i64) -> Result<(KeysHash, ResponseHeader), ClientError> {
        let request = HashKvRequest { revision };
        let answer =
            self.call("hash kv", |to| async move { to.maintenance().hash_kv(request).await });
        let answer = answer.await?.0;
        let hash = KeysHash { hash: answer.hash, compact_revision: answer.compact_revision };
        Ok((hash, answer.header.unwrap_or_default()))
    }
}

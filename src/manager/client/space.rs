//! Defragmentation, and a test write that checks the space quota.

use wire::etcdserverpb::{DefragmentRequest, LeaseRevokeRequest};

use crate::{connection::Client, error::ClientError};

/// In seconds. Members raise a TTL that is shorter than an election.
const LEASE_TTL: i64 = 5;

impl Client {
    /// Defragments the database of the first member that responds. Go etcd serves no other requests
    /// meanwhile.
    ///
    /// # Errors
    /// The usual cause is too little disk space for the copy.
    pub async fn defragment(&self) -> Result<(), ClientError> {
        let answer = self.call("defragment", |to| async move {
            to.maintenance().defragment(DefragmentRequest {}).await
        });
        answer.await.map(drop)
    }

    /// Checks that the cluster accepts writes, without touching any key, by granting and revoking a
    /// lease.
    ///
    /// # Errors
    /// Fails if the space quota is exhausted, among other causes.
    pub async fn try_write(&self) -> Result<(), ClientError> {
        let revoke = LeaseRevokeRequest { id: self.grant_lease(LEASE_TTL).await? };
        let revoked =
            self.call("lease revoke", |to| async move { to.leases().lease_revoke(revoke).await });
        revoked.await.map(drop)
    }
}

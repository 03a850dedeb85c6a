//! etcd's membership API as a trait, so that the simulator can replace the cluster.

use base::MemberId;
use client::{Client, ClientError, Member};

/// The membership calls of [`Client`]. No call adds a voter (R6).
#[tonic::async_trait]
pub trait MembershipClient: Send + Sync {
    /// The linearizable member list.
    async fn member_list(&self) -> Result<Vec<Member>, ClientError>;
    async fn member_add_learner(
        &self,
        peer_urls: &[String],
    ) -> Result<(MemberId, Vec<Member>), ClientError>;
    async fn member_promote(&self, member: MemberId) -> Result<(), ClientError>;
    async fn member_remove(&self, member: MemberId) -> Result<(), ClientError>;
    async fn member_update(&self, member: MemberId, urls: &[String]) -> Result<(), ClientError>;
}

#[tonic::async_trait]
impl MembershipClient for Client {
    async fn member_list(&self) -> Result<Vec<Member>, ClientError> {
        Self::member_list(self, true).await
    }

    async fn member_add_learner(
        &self,
        peer_urls: &[String],
    ) -> Result<(MemberId, Vec<Member>), ClientError> {
        Self::member_add_learner(self, peer_urls).await
    }

    async fn member_promote(&self, member: MemberId) -> Result<(), ClientError> {
        Self::member_promote(self, member).await
    }

    async fn member_remove(&self, member: MemberId) -> Result<(), ClientError> {
        Self::member_remove(self, member).await
    }

    async fn member_update(&self, member: MemberId, urls: &[String]) -> Result<(), ClientError> {
        Self::member_update(self, member, urls).await
    }
}

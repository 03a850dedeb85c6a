//! The connection to a cluster's members. It uses one member at a time, checks its cluster ID first,
//! and moves to the next member after a transient error.

use std::time::Duration;

use base::ClusterId;
use client::ClientError;
use tokio::time::{Instant, sleep};
use wire::etcdserverpb::ResponseHeader;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The way to one member, and an operation's rules for retries.
pub(crate) trait MemberClient: Clone {
    type Error: From<ClientError> + From<OtherCluster>;
    /// Transient errors are retried for this long, which must cover an election or a restart.
    const RETRY_MAX: Duration;

    /// How errors name the member.
    fn endpoint(&self) -> String;
    /// The header of a linearizable read.
    async fn header(&self) -> Result<ResponseHeader, ClientError>;
    fn is_transient(error: &Self::Error) -> bool;
}

#[derive(Debug, thiserror::Error)]
#[error("{endpoint} belongs to cluster {:x}, not to {:x}", found.get(), expected.get())]
pub(crate) struct OtherCluster {
    pub(crate) endpoint: String,
    pub(crate) found: ClusterId,
    pub(crate) expected: ClusterId,
}

pub(crate) fn check_cluster(
    member: &impl MemberClient,
    header: &ResponseHeader,
    expected: ClusterId,
) -> Result<(), OtherCluster> {
    let found = ClusterId::new(header.cluster_id);
    if found == expected {
        return Ok(());
    }
    Err(OtherCluster { endpoint: member.endpoint(), found, expected })
}

#[derive(Clone)]
pub(crate) struct Members<M> {
    pub(crate) cluster: ClusterId,
    /// The first is in use.
    all: Vec<M>,
    /// Whether the member in use has shown the right cluster ID.
    is_identified: bool,
    /// The time of the first error since the last success.
    failing_since: Option<Instant>,
}

impl<M: MemberClient> Members<M> {
    /// Contacts no member yet.
    pub(crate) const fn new(cluster: ClusterId, all: Vec<M>) -> Self {
        Self { cluster, all, is_identified: false, failing_since: None }
    }

    /// The member in use comes first.
    pub(crate) fn all(&self) -> &[M] {
        &self.all
    }

    /// The member to send the next request to. A writer calls it directly, because only the writer
    /// knows whether its request may be repeated.
    pub(crate) async fn current(&mut self) -> Result<M, M::Error> {
        loop {
            let member = self.all.first().ok_or(ClientError::NoEndpoints)?.clone();
            if self.is_identified {
                return Ok(member);
            }
            match Box::pin(member.header()).await {
                Ok(header) => {
                    check_cluster(&member, &header, self.cluster)?;
                    self.is_identified = true;
                }
                Err(error) => self.fail_over(error.into()).await?,
            }
        }
    }

    /// Ends a series of errors.
    pub(crate) const fn record_success(&mut self) {
        self.failing_since = None;
    }

    /// Moves to the next member. Returns the error if a retry is pointless or retries have lasted too long.
    pub(crate) async fn fail_over(&mut self, error: M::Error) -> Result<(), M::Error> {
        if !M::is_transient(&error)
            || self.failing_since.get_or_insert_with(Instant::now).elapsed() > M::RETRY_MAX
        {
            return Err(error);
        }
        self.all.rotate_left(1);
        self.is_identified = false;
        sleep(RETRY_PAUSE).await;
        Ok(())
    }

    /// Makes a read-only call, with retries.
    pub(crate) async fn read<T>(
        &mut self,
        mut call: impl AsyncFnMut(&M) -> Result<T, M::Error>,
    ) -> Result<T, M::Error> {
        loop {
            let member = self.current().await?;
            match Box::pin(call(&member)).await {
                Ok(value) => {
                    self.record_success();
                    return Ok(value);
                }
                Err(error) => self.fail_over(error).await?,
            }
        }
    }
}

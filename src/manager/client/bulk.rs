//! Calls and error classes for reading and writing many keys in bounded batches.

use tonic::Code;
use wire::etcdserverpb::{RangeRequest, RangeResponse};

use crate::{auth::is_of_learner, connection::Client, error::ClientError};

/// An error that a batch reader or writer can handle specifically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The transaction exceeds `--max-txn-ops`. Nothing was written.
    TooManyOperations,
    /// The request exceeds `--max-request-bytes`, or the response exceeds the caller's limit. Nothing was written.
    TooLarge,
    /// A put names a lease that does not exist. Nothing was written.
    LeaseNotFound,
    /// The space quota is exhausted. etcd still applies the write that first exceeds it.
    NoSpace,
    /// The member is a learner. Another member can serve the request.
    Learner,
    /// The requested revision is older than the last compaction.
    Compacted,
}

impl ClientError {
    /// Classifies the error. etcd's status codes are ambiguous here, so its fixed error texts decide.
    #[must_use]
    pub fn rejection(&self) -> Option<Rejection> {
        let Self::Refused { code, message, .. } = self else { return None };
        let exceeds_grpc_limit = matches!(code, Code::ResourceExhausted | Code::OutOfRange)
            && (message.contains("larger than max") || message.contains("length too large"));
        if message.contains("too many operations in txn request") {
            Some(Rejection::TooManyOperations)
        } else if exceeds_grpc_limit || message.contains("request is too large") {
            Some(Rejection::TooLarge)
        } else if message.contains("requested lease not found") {
            Some(Rejection::LeaseNotFound)
        } else if message.contains("database space exceeded") {
            Some(Rejection::NoSpace)
        } else if message.contains("required revision has been compacted") {
            Some(Rejection::Compacted)
        } else {
            is_of_learner(self).then_some(Rejection::Learner)
        }
    }
}

impl Client {
    /// Reads a range without buffering a response larger than `response_bytes_max`.
    ///
    /// # Errors
    /// A larger response fails with [`Rejection::TooLarge`].
    pub async fn range_within(
        &self,
        request: RangeRequest,
        response_bytes_max: usize,
    ) -> Result<RangeResponse, ClientError> {
        let answer = self.call("range", |to| {
            let request = request.clone();
            let mut keys = to.keys().max_decoding_message_size(response_bytes_max);
            async move { keys.range(request).await }
        });
        Ok(answer.await?.0)
    }
}

//! Converts state machine errors to gRPC statuses.

use base::versions::NodeVersion;
use state::ApiError;
use tonic::{Code, Status};

pub(super) fn refuse(error: &ApiError) -> Status {
    Status::new(Code::from_i32(error.code()), error.to_string())
}

/// Like [`refuse`], for the calls that can fail with one of the errors whose code changed in etcd
/// 3.6, so that clients no longer retry them.
pub(super) fn refuse_as(version: NodeVersion, error: &ApiError) -> Status {
    match error {
        ApiError::NotCapable
        | ApiError::NotSupportedForLearner
        | ApiError::ClusterVersionUnavailable
            if version >= NodeVersion::V3_6 =>
        {
            Status::failed_precondition(error.to_string())
        }
        _ => refuse(error),
    }
}

/// The status for a response whose type does not match its request, which is a bug.
pub(super) fn mismatch() -> Status {
    Status::internal("the state machine returned a response of the wrong type")
}

//! Converts state machine errors to gRPC statuses.

use state::ApiError;
use tonic::{Code, Status};

pub(super) fn refuse(error: &ApiError) -> Status {
    Status::new(Code::from_i32(error.code()), error.to_string())
}

/// The status for a response whose type does not match its request, which is a bug.
pub(super) fn mismatch() -> Status {
    Status::internal("the state machine returned a response of the wrong type")
}

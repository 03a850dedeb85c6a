//! Errors of the state machine as gRPC statuses.

use state::ApiError;
use tonic::{Code, Status};

/// The status that carries this error's code and text.
pub(super) fn refuse(error: &ApiError) -> Status {
    Status::new(Code::from_i32(error.code()), error.to_string())
}

/// An answer of another kind than the request's: a bug, told as such.
pub(super) fn mismatch() -> Status {
    Status::internal("the state machine gave an answer of another kind")
}

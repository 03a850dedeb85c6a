//! Formats errors as etcd's gateway does: the HTTP status for each gRPC code, and the JSON bodies.

use axum::{
    body::Body,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use tonic::{Code, Status};

use super::write;

const JSON: [(header::HeaderName, &str); 1] = [(header::CONTENT_TYPE, "application/json")];

/// Builds the response for a failed call.
pub(super) fn refuse(status: &Status) -> Response {
    let text = write::text(status.message());
    let body =
        format!(r#"{{"error":{text},"code":{},"message":{text}}}"#, i32::from(status.code()));
    (http_status(status.code()), JSON, body).into_response()
}

/// Builds the response for a streaming call that failed before its first message.
pub(super) fn refuse_stream(status: &Status) -> Response {
    (http_status(status.code()), JSON, Body::from(chunk(status))).into_response()
}

/// Formats the error that ends a streamed response. No line feed follows it.
pub(super) fn chunk(status: &Status) -> String {
    let http = http_status(status.code());
    format!(
        r#"{{"error":{{"grpc_code":{},"http_code":{},"message":{},"http_status":"{}"}}}}"#,
        i32::from(status.code()),
        http.as_u16(),
        write::text(status.message()),
        http.canonical_reason().unwrap_or_default()
    )
}

const fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_midway_names_both_codes() {
        let status = Status::unavailable("etcdserver: no \"leader\"");
        assert_eq!(
            chunk(&status),
            r#"{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: no \"leader\"","http_status":"Service Unavailable"}}"#
        );
    }
}

//! Formats errors as etcd's gateway does: the HTTP status for each gRPC code, and the JSON bodies.

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use tonic::{Code, Status};

use super::{
    dialect::Dialect,
    write::{self, Escapes},
};
use crate::compat::plain;

const JSON: [(header::HeaderName, &str); 1] = [(header::CONTENT_TYPE, "application/json")];

/// Builds the response for a path that has no method.
pub(super) fn not_found(dialect: Dialect) -> Response {
    match dialect {
        Dialect::V1 => plain(StatusCode::NOT_FOUND, "Not Found"),
        Dialect::V2 => refuse(dialect, &Status::not_found("Not Found")),
    }
}

/// Builds the response for an HTTP method other than POST.
pub(super) fn wrong_method(dialect: Dialect) -> Response {
    match dialect {
        Dialect::V1 => plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"),
        Dialect::V2 => refuse(dialect, &Status::unimplemented("Method Not Allowed")),
    }
}

/// Builds the response for a failed call.
pub(super) fn refuse(dialect: Dialect, status: &Status) -> Response {
    let body = match dialect {
        Dialect::V1 => {
            let text = write::text(status.message(), Escapes::Html);
            format!(r#"{{"error":{text},"code":{},"message":{text}}}"#, i32::from(status.code()))
        }
        Dialect::V2 => code_and_message(status, Escapes::Minimal),
    };
    let mut response = (http_status(dialect, status.code()), JSON, body).into_response();
    if dialect == Dialect::V2
        && status.code() == Code::Unauthenticated
        && let Ok(challenge) = HeaderValue::from_str(status.message())
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

/// Builds the response for a streaming call that failed before its first message.
pub(super) fn refuse_stream(dialect: Dialect, status: &Status) -> Response {
    (http_status(dialect, status.code()), JSON, Body::from(chunk(dialect, status))).into_response()
}

/// Formats the error that ends a streamed response.
pub(super) fn chunk(dialect: Dialect, status: &Status) -> String {
    if dialect == Dialect::V2 {
        return format!("{{\"error\":{}}}\n", code_and_message(status, Escapes::Html));
    }
    let http = http_status(dialect, status.code());
    format!(
        r#"{{"error":{{"grpc_code":{},"http_code":{},"message":{},"http_status":"{}"}}}}"#,
        i32::from(status.code()),
        http.as_u16(),
        write::text(status.message(), Escapes::Html),
        http.canonical_reason().unwrap_or_default()
    )
}

fn code_and_message(status: &Status, escapes: Escapes) -> String {
    let text = write::text(status.message(), escapes);
    format!(r#"{{"code":{},"message":{text}}}"#, i32::from(status.code()))
}

fn http_status(dialect: Dialect, code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // "Client Closed Request", which is not a standard status.
        Code::Cancelled if dialect == Dialect::V2 => {
            StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT)
        }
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
            chunk(Dialect::V1, &status),
            r#"{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: no \"leader\"","http_status":"Service Unavailable"}}"#
        );
    }
}

//! Words answers of the gRPC layer as Go's library words them, for clients that map errors by text.

use axum::{
    extract::Request,
    http::{HeaderMap, Method, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use tonic::{Code, Status};

/// Begin of tonic's text for a message over the limit: `… found N bytes, the limit is: M bytes`.
const TOO_LARGE: &str = "Error, decoded message length too large: found ";

/// The answer to a call of the method at `path`, reworded if it is a refusal of tonic's own.
pub fn reword_status(response: Response, path: &str) -> Response {
    // Only an answer without a body has its status in its head.
    let Some(status) = Status::from_header_map(response.headers()) else { return response };
    let reworded = too_large(&status).or_else(|| unknown_method(&status, path));
    reworded.map_or(response, Status::into_http)
}

/// A message over the limit is ResourceExhausted in Go, with both numbers.
fn too_large(status: &Status) -> Option<Status> {
    let numbers: Vec<&str> = status
        .message()
        .strip_prefix(TOO_LARGE)?
        .split(|letter: char| !letter.is_ascii_digit())
        .filter(|word| !word.is_empty())
        .collect();
    let &[found, limit] = numbers.as_slice() else { return None };
    let text = format!("grpc: received message larger than max ({found} vs. {limit})");
    Some(Status::resource_exhausted(text))
}

/// An unknown method of a served service: Go says which.
fn unknown_method(status: &Status, path: &str) -> Option<Status> {
    let (service, method) = path.trim_start_matches('/').split_once('/')?;
    (status.code() == Code::Unimplemented && status.message().is_empty())
        .then(|| Status::unimplemented(format!("unknown method {method} for service {service}")))
}

/// Whether a request is a gRPC call.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Whatever no route serves: gRPC is told the service is unknown, HTTP gets Go's 404, or the way to the path without
/// the slashes and dots that mean nothing.
pub async fn fallback(request: Request) -> Response {
    if is_grpc(request.headers()) {
        return unknown_service(&request);
    }
    redirect(request.uri(), request.uri().path())
        .unwrap_or_else(|| plain(StatusCode::NOT_FOUND, "404 page not found"))
}

/// The way from `path` to the path as Go's router wants it, if it is another.
pub(crate) fn redirect(uri: &Uri, path: &str) -> Option<Response> {
    let clean = cleaned(path);
    (clean != path).then(|| moved(uri, &clean))
}

/// Redirects to the canonical path, as Go's router does.
pub(crate) fn moved(uri: &Uri, path: &str) -> Response {
    let location = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]).into_response()
}

/// The path as Go's router wants it: one slash at a time, and no `.` or `..`.
fn cleaned(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    format!("/{}{end}", parts.join("/"))
}

fn unknown_service(request: &Request) -> Response {
    let path = request.uri().path().trim_start_matches('/');
    let Some((service, _)) = path.rsplit_once('/') else {
        let text = format!("malformed method name: {:?}", request.uri().path());
        return Status::new(Code::Unimplemented, text).into_http();
    };
    Status::unimplemented(format!("unknown service {service}")).into_http()
}

/// The answer to any method but GET, as Go gives it: 405 with `Allow`.
pub fn refuse_method(method: &Method) -> Option<Response> {
    let allow = [(header::ALLOW, "GET")];
    let refusal = (StatusCode::METHOD_NOT_ALLOWED, allow, "Method Not Allowed\n");
    (method != Method::GET).then(|| refusal.into_response())
}

/// Go's `http.Error`: plain text that browsers do not guess at.
pub fn plain(status: StatusCode, text: &str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (status, headers, format!("{text}\n")).into_response()
}

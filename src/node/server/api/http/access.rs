//! Enforces `--host-whitelist` and `--cors` on plain HTTP, like etcd's access controller. gRPC is
//! exempt.

use std::{collections::BTreeSet, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, Version, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use port::compat::{is_grpc, plain};

use crate::config::Access;

/// The access rules of one listener.
#[derive(Debug, Clone)]
pub(in crate::api) struct Gate {
    pub(in crate::api) access: Arc<Access>,
    /// With TLS the certificate verifies the host name, so the whitelist does not apply.
    pub(in crate::api) tls: bool,
}

/// Rejects unknown hosts, answers preflight requests and adds CORS headers.
pub(in crate::api) async fn control(
    State(gate): State<Gate>,
    request: Request,
    next: Next,
) -> Response {
    // A web page can set the content type, but browsers use HTTP/2 only with TLS.
    if request.version() == Version::HTTP_2 && is_grpc(request.headers()) {
        return next.run(request).await;
    }
    let host = host(&request);
    if !gate.tls && !allows(&gate.access.hosts, &host) {
        tracing::warn!(host, "rejecting HTTP request to prevent DNS rebinding attacks");
        return misdirected(&host);
    }
    let origin = allowed_origin(&gate.access, &request);
    let mut response = if request.method() == Method::OPTIONS {
        StatusCode::OK.into_response()
    } else {
        next.run(request).await
    };
    if let Some(origin) = origin {
        allow(&mut response, origin);
    }
    response
}

fn allows(list: &BTreeSet<String>, value: &str) -> bool {
    list.is_empty() || list.contains("*") || list.contains(value)
}

/// Returns the value of `Access-Control-Allow-Origin`, if the request's origin is allowed.
fn allowed_origin(access: &Access, request: &Request) -> Option<HeaderValue> {
    if allows(&access.origins, "*") {
        return Some(HeaderValue::from_static("*"));
    }
    let origin = request.headers().get(header::ORIGIN)?;
    allows(&access.origins, origin.to_str().ok()?).then(|| origin.clone())
}

/// Returns `Host` without its port, or unchanged if it cannot be parsed.
fn host(request: &Request) -> String {
    let given = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let given = given.or_else(|| request.uri().authority().map(http::uri::Authority::as_str));
    let given = given.unwrap_or_default();
    let name = match given.strip_prefix('[') {
        Some(rest) => rest.split_once("]:").map(|(name, _)| name),
        None => given.split_once(':').filter(|(_, port)| !port.contains(':')).map(|(name, _)| name),
    };
    name.unwrap_or(given).to_owned()
}

fn misdirected(host: &str) -> Response {
    let text = format!(
        "
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist {host:?}

This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).
"
    );
    plain(StatusCode::MISDIRECTED_REQUEST, &text)
}

fn allow(response: &mut Response, origin: HeaderValue) {
    let headers = response.headers_mut();
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
    );
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("accept, content-type, authorization"),
    );
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn the_host_name_excludes_the_port() {
        for (given, name) in [
            ("a:1", "a"),
            ("a", "a"),
            ("[::1]:2379", "::1"),
            ("::1", "::1"),
            ("127.0.0.1:2379", "127.0.0.1"),
            ("a:", "a"),
        ] {
            let request = Request::get("/health").header("host", given).body(Body::empty());
            assert_eq!(host(&request.unwrap()), name, "{given}");
        }
    }
}

//! Admits only requests that have the token and a loopback `Host`, and adds security headers to every response.

use std::{fmt, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use sha2::{Digest, Sha256};
use uuid::Uuid;

/// Any port is accepted, because an SSH tunnel may use another.
const LOOPBACK_NAMES: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];
/// The page may load only its own files. Trusted Types make the browser refuse to parse any string as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'";
const WRONG_HOST: &str = "The dashboard answers only requests for 127.0.0.1 or localhost. \
    From another machine, use an SSH tunnel.\n";
const WRONG_TOKEN: &str = "The URL has no valid token. Open the complete URL that \
    `etcd-manager dashboard` printed; it changes at each start.\n";

/// The secret first segment of every path. A cookie would also be sent to other servers on this machine.
pub(super) struct Token(String);

impl Token {
    /// 122 bits from the operating system's generator.
    pub(super) fn random() -> Self {
        Self(Uuid::new_v4().simple().to_string())
    }

    /// Compares hashes, so that the time taken reveals nothing about the token.
    fn starts(&self, path: &str) -> bool {
        Sha256::digest(path.split('/').nth(1).unwrap_or_default()) == Sha256::digest(&self.0)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub(super) async fn guard(
    State(token): State<Arc<Token>>,
    request: Request,
    next: Next,
) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let (is_local, has_token) = (host.is_some_and(is_loopback), token.starts(request.uri().path()));
    let mut response = match (is_local, has_token) {
        (false, _) => (StatusCode::FORBIDDEN, WRONG_HOST).into_response(),
        (true, false) => (StatusCode::FORBIDDEN, WRONG_TOKEN).into_response(),
        (true, true) => next.run(request).await,
    };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Whether a `Host` header names this machine. Another name may belong to a site that resolves to loopback.
fn is_loopback(host: &str) -> bool {
    let with_port = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = with_port.map_or(host, |(name, _)| name);
    LOOPBACK_NAMES.iter().any(|known| known.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_names_are_accepted_as_host() {
        for host in ["127.0.0.1:8080", "localhost", "LocalHost:1", "[::1]", "[::1]:8080"] {
            assert!(is_loopback(host), "{host}");
        }
        for host in ["", "a.example", "localhost.a.example:80", "localhost:80@a.example", "::1"] {
            assert!(!is_loopback(host), "{host}");
        }
    }

    #[test]
    fn the_whole_token_must_be_the_first_segment() {
        let token = Token::random();
        assert!(token.starts(&format!("/{token}/api/overview")));
        let other = Token::random();
        for path in ["/".to_owned(), format!("/{token}0/"), format!("/{other}/{token}/")] {
            assert!(!token.starts(&path), "{path}");
        }
    }
}

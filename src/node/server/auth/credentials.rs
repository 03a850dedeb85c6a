//! Extracts a request's credentials: a token from its metadata or HTTP headers, and the common name
//! of its client certificate. Shared by gRPC, plain HTTP and the JSON gateway.

use std::{fmt, sync::Arc};

use http::{Extensions, HeaderMap};
use port::{CertifiedName, admission::census::Call};

/// A request's unverified credentials.
pub(crate) struct Credentials {
    /// The `token` or `authorization` header. `Some(None)` if it is not valid text.
    token: Option<Option<String>>,
    certified: Option<Arc<str>>,
    call: Option<Call>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let token = self.token.as_ref().map(|_| "…");
        f.debug_struct("Credentials")
            .field("token", &token)
            .field("certified", &self.certified)
            .finish()
    }
}

impl Credentials {
    /// Reads the credentials of a request. The certificate is ignored if a gRPC gateway forwarded
    /// the request, because it identifies the gateway and not the client.
    pub(crate) fn read(headers: &HeaderMap, extensions: &Extensions) -> Self {
        let given = headers.get("token").or_else(|| headers.get("authorization"));
        let text = |value: &http::HeaderValue| {
            let text = value.to_str().ok()?;
            Some(text.strip_prefix("Bearer ").unwrap_or(text).to_owned())
        };
        let certified = extensions.get::<CertifiedName>().map(|name| Arc::clone(&name.0));
        let passed_on = headers.contains_key("grpcgateway-accept");
        let call = extensions.get().cloned();
        Self { token: given.map(text), certified: certified.filter(|_| !passed_on), call }
    }

    /// Names the request's user in the list of clients and the log of slow calls.
    pub(crate) fn count_as(&self, user: &[u8]) {
        if let Some(call) = &self.call {
            call.identify(user);
        }
    }

    /// The token, if one was sent. `Some(None)` if it is not valid text.
    pub(crate) fn token(&self) -> Option<Option<&str>> {
        self.token.as_ref().map(|token| token.as_deref())
    }

    /// The certificate's common name; empty if it has none.
    pub(crate) fn certified(&self) -> Option<&str> {
        self.certified.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn read(pairs: &[(&'static str, &'static [u8])]) -> Credentials {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_bytes(value).unwrap());
        }
        let mut extensions = Extensions::new();
        extensions.insert(CertifiedName("cn".into()));
        Credentials::read(&headers, &extensions)
    }

    #[test]
    fn token_header_takes_precedence_over_authorization() {
        assert_eq!(read(&[("token", b"a.1")]).token(), Some(Some("a.1")));
        assert_eq!(read(&[("authorization", b"b.2")]).token(), Some(Some("b.2")));
        assert_eq!(read(&[("authorization", b"Bearer b.2")]).token(), Some(Some("b.2")));
        assert_eq!(read(&[("authorization", b"b"), ("token", b"a")]).token(), Some(Some("a")));
        assert_eq!(read(&[("token", b"\xff")]).token(), Some(None), "it is a token, a bad one");
        assert_eq!(read(&[]).token(), None);
    }

    #[test]
    fn certificate_of_a_gateway_is_ignored() {
        assert_eq!(read(&[]).certified(), Some("cn"));
        assert_eq!(read(&[("grpcgateway-accept", b"*/*")]).certified(), None);
    }

    #[test]
    fn debug_output_redacts_the_token() {
        let shown = format!("{:?}", read(&[("token", b"secret.1")]));
        assert!(!shown.contains("secret") && shown.contains('…'), "{shown}");
    }
}

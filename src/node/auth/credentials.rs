//! What a call says of who makes it: a token in its metadata or HTTP headers, else the name in its certificate. The one
//! entry point for gRPC, plain HTTP and the JSON gateway.

use std::{fmt, sync::Arc};

use http::{Extensions, HeaderMap};
use port::CertifiedName;

/// Who calls, unchecked.
pub(crate) struct Credentials {
    /// What stands in `token` or `authorization`; not always text.
    token: Option<Option<String>>,
    certified: Option<Arc<str>>,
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
    /// Reads them off a call. A certificate's name does not count for what a gateway passes on: the certificate
    /// is the gateway's own.
    pub(crate) fn read(headers: &HeaderMap, extensions: &Extensions) -> Self {
        let given = headers.get("token").or_else(|| headers.get("authorization"));
        let text = |value: &http::HeaderValue| {
            let text = value.to_str().ok()?;
            Some(text.strip_prefix("Bearer ").unwrap_or(text).to_owned())
        };
        let certified = extensions.get::<CertifiedName>().map(|name| Arc::clone(&name.0));
        let passed_on = headers.contains_key("grpcgateway-accept");
        Self { token: given.map(text), certified: certified.filter(|_| !passed_on) }
    }

    /// The token, if one was sent: none inside if it is no text.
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
    fn a_token_stands_in_token_or_else_in_authorization() {
        assert_eq!(read(&[("token", b"a.1")]).token(), Some(Some("a.1")));
        assert_eq!(read(&[("authorization", b"b.2")]).token(), Some(Some("b.2")));
        assert_eq!(read(&[("authorization", b"Bearer b.2")]).token(), Some(Some("b.2")));
        assert_eq!(read(&[("authorization", b"b"), ("token", b"a")]).token(), Some(Some("a")));
        assert_eq!(read(&[("token", b"\xff")]).token(), Some(None), "it is a token, a bad one");
        assert_eq!(read(&[]).token(), None);
    }

    #[test]
    fn a_gateway_s_certificate_is_not_its_callers() {
        assert_eq!(read(&[]).certified(), Some("cn"));
        assert_eq!(read(&[("grpcgateway-accept", b"*/*")]).certified(), None);
    }

    #[test]
    fn a_token_is_not_shown() {
        let shown = format!("{:?}", read(&[("token", b"secret.1")]));
        assert!(!shown.contains("secret") && shown.contains('…'), "{shown}");
    }
}

//! Error responses of the peer port.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};

/// An error response, formatted like Go's `http.Error`.
#[derive(Debug)]
pub(crate) struct Refusal {
    status: StatusCode,
    text: String,
    allow: Option<&'static str>,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self { status, text: text.into(), allow: None }
    }

    pub(crate) fn method(allow: &'static str) -> Self {
        let text = "Method Not Allowed".to_owned();
        Self { status: StatusCode::METHOD_NOT_ALLOWED, text, allow: Some(allow) }
    }

    pub(crate) fn removed_sender() -> Self {
        Self::new(StatusCode::FORBIDDEN, "cannot process message from removed member")
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let mut response = (self.status, format!("{}\n", self.text)).into_response();
        let headers = response.headers_mut();
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        if let Some(allow) = self.allow {
            headers.insert(header::ALLOW, HeaderValue::from_static(allow));
        }
        response
    }
}

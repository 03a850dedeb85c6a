//! Reads the parameters of a request from its body and query, with the rules and error texts of
//! Go's `ParseForm`.

use axum::{
    body::Body,
    http::{Method, header, request::Parts},
};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use state::V2Error;

/// Go's limit on a form.
const BODY_BYTES_MAX: usize = 10 * 1024 * 1024;
/// Go's limit on the parameters of a query or body.
const PARAMETERS_MAX: usize = 10_000;

/// The parameters, those of the body first.
#[derive(Debug, Default)]
pub(super) struct Form(Vec<(String, String)>);

impl Form {
    /// Reads at most the body that can encode a request of `request_bytes_max`.
    pub(super) async fn read(
        head: &Parts,
        body: Body,
        request_bytes_max: usize,
    ) -> Result<Self, V2Error> {
        let mut form = Self::default();
        if matches!(head.method, Method::POST | Method::PUT) && is_form(head) {
            let limit = request_bytes_max.saturating_mul(3).min(BODY_BYTES_MAX);
            let body = Limited::new(body, limit).collect().await.map_err(|error| {
                let is_large = error.is::<LengthLimitError>();
                invalid(if is_large {
                    "http: POST too large".to_owned()
                } else {
                    error.to_string()
                })
            })?;
            form.add(&body.to_bytes())?;
        }
        form.add(head.uri.query().unwrap_or_default().as_bytes())?;
        Ok(form)
    }

    /// Returns the first value of a parameter.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(given, _)| given == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn add(&mut self, encoded: &[u8]) -> Result<(), V2Error> {
        let pairs = || encoded.split(|byte| *byte == b'&');
        if pairs().nth(PARAMETERS_MAX).is_some() {
            return Err(invalid("number of URL query parameters exceeded limit".to_owned()));
        }
        if encoded.contains(&b';') {
            return Err(invalid("invalid semicolon separator in query".to_owned()));
        }
        for pair in pairs().filter(|pair| !pair.is_empty()) {
            let mut parts = pair.splitn(2, |byte| *byte == b'=');
            let mut next = || unescape(parts.next().unwrap_or_default(), b' ');
            self.0.push((next()?, next()?));
        }
        Ok(())
    }
}

/// Decodes percent escapes, and replaces `+` with `plus`.
pub(super) fn unescape(mut rest: &[u8], plus: u8) -> Result<String, V2Error> {
    let mut bytes = Vec::with_capacity(rest.len());
    while let [first, after @ ..] = rest {
        if *first != b'%' {
            bytes.push(if *first == b'+' { plus } else { *first });
            rest = after;
            continue;
        }
        let (escape, after) = rest.split_at(rest.len().min(3));
        let digit = |at: usize| u8::try_from(char::from(*escape.get(at)?).to_digit(16)?).ok();
        let (Some(high), Some(low)) = (digit(1), digit(2)) else {
            return Err(invalid(format!("invalid URL escape {:?}", state::v2_text(escape))));
        };
        bytes.push(high * 16 + low);
        rest = after;
    }
    Ok(state::v2_text(&bytes))
}

fn is_form(head: &Parts) -> bool {
    let kind = head.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let kind = kind.and_then(|kind| kind.split(';').next()).unwrap_or_default();
    kind.trim().eq_ignore_ascii_case("application/x-www-form-urlencoded")
}

const fn invalid(cause: String) -> V2Error {
    V2Error { code: 210, message: "Invalid POST form", cause, index: 0 }
}

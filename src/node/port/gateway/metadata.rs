//! Converts between HTTP headers and gRPC metadata by the rules of etcd's gateway.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use tonic::{
    Status,
    metadata::{AsciiMetadataKey, MetadataMap},
};

/// Stripped from request headers to form metadata keys, and added to response metadata.
const PREFIX: &str = "grpc-metadata-";

/// The permanent HTTP headers, which are forwarded as `grpcgateway-NAME`.
const PERMANENT: [&str; 24] = [
    "accept",
    "accept-charset",
    "accept-language",
    "accept-ranges",
    "authorization",
    "cache-control",
    "content-type",
    "cookie",
    "date",
    "expect",
    "from",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-schedule-tag-match",
    "if-unmodified-since",
    "max-forwards",
    "origin",
    "pragma",
    "referer",
    "user-agent",
    "via",
    "warning",
];

/// Builds a call's metadata from the request headers.
///
/// # Errors
/// If a binary header is not valid base64.
pub(super) fn of_request(headers: &HeaderMap) -> Result<MetadataMap, Status> {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = name.as_str();
        if name == "authorization" {
            metadata.append("authorization", value.clone());
        }
        if let Some(key) = name.strip_prefix(PREFIX) {
            if name.ends_with("-bin") {
                check_binary(name, value)?;
            }
            add(&mut metadata, key, value);
        } else if PERMANENT.contains(&name) {
            add(&mut metadata, &format!("grpcgateway-{name}"), value);
        } else if name == "x-forwarded-host" || name == "x-forwarded-for" {
            add(&mut metadata, name, value);
        }
    }
    Ok(MetadataMap::from_headers(metadata))
}

/// Appends an entry, unless gRPC reserves its key.
fn add(metadata: &mut HeaderMap, key: &str, value: &HeaderValue) {
    let own = key.starts_with("grpc-") || matches!(key, "content-type" | "te" | "");
    if let (false, Ok(key)) = (own, HeaderName::try_from(key)) {
        metadata.append(key, value.clone());
    }
}

fn check_binary(name: &str, value: &HeaderValue) -> Result<(), Status> {
    let bytes = value.as_bytes();
    let decoded = if bytes.len().is_multiple_of(4) {
        STANDARD.decode(bytes)
    } else {
        STANDARD_NO_PAD.decode(bytes)
    };
    match decoded {
        Ok(_) => Ok(()),
        Err(error) => Err(Status::invalid_argument(format!(
            "invalid binary header {}: {error}",
            canonical(name)
        ))),
    }
}

/// Capitalises a header name as Go does: `Grpc-Metadata-X`.
fn canonical(name: &str) -> String {
    let words = name.split('-').map(|word| {
        let mut letters = word.chars();
        letters.next().map_or_else(String::new, |first| {
            first.to_ascii_uppercase().to_string() + letters.as_str()
        })
    });
    words.collect::<Vec<_>>().join("-")
}

/// Parses the `Grpc-Timeout` header, if there is one.
///
/// # Errors
/// If it is malformed.
pub(super) fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get("grpc-timeout").filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(value.as_bytes());
    let unit = match text.as_bytes().last() {
        Some(b'H') => Duration::from_secs(3600),
        Some(b'M') => Duration::from_secs(60),
        Some(b'S') => Duration::from_secs(1),
        Some(b'm') => Duration::from_millis(1),
        Some(b'u') => Duration::from_micros(1),
        Some(b'n') => Duration::from_nanos(1),
        _ => Duration::ZERO,
    };
    let count = text.get(..text.len() - 1).and_then(|count| count.parse::<u32>().ok());
    match count {
        Some(count) if !unit.is_zero() => Ok(Some(unit.saturating_mul(count))),
        _ => Err(Status::invalid_argument(format!("invalid grpc-timeout: {text}"))),
    }
}

/// Adds response metadata as `Grpc-Metadata-NAME` headers. Go's server always includes the content
/// type.
pub(super) fn into_response(metadata: &MetadataMap, headers: &mut HeaderMap) {
    headers.append(
        HeaderName::from_static("grpc-metadata-content-type"),
        HeaderValue::from_static("application/grpc"),
    );
    for (name, value) in metadata.as_ref() {
        let own = name.as_str().starts_with("grpc-") || name == "content-type" || name == "date";
        let known = AsciiMetadataKey::from_bytes(name.as_str().as_bytes()).is_ok();
        let name = HeaderName::try_from(format!("{PREFIX}{name}"));
        if let (false, true, Ok(name)) = (own, known, name) {
            headers.append(name, value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(k, v)| (HeaderName::from_static(k), HeaderValue::from_static(v)))
            .collect()
    }

    #[test]
    fn a_token_is_forwarded_under_both_names_and_reserved_grpc_headers_are_dropped() {
        let given = headers(&[
            ("authorization", "token.1"),
            ("grpc-metadata-hasleader", "true"),
            ("grpc-metadata-grpc-timeout", "1n"),
            ("x-other", "no"),
        ]);
        let metadata = of_request(&given).unwrap();
        let mut names: Vec<String> = metadata.as_ref().keys().map(ToString::to_string).collect();
        names.sort();
        assert_eq!(names, ["authorization", "grpcgateway-authorization", "hasleader"]);
    }

    #[test]
    fn times_have_one_of_six_units() {
        let time = |text| timeout(&headers(&[("grpc-timeout", text)]));
        assert_eq!(time("2S").unwrap(), Some(Duration::from_secs(2)));
        for wrong in ["5x", "S", "-1S", "1.5S"] {
            let error = time(wrong).unwrap_err();
            assert_eq!(error.message(), format!("invalid grpc-timeout: {wrong}"));
        }
        let error = of_request(&headers(&[("grpc-metadata-a-bin", "%")])).unwrap_err();
        assert!(
            error.message().starts_with("invalid binary header Grpc-Metadata-A-Bin"),
            "{error}"
        );
    }
}

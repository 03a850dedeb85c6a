//! The fuzz target `request`. An input is a gateway path on the first line, then headers, an empty
//! line and the body.

use std::convert::Infallible;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use futures::{FutureExt, stream};
use fuzzer::{Outcome, split_line};
use prost_reflect::MessageDescriptor;
use serde::de::IgnoredAny;

use super::{Dialect, encode, json, metadata, scan, split::Values, table, write::Escapes};

/// Low enough for inputs to reach it.
const VALUE_BYTES_MAX: usize = 4096;

#[test]
fn request_json_is_parsed_like_serde_json() {
    fuzzer::run("request", target);
}

fn target(input: &[u8]) -> Outcome {
    let (path, rest) = split_line(input);
    let Some(method) = table::find(&String::from_utf8_lossy(path)) else { return Outcome::Refused };
    let (headers, body) = split_headers(rest);
    let mut is_accepted =
        metadata::of_request(&headers).is_ok() & metadata::timeout(&headers).is_ok();

    let text = String::from_utf8_lossy(body);
    if body.len() <= VALUE_BYTES_MAX {
        assert_eq!(scan::check(&text).is_ok(), is_json(&text), "serde_json disagrees");
    }
    let (values, error) = split([body]);
    assert_eq!(split(fuzzer::chunks(body)), (values.clone(), error.clone()), "the cuts matter");
    for value in &values {
        assert!(is_json(value), "{value}");
        is_accepted &= check_message(Dialect::V1, &method.input, value)
            | check_message(Dialect::V2, &method.input, value);
    }
    Outcome::accepted_if(is_accepted && error.is_none())
}

/// Parses `name:value` lines up to an empty line. Returns the headers and the rest.
fn split_headers(mut rest: &[u8]) -> (HeaderMap, &[u8]) {
    let mut headers = HeaderMap::new();
    loop {
        let line;
        (line, rest) = split_line(rest);
        let Some(colon) = line.iter().position(|byte| *byte == b':') else {
            return (headers, rest);
        };
        let name = HeaderName::from_bytes(&line[..colon]);
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(&line[colon + 1..])) {
            headers.append(name, value);
        }
    }
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Returns the JSON values of a body, and the error that ended them, if any.
fn split<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> (Vec<String>, Option<String>) {
    let chunks = chunks.into_iter().map(|chunk| Ok::<_, Infallible>(Bytes::copy_from_slice(chunk)));
    let mut body = Values::new(stream::iter(chunks), VALUE_BYTES_MAX);
    let mut values = Vec::new();
    loop {
        match body.next().now_or_never().expect("all pieces are there") {
            Ok(Some(value)) => values.push(value),
            end => return (values, end.err().map(|error| error.to_string())),
        }
    }
}

/// Returns whether `text` is a valid message of this kind. If so, asserts that it survives a round
/// trip.
fn check_message(dialect: Dialect, kind: &MessageDescriptor, text: &str) -> bool {
    let Ok(message) = encode(dialect, kind, text) else { return false };
    let written = String::from_utf8(json(kind, message.clone(), Escapes::Html).unwrap()).unwrap();
    assert_eq!(encode(dialect, kind, &written), Ok(message), "{written}");
    true
}

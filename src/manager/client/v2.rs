//! The conditional deletions with which `migrate-v2` empties etcd's API v2.

use std::{io, time::Duration};

use http::Method;
use serde_json::Value;
use tls::ClientTls;

use crate::page::Http1;

const ANSWER_MAX: Duration = Duration::from_secs(10);

/// API v2's error codes.
const KEY_NOT_FOUND: u64 = 100;
const COMPARE_FAILED: u64 = 101;
const NOT_A_FILE: u64 = 102;
const NOT_A_DIRECTORY: u64 = 104;
const KEY_EXISTS: u64 = 105;
const DIRECTORY_NOT_EMPTY: u64 = 108;
/// The codes with which a member reports that the key is not in the expected state.
const UNMET_CONDITIONS: [u64; 6] =
    [KEY_NOT_FOUND, COMPARE_FAILED, NOT_A_FILE, NOT_A_DIRECTORY, KEY_EXISTS, DIRECTORY_NOT_EMPTY];

/// Why an API v2 request failed.
#[derive(Debug, thiserror::Error)]
pub enum V2Error {
    /// The connection failed, or the member cannot serve now. The request may have taken effect.
    #[error("{0}")]
    Unavailable(#[from] io::Error),
    /// The member has API v2 disabled, or does not support it.
    #[error("API v2 is not enabled")]
    NotServed,
    /// The member's status code and message.
    #[error("HTTP status {0}: {1}")]
    Refused(u16, String),
}

/// One connection to a member's `/v2/keys`.
#[derive(Debug)]
pub struct V2Connection(Http1);

impl V2Connection {
    /// Connects, and checks that the member serves v2 keys. `tls` must not offer HTTP/2.
    ///
    /// # Errors
    /// See [`V2Error`].
    pub async fn open(endpoint: &str, tls: Option<&ClientTls>) -> Result<Self, V2Error> {
        let connecting = tokio::time::timeout(ANSWER_MAX, Box::pin(Http1::open(endpoint, tls)));
        let mut connection = Self(connecting.await.map_err(io::Error::from)??);
        connection.send(Method::GET, "/etcd-manager-probe", "", String::new()).await?;
        Ok(connection)
    }

    /// The top-level keys and directories, except hidden ones, from a linearizable read.
    ///
    /// # Errors
    /// See [`V2Error`].
    pub async fn top_level(&mut self) -> Result<Vec<String>, V2Error> {
        let event = self.send(Method::GET, "/", "quorum=true", String::new()).await?;
        let nodes = event["node"]["nodes"].as_array().into_iter().flatten();
        Ok(nodes.filter_map(|node| node["key"].as_str()).map(str::to_owned).collect())
    }

    /// Deletes a key if it was last modified at `index`, and otherwise does nothing.
    ///
    /// # Errors
    /// See [`V2Error`].
    pub async fn delete_key(&mut self, key: &str, index: u64) -> Result<(), V2Error> {
        // API v2 would take 0 for no condition.
        let query = format!("prevIndex={}", index.max(1));
        self.send(Method::DELETE, key, &query, String::new()).await.map(drop)
    }

    /// Deletes a directory if it is empty, and otherwise does nothing.
    ///
    /// API v2 has no condition for this: the request also deletes a key that has replaced the
    /// directory. Such a key is created again.
    ///
    /// # Errors
    /// See [`V2Error`].
    pub async fn delete_directory(&mut self, key: &str) -> Result<(), V2Error> {
        let event = self.send(Method::DELETE, key, "dir=true", String::new()).await?;
        let deleted = &event["prevNode"];
        if deleted.is_null() || deleted["dir"] == true {
            return Ok(());
        }
        let value = encode(deleted["value"].as_str().unwrap_or_default());
        let ttl = deleted["ttl"].as_i64().map_or_default(|ttl| format!("&ttl={ttl}"));
        self.send(Method::PUT, key, "prevExist=false", format!("value={value}{ttl}"))
            .await
            .map(drop)
    }

    /// Returns the event, or null if a condition was not met.
    async fn send(
        &mut self,
        method: Method,
        key: &str,
        query: &str,
        form: String,
    ) -> Result<Value, V2Error> {
        let path = format!("/v2/keys{}?{query}", encode(key));
        let answer = tokio::time::timeout(ANSWER_MAX, Box::pin(self.0.send(method, &path, form)));
        let (status, body) = answer.await.map_err(io::Error::from)??;
        interpret(status, &body)
    }
}

fn interpret(status: u16, body: &str) -> Result<Value, V2Error> {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let message = || {
        let parts = [json["message"].as_str(), json["cause"].as_str()].into_iter().flatten();
        let text = parts.collect::<Vec<_>>().join(": ");
        if text.is_empty() { body.trim().to_owned() } else { text }
    };
    match (status, json["errorCode"].as_u64()) {
        (200 | 201, _) => Ok(json),
        (_, Some(code)) if UNMET_CONDITIONS.contains(&code) => Ok(Value::Null),
        (404, None) => Err(V2Error::NotServed),
        (500.., _) => Err(io::Error::other(message()).into()),
        _ => Err(V2Error::Refused(status, message())),
    }
}

/// Percent-encodes a path or a form value.
fn encode(text: &str) -> String {
    let encoded = text.bytes().map(|byte| match byte {
        b'/' | b'-' | b'_' | b'.' => char::from(byte).to_string(),
        _ if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    });
    encoded.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_key_is_told_apart_from_a_missing_api() {
        assert!(interpret(404, r#"{"errorCode":100}"#).unwrap().is_null());
        assert!(matches!(interpret(404, "404 page not found"), Err(V2Error::NotServed)));
        assert!(matches!(interpret(500, r#"{"errorCode":300}"#), Err(V2Error::Unavailable(_))));
        let denied = interpret(401, r#"{"errorCode":110,"message":"log in","cause":"no user"}"#);
        assert_eq!(denied.unwrap_err().to_string(), "HTTP status 401: log in: no user");
    }

    #[test]
    fn reserved_characters_are_encoded() {
        assert_eq!(encode("/a b/_c?&%+é"), "/a%20b/_c%3F%26%25%2B%C3%A9");
    }
}

//! Parses a recursive listing of API v2, which omits hidden keys and v2 users. Pure.

use base::v2::{V2Keys, V2Node};
use jiff::Timestamp;
use serde::Deserialize;

pub(crate) const PATH: &str = "/v2/keys/?recursive=true";

/// A node in a response of API v2.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct Listed {
    key: String,
    value: String,
    dir: bool,
    expiration: Option<String>,
    nodes: Vec<Self>,
    created_index: u64,
    modified_index: u64,
}

pub(crate) fn parse(body: &str) -> Option<V2Keys> {
    #[derive(Deserialize)]
    struct Response {
        node: Listed,
    }
    let mut pending = serde_json::from_str::<Response>(body).ok()?.node.nodes;
    let mut nodes = Vec::new();
    while let Some(node) = pending.pop() {
        let Listed { key, value, dir, created_index, modified_index, .. } = node;
        let expires_ns = match node.expiration {
            Some(time) => Some(time.parse::<Timestamp>().ok()?.as_nanosecond().try_into().ok()?),
            None => None,
        };
        let value = (!dir).then_some(value);
        nodes.push(V2Node { key, value, created_index, modified_index, expires_ns });
        pending.extend(node.nodes);
    }
    // A test restore compares a checksum, so the order must be that of a member's files.
    nodes.sort_by(|one, other| one.key.split('/').cmp(other.key.split('/')));
    let index = nodes.iter().map(|node| node.modified_index).max().unwrap_or_default();
    Some(V2Keys { index, nodes, ..V2Keys::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_followed_by_its_content() {
        let listing = r#"{"node":{"dir":true,"nodes":[{"key":"/d-1","value":"","modifiedIndex":9},
            {"key":"/d","dir":true,"nodes":[{"key":"/d/x","value":"1"}]}]}}"#;
        let keys = parse(listing).unwrap();
        let found = Vec::from_iter(keys.nodes.iter().map(|it| (&*it.key, it.value.as_deref())));
        assert_eq!(found, [("/d", None), ("/d/x", Some("1")), ("/d-1", Some(""))]);
        assert_eq!((keys.index, parse("404 page not found")), (9, None));
    }
}

//! Writes JSON as Go's `encoding/json` does for upstream's structs: fields in declaration order, and
//! most of them omitted when empty.

use std::fmt::Display;

use base64::{Engine, engine::general_purpose::STANDARD};
use wire::{etcdserverpb::ResponseHeader, mvccpb::KeyValue};

/// An object under construction. Only [`Object::always`] writes an empty value.
#[derive(Debug, Default)]
pub(crate) struct Object(String);

impl Object {
    /// Starts a response with its `header` field.
    pub(crate) fn response(header: Option<ResponseHeader>) -> Self {
        Self::default().optional("header", header.map(|header| Self::header(header).end()))
    }

    /// Starts an object with the fields of a header.
    pub(crate) fn header(header: ResponseHeader) -> Self {
        Self::default()
            .scalar("cluster_id", &header.cluster_id)
            .scalar("member_id", &header.member_id)
            .scalar("revision", &header.revision)
            .scalar("raft_term", &header.raft_term)
    }

    /// Adds a value that is JSON already.
    pub(crate) fn always(mut self, name: &str, json: impl Display) -> Self {
        let separator = if self.0.is_empty() { "" } else { "," };
        self.0 += &format!("{separator}\"{name}\":{json}");
        self
    }

    pub(crate) fn optional(self, name: &str, json: Option<String>) -> Self {
        match json {
            Some(json) => self.always(name, json),
            None => self,
        }
    }

    /// Adds a number or a boolean.
    pub(crate) fn scalar<T: Display + Default + PartialEq>(self, name: &str, value: &T) -> Self {
        self.optional(name, (*value != T::default()).then(|| value.to_string()))
    }

    pub(crate) fn text(self, name: &str, text: &str) -> Self {
        self.optional(name, (!text.is_empty()).then(|| string(text)))
    }

    pub(crate) fn bytes(self, name: &str, value: &[u8]) -> Self {
        self.optional(name, (!value.is_empty()).then(|| bytes(value)))
    }

    pub(crate) fn list<T>(self, name: &str, items: &[T], json: impl Fn(&T) -> String) -> Self {
        self.optional(name, (!items.is_empty()).then(|| array(items, json)))
    }

    pub(crate) fn texts(self, name: &str, items: &[String]) -> Self {
        self.list(name, items, |item| string(item))
    }

    pub(crate) fn end(self) -> String {
        format!("{{{}}}", self.0)
    }
}

pub(crate) fn array<T>(items: &[T], json: impl Fn(&T) -> String) -> String {
    format!("[{}]", items.iter().map(json).collect::<Vec<_>>().join(","))
}

/// Go writes a slice that was never appended to as `null`.
pub(crate) fn array_or_null<T>(items: &[T], json: impl Fn(&T) -> String) -> String {
    if items.is_empty() { "null".to_owned() } else { array(items, json) }
}

pub(crate) fn string(text: &str) -> String {
    let escape =
        |json: String, letter: char| json.replace(letter, &format!("\\u{:04x}", u32::from(letter)));
    let json = serde_json::Value::from(text).to_string();
    ['<', '>', '&', '\u{2028}', '\u{2029}'].into_iter().fold(json, escape)
}

pub(crate) fn bytes(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

pub(crate) fn pair(pair: &KeyValue) -> String {
    Object::default()
        .bytes("key", &pair.key)
        .scalar("create_revision", &pair.create_revision)
        .scalar("mod_revision", &pair.mod_revision)
        .scalar("version", &pair.version)
        .bytes("value", &pair.value)
        .scalar("lease", &pair.lease)
        .end()
}

//! Parses YAML as leniently as Go's library does.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_yaml_ng::{Error, Mapping, Value};

/// Parses the first document, merging `<<` and lowercasing keys because Go ignores their case. If a
/// key repeats, the last value wins.
pub(super) fn parse(text: &str) -> Result<Value, Error> {
    // The parser would count a byte order mark as indentation.
    let first =
        || serde_yaml_ng::Deserializer::from_str(text.trim_start_matches('\u{feff}')).next();
    // `Value` rejects duplicate keys, and `Node` rejects tags.
    let value = match first().map(Value::deserialize) {
        Some(Ok(value)) => value,
        _ => first().map(Node::deserialize).transpose()?.map_or(Value::Null, Node::into_value),
    };
    normalized(value)
}

/// Lowercases keys and applies merges bottom-up, so that merged mappings may contain merges.
fn normalized(value: Value) -> Result<Value, Error> {
    match value {
        Value::Sequence(items) => items.into_iter().map(normalized).collect(),
        Value::Mapping(entries) => {
            let lower =
                |key: Value| key.as_str().map(str::to_ascii_lowercase).map_or(key, Value::String);
            let entries =
                entries.into_iter().map(|(key, value)| Ok((lower(key), normalized(value)?)));
            let mut mapping = Value::Mapping(entries.collect::<Result<_, Error>>()?);
            mapping.apply_merge()?;
            Ok(mapping)
        }
        plain => Ok(plain),
    }
}

/// Parses the boolean spellings that only YAML 1.1 has.
pub(super) fn truth(word: &str) -> Option<bool> {
    match word.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" => Some(true),
        "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Returns the digits of an integer written as `10_000`, or parsed from `1e4`.
pub(super) fn whole_number(text: &str) -> Option<String> {
    let digits = text.strip_suffix(".0").unwrap_or(text).replace('_', "");
    digits.parse::<i128>().is_ok().then_some(digits)
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Node {
    Mapping(#[serde(deserialize_with = "last_wins")] Mapping),
    Sequence(Vec<Self>),
    Other(Value),
}

impl Node {
    fn into_value(self) -> Value {
        match self {
            Self::Mapping(mapping) => Value::Mapping(mapping),
            Self::Sequence(items) => items.into_iter().map(Self::into_value).collect(),
            Self::Other(value) => value,
        }
    }
}

fn last_wins<'de, D: Deserializer<'de>>(from: D) -> Result<Mapping, D::Error> {
    struct LastWins;

    impl<'de> Visitor<'de> for LastWins {
        type Value = Mapping;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a mapping")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Mapping, A::Error> {
            let mut mapping = Mapping::new();
            while let Some((key, value)) = entries.next_entry::<Value, Node>()? {
                mapping.insert(key, value.into_value());
            }
            Ok(mapping)
        }
    }

    from.deserialize_map(LastWins)
}

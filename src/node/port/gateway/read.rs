//! Parses JSON into a protobuf message, with the rules and error texts of golang/protobuf's
//! `jsonpb`, which the gateway of etcd 3.5 uses. Unknown fields are ignored, names may be original or
//! camelCase, numbers may be quoted, and bytes are padded standard base64.
//! docs/internals/decisions/0022-json-gateway.md explains why no library is used.

use std::collections::HashMap;

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor, Value,
};
use serde_json::value::RawValue;

use super::scan;

/// Maximum nesting of messages, the same as in a protobuf decoder.
pub(super) const DEPTH_MAX: usize = 100;

/// Go's base64: padding is required and trailing bits are ignored.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
);

/// Parses a text that [`super::scan`] has found to be one JSON value.
///
/// # Errors
/// Go's error text if the value does not fit the message.
pub(super) fn message(kind: &MessageDescriptor, text: &str) -> Result<DynamicMessage, String> {
    nested(kind, text, 0)
}

fn nested(kind: &MessageDescriptor, text: &str, depth: usize) -> Result<DynamicMessage, String> {
    let mut message = DynamicMessage::new(kind.clone());
    if text == "null" {
        return Ok(message);
    }
    if depth == DEPTH_MAX {
        return Err("exceeded max depth".to_owned());
    }
    let mut given: HashMap<String, &RawValue> = serde_json::from_str(text)
        .map_err(|_error| mismatch(text, "map[string]json.RawMessage"))?;
    for field in kind.fields() {
        let by_name = given.remove(field.name());
        let Some(raw) = given.remove(field.json_name()).or(by_name) else { continue };
        if raw.get() == "null" {
            continue;
        }
        let value = if field.is_list() {
            list(&field, raw.get(), depth)?
        } else {
            single(&field, raw.get(), depth)?
        };
        message.set_field(&field, value);
    }
    Ok(message)
}

fn list(field: &FieldDescriptor, text: &str, depth: usize) -> Result<Value, String> {
    let items: Vec<&RawValue> =
        serde_json::from_str(text).map_err(|_error| mismatch(text, "[]json.RawMessage"))?;
    let values = items.iter().map(|item| single(field, item.get(), depth));
    values.collect::<Result<_, _>>().map(Value::List)
}

fn single(field: &FieldDescriptor, text: &str, depth: usize) -> Result<Value, String> {
    match field.kind() {
        Kind::Bool => boolean(text).map(Value::Bool),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => number(text, "int32").map(Value::I32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => number(text, "int64").map(Value::I64),
        Kind::Uint32 | Kind::Fixed32 => number(text, "uint32").map(Value::U32),
        Kind::Uint64 | Kind::Fixed64 => number(text, "uint64").map(Value::U64),
        Kind::Float => number(text, "float32").map(Value::F32),
        Kind::Double => number(text, "float64").map(Value::F64),
        Kind::String => string(text).map(Value::String),
        Kind::Bytes => bytes(text).map(|bytes| Value::Bytes(bytes.into())),
        Kind::Enum(kind) => enumeration(&kind, text).map(Value::EnumNumber),
        Kind::Message(kind) => nested(&kind, text, depth + 1).map(Value::Message),
    }
}

fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "true" => Ok(true),
        "false" | "null" => Ok(false),
        _ => Err(mismatch(text, "bool")),
    }
}

/// Parses a number, which may be quoted.
fn number<T: std::str::FromStr + Default>(text: &str, kind: &str) -> Result<T, String> {
    let quoted = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    let text = match quoted {
        Some(inner) => scan::check(inner)?,
        None => text,
    };
    plain_number(text, kind)
}

fn plain_number<T: std::str::FromStr + Default>(text: &str, kind: &str) -> Result<T, String> {
    if text == "null" {
        return Ok(T::default());
    }
    if name_of(text) != "number" {
        return Err(mismatch(text, kind));
    }
    text.parse().map_err(|_error| {
        format!("json: cannot unmarshal number {text} into Go value of type {kind}")
    })
}

fn string(text: &str) -> Result<String, String> {
    if text == "null" {
        return Ok(String::new());
    }
    serde_json::from_str(text).map_err(|_error| mismatch(text, "string"))
}

/// Parses base64, or an array of numbers, which Go also accepts.
fn bytes(text: &str) -> Result<Vec<u8>, String> {
    if text == "null" {
        return Ok(Vec::new());
    }
    if text.starts_with('[') {
        let items: Vec<&RawValue> =
            serde_json::from_str(text).map_err(|_error| mismatch(text, "[]uint8"))?;
        return items.iter().map(|item| plain_number(item.get(), "uint8")).collect();
    }
    let mut text: String =
        serde_json::from_str(text).map_err(|_error| mismatch(text, "[]uint8"))?;
    text.retain(|letter| letter != '\r' && letter != '\n');
    BASE64.decode(&text).map_err(|_error| {
        format!("illegal base64 data at input byte {}", where_base64_ends(text.as_bytes()))
    })
}

/// Returns the offset that Go reports for invalid base64. For a truncated group, that is the
/// group's start.
fn where_base64_ends(text: &[u8]) -> usize {
    let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let Some(at) = text.iter().position(|byte| !is_letter(byte)) else { return text.len() / 4 * 4 };
    match (text[at], at % 4) {
        (b'=', 2) if text.len() == at + 1 => text.len(),
        (b'=', 2) if text[at + 1] == b'=' => at + 2,
        (b'=', 3) => at + 1,
        _ => at,
    }
}

fn enumeration(kind: &EnumDescriptor, text: &str) -> Result<i32, String> {
    let Some(name) = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) else {
        return plain_number(text, "protoreflect.EnumNumber");
    };
    let value = kind.get_value_by_name(name);
    value
        .map(|value| value.number())
        .ok_or_else(|| format!("unknown value {text:?} for enum {}", kind.full_name()))
}

/// Go's error text for a value of the wrong type.
fn mismatch(text: &str, kind: &str) -> String {
    format!("json: cannot unmarshal {} into Go value of type {kind}", name_of(text))
}

/// Go's name for the kind of a JSON value.
fn name_of(text: &str) -> &'static str {
    match text.as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "bool",
        Some(b'n') => "null",
        _ => "number",
    }
}

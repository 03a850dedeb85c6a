//! Parses JSON into a protobuf message, with the rules and error texts of Go's `protojson`, which
//! the gateway of etcd 3.6 and later uses. Compared with [`super::read`], it refuses duplicate
//! fields, ignores unknown enum names, and accepts more forms of base64 and of integers.

use std::{collections::HashSet, fmt};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use serde::{
    Deserializer as _,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::{read::DEPTH_MAX, scan};

/// The number of digits of the largest 64-bit integer.
const DIGITS_MAX: usize = 20;

/// Parses a text that [`super::scan`] has found to be one JSON value.
///
/// # Errors
/// Go's error text if the value does not fit the message.
pub(super) fn message(kind: &MessageDescriptor, text: &str) -> Result<DynamicMessage, String> {
    Document(text).message(kind, text, 0)
}

/// The whole text. The methods take slices of it, from which errors get their line and column.
struct Document<'a>(&'a str);

impl Document<'_> {
    fn message(
        &self,
        kind: &MessageDescriptor,
        text: &str,
        depth: usize,
    ) -> Result<DynamicMessage, String> {
        if depth == DEPTH_MAX {
            return Err("proto: exceeded max recursion depth".to_owned());
        }
        let members = serde_json::Deserializer::from_str(text).deserialize_map(Members);
        let mut message = DynamicMessage::new(kind.clone());
        let (mut fields, mut oneofs) = (HashSet::new(), HashSet::new());
        for (key, value) in members.map_err(|_error| self.unexpected(text))? {
            let name = string(key).ok_or_else(|| self.unexpected(key))?;
            let field =
                kind.get_field_by_json_name(&name).or_else(|| kind.get_field_by_name(&name));
            let Some(field) = field else { continue };
            if !fields.insert(field.number()) {
                return Err(self.error(key, &format!("duplicate field {key}")));
            }
            if value == "null" {
                continue;
            }
            if let Some(oneof) = field.containing_oneof()
                && !oneofs.insert(oneof.name().to_owned())
            {
                let oneof = oneof.full_name();
                let problem = format!("error parsing {key}, oneof {oneof} is already set");
                return Err(self.error(key, &problem));
            }
            let value = match field.is_list() {
                true => Some(self.list(&field, value, depth)?),
                false => self.single(&field, value, depth)?,
            };
            if let Some(value) = value {
                message.set_field(&field, value);
            }
        }
        Ok(message)
    }

    fn list(&self, field: &FieldDescriptor, text: &str, depth: usize) -> Result<Value, String> {
        let items: Vec<&RawValue> =
            serde_json::from_str(text).map_err(|_error| self.unexpected(text))?;
        let values =
            items.iter().filter_map(|item| self.single(field, item.get(), depth).transpose());
        values.collect::<Result<_, _>>().map(Value::List)
    }

    /// Returns `None` for an unknown enum name.
    fn single(
        &self,
        field: &FieldDescriptor,
        text: &str,
        depth: usize,
    ) -> Result<Option<Value>, String> {
        let (kind, value) = match field.kind() {
            Kind::Message(kind) => {
                return self.message(&kind, text, depth + 1).map(Value::Message).map(Some);
            }
            Kind::Enum(kind) => match string(text) {
                Some(name) => {
                    let known = kind.get_value_by_name(&name);
                    return Ok(known.map(|value| Value::EnumNumber(value.number())));
                }
                None => ("enum", integer(text).map(Value::EnumNumber)),
            },
            Kind::Bool => ("bool", text.parse().ok().map(Value::Bool)),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => ("int32", integer(text).map(Value::I32)),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => ("int64", integer(text).map(Value::I64)),
            Kind::Uint32 | Kind::Fixed32 => ("uint32", integer(text).map(Value::U32)),
            Kind::Uint64 | Kind::Fixed64 => ("uint64", integer(text).map(Value::U64)),
            Kind::Float => ("float", text.parse().ok().map(Value::F32)),
            Kind::Double => ("double", text.parse().ok().map(Value::F64)),
            Kind::String => ("string", string(text).map(Value::String)),
            Kind::Bytes => ("bytes", bytes(text).map(|bytes| Value::Bytes(bytes.into()))),
        };
        value.map(Some).ok_or_else(|| {
            let (name, token) = (field.json_name(), token(text));
            self.error(text, &format!("invalid value for {kind} field {name}: {token}"))
        })
    }

    fn error(&self, at: &str, problem: &str) -> String {
        format!("proto: {}: {problem}", self.position(at))
    }

    fn unexpected(&self, at: &str) -> String {
        format!("proto: syntax error {}: unexpected token {}", self.position(at), token(at))
    }

    fn position(&self, at: &str) -> String {
        let offset = at.as_ptr().addr().saturating_sub(self.0.as_ptr().addr());
        let before = self.0.get(..offset).unwrap_or_default();
        let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
        format!("(line {}:{column})", before.matches('\n').count() + 1)
    }
}

/// Reads an object as the texts of its keys and values, in order and with any duplicates.
struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Vec<(&'de str, &'de str)>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some((key, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            members.push((key.get(), value.get()));
        }
        Ok(members)
    }
}

/// The first token of a value.
fn token(text: &str) -> &str {
    ["{", "["].into_iter().find(|bracket| text.starts_with(bracket)).unwrap_or(text)
}

fn string(text: &str) -> Option<String> {
    serde_json::from_str(text).ok()
}

/// Parses base64 in the standard or the URL alphabet, with or without padding.
fn bytes(text: &str) -> Option<Vec<u8>> {
    let mut text = string(text)?;
    let letters = if text.contains(['-', '_']) { alphabet::URL_SAFE } else { alphabet::STANDARD };
    let padding = match text.len() % 4 {
        0 => DecodePaddingMode::RequireCanonical,
        _ => DecodePaddingMode::RequireNone,
    };
    text.retain(|letter| letter != '\r' && letter != '\n');
    let config = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
    GeneralPurpose::new(&letters, config.with_decode_padding_mode(padding)).decode(&text).ok()
}

/// Parses a whole number exactly. It may be quoted, and may have a fraction and an exponent.
fn integer<T: std::str::FromStr>(text: &str) -> Option<T> {
    let unquoted = string(text);
    let text = unquoted.as_deref().unwrap_or(text);
    let is_number = text.starts_with(|letter: char| letter == '-' || letter.is_ascii_digit());
    if !is_number || scan::check(text) != Ok(text) {
        return None;
    }
    let (sign, text) = text.strip_prefix('-').map_or(("", text), |rest| ("-", rest));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = format!("{whole}{fraction}");
    let digits = all.trim_end_matches('0');
    if digits.is_empty() {
        return "0".parse().ok();
    }
    let point = whole.len().checked_add_signed(exponent.parse().ok()?)?;
    let zeros = point.checked_sub(digits.len()).filter(|zeros| *zeros <= DIGITS_MAX)?;
    format!("{sign}{digits}{}", "0".repeat(zeros)).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_exact_in_every_notation() {
        for (text, number) in [
            ("9223372036854775807", i64::MAX),
            ("\"-9.223372036854775808e18\"", i64::MIN),
            ("1200e-2", 12),
            ("0.05E+2", 5),
            ("-0.0", 0),
        ] {
            assert_eq!(integer(text), Some(number), "{text}");
        }
        for text in ["9223372036854775808", "1.5", "1e-1", "1e999999999", "\" 1\"", "\"01\"", "[1]"]
        {
            assert_eq!(integer::<i64>(text), None, "{text}");
        }
    }
}

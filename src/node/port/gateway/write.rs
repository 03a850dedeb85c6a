//! Writes a protobuf message as JSON like etcd's gateway: original field names, default values
//! omitted, 64-bit numbers as strings, enums by name and bytes as base64.

use std::io;

use prost_reflect::{DynamicMessage, SerializeOptions};
use serde_json::ser::Formatter;

/// The characters that are escaped in strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Escapes {
    /// Only those that JSON requires, as by Go's `protojson`.
    Minimal,
    /// Also `<`, `>`, `&` and Unicode's line separators, as by Go's `encoding/json`.
    Html,
}

/// Serialises a message, without a trailing line feed.
///
/// # Errors
/// None in practice: JSON can represent every message of the API.
pub(super) fn message(
    message: &DynamicMessage,
    escapes: Escapes,
) -> Result<Vec<u8>, serde_json::Error> {
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(true)
        .stringify_64_bit_integers(true);
    let mut text = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut text, escapes);
    message.serialize_with_options(&mut serializer, &options)?;
    Ok(text)
}

/// Serialises a string as Go does, including the quotes.
pub(super) fn text(text: &str, escapes: Escapes) -> String {
    let mut written = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut written, escapes);
    serde::Serialize::serialize(text, &mut serializer).expect("a text is always JSON");
    String::from_utf8(written).expect("JSON is UTF-8")
}

impl Formatter for Escapes {
    fn write_string_fragment<W>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()>
    where
        W: ?Sized + io::Write,
    {
        if *self == Self::Minimal {
            return writer.write_all(fragment.as_bytes());
        }
        for part in fragment.split_inclusive(['<', '>', '&', '\u{2028}', '\u{2029}']) {
            match part.char_indices().next_back() {
                Some((at, letter @ ('<' | '>' | '&' | '\u{2028}' | '\u{2029}'))) => {
                    writer.write_all(&part.as_bytes()[..at])?;
                    write!(writer, "\\u{:04x}", u32::from(letter))?;
                }
                _ => writer.write_all(part.as_bytes())?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn html_characters_are_escaped_as_in_go() {
        assert_eq!(
            super::text("a<b>&\u{2028}\"\n", super::Escapes::Html),
            r#""a\u003cb\u003e\u0026\u2028\"\n""#
        );
    }
}

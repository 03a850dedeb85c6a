//! Keys as text. Keys are arbitrary bytes, so anything that could disturb a terminal is printed as `\xNN`; `--prefix` accepts the same form.

use std::fmt;

/// The value of `--prefix`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Prefix(pub Vec<u8>);

#[derive(Debug, thiserror::Error)]
#[error(r"invalid escape: write a byte as \xNN and a backslash as \\")]
pub struct InvalidEscape;

impl Prefix {
    pub fn parse(text: &str) -> Result<Self, InvalidEscape> {
        let digit = |byte: &u8| char::from(*byte).to_digit(16).and_then(|it| u8::try_from(it).ok());
        let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
        loop {
            let (byte, tail) = match rest {
                [] => return Ok(Self(bytes)),
                [b'\\', b'\\', tail @ ..] => (b'\\', tail),
                [b'\\', b'x', high, low, tail @ ..] => {
                    let (high, low) = digit(high).zip(digit(low)).ok_or(InvalidEscape)?;
                    (high << 4 | low, tail)
                }
                [b'\\', ..] => return Err(InvalidEscape),
                [byte, tail @ ..] => (*byte, tail),
            };
            bytes.push(byte);
            rest = tail;
        }
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", escape(&self.0))
    }
}

/// Keeps visible ASCII characters, letters and digits. Escapes all other bytes, including spaces.
pub fn escape(key: &[u8]) -> String {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
    let mut text = String::with_capacity(key.len());
    for chunk in key.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\\' => text.push_str(r"\\"),
                _ if character.is_ascii_graphic() || character.is_alphanumeric() => {
                    text.push(character);
                }
                _ => text.push_str(&hex(character.encode_utf8(&mut [0; 4]).as_bytes())),
            }
        }
        text.push_str(&hex(chunk.invalid()));
    }
    text
}

/// For example `1 key` or `2 keys`.
pub fn key_count(count: u64) -> String {
    format!("{count} key{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_and_invalid_utf8_are_escaped() {
        assert_eq!(escape(b"/a b\x1b[2J\n\xff\\"), r"/a\x20b\x1b[2J\x0a\xff\\");
        assert_eq!(escape("/größe\u{202e}".as_bytes()), r"/größe\xe2\x80\xae");
    }

    #[test]
    fn every_printed_key_parses_back() {
        for key in (0..=u16::MAX).map(u16::to_be_bytes) {
            assert_eq!(Prefix::parse(&escape(&key)).unwrap().0, key);
        }
        for text in [r"a\", r"\n", r"\x4", r"\x+4"] {
            assert!(Prefix::parse(text).is_err(), "{text}");
        }
    }
}

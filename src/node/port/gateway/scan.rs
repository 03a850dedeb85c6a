//! Finds the end of a JSON value in a byte stream. Errors have the texts of Go's `encoding/json`,
//! which etcd's gateway returns to clients.

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum SyntaxError {
    #[error("invalid character {} {location}", quoted(*byte))]
    Byte {
        byte: u8,
        /// Go's description of the context, such as "in string literal".
        location: String,
    },
    #[error("exceeded max depth")]
    Depth,
}

/// Maximum nesting of arrays and objects, as in Go.
const DEPTH_MAX: usize = 10_000;

/// Where the value ends, relative to the byte just pushed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// The value continues.
    More,
    /// This byte is the value's last.
    With,
    /// The value ended before this byte.
    Before,
}

/// The kind of item being read in an array or object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Nested {
    Key,
    Value,
    Element,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Before a value.
    Value,
    /// After `[`.
    ValueOrEnd,
    /// After `{`.
    KeyOrEnd,
    /// After `,` in an object.
    Key,
    /// After a value.
    After,
    Text,
    Escape,
    /// `\u` with this many digits to come.
    Hex(u8),
    Minus,
    Zero,
    Digits,
    Point,
    Fraction,
    Exponent,
    ExponentSign,
    ExponentDigits,
    /// A literal (`true`, `false` or `null`) and the number of its bytes read so far.
    Word(&'static str, usize),
}

/// Reads one value, byte by byte.
#[derive(Debug)]
pub(super) struct Scanner {
    nested: Vec<Nested>,
    state: State,
    /// Whether a byte other than whitespace has been read.
    started: bool,
}

impl Scanner {
    pub(super) const fn new() -> Self {
        Self { nested: Vec::new(), state: State::Value, started: false }
    }

    pub(super) const fn has_started(&self) -> bool {
        self.started
    }

    /// Whether the value is complete if the input ends here. Only a top-level number, literal or
    /// string can be.
    pub(super) fn is_whole_at_end(&mut self) -> bool {
        self.started && matches!(self.push(b' '), Ok(Step::Before | Step::With))
    }

    /// Consumes the next byte.
    ///
    /// # Errors
    /// If the byte is invalid at this position.
    pub(super) fn push(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        self.started |= !is_space(byte);
        match self.state {
            State::Value | State::ValueOrEnd | State::KeyOrEnd | State::Key => self.before(byte),
            State::After => self.after(byte),
            State::Text | State::Escape | State::Hex(_) => self.text(byte),
            State::Word(word, at) => self.word(byte, word, at),
            _ => self.number(byte),
        }
    }

    fn go(&mut self, state: State) -> Result<Step, SyntaxError> {
        self.state = state;
        Ok(Step::More)
    }

    fn before(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        if is_space(byte) {
            return Ok(Step::More);
        }
        match (self.state, byte) {
            (State::ValueOrEnd, b']') | (State::KeyOrEnd, b'}') => self.close(),
            (_, b'"') => self.go(State::Text),
            (State::KeyOrEnd | State::Key, _) => {
                wrong(byte, "looking for beginning of object key string")
            }
            (_, b'{') => self.open(Nested::Key, State::KeyOrEnd),
            (_, b'[') => self.open(Nested::Element, State::ValueOrEnd),
            (_, b'-') => self.go(State::Minus),
            (_, b'0') => self.go(State::Zero),
            (_, b'1'..=b'9') => self.go(State::Digits),
            (_, b't') => self.go(State::Word("true", 1)),
            (_, b'f') => self.go(State::Word("false", 1)),
            (_, b'n') => self.go(State::Word("null", 1)),
            _ => wrong(byte, "looking for beginning of value"),
        }
    }

    fn open(&mut self, nested: Nested, state: State) -> Result<Step, SyntaxError> {
        if self.nested.len() == DEPTH_MAX {
            return Err(SyntaxError::Depth);
        }
        self.nested.push(nested);
        self.go(state)
    }

    fn close(&mut self) -> Result<Step, SyntaxError> {
        self.nested.pop();
        self.state = State::After;
        Ok(if self.nested.is_empty() { Step::With } else { Step::More })
    }

    fn after(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        let Some(nested) = self.nested.last_mut() else { return Ok(Step::Before) };
        if is_space(byte) {
            return Ok(Step::More);
        }
        match (*nested, byte) {
            (Nested::Key, b':') => {
                *nested = Nested::Value;
                self.go(State::Value)
            }
            (Nested::Key, _) => wrong(byte, "after object key"),
            (Nested::Value, b',') => {
                *nested = Nested::Key;
                self.go(State::Key)
            }
            (Nested::Element, b',') => self.go(State::Value),
            (Nested::Value, b'}') | (Nested::Element, b']') => self.close(),
            (Nested::Value, _) => wrong(byte, "after object key:value pair"),
            (Nested::Element, _) => wrong(byte, "after array element"),
        }
    }

    fn text(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        match (self.state, byte) {
            (State::Text, b'"') => self.go(State::After),
            (State::Text, b'\\') => self.go(State::Escape),
            (State::Text, 0..=0x1f) => wrong(byte, "in string literal"),
            (State::Text, _) => Ok(Step::More),
            (State::Escape, b'u') => self.go(State::Hex(4)),
            (State::Escape, b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"') => {
                self.go(State::Text)
            }
            (State::Hex(left), _) if byte.is_ascii_hexdigit() => {
                self.go(if left == 1 { State::Text } else { State::Hex(left - 1) })
            }
            (State::Hex(_), _) => wrong(byte, "in \\u hexadecimal character escape"),
            _ => wrong(byte, "in string escape code"),
        }
    }

    fn word(&mut self, byte: u8, word: &'static str, at: usize) -> Result<Step, SyntaxError> {
        let expected = word.as_bytes()[at];
        if byte != expected {
            let location = format!("in literal {word} (expecting '{}')", char::from(expected));
            return wrong(byte, &location);
        }
        self.go(if at + 1 == word.len() { State::After } else { State::Word(word, at + 1) })
    }

    fn number(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        match (self.state, byte) {
            (State::Minus, b'0') => self.go(State::Zero),
            (State::Minus, b'1'..=b'9') => self.go(State::Digits),
            (State::Minus, _) => wrong(byte, "in numeric literal"),
            (State::Point, b'0'..=b'9') => self.go(State::Fraction),
            (State::Point, _) => wrong(byte, "after decimal point in numeric literal"),
            (State::Exponent, b'+' | b'-') => self.go(State::ExponentSign),
            (State::Exponent | State::ExponentSign, b'0'..=b'9') => self.go(State::ExponentDigits),
            (State::Exponent | State::ExponentSign, _) => {
                wrong(byte, "in exponent of numeric literal")
            }
            (State::Digits | State::Fraction | State::ExponentDigits, b'0'..=b'9') => {
                Ok(Step::More)
            }
            (State::Zero | State::Digits, b'.') => self.go(State::Point),
            (State::Zero | State::Digits | State::Fraction, b'e' | b'E') => {
                self.go(State::Exponent)
            }
            _ => {
                self.state = State::After;
                self.after(byte)
            }
        }
    }
}

/// Checks that `text` is exactly one JSON value, and returns it without surrounding whitespace.
///
/// # Errors
/// Go's error text.
pub(super) fn check(text: &str) -> Result<&str, String> {
    let mut scanner = Scanner::new();
    let mut ended = false;
    for byte in text.bytes() {
        let step = match ended {
            true => Step::Before,
            false => scanner.push(byte).map_err(|error| error.to_string())?,
        };
        if step == Step::Before && !is_space(byte) {
            return Err(format!("invalid character {} after top-level value", quoted(byte)));
        }
        ended = step != Step::More;
    }
    if ended || scanner.is_whole_at_end() {
        return Ok(text.trim_matches([' ', '\t', '\r', '\n']));
    }
    Err("unexpected end of JSON input".to_owned())
}

fn wrong(byte: u8, location: &str) -> Result<Step, SyntaxError> {
    Err(SyntaxError::Byte { byte, location: location.to_owned() })
}

const fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

/// Quotes a byte as Go does, treating it as a Latin-1 character.
fn quoted(byte: u8) -> String {
    match byte {
        b'\'' => r"'\''".to_owned(),
        b'"' => "'\"'".to_owned(),
        b'\\' => r"'\\'".to_owned(),
        7 => r"'\a'".to_owned(),
        8 => r"'\b'".to_owned(),
        9 => r"'\t'".to_owned(),
        10 => r"'\n'".to_owned(),
        11 => r"'\v'".to_owned(),
        12 => r"'\f'".to_owned(),
        13 => r"'\r'".to_owned(),
        0..=0x1f | 0x7f => format!(r"'\x{byte:02x}'"),
        // Not printable in Latin-1: control characters, the no-break space, the soft hyphen.
        0x80..=0xa0 | 0xad => format!(r"'\u{byte:04x}'"),
        _ => format!("'{}'", char::from(byte)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_texts_are_those_of_go() {
        for (text, words) in [
            ("", "unexpected end of JSON input"),
            ("{", "unexpected end of JSON input"),
            ("xx", "invalid character 'x' looking for beginning of value"),
            ("{a", "invalid character 'a' looking for beginning of object key string"),
            (r#"{"a" 1"#, "invalid character '1' after object key"),
            (r#"{"a":1 "b""#, "invalid character '\"' after object key:value pair"),
            ("[1 2]", "invalid character '2' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("tru3", "invalid character '3' in literal true (expecting 'e')"),
            ("-x", "invalid character 'x' in numeric literal"),
            ("1.x", "invalid character 'x' after decimal point in numeric literal"),
            ("1ex", "invalid character 'x' in exponent of numeric literal"),
            ("01", "invalid character '1' after top-level value"),
            ("\"a\nb\"", r"invalid character '\n' in string literal"),
            (r#""\x""#, "invalid character 'x' in string escape code"),
            (r#""\u12g""#, r"invalid character 'g' in \u hexadecimal character escape"),
            ("{} {}", "invalid character '{' after top-level value"),
        ] {
            assert_eq!(check(text), Err(words.to_owned()), "{text}");
        }
    }

    #[test]
    fn the_scanner_accepts_the_same_texts_as_serde_json() {
        let parts = ["{", "}", "[", "]", ",", ":", "\"a\"", "1", "-0.5e+3", "null", " ", "tr", "0"];
        let mut seed = 7_usize;
        for _ in 0..20_000 {
            let mut text = String::new();
            for _ in 0..7 {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
                text += parts[(seed >> 33) % parts.len()];
            }
            let serde = serde_json::from_str::<serde_json::Value>(&text).is_ok();
            assert_eq!(check(&text).is_ok(), serde, "{text}");
        }
    }
}

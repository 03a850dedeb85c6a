//! The notations of Go that appear in upstream's input and output: quoted strings, durations and
//! sizes.

use std::time::Duration;

use icu_properties::{
    CodePointMapData,
    props::{GeneralCategory, GeneralCategoryGroup},
};

/// The escapes that consist of one letter, with their bytes.
const ESCAPES: [(u8, u8); 9] = [
    (b'a', 7),
    (b'b', 8),
    (b't', 9),
    (b'n', 10),
    (b'v', 11),
    (b'f', 12),
    (b'r', 13),
    (b'"', b'"'),
    (b'\\', b'\\'),
];

/// Formats bytes as `%q` does.
pub(crate) fn quote(bytes: impl AsRef<[u8]>) -> String {
    let mut text = String::from('"');
    for chunk in bytes.as_ref().utf8_chunks() {
        for letter in chunk.valid().chars() {
            let code = u32::from(letter);
            match ESCAPES.iter().find(|(_, byte)| u32::from(*byte) == code) {
                Some((name, _)) => text.extend(['\\', char::from(*name)]),
                None if is_printable(letter) => text.push(letter),
                None if code < 0x80 => text += &format!("\\x{code:02x}"),
                None if code < 0x1_0000 => text += &format!("\\u{code:04x}"),
                None => text += &format!("\\U{code:08x}"),
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text + "\""
}

fn is_printable(letter: char) -> bool {
    if letter.is_ascii() {
        return !letter.is_ascii_control();
    }
    let category = CodePointMapData::<GeneralCategory>::new().get(letter);
    !GeneralCategoryGroup::Other.union(GeneralCategoryGroup::Separator).contains(category)
}

/// Reads the string in double quotes or backquotes at the start of `text`. Returns its content and
/// the remaining text.
pub(crate) fn unquote(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    if let Some(raw) = text.strip_prefix(b"`") {
        let end = raw.iter().position(|byte| *byte == b'`')?;
        return Some((raw[..end].to_vec(), &raw[end + 1..]));
    }
    let (mut content, mut rest) = (Vec::new(), text.strip_prefix(b"\"")?);
    loop {
        let (byte, after) = rest.split_first()?;
        rest = match byte {
            b'"' => return Some((content, after)),
            b'\\' => unescape(after, &mut content)?,
            _ => {
                content.push(*byte);
                after
            }
        };
    }
}

/// Decodes the escape that follows a backslash into `content`, and returns the remaining text.
fn unescape<'a>(text: &'a [u8], content: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (name, after) = text.split_first()?;
    let (digits, count, radix) = match name {
        b'x' => (after, 2, 16),
        b'u' => (after, 4, 16),
        b'U' => (after, 8, 16),
        b'0'..=b'7' => (text, 3, 8),
        _ => {
            content.push(ESCAPES.iter().find(|(known, _)| known == name)?.1);
            return Some(after);
        }
    };
    let (digits, rest) = digits.split_at_checked(count)?;
    let add = |sum: u32, digit: &u8| Some(sum * radix + char::from(*digit).to_digit(radix)?);
    let code = digits.iter().try_fold(0, add)?;
    if name.eq_ignore_ascii_case(&b'u') {
        content.extend(char::from_u32(code)?.to_string().bytes());
    } else {
        content.push(u8::try_from(code).ok()?);
    }
    Some(rest)
}

/// Formats a duration as `time.Duration` does.
pub(crate) fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    if seconds == 0 && !duration.is_zero() {
        return format!("{duration:?}");
    }
    let fraction = format!(".{:09}", duration.subsec_nanos());
    let last = format!("{}{}s", seconds % 60, fraction.trim_end_matches('0').trim_end_matches('.'));
    match (seconds / 3600, seconds / 60 % 60) {
        (0, 0) => last,
        (0, minutes) => format!("{minutes}m{last}"),
        (hours, minutes) => format!("{hours}h{minutes}m{last}"),
    }
}

/// Formats a size in decimal units, with one decimal below 10.
pub(crate) fn size(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let power = bytes.ilog(1000);
    let unit = ["B", "kB", "MB", "GB", "TB", "PB", "EB"][power as usize];
    let value = (bytes as f64 / 1000_u64.pow(power) as f64 * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_escapes_only_unprintable_text_and_can_be_reversed() {
        let bytes = ["a\"\\\n\0\x7f é\u{301}\u{a0}\u{e0001}'".as_bytes(), &[0xff]].concat();
        let quoted = quote(&bytes);
        assert_eq!(quoted, "\"a\\\"\\\\\\n\\x00\\x7f é\u{301}\\u00a0\\U000e0001'\\xff\"");
        assert_eq!(unquote(format!("{quoted})").as_bytes()), Some((bytes, &b")"[..])));
    }

    #[test]
    fn malformed_strings_are_rejected() {
        for text in ["a", "\"a", "\"\\q\"", "\"\\x1\"", "\"\\400\"", "\"\\ud800\"", "`a"] {
            assert_eq!(unquote(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn durations_and_sizes_are_written_as_in_go() {
        let micros = [0, 7, 1500, 2_000_000, 61_500_000, 3_600_000_000];
        let shown = micros.map(|micros| duration(Duration::from_micros(micros)));
        assert_eq!(shown, ["0s", "7µs", "1.5ms", "2s", "1m1.5s", "1h0m0s"]);
        assert_eq!([0, 999, 20_480, 2_147_483_648].map(size), ["0 B", "999 B", "20 kB", "2.1 GB"]);
    }
}

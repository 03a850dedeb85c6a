//! Decodes the text files that people write.

use std::io::Read;

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Yields valid UTF-8 without a byte order mark, from UTF-8 or from UTF-16 with such a mark.
pub fn decoded(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new()
        .encoding(Some(encoding_rs::UTF_8))
        .bom_override(true)
        .build(input)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_editors_save_becomes_plain_text() {
        let text = |bytes: &[u8]| std::io::read_to_string(decoded(bytes)).unwrap();
        let marked = "\u{feff}ä=1";
        let wide =
            |order: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(order));
        for bytes in ["ä=1".into(), marked.into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)]
        {
            assert_eq!(text(&bytes), "ä=1");
        }
        assert_eq!([text(b"# \xe4"), text(b"")], ["# \u{fffd}", ""]);
    }
}

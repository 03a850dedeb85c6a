//! Reads small files, such as settings, keys and certificates. A wrong path may lead to a database
//! or a device, so the size is limited. Pipes work too.

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    path::Path,
};

/// Enough for a large CA bundle or revocation list.
pub const SMALL_BYTES_MAX: u64 = 16 << 20;

/// Reads all of `input`.
///
/// # Errors
/// `FileTooLarge` if it has more than `bytes_max`, or an I/O error.
pub fn read_limited(input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    if input.take(bytes_max + 1).read_to_end(&mut content)? as u64 > bytes_max {
        let text = format!("the file is larger than {bytes_max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, text));
    }
    Ok(content)
}

/// Reads a file of up to [`SMALL_BYTES_MAX`].
///
/// # Errors
/// As [`read_limited`].
pub fn read_small(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_limited(File::open(path)?, SMALL_BYTES_MAX)
}

/// Like [`read_small`], for text.
///
/// # Errors
/// Also `InvalidData` if the file is not UTF-8.
pub fn read_small_text(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read_small(path)?).map_err(|it| io::Error::new(ErrorKind::InvalidData, it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_beyond_the_limit_is_an_error_and_is_not_cut() {
        assert_eq!(read_limited(&b"abc"[..], 3).unwrap(), b"abc");
        assert_eq!(read_limited(&b"abcd"[..], 3).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_small_text("/dev/zero").unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
}

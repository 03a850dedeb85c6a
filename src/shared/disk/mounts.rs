//! Reads the kernel's list of mount points.

use std::{ffi::OsString, fs, io, os::unix::ffi::OsStringExt, path::PathBuf};

/// Lists the mount points that this process sees. Comparing device numbers would miss bind mounts
/// within one file system.
pub fn mount_points() -> io::Result<Vec<PathBuf>> {
    Ok(parse(&fs::read("/proc/self/mountinfo")?))
}

/// Extracts the fifth field of each line. Special characters are octal escapes such as `\040`.
/// `procfs` rejects the whole table if one path is not UTF-8.
fn parse(table: &[u8]) -> Vec<PathBuf> {
    let fields = |line: &[u8]| line.split(|byte| *byte == b' ').nth(4).map(unescape);
    table.split(|byte| *byte == b'\n').filter_map(fields).collect()
}

fn unescape(field: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((first, others)) = rest.split_first() {
        let escaped = (*first == b'\\').then(|| others.get(..3)).flatten();
        let value = escaped
            .and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        if let Some(value) = value {
            bytes.push(value);
            rest = others.get(3..).unwrap_or_default();
        } else {
            bytes.push(*first);
            rest = others;
        }
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_mount_points_are_decoded() {
        let table = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            35 22 8:17 /sub /var/lib/my\\040disk\\134 rw,noatime shared:1 - xfs /dev/sdb1 rw\n";
        assert_eq!(parse(table), [PathBuf::from("/"), PathBuf::from("/var/lib/my disk\\")]);
        assert!(mount_points().unwrap().contains(&PathBuf::from("/proc")));
    }
}

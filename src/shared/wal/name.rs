//! The file names in a WAL directory.

use std::{
    fmt,
    io::{self, ErrorKind},
    path::Path,
};

use disk::Disk;
use wire::walpb;

use crate::error::{WalError, io_error, mark_not_found};

const SUFFIX: &str = ".wal";

/// A segment's name: `SEQUENCE-FIRSTINDEX.wal`, both in 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentName {
    /// The segment's number, starting at 0.
    pub(crate) sequence: u64,
    /// All entries of the segments before have lower indices.
    pub(crate) first_index: u64,
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}{SUFFIX}", self.sequence, self.first_index)
    }
}

/// Parses a name of the form `HEX16-HEX16` followed by `suffix`.
pub(crate) fn parse_pair(name: &str, suffix: &str) -> Option<(u64, u64)> {
    let (first, second) = name.strip_suffix(suffix)?.split_once('-')?;
    let number = |digits: &str| {
        let all_hex = digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        all_hex.then(|| u64::from_str_radix(digits, 16).ok()).flatten()
    };
    Some((number(first)?, number(second)?))
}

/// Whether `dir` contains a log. As in etcd, any file ending in `.wal` counts.
///
/// # Errors
/// Every failure other than a missing directory is an error, never `false`.
pub fn exists(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    match disk.list(dir) {
        Ok(items) => Ok(items.iter().any(|item| item.name.ends_with(SUFFIX))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Lists the segments in sequence order. Fails if there are none.
pub(crate) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<SegmentName>, WalError> {
    let items = match disk.list(dir) {
        Ok(items) => items,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(io_error("list", dir)(error)),
    };
    let mut names = Vec::new();
    for item in items.iter().filter(|item| !item.is_dir) {
        match parse_pair(&item.name, SUFFIX) {
            Some((sequence, first_index)) => names.push(SegmentName { sequence, first_index }),
            None if item.name.ends_with(".tmp") || item.name.ends_with(".broken") => {}
            None => {
                let path = item.path.display();
                tracing::warn!(%path, "ignored an unexpected file in the WAL directory");
            }
        }
    }
    names.sort_unstable();
    if names.is_empty() {
        return Err(WalError::Missing { dir: dir.to_owned() });
    }
    Ok(names)
}

/// Returns the position of the first segment needed to replay from `mark`, and checks that no later
/// segment is missing.
pub(crate) fn first_needed(
    dir: &Path,
    names: &[SegmentName],
    mark: &walpb::Snapshot,
) -> Result<usize, WalError> {
    let first = names.iter().rposition(|name| name.first_index <= mark.index);
    let first = first.ok_or_else(|| mark_not_found(dir, mark))?;
    check_consecutive(dir, &names[first..])?;
    Ok(first)
}

/// Checks that the sequence numbers have no gap. First indices may decrease, if entries were
/// replaced after a cut.
pub(crate) fn check_consecutive(dir: &Path, names: &[SegmentName]) -> Result<(), WalError> {
    for pair in names.windows(2) {
        if pair[1].sequence != pair[0].sequence + 1 {
            return Err(WalError::Corrupt {
                path: dir.join(pair[1].to_string()),
                offset: 0,
                what: format!("a segment is missing between {} and this one", pair[0]),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_etcds() {
        let name = SegmentName { sequence: 0xab, first_index: 0x1_0000 };
        assert_eq!(name.to_string(), "00000000000000ab-0000000000010000.wal");
        assert_eq!(parse_pair(&name.to_string(), SUFFIX), Some((0xab, 0x1_0000)));
        for bad in [
            "ab-1.wal",
            "00000000000000ab-0000000000010000.wal.broken",
            "0.tmp",
            ".wal",
            "+0000000000000ab-0000000000010000.wal",
        ] {
            assert_eq!(parse_pair(bad, SUFFIX), None, "{bad}");
        }
    }
}

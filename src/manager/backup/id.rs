//! Backup IDs: the time, epoch and revision of a backup.

use std::{
    collections::BTreeSet,
    fmt,
    str::FromStr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};

/// A backup ID, such as `20261223T031500Z-e1-r12345`. IDs are ordered by epoch and revision, so the
/// greater one holds the later state even if clocks were wrong (R15).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct BackupId {
    /// The cluster generation. A recovery or restore increases it.
    pub epoch: u64,
    pub revision: i64,
    /// The Unix time at which the backup was taken.
    pub at_s: u64,
}

/// Why a text does not identify a backup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    #[error("{0:?} is not a backup ID, such as 20261223T031500Z-e1-r12345")]
    Malformed(String),
    #[error("there is no backup {0:?}")]
    NotFound(String),
    #[error("{count} backup IDs start with {prefix:?}")]
    Ambiguous { prefix: String, count: usize },
}

impl BackupId {
    #[must_use]
    pub fn taken(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.at_s)
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = humantime::format_rfc3339_seconds(self.taken()).to_string();
        let time: String = time.chars().filter(|letter| !['-', ':'].contains(letter)).collect();
        write!(f, "{time}-e{}-r{}", self.epoch, self.revision)
    }
}

impl FromStr for BackupId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let wrong = || IdError::Malformed(text.to_owned());
        let mut parts = text.splitn(3, '-');
        let mut next = |start: &str| parts.next()?.strip_prefix(start);
        let (time, epoch, revision) = (next(""), next("e"), next("r"));
        Ok(Self {
            epoch: epoch.and_then(number).ok_or_else(wrong)?,
            revision: revision.and_then(number).ok_or_else(wrong)?,
            at_s: time.and_then(seconds).ok_or_else(wrong)?,
        })
    }
}

impl From<BackupId> for String {
    fn from(id: BackupId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for BackupId {
    type Error = IdError;

    fn try_from(text: String) -> Result<Self, IdError> {
        text.parse()
    }
}

/// Returns the only ID that starts with `name`.
pub fn find(ids: impl Iterator<Item = BackupId>, name: &str) -> Result<BackupId, IdError> {
    let found: BTreeSet<BackupId> = ids.filter(|id| id.to_string().starts_with(name)).collect();
    let mut found = found.into_iter();
    match (found.next(), found.len()) {
        (Some(one), 0) => Ok(one),
        (None, _) => Err(IdError::NotFound(name.to_owned())),
        (Some(_), more) => Err(IdError::Ambiguous { prefix: name.to_owned(), count: more + 1 }),
    }
}

/// Parses a number in its canonical spelling only.
fn number<T: FromStr>(text: &str) -> Option<T> {
    let is_canonical = text == "0" || !text.trim_start_matches('-').starts_with(['0', '+']);
    text.parse().ok().filter(|_| is_canonical)
}

/// Parses a time such as `20261223T031500Z` into Unix seconds. It does not allocate, because a
/// listing parses thousands.
fn seconds(time: &str) -> Option<u64> {
    // A leap second would be another spelling of the second before it.
    let [_, _, _, _, _, _, _, _, b'T', _, _, _, _, b'0'..=b'5', _, b'Z'] = time.as_bytes() else {
        return None;
    };
    let mut whole = *b"____-__-_____:__:___";
    for (slot, byte) in whole.iter_mut().filter(|slot| **slot == b'_').zip(time.bytes()) {
        *slot = byte;
    }
    let at = humantime::parse_rfc3339(std::str::from_utf8(&whole).ok()?).ok()?;
    at.duration_since(UNIX_EPOCH).ok().map(|since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_canonical_spelling_is_parsed() {
        let id = BackupId { epoch: 3, revision: 12_345, at_s: 1_798_000_500 };
        let text = id.to_string();
        assert_eq!(text, "20261223T043500Z-e3-r12345");
        assert_eq!(text.parse(), Ok(id));
        for other in [
            "",
            "20261223T043500Z",
            "20261223T043500Z-e3-r",
            "20261223T043500Z-e3-r12345.json",
            "20261223T043500Z-e03-r12345",
            "20261223T043500Z-e+3-r12345",
            "20261223T043500Z-e3-r-0",
            "20261223T043560Z-e3-r12345",
            "20261223 043500Z-e3-r12345",
            "20260230T043500Z-e3-r12345",
            "20261323T043500Z-e3-r12345",
            "2026-12-23T04:35:00Z-e3-r12345",
            "../../etc/passwd-e3-r12345",
        ] {
            assert!(other.parse::<BackupId>().is_err(), "{other}");
        }
    }

    #[test]
    fn ids_are_ordered_by_state_before_time() {
        let id = |epoch, revision, at_s| BackupId { epoch, revision, at_s };
        assert!(id(1, 20, 100) > id(1, 10, 900));
        assert!(id(2, 1, 100) > id(1, 10, 900));
        assert!(id(1, 10, 901) > id(1, 10, 900));
    }
}

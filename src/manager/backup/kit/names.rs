//! The names of rebuild kits, which order them without clocks or keys (R15). Pure.
//!
//! Earlier builds write only the fixed name. Each numbered kit therefore records which file had that
//! name, and any other file there was written later.

use std::fmt;

use sha2::{Digest, Sha256};

/// The fixed name, which gets a copy of each kit where the store allows that.
pub const KIT_FILE: &str = "rebuild.json.age";
/// A directory of their own keeps listings short, and earlier builds ignore it.
pub(super) const KITS_DIR: &str = "kits";
/// These replace the digest of a fixed file that is missing or cannot be fetched.
pub(super) const MISSING: &str = "none";
pub(super) const UNKNOWN: &str = "unknown";
const ENDING: &str = ".json.age";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KitName {
    pub(super) number: u64,
    /// Encryption is randomised, so concurrent writers never choose the same name.
    pub(super) digest: String,
    /// The digest of the fixed file after the attempt to replace it.
    pub(super) fixed: String,
}

impl KitName {
    pub(super) fn parse(file: &str) -> Option<Self> {
        let (number, digests) = file.strip_suffix(ENDING)?.split_once('-')?;
        let (digest, fixed) = digests.split_once('-')?;
        let name =
            Self { number: number.parse().ok()?, digest: digest.into(), fixed: fixed.into() };
        (name.to_string() == format!("{KITS_DIR}/{file}")).then_some(name)
    }

    fn records(&self, fixed: &str) -> bool {
        self.fixed == fixed || self.digest == fixed
    }
}

impl fmt::Display for KitName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{KITS_DIR}/{:010}-{}-{}{ENDING}", self.number, self.digest, self.fixed)
    }
}

pub(super) fn digest(content: &[u8]) -> String {
    base::hex(&Sha256::digest(content)[..8])
}

/// How the fixed file relates to the newest numbered kit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FixedFile {
    Newer,
    /// It is a copy, or could not be replaced.
    Unchanged,
    /// It was deleted, or an older copy has replaced it.
    Lost,
}

impl FixedFile {
    /// `names` has the newest kit first.
    pub(super) fn of(fixed: &str, names: &[KitName]) -> Self {
        let is_older = |than: u64| names.iter().any(|it| it.number < than && it.records(fixed));
        match names.first() {
            Some(newest) if newest.records(fixed) => Self::Unchanged,
            _ if fixed == MISSING => Self::Lost,
            Some(newest) if fixed == UNKNOWN || newest.fixed == UNKNOWN => Self::Unchanged,
            Some(newest) if is_older(newest.number) => Self::Lost,
            _ => Self::Newer,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fixed_file_is_newer_only_if_no_later_kit_has_seen_it_r15() {
        for (fixed, names, expected) in [
            ("a", "", FixedFile::Newer),
            ("x", "2-b-b 1-a-a", FixedFile::Newer),
            ("a", "1-b-b 1-a-a", FixedFile::Newer),
            ("b", "2-b-b 1-a-a", FixedFile::Unchanged),
            ("a", "2-b-a", FixedFile::Unchanged),
            ("a", "2-b-unknown", FixedFile::Unchanged),
            (UNKNOWN, "2-b-a", FixedFile::Unchanged),
            (MISSING, "2-b-none", FixedFile::Unchanged),
            (MISSING, "2-b-b", FixedFile::Lost),
            ("a", "2-b-b 1-a-a", FixedFile::Lost),
        ] {
            let parse = |it: &str| KitName::parse(&format!("000000000{it}{ENDING}")).unwrap();
            let parsed = Vec::from_iter(names.split_whitespace().map(parse));
            assert_eq!(FixedFile::of(fixed, &parsed), expected, "{fixed} and {names}");
        }
        assert_eq!(KitName::parse("1-a-a.json.age"), None);
    }
}

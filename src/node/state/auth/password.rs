//! Passwords and their bcrypt hashes. The `Debug` output of [`Password`] hides the hash.

use std::fmt;

use base64::{
    Engine, alphabet,
    engine::general_purpose::{GeneralPurpose, PAD, STANDARD},
};
use bytes::Bytes;
use sha1::{Digest, Sha1};

use super::no_password_user;
use crate::error::ApiError;

/// The longest password that bcrypt does not truncate.
const BYTES_MAX: usize = 72;

/// Go's decoder ignores unused bits, and line breaks too. A client can supply the hash.
const LIKE_GO: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// A stored hash.
#[derive(Clone)]
pub struct Password(Bytes);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(…)")
    }
}

impl Password {
    pub(super) fn stored(hash: Bytes) -> Self {
        Self(hash)
    }

    /// Verifies a password. This takes about 50 ms at cost 10, so do not call it on an async
    /// worker.
    #[must_use]
    pub fn is(&self, password: &str) -> bool {
        let hash = std::str::from_utf8(&self.0).unwrap_or_default();
        bcrypt::verify(password, hash).unwrap_or(false)
    }
}

/// Hashes a password into the form used in log entries: bcrypt's encoding, in base64. As slow as
/// `cost` makes it.
///
/// # Errors
/// Fails with Go's message if the password is too long, or with bcrypt's error.
pub fn hash(password: &str, cost: u32, salt: [u8; 16]) -> Result<String, ApiError> {
    if password.len() > BYTES_MAX {
        return Err(ApiError::Other("bcrypt: password length exceeds 72 bytes".to_owned()));
    }
    Ok(STANDARD.encode(hash_cut(password.as_bytes(), cost, salt)?))
}

/// Returns bcrypt's encoding, silently truncating a long password as etcd 3.4 does.
fn hash_cut(password: &[u8], cost: u32, salt: [u8; 16]) -> Result<String, ApiError> {
    let parts = bcrypt::hash_with_salt(password, cost, salt);
    let parts = parts.map_err(|error| ApiError::Other(format!("bcrypt: {error}")))?;
    Ok(parts.format_for_version(bcrypt::Version::TwoA))
}

/// The parameters for hashing a password that an entry holds in plain text, as etcd 3.4's entries
/// do. The salt is derived from the entry, so that all our members store the same hash. A salt need
/// not be secret.
#[derive(Clone, Copy)]
pub(crate) struct PlainText {
    pub(crate) cost: u32,
    pub(crate) cluster: u64,
    pub(crate) index: u64,
}

impl PlainText {
    /// Returns the hash to store for a request's `password` and `hashed_password` fields.
    pub(super) fn select(self, password: &[u8], hashed: &[u8]) -> Result<Bytes, ApiError> {
        if !password.is_empty() && hashed.is_empty() {
            return Ok(hash_cut(password, self.cost, self.salt())?.into());
        }
        let hashed: Vec<u8> = hashed.iter().copied().filter(|it| !b"\r\n".contains(it)).collect();
        let decoded = LIKE_GO.decode(hashed);
        Ok(decoded.map_err(|_text| no_password_user())?.into())
    }

    fn salt(self) -> [u8; 16] {
        let mut hasher = Sha1::new();
        hasher.update(self.cluster.to_be_bytes());
        hasher.update(self.index.to_be_bytes());
        let mut salt = [0; 16];
        salt.copy_from_slice(&hasher.finalize()[..16]);
        salt
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: u32 = 4;

    fn plain(index: u64) -> PlainText {
        PlainText { cost: COST, cluster: 7, index }
    }

    #[test]
    fn a_hash_verifies_only_its_password_and_uses_gos_bcrypt_version() {
        let hash = STANDARD.decode(hash("secret", COST, [3; 16]).unwrap()).unwrap();
        assert!(hash.starts_with(b"$2a$04$"));
        let stored = Password::stored(hash.into());
        assert!(stored.is("secret") && !stored.is("Secret") && !stored.is(""));
        assert_eq!(format!("{stored:?}"), "Password(…)");
        assert!(!Password::stored(Bytes::new()).is(""), "an empty hash matches no password");
    }

    #[test]
    fn go_s_hash_is_understood() {
        // A test vector from golang.org/x/crypto/bcrypt.
        let go = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        assert!(Password::stored(go.into()).is("allmine"));
    }

    #[test]
    fn a_plain_password_of_an_entry_gives_the_same_hash_everywhere() {
        let (one, other) = (plain(5).select(b"pw", b""), plain(5).select(b"pw", b""));
        assert_eq!(one, other);
        assert_ne!(one, plain(6).select(b"pw", b""), "each entry has a salt of its own");
        assert!(Password::stored(one.unwrap()).is("pw"));
    }

    #[test]
    fn a_hashed_password_is_taken_as_it_is_and_rubbish_is_refused() {
        assert_eq!(plain(1).select(b"", b"YWJj"), Ok("abc".into()));
        assert_eq!(plain(1).select(b"ignored", b"YWJj"), Ok("abc".into()));
        assert_eq!(plain(1).select(b"", b""), Ok(Bytes::new()));
        assert_eq!(plain(1).select(b"", b"YR==\n"), Ok("a".into()));
        assert_eq!(plain(1).select(b"", b"%"), Err(no_password_user()));
    }

    #[test]
    fn a_password_too_long_for_bcrypt_is_rejected() {
        let error = hash(&"x".repeat(73), COST, [0; 16]).unwrap_err();
        assert_eq!(error.to_string(), "bcrypt: password length exceeds 72 bytes");
        assert!(hash(&"x".repeat(72), COST, [0; 16]).is_ok());
    }
}

//! Simple tokens: sixteen random letters, a dot and a log index. Every member records a token in
//! memory when it applies the Authenticate entry. Each use resets its TTL. See
//! docs/internals/etcd-behaviour.md, "Users and roles".

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;
use semver::Version;
use serde::{Deserialize, Serialize};
use state::ApiError;

use super::random_bytes;

const PREFIX_LETTERS: usize = 16;
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// Random bytes at or above this value are discarded, so that all letters are equally likely.
const FAIR_BELOW: u8 = 208;
/// From this version, etcd's tokens carry the index before the Authenticate entry instead of the
/// entry's own index.
const PREVIOUS_INDEX_SINCE: Version = Version::new(3, 5, 3);

/// The valid tokens. The cost of password hashing bounds how many can be created within one TTL.
#[derive(Debug)]
pub(crate) struct SimpleTokens {
    ttl: Duration,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// The keys are hashes, so that the table can be saved without its secrets.
    by_prefix: HashMap<[u8; 32], Token>,
    /// Adding a token removes the expired ones, at most once per TTL.
    next_sweep: Option<Instant>,
}

struct Token {
    user: String,
    index: u64,
    ends: Instant,
}

/// A token across a restart. The token itself cannot be derived from it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedToken {
    hash: [u8; 32],
    user: String,
    index: u64,
    left: Duration,
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").field("tokens", &self.by_prefix.len()).finish_non_exhaustive()
    }
}

/// Generates the random part of a token.
///
/// # Errors
/// The system's random number generator failed.
pub(super) fn prefix() -> Result<String, ApiError> {
    let mut prefix = String::with_capacity(PREFIX_LETTERS);
    while prefix.len() < PREFIX_LETTERS {
        let bytes: [u8; 2 * PREFIX_LETTERS] = random_bytes()?;
        let fair = bytes.iter().filter(|byte| **byte < FAIR_BELOW);
        let letters = fair.map(|byte| char::from(LETTERS[usize::from(byte % 52)]));
        prefix.extend(letters.take(PREFIX_LETTERS - prefix.len()));
    }
    Ok(prefix)
}

/// The index in a token, or `None` if the token is malformed.
pub(super) fn index_of(token: &str) -> Option<u64> {
    split(token).map(|(_, index)| index)
}

fn split(token: &str) -> Option<(&str, u64)> {
    let (prefix, index) = token.split_once('.')?;
    let formed = prefix.len() == PREFIX_LETTERS
        && !index.is_empty()
        && index.bytes().all(|byte| byte.is_ascii_digit());
    formed.then(|| Some((prefix, index.parse().ok()?)))?
}

fn hash(prefix: &str) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest(&SHA256, prefix.as_bytes()).as_ref());
    bytes
}

impl SimpleTokens {
    pub(super) fn new(ttl: Duration) -> Self {
        Self { ttl, table: Mutex::default() }
    }

    /// Records a token. The prefix is empty if the login went through a member that does not use
    /// simple tokens.
    pub(super) fn add(&self, user: &str, prefix: &str, index: u64, now: Instant) {
        if prefix.is_empty() {
            return;
        }
        let mut table = self.table.lock();
        if table.next_sweep.is_none_or(|at| at <= now) {
            table.by_prefix.retain(|_, token| token.ends > now);
            table.next_sweep = Some(now + self.ttl);
        }
        let token = Token { user: user.to_owned(), index, ends: now + self.ttl };
        table.by_prefix.insert(hash(prefix), token);
    }

    /// Returns the token's user and extends its life. Both forms of the index are accepted.
    pub(super) fn holder(&self, token: &str, now: Instant) -> Option<String> {
        let (prefix, index) = split(token)?;
        let key = hash(prefix);
        let mut table = self.table.lock();
        let known = table.by_prefix.get_mut(&key)?;
        let same = index == known.index || index.checked_add(1) == Some(known.index);
        if !same || known.ends <= now {
            return None;
        }
        known.ends = now + self.ttl;
        Some(known.user.clone())
    }

    /// The tokens that have not expired.
    pub(super) fn export(&self, now: Instant) -> Vec<SavedToken> {
        let table = self.table.lock();
        let valid = table.by_prefix.iter().filter(|(_, token)| token.ends > now);
        Vec::from_iter(valid.map(|(hash, token)| SavedToken {
            hash: *hash,
            user: token.user.clone(),
            index: token.index,
            left: token.ends.duration_since(now),
        }))
    }

    /// Adds tokens that were exported `age` ago.
    pub(super) fn import(&self, saved: Vec<SavedToken>, age: Duration, now: Instant) {
        let mut table = self.table.lock();
        for SavedToken { hash, user, index, left } in saved {
            let ends = now + left.min(self.ttl).saturating_sub(age);
            table.by_prefix.insert(hash, Token { user, index, ends });
        }
    }

    /// Invalidates a user's tokens.
    pub(super) fn end_of(&self, user: &str) {
        self.table.lock().by_prefix.retain(|_, token| token.user != user);
    }

    /// Invalidates all tokens.
    pub(super) fn clear(&self) {
        self.table.lock().by_prefix.clear();
    }
}

/// The token for the login entry at `index`. Stock members compare the whole text, so it takes the form that the oldest
/// of the `peers` expects.
pub(crate) fn issue(prefix: &str, index: u64, peers: &[Version]) -> String {
    let has_old_peer = peers.iter().any(|version| *version < PREVIOUS_INDEX_SINCE);
    token(prefix, if has_old_peer { index } else { index.saturating_sub(1) })
}

fn token(prefix: &str, index: u64) -> String {
    format!("{prefix}.{index}")
}

#[cfg(test)]
mod tests {
    use base::{Clock, SystemClock};

    use super::*;

    const TTL: Duration = Duration::from_secs(300);
    const PREFIX: &str = "abcdefghijklmnop";

    #[test]
    fn each_use_extends_a_token_and_an_idle_token_expires() {
        let (tokens, start) = (SimpleTokens::new(TTL), SystemClock.now());
        tokens.add("ann", PREFIX, 7, start);
        let token = token(PREFIX, 7);
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(tokens.holder(&token, at(299)), Some("ann".to_owned()));
        assert_eq!(tokens.holder(&token, at(598)), Some("ann".to_owned()));
        assert_eq!(tokens.holder(&token, at(898)), None);
    }

    #[test]
    fn a_token_has_the_form_that_the_oldest_peer_expects() {
        for (peers, index) in [
            (&[][..], 6),
            (&["3.5.3", "3.5.21"], 6),
            (&["3.5.21", "3.5.2"], 7),
            (&["3.4.23", "3.5.21"], 7),
        ] {
            let peers: Vec<_> = peers.iter().map(|text| Version::parse(text).unwrap()).collect();
            assert_eq!(issue(PREFIX, 7, &peers), token(PREFIX, index), "{peers:?}");
        }
    }

    #[test]
    fn prefix_and_index_must_both_match() {
        let (tokens, now) = (SimpleTokens::new(TTL), SystemClock.now());
        tokens.add("ann", PREFIX, 7, now);
        for (text, valid) in [
            ("abcdefghijklmnop.7", true),
            ("abcdefghijklmnop.6", true),
            ("abcdefghijklmnop.8", false),
            ("abcdefghijklmnop.5", false),
            ("abcdefghijklmnop.+7", false),
            ("abcdefghijklmnop.", false),
            ("abcdefghijklmnop", false),
            ("abcdefghijklmnoq.7", false),
            ("abcdefghijklmnop.7.7", false),
            ("", false),
            (".7", false),
        ] {
            assert_eq!(tokens.holder(text, now).is_some(), valid, "{text:?}");
        }
        assert_eq!(index_of("short.7"), None, "a malformed token has no index");
    }

    #[test]
    fn invalidating_a_user_keeps_other_tokens() {
        let (tokens, now) = (SimpleTokens::new(TTL), SystemClock.now());
        let [one, two, three] = ["aaaaaaaaaaaaaaaa", "bbbbbbbbbbbbbbbb", "cccccccccccccccc"];
        tokens.add("ann", one, 1, now);
        tokens.add("ann", two, 2, now);
        tokens.add("bob", three, 3, now);
        tokens.end_of("ann");
        let holder = |prefix, index| tokens.holder(&token(prefix, index), now);
        assert_eq!((holder(one, 1), holder(two, 2)), (None, None));
        assert_eq!(holder(three, 3), Some("bob".to_owned()));
        tokens.clear();
        assert_eq!(holder(three, 3), None);
    }

    #[test]
    fn adding_tokens_removes_expired_ones() {
        let (tokens, start) = (SimpleTokens::new(TTL), SystemClock.now());
        for index in 0..100 {
            let at = start + Duration::from_secs(index * 10);
            tokens.add("ann", &format!("{index:016}"), index, at);
        }
        let kept = tokens.table.lock().by_prefix.len();
        assert!(kept <= 62, "{kept}: no more than two times to live");
    }

    #[test]
    fn prefixes_are_sixteen_letters_and_differ() {
        let (one, other) = (prefix().unwrap(), prefix().unwrap());
        assert!(one.len() == 16 && one.bytes().all(|byte| byte.is_ascii_alphabetic()));
        assert_ne!(one, other);
        assert_eq!(format!("{:?}", SimpleTokens::new(TTL).table.lock()), "Table { tokens: 0, .. }");
    }
}

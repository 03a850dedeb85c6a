//! Carries simple tokens across a clean restart, in a file that the next start deletes.
//!
//! The file holds only for the state in which it was written. Log replay skips the entries up to
//! that state, and later entries add and invalidate tokens before the client port opens.

use std::{io, path::PathBuf, time::Duration};

use base::Clock;
use disk::Disk;
use procfs::{Current as _, Uptime};
use serde::{Deserialize, Serialize};

use super::simple::{SavedToken, SimpleTokens};

/// The file, and the member's current state.
#[derive(Debug)]
pub(crate) struct TokenFile<'a> {
    pub(crate) disk: &'a dyn Disk,
    pub(crate) path: PathBuf,
    pub(crate) state: StoreState,
}

/// Differs after a restore, and after a program that ignores the file has applied any entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreState {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    pub(crate) index: u64,
    pub(crate) auth_revision: u64,
}

/// A time that two processes can compare.
#[derive(Debug, Serialize, Deserialize)]
struct Moment {
    boot: String,
    uptime: Duration,
    wall_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct Content {
    state: StoreState,
    at: Moment,
    tokens: Vec<SavedToken>,
}

impl TokenFile<'_> {
    /// Writes the file, unless no token is valid.
    pub(crate) fn save(&self, tokens: &SimpleTokens, clock: &dyn Clock) -> io::Result<()> {
        let tokens = tokens.export(clock.now());
        if tokens.is_empty() {
            return Ok(());
        }
        let content = Content { state: self.state, at: Moment::now(clock)?, tokens };
        disk::replace_checked(self.disk, &self.path, &serde_json::to_vec(&content)?)
    }

    /// Deletes the file, and adds its tokens if they still hold. `tokens` is `None` if the member
    /// now uses another kind.
    pub(crate) fn take(&self, tokens: Option<&SimpleTokens>, clock: &dyn Clock) -> io::Result<()> {
        let Some(read) = disk::read_checked(self.disk, &self.path).transpose() else {
            return Ok(());
        };
        self.disk.remove_file(&self.path)?;
        let content: Content = serde_json::from_slice(&read.map_err(io::Error::other)?)?;
        let now = clock.now();
        let age = Moment::now(clock)?.since(&content.at).filter(|_| content.state == self.state);
        if let Some((tokens, age)) = tokens.zip(age) {
            tokens.import(content.tokens, age, now);
        } else {
            tracing::info!("the saved tokens are outdated; clients must log in again");
        }
        Ok(())
    }
}

impl Moment {
    fn now(clock: &dyn Clock) -> io::Result<Self> {
        Ok(Self {
            boot: std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?,
            uptime: Uptime::current().map_err(io::Error::other)?.uptime_duration(),
            wall_ms: base::unix_ms(clock.wall()),
        })
    }

    /// `None` after a reboot. The longer of two readings counts, because the wall clock can be set
    /// back and a container can have its own uptime.
    fn since(&self, earlier: &Self) -> Option<Duration> {
        let by_wall = Duration::from_millis(self.wall_ms.saturating_sub(earlier.wall_ms));
        let by_uptime = self.uptime.checked_sub(earlier.uptime)?;
        (self.boot == earlier.boot).then(|| by_uptime.max(by_wall))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use base::SystemClock;
    use disk::RealDisk;

    use super::*;

    const TTL: Duration = Duration::from_secs(300);
    const PREFIX: &str = "abcdefghijklmnop";
    const TOKEN: &str = "abcdefghijklmnop.7";
    const STATE: StoreState = StoreState { cluster: 1, member: 2, index: 9, auth_revision: 4 };

    #[test]
    fn the_file_has_no_token_and_holds_once_for_the_same_state() {
        let (dir, before) = (tempfile::tempdir().unwrap(), SimpleTokens::new(TTL));
        let path = dir.path().join("tokens");
        let file = |state| TokenFile { disk: &RealDisk, path: path.clone(), state };
        before.add("ann", PREFIX, 7, SystemClock.now());
        for state in [STATE, StoreState { index: 10, ..STATE }, StoreState { cluster: 5, ..STATE }]
        {
            file(STATE).save(&before, &SystemClock).unwrap();
            assert!(!std::fs::read_to_string(&path).unwrap().contains(PREFIX));
            let after = SimpleTokens::new(TTL);
            file(state).take(Some(&after), &SystemClock).unwrap();
            assert_eq!(after.holder(TOKEN, SystemClock.now()).is_some(), state == STATE);
            assert!(!path.exists());
        }
        disk::replace(&RealDisk, &path, b"damaged").unwrap();
        assert!(file(STATE).take(Some(&before), &SystemClock).is_err() && !path.exists());
    }

    /// `take` would discard this file, because it is from another boot.
    #[test]
    fn a_released_file_is_written_the_same_and_matches_its_token() {
        let golden = Path::new("../../../tests/compat/testdata/70d7c81/tokens");
        let json = disk::read_checked(&RealDisk, &golden.join("tokens")).unwrap().unwrap();
        let content: Content = serde_json::from_slice(&json).unwrap();
        assert_eq!(serde_json::to_vec(&content).unwrap(), json);
        let (tokens, now) = (SimpleTokens::new(TTL), SystemClock.now());
        tokens.import(content.tokens, Duration::ZERO, now);
        let token = std::fs::read_to_string(golden.join("root.token")).unwrap();
        assert_eq!(tokens.holder(&token, now).as_deref(), Some("root"));
    }

    #[test]
    fn idle_time_and_downtime_both_count() {
        let (before, now) = (SimpleTokens::new(TTL), SystemClock.now());
        before.add("ann", PREFIX, 7, now);
        assert!(before.export(now + TTL).is_empty());
        for (down, is_valid) in [(TTL / 3, true), (TTL / 2, false)] {
            let after = SimpleTokens::new(TTL);
            after.import(before.export(now + TTL / 2), down, now);
            assert_eq!(after.holder(TOKEN, now).is_some(), is_valid);
        }
    }

    #[test]
    fn neither_a_reboot_nor_a_clock_change_extends_a_token() {
        let at = |boot: &str, uptime, wall_ms| Moment { boot: boot.to_owned(), uptime, wall_ms };
        let stop = at("a", TTL, 1000);
        assert_eq!(at("a", TTL * 2, 0).since(&stop), Some(TTL));
        assert_eq!(at("a", TTL, 301_000).since(&stop), Some(TTL));
        assert_eq!(at("b", TTL * 2, 2000).since(&stop), None);
    }
}

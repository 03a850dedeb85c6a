//! Checks the pages of a suspect store at startup. After an unclean stop, the check, the loading of
//! the keys and the reading of the log run concurrently. The keys are discarded if the check finds damage.

use std::{
    ops::ControlFlow,
    panic::resume_unwind,
    sync::atomic::{AtomicBool, Ordering},
    thread::{self, ScopedJoinHandle},
};

use backend::Bucket;
use state::{LoadedKeys, StateError};

use super::{Start, StartupError};

/// The result of [`Start::verify_store_during`].
#[derive(Debug, Default)]
pub(super) struct Verified {
    /// See [`Start::damage`].
    pub(super) damage: Option<String>,
    /// The store's keys, if they were read already.
    pub(super) keys: Option<LoadedKeys>,
}

impl Start<'_> {
    /// Runs `work`, which must not touch the store, and checks the store's pages if it is suspect.
    pub(super) fn verify_store_during<T>(
        &self,
        work: impl FnOnce() -> Result<T, StartupError>,
    ) -> Result<(T, Verified), StartupError> {
        if self.was_cut_off_reading()? {
            let result = work()?;
            tracing::warn!(
                "an earlier start did not finish reading the key space: checking every page"
            );
            // If this start is killed during the check, the next one does not repeat it.
            self.end_reading();
            return Ok((result, Verified { damage: self.damage(), keys: None }));
        }
        if !self.stopped_uncleanly()? {
            return Ok((work()?, Verified::default()));
        }
        tracing::info!("the last stop was unclean: verifying the store's checksums");
        // If a damaged page crashes the process, the next start checks before it reads.
        self.begin_reading();
        let is_damaged = AtomicBool::new(false);
        let check = || {
            let damage = self.damage();
            is_damaged.store(damage.is_some(), Ordering::Relaxed);
            damage
        };
        let (result, damage, keys) = thread::scope(|scope| {
            let named = |name: &str| thread::Builder::new().name(name.to_owned());
            let reader = named("key-scan").spawn_scoped(scope, || self.read_keys(&is_damaged));
            let checker = named("verify").spawn_scoped(scope, check);
            (work(), checker.map_or_else(|_| check(), join), reader.ok().and_then(join))
        });
        self.end_reading();
        let keys = keys.filter(|_| damage.is_none());
        Ok((result?, Verified { damage, keys }))
    }

    /// Reads the keys without modifying the store. The result is incomplete once `is_damaged` is
    /// set. After a failure, opening the store reads them again and reports the cause.
    fn read_keys(&self, is_damaged: &AtomicBool) -> Option<LoadedKeys> {
        let (disk, store) = (&*self.around.disk, &self.layout.store);
        let keys = LoadedKeys::read(|visit| {
            let scanned = backend::scan_unverified(disk, store, Bucket::Key, &mut |key, row| {
                if is_damaged.load(Ordering::Relaxed) {
                    return ControlFlow::Break(());
                }
                visit(key, row)
            });
            scanned.map_err(|error| StateError::Damaged(error.to_string()))
        });
        keys.inspect_err(|error| tracing::debug!(%error, "cannot read the keys early")).ok()
    }
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| resume_unwind(panic))
}

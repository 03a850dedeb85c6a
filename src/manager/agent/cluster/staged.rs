//! Which operation owns each snapshot that this agent receives or builds for a restore.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// A command gives up an upload that has made no progress for this long.
const SILENCE_MAX: Duration = Duration::from_secs(90);

/// The owners, by the number in the file's name.
#[derive(Debug, Default)]
pub(crate) struct Staged(Mutex<BTreeMap<u64, Owner>>);

#[derive(Debug)]
enum Owner {
    /// A command that sends pieces, and then reports its presence until its restore has begun.
    Upload { file: PathBuf, epoch: u64, heard: Instant },
    /// An open `BuildSnapshot` call.
    Build(Weak<()>),
}

impl Staged {
    pub(crate) fn add_upload(&self, number: u64, file: PathBuf, epoch: u64, now: Instant) {
        self.0.lock().insert(number, Owner::Upload { file, epoch, heard: now });
    }

    /// Notes that the command of an upload is still running, and returns its file.
    pub(crate) fn heard(&self, number: u64, now: Instant) -> Option<PathBuf> {
        let mut owners = self.0.lock();
        let Owner::Upload { file, heard, .. } = owners.get_mut(&number)? else { return None };
        *heard = now;
        Some(file.clone())
    }

    /// Reserves the first free number from `number` on, until the result is dropped.
    pub(crate) fn add_build(&self, mut number: u64) -> (u64, Arc<()>) {
        let (mut owners, call) = (self.0.lock(), Arc::new(()));
        while owners.contains_key(&number) {
            number += 1;
        }
        owners.insert(number, Owner::Build(Arc::downgrade(&call)));
        (number, call)
    }

    pub(crate) fn release(&self, number: u64) {
        self.0.lock().remove(&number);
    }

    /// Whether an operation still needs a file. A new epoch ends every earlier upload.
    pub(crate) fn is_owned(&self, number: u64, current_epoch: u64, now: Instant) -> bool {
        let mut owners = self.0.lock();
        owners.retain(|_, owner| match owner {
            Owner::Upload { epoch, heard, .. } => {
                *epoch >= current_epoch && now < *heard + SILENCE_MAX
            }
            Owner::Build(call) => call.strong_count() > 0,
        });
        owners.contains_key(&number)
    }
}

#[cfg(test)]
mod tests {
    use base::{Clock as _, SystemClock};

    use super::*;

    #[test]
    fn a_snapshot_is_owned_until_its_operation_has_ended() {
        let (staged, now) = (Staged::default(), SystemClock.now());
        (1..=3).for_each(|number| staged.add_upload(number, "file".into(), 1, now));
        let (built, call) = staged.add_build(3);
        let owned = |epoch, at| [1, 2, 3, built].map(|it| staged.is_owned(it, epoch, at));
        staged.release(1);
        assert_eq!(owned(1, now), [false, true, true, true]);
        assert_eq!(staged.heard(3, now + SILENCE_MAX / 2), Some("file".into()));
        assert_eq!(owned(1, now + SILENCE_MAX), [false, false, true, true]);
        assert_eq!(owned(2, now + SILENCE_MAX), [false, false, false, true]);
        drop(call);
        assert_eq!(owned(2, now + SILENCE_MAX), [false; 4]);
    }
}

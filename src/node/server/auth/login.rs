//! Hashes and compares passwords on blocking threads, with limits on concurrency and queue length.
//! Client addresses take turns.

use std::sync::Arc;

use port::admission::{Origin, Turns};
use state::ApiError;
use tokio::sync::Semaphore;

use super::random_bytes;

/// Maximum number of running and queued logins.
const LOGINS_MAX: usize = 1024;
/// Further slots, so that an address that fills the queue does not lock out the others.
const SPARE_LOGINS_MAX: usize = 1024;
/// An address with this many queued logins gets no spare slot.
const SPARE_LOGINS_PER_ADDRESS: usize = 16;

/// Runs password hashing on at most half of the cores, so that logins cannot starve the member.
#[derive(Debug)]
pub(crate) struct Hasher {
    in_progress: Semaphore,
    spare: Semaphore,
    running: Arc<Turns>,
}

impl Hasher {
    pub(crate) fn new(cores: usize) -> Self {
        Self {
            in_progress: Semaphore::new(LOGINS_MAX),
            spare: Semaphore::new(SPARE_LOGINS_MAX),
            running: Turns::new((cores / 2).max(1)),
        }
    }

    /// Runs `work` on a blocking thread.
    ///
    /// # Errors
    /// `TooManyRequests` if the queue is full; `Other` if the task panicked or was cancelled.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        origin: Origin,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let slot = match self.in_progress.try_acquire() {
            Err(_) if self.running.waiting(origin) < SPARE_LOGINS_PER_ADDRESS => {
                self.spare.try_acquire()
            }
            slot => slot,
        };
        let _slot = slot.map_err(|_full| ApiError::TooManyRequests)?;
        let turn = self.running.take(origin, 1).await;
        let work = move || {
            // Hold the permit until the work finishes, even if the client disconnects.
            let _guard = turn;
            work()
        };
        let done = tokio::task::spawn_blocking(work).await;
        done.map_err(|error| ApiError::Other(format!("failed to hash the password: {error}")))
    }
}

/// Generates a bcrypt salt.
///
/// # Errors
/// The system's random number generator failed.
pub(crate) fn salt() -> Result<[u8; 16], ApiError> {
    random_bytes()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_full_queue_neither_rejects_nor_delays_another_address() {
        let hasher = Hasher::new(1);
        let [storm, other] = [1_u8, 2].map(|host| Some(std::net::IpAddr::from([127, 0, 0, host])));
        let running = hasher.running.take(storm, 1).await;
        let mut queued: Vec<_> = (0..LOGINS_MAX).map(|_| hasher.run(storm, || 7).boxed()).collect();
        assert!(queued.iter_mut().all(|login| login.now_or_never().is_none()));
        assert_eq!(hasher.run(storm, || 7).await, Err(ApiError::TooManyRequests));
        let mut login = hasher.run(other, || 8).boxed();
        assert!(login.as_mut().now_or_never().is_none());
        drop(running);
        assert_eq!(hasher.running.waiting(other), 0);
        assert_eq!(login.await, Ok(8));
    }

    #[test]
    fn salts_differ() {
        assert_ne!(salt().unwrap(), salt().unwrap());
    }
}

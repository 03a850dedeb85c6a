//! Hashes and compares passwords on blocking threads, with limits on concurrency and queue length.

use std::sync::Arc;

use state::ApiError;
use tokio::sync::Semaphore;

use super::random_bytes;

/// Maximum number of running and queued logins.
const LOGINS_MAX: usize = 1024;

/// Runs password hashing on at most half of the cores, so that logins cannot starve the member.
#[derive(Debug)]
pub(crate) struct Hasher {
    in_progress: Semaphore,
    running: Arc<Semaphore>,
}

impl Hasher {
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self {
            in_progress: Semaphore::new(LOGINS_MAX),
            running: Arc::new(Semaphore::new((cores / 2).max(1))),
        }
    }

    /// Runs `work` on a blocking thread.
    ///
    /// # Errors
    /// `TooManyRequests` if the queue is full; `Other` if the task panicked or was cancelled.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let _place = self.in_progress.try_acquire().map_err(|_full| ApiError::TooManyRequests)?;
        let turn = Arc::clone(&self.running).acquire_owned().await;
        let turn = turn.map_err(|_closed| ApiError::Stopped)?;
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
    use super::*;

    #[tokio::test]
    async fn hasher_returns_results_and_rejects_when_full() {
        let hasher =
            Hasher { in_progress: Semaphore::new(1), running: Arc::new(Semaphore::new(1)) };
        assert_eq!(hasher.run(|| 7).await, Ok(7));
        let permit = hasher.in_progress.acquire().await.unwrap();
        assert_eq!(hasher.run(|| 7).await, Err(ApiError::TooManyRequests));
        drop(permit);
        assert_eq!(hasher.run(|| 8).await, Ok(8));
    }

    #[test]
    fn salts_differ() {
        assert_ne!(salt().unwrap(), salt().unwrap());
    }
}

//! The backend thread, which is the only writer of the file.

use std::{io, sync::Arc, thread::JoinHandle};

use base::ErrorChain;

use super::{Shared, control::Job};
use crate::{
    BackendError,
    store::{CompactFailure, Store},
};

pub(super) fn start(shared: Arc<Shared>, store: Store) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("backend".to_owned()).spawn(move || run(&shared, store))
}

fn run(shared: &Shared, mut store: Store) {
    let _on_panic = FailOnPanic(shared);
    loop {
        let outcome = match shared.control.next_job() {
            Job::Flush => flush(shared, &mut store),
            Job::Compact => compact(shared, &mut store),
            Job::Stop => return,
        };
        if let Err(error) = outcome {
            fail(shared, &ErrorChain(&error).to_string());
            store.seal();
            return;
        }
    }
}

/// Commits the active buffer. Each row stays visible throughout: in the active buffer, then in the
/// flushing buffer, then in the file.
fn flush(shared: &Shared, store: &mut Store) -> Result<(), redb::Error> {
    let mut flushing = None;
    let batch = shared.control.take_buffer(|| {
        let mut live = shared.live.write();
        let layer = Arc::new(std::mem::take(&mut live.active));
        live.flushing = Some(Arc::clone(&layer));
        flushing = Some(layer);
    });
    let Some(layer) = flushing else { return Ok(()) };
    let started = shared.options.clock.now();
    store.commit(&layer)?;
    let elapsed = shared.options.clock.now().saturating_duration_since(started);
    publish(shared, store)?;
    shared.control.committed(batch, store.sizes());
    if let Some(on_commit) = &shared.options.on_commit {
        on_commit(elapsed);
    }
    Ok(())
}

/// Switches readers from the flushing buffer to the new commit.
fn publish(shared: &Shared, store: &Store) -> Result<(), redb::Error> {
    let stored = Arc::new(store.stored()?);
    let (old_layer, old_stored) = {
        let mut live = shared.live.write();
        (live.flushing.take(), live.stored.replace(stored))
    };
    // Freed outside the lock: a buffer may hold thousands of rows.
    drop((old_layer, old_stored));
    Ok(())
}

fn compact(shared: &Shared, store: &mut Store) -> Result<(), redb::Error> {
    let copies = shared.control.copies_desired();
    let old_file = shared.live.read().stored.clone();
    let failure = match store.compact() {
        Ok(()) => {
            publish(shared, store)?;
            None
        }
        Err(CompactFailure::Kept(error)) => Some(BackendError::Defragment(Arc::new(error))),
        Err(CompactFailure::Damaged(what)) => Some(BackendError::Damaged(what)),
        Err(CompactFailure::Unknown(error)) => return Err(error),
    };
    shared.control.compacted(copies, store.sizes(), failure);
    // Freeing the blocks and the cache of a large file is slow, and callers need not wait for it.
    drop(old_file);
    Ok(())
}

fn fail(shared: &Shared, reason: &str) {
    if !shared.control.fail(reason) {
        return;
    }
    tracing::error!(reason, "the backend has failed; the node must stop");
    if let Some(on_failure) = &shared.options.on_failure {
        on_failure(reason);
    }
}

/// Fails the backend if this thread panics, so that callers do not wait forever.
struct FailOnPanic<'a>(&'a Shared);

impl Drop for FailOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            fail(self.0, "the backend's thread panicked");
        }
    }
}

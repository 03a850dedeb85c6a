//! Raft snapshots: saving .snap files, building a snapshot for a follower, and installing one from
//! the leader.

use std::{io, path::Path, sync::Arc};

use backend::Backend;
use base::{ErrorChain, Index};
use bytes::Bytes;
use datadir::{
    export, import_snapshot_db, install_store, is_store, received_index, replace_failed, rows,
};
use disk::Disk;
use peer::{Encoding, OutgoingSnapshot, SnapshotError};
use state::StateError;
use tokio::sync::oneshot;
use wal::snap::SnapDir;
use wire::{raftpb, walpb};

use super::{
    Server,
    applier::{Applier, Input, MergedState},
};

/// A .snap is saved after this many bytes of entries, however few they are. A start reads all entries
/// after the last .snap into memory.
const REPLAY_BYTES_MAX: usize = 64 << 20;

impl Applier {
    /// Whether enough entries, by number or by size, were applied since the last .snap. A large v2
    /// store raises the size limit, so that saving it never writes more than the log did.
    pub(super) fn is_snapshot_due(&self) -> bool {
        let snapshot_count = self.server.settings.snapshot_count[&self.server.version()];
        self.index - self.snapshot_index > snapshot_count
            || self.replay_bytes > REPLAY_BYTES_MAX.max(self.snapshot_bytes)
    }

    fn metadata(&self) -> raftpb::SnapshotMetadata {
        raftpb::SnapshotMetadata {
            conf_state: self.conf_state.clone(),
            index: self.index,
            term: self.term,
        }
    }

    /// Takes a consistent view of the state for a follower. Fails while the log is being replayed
    /// after a restart, because the store is then ahead of the applied index.
    pub(super) fn cut(&self) -> Result<MergedState, SnapshotError> {
        let stored = self.machine.consistent_index();
        if stored > Index::new(self.index) {
            let text = format!(
                "still replaying the log after a restart: at entry {} of {stored}",
                self.index
            );
            return Err(SnapshotError::new(text));
        }
        let v2 = self
            .machine
            .v2_snapshot_to_send()
            .map_err(|error| failed("write the v2 store", error))?;
        let view = self.server.backend.load().view();
        let view = view.map_err(|error| failed("open a view of the store", error))?;
        Ok(MergedState { v2, metadata: self.metadata(), view })
    }

    /// Replaces the whole state with a leader's snapshot. Its `.snap` file and WAL marker are
    /// already durable.
    pub(super) fn take_snapshot(&mut self, snapshot: &raftpb::Snapshot) -> Result<(), StateError> {
        let index = snapshot.metadata.index;
        if index <= self.index {
            return Ok(());
        }
        let server = Arc::clone(&self.server);
        let metrics = server.metrics.clone();
        let _in_progress = metrics.taking_snapshot.hold();
        tracing::info!(index, "applying the leader's snapshot");
        let received = server.snap_dir.join(format!("{index:016x}.snap.db"));
        let store = server.kv_path();
        let options = server.settings.backend.clone();
        let incoming = if is_store(&*server.disk, &received) {
            received
        } else {
            // Import under a temporary name, so that a restart always finds either the old store or
            // the new one.
            let incoming = store.with_extension("incoming");
            import_snapshot_db(&server.disk, &received, index, &incoming, options.clone())?;
            incoming
        };
        // Clients read the old store until the new one is indexed.
        server.backend.load().retire()?;
        install_store(&*server.disk, &incoming, &store).map_err(|error| replace_failed(&error))?;
        let backend = Backend::open(Arc::clone(&server.disk), &store, options)?;
        let auth_revision = server.auth().revision();
        self.machine.reopen(backend.clone())?;
        server.backend.store(Arc::new(backend));
        if server.auth().revision() != auth_revision {
            server.accounts.tokens.clear();
        }
        self.machine.restore(&snapshot.data.clone().unwrap_or_default())?;
        // The database may be newer than the v2 store, and then rightly has more members.
        if server.version() == base::versions::NodeVersion::V3_5
            && self.machine.consistent_index().get() <= index
            && self.machine.has_stale_member_rows()
        {
            self.machine.save_membership(&snapshot.metadata.conf_state)?;
        }
        self.index = index;
        self.term = snapshot.metadata.term;
        self.conf_state = snapshot.metadata.conf_state.clone();
        self.snapshot_index = index;
        self.replay_bytes = 0;
        self.log.discard(index);
        self.follow_all();
        self.follow_cluster_version()?;
        self.announce_version(server.membership.cluster_version());
        server.watches().auth_changed();
        server.watches().applied();
        server.applied.send_replace(index);
        server.snapshot_taken.send_replace(index);
        server.raft.applied(Index::new(index));
        remove_received(server.disk.as_ref(), &server.snap_dir, index);
        tracing::info!(index, revision = server.kv.revision(), "applied the leader's snapshot");
        Ok(())
    }
}

/// Removes received snapshot databases up to index `up_to`. They are installed already, or
/// superseded by the log.
fn remove_received(disk: &dyn Disk, dir: &Path, up_to: u64) {
    let files = disk.list(dir).unwrap_or_default();
    for file in files {
        if received_index(&file.name).is_some_and(|index| index <= up_to)
            && let Err(error) = disk.remove_file(&file.path)
        {
            tracing::warn!(%error, path = %file.path.display(), "cannot remove a received snapshot");
        }
    }
}

/// Writes a `.snap` at the applied index. The backend is flushed first, so that the store contains
/// every entry that the log may then discard.
pub(super) fn save(applier: &mut Applier) -> Result<(), StateError> {
    let server = Arc::clone(&applier.server);
    server.backend.load().flush()?;
    let metadata = applier.metadata();
    let mark = walpb::Snapshot {
        index: metadata.index,
        term: metadata.term,
        conf_state: Some(metadata.conf_state.clone()),
    };
    let snapshot = raftpb::Snapshot { data: Some(applier.machine.v2_snapshot()?.into()), metadata };
    let dir = SnapDir::new(Arc::clone(&server.disk), &server.snap_dir);
    let started = server.clock.now();
    dir.save(&snapshot).map_err(|error| {
        StateError::Damaged(format!("write a .snap file: {}", ErrorChain(&error)))
    })?;
    server.metrics.snap_fsync.observe(server.clock.now().saturating_duration_since(started));
    applier.snapshot_index = mark.index;
    applier.snapshot_bytes = snapshot.data.as_ref().map_or(0, Bytes::len);
    applier.replay_bytes = 0;
    tracing::info!(index = mark.index, "saved a snapshot");
    remove_received(server.disk.as_ref(), &server.snap_dir, mark.index);
    // The raft owner writes the WAL marker first, and then releases older files.
    server.raft.snapshot_saved(mark);
    Ok(())
}

/// Builds a snapshot for a follower: a message with the v2 store, and the database at the same
/// index, which is generated while it is sent.
pub(super) async fn outgoing(
    server: Arc<Server>,
    mut request: raftpb::Message,
    encoding: Encoding,
) -> Result<OutgoingSnapshot, SnapshotError> {
    let catch_up = server.catch_ups.begin(&server.clock);
    let (reply, cut) = oneshot::channel();
    let ask = Arc::clone(&server);
    tokio::task::spawn_blocking(move || ask.apply.send(Input::Cut(reply)).ok())
        .await
        .ok()
        .flatten()
        .ok_or_else(|| SnapshotError::new("the apply thread has exited"))?;
    let MergedState { v2, metadata, view } =
        cut.await.map_err(|_gone| SnapshotError::new("the apply thread has exited"))??;
    request.snapshot = raftpb::Snapshot { data: Some(v2.into()), metadata };
    if encoding == Encoding::Rows {
        return Ok(OutgoingSnapshot {
            message: request,
            db_bytes: None,
            db: Box::new(move |mut sink| rows::write(&view, &mut *sink)),
            guard: Box::new(catch_up),
        });
    }
    let measured = tokio::task::spawn_blocking(move || Ok((export::measure(&view)?, view)));
    let (layout, view) = measured
        .await
        .map_err(|error| failed("read the store", error))?
        .map_err(|error: bolt::BoltError| failed("read the store", error))?;
    Ok(OutgoingSnapshot {
        message: request,
        db_bytes: Some(layout.bytes()),
        db: Box::new(move |sink| export::stream(&view, layout, sink).map_err(io::Error::other)),
        guard: Box::new(catch_up),
    })
}

fn failed(what: &str, error: impl std::error::Error + Send + Sync + 'static) -> SnapshotError {
    SnapshotError { reason: what.to_owned(), source: Some(Box::new(error)) }
}

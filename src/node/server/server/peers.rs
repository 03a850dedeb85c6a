//! The server's implementation of the transport's callbacks.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::MemberId;
use futures::future::BoxFuture;
use peer::{Encoding, OutgoingSnapshot, PeerEvents, SnapshotError};
use wire::raftpb;

use super::{Server, snapshot, stop::StopReason};

/// The transport's handle to the server.
#[derive(Debug, Clone)]
pub(super) struct Events(pub(super) Arc<Server>);

impl PeerEvents for Events {
    fn step(&self, message: raftpb::Message) {
        if let Some(appends) = &self.0.v2.appends {
            appends.count_received(&message);
        }
        if message.r#type() == raftpb::MessageType::MsgHeartbeat {
            let heartbeat = (message.term, MemberId::new(message.from));
            self.0
                .last_heartbeat
                .send_if_modified(|last| last.replace(heartbeat) != Some(heartbeat));
        }
        self.0.silence.observe(&message, || self.0.now());
        if let Err(busy) = self.0.raft.step(message) {
            // Raft retransmits dropped messages.
            tracing::debug!(%busy, "a peer's message was dropped");
        }
    }

    fn is_removed(&self, id: MemberId) -> bool {
        self.0.membership.is_removed(id)
    }

    fn report_unreachable(&self, id: MemberId) {
        if let Some(appends) = &self.0.v2.appends {
            appends.count_failure(id);
        }
        self.0.raft.report_unreachable(id);
    }

    fn report_refusing(&self, id: MemberId, is_refusing: bool) {
        self.0.raft.report_refusing(id, is_refusing);
    }

    fn report_snapshot(&self, id: MemberId, ok: bool) {
        self.0.raft.report_snapshot(id, ok);
    }

    fn removed_from_cluster(&self) {
        StopReason::Removed.set(&self.0.stop);
    }

    fn snapshot_for(
        &self,
        request: raftpb::Message,
        encoding: Encoding,
    ) -> BoxFuture<'static, Result<OutgoingSnapshot, SnapshotError>> {
        let server = Arc::clone(&self.0);
        Box::pin(async move { snapshot::outgoing(server, request, encoding).await })
    }

    fn load_rows(&self, rows: &mut dyn io::Read, index: u64, db: &Path) -> io::Result<()> {
        datadir::rows::load(&self.0.disk, rows, index, db, self.0.settings.backend.clone())
    }

    fn receive_snapshot(
        &self,
        message: raftpb::Message,
        _db: PathBuf,
    ) -> BoxFuture<'static, Result<(), SnapshotError>> {
        // The apply thread finds the database file by the snapshot's index.
        let stepped = self.0.raft.step(message);
        Box::pin(async move {
            stepped
                .map_err(|busy| SnapshotError::new(format!("raft rejected the snapshot: {busy}")))
        })
    }
}

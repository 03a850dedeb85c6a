//! Test members, each made of a transport, a listener and a recorder in place of the server.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use base::{ClusterId, MemberId, SystemClock};
use bytes::Bytes;
use disk::{Disk, RealDisk};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use port::admission::{PEERS, Pool};
use tempfile::TempDir;
use tokio::{net::TcpListener, task::JoinHandle};
use tokio_util::sync::CancellationToken;
use wire::raftpb::{self, MessageType};

use crate::{
    Connector, Encoding, OutgoingSnapshot, PeerCounters, PeerEvents, SnapshotDirectory,
    SnapshotError, Terms, Timeouts, Transport, TransportConfig, codec::StreamKind, serve,
};

/// The cluster of all members here.
pub(super) const CLUSTER: ClusterId = ClusterId::new(0xc1);

/// The time limit for steps whose timing is not under test.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Builds the snapshot a test wants sent.
pub(super) type SnapshotSource =
    Box<dyn Fn(raftpb::Message) -> Result<OutgoingSnapshot, SnapshotError> + Send + Sync>;

/// Records the transport's calls to the server.
#[derive(Default)]
pub(super) struct Recorder {
    pub(super) messages: Mutex<Vec<raftpb::Message>>,
    pub(super) removed: Mutex<BTreeSet<u64>>,
    pub(super) unreachable: AtomicU64,
    pub(super) refusing: Mutex<Vec<(MemberId, bool)>>,
    pub(super) was_removed: AtomicBool,
    /// Reports about snapshots sent.
    pub(super) sent_snapshots: Mutex<Vec<(MemberId, bool)>>,
    /// Snapshots received from peers.
    pub(super) snapshots: Mutex<Vec<(raftpb::Message, PathBuf)>>,
    /// Whether snapshots from peers are refused.
    pub(super) refuse_snapshots: AtomicBool,
    /// Unless it is set, the member answers the negotiation as stock etcd does.
    pub(super) accepts_rows: AtomicBool,
    /// The encodings in which snapshots were built, and `Rows` for each one that was loaded.
    pub(super) encodings: Mutex<Vec<Encoding>>,
    pub(super) source: Mutex<Option<SnapshotSource>>,
}

impl PeerEvents for Recorder {
    fn step(&self, message: raftpb::Message) {
        self.messages.lock().push(message);
    }

    fn is_removed(&self, id: MemberId) -> bool {
        self.removed.lock().contains(&id.get())
    }

    fn report_unreachable(&self, _id: MemberId) {
        self.unreachable.fetch_add(1, Ordering::Relaxed);
    }

    fn report_refusing(&self, id: MemberId, is_refusing: bool) {
        self.refusing.lock().push((id, is_refusing));
    }

    fn report_snapshot(&self, id: MemberId, ok: bool) {
        self.sent_snapshots.lock().push((id, ok));
    }

    fn removed_from_cluster(&self) {
        self.was_removed.store(true, Ordering::Relaxed);
    }

    fn load_rows(
        &self,
        rows: &mut dyn std::io::Read,
        _index: u64,
        db: &std::path::Path,
    ) -> std::io::Result<()> {
        self.encodings.lock().push(Encoding::Rows);
        std::io::copy(rows, &mut std::fs::File::create_new(db)?).map(drop)
    }

    fn snapshot_for(
        &self,
        request: raftpb::Message,
        encoding: Encoding,
    ) -> BoxFuture<'static, Result<OutgoingSnapshot, SnapshotError>> {
        self.encodings.lock().push(encoding);
        let built = match &*self.source.lock() {
            Some(source) => source(request),
            None => Err(SnapshotError::new("no snapshot here")),
        };
        Box::pin(async move { built })
    }

    fn receive_snapshot(
        &self,
        message: raftpb::Message,
        db: PathBuf,
    ) -> BoxFuture<'static, Result<(), SnapshotError>> {
        if self.refuse_snapshots.load(Ordering::Relaxed) {
            return Box::pin(async { Err(SnapshotError::new("not now")) });
        }
        self.snapshots.lock().push((message, db));
        Box::pin(async { Ok(()) })
    }
}

/// One member.
pub(super) struct Node {
    pub(super) id: MemberId,
    pub(super) url: String,
    pub(super) transport: Transport,
    pub(super) events: Arc<Recorder>,
    pub(super) directory: TempDir,
    serving: CancellationToken,
    server: JoinHandle<()>,
}

impl Node {
    pub(super) async fn start(id: u64) -> Self {
        Self::start_on(id, CLUSTER, Arc::new(RealDisk)).await
    }

    pub(super) async fn start_on(id: u64, cluster: ClusterId, disk: Arc<dyn Disk>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self::serve_on(listener, id, cluster, disk)
    }

    pub(super) fn serve_on(
        listener: TcpListener,
        id: u64,
        cluster: ClusterId,
        disk: Arc<dyn Disk>,
    ) -> Self {
        let url = format!("http://{}", listener.local_addr().unwrap());
        let directory = TempDir::new().unwrap();
        let events = Arc::new(Recorder::default());
        let config = TransportConfig {
            member: MemberId::new(id),
            cluster,
            urls: vec![url.clone()],
            server_version: semver::Version::new(3, 5, 21),
            connector: Connector::new(Duration::from_secs(2), None),
            timeouts: Timeouts::DEFAULT,
            snapshots: SnapshotDirectory {
                path: directory.path().to_owned(),
                disk,
                clock: Arc::new(SystemClock),
                times: Arc::default(),
            },
            clock: Arc::new(SystemClock),
        };
        let transport = Transport::new(config, events.clone()).unwrap();
        let serving = CancellationToken::new();
        let recorder = events.clone();
        let hide_rows = axum::middleware::map_request(move |request: axum::extract::Request| {
            let is_hidden = request.uri().path() == Encoding::Rows.path()
                && !recorder.accepts_rows.load(Ordering::Relaxed);
            async move { if is_hidden { Err(http::StatusCode::NOT_FOUND) } else { Ok(request) } }
        });
        let server = tokio::spawn(serve(
            listener,
            None,
            transport.router().layer(hide_rows),
            Terms {
                timeouts: Timeouts::DEFAULT,
                reserved: Pool::new(PEERS),
                shared: Pool::new(PEERS),
            },
            serving.clone(),
        ));
        Self { id: MemberId::new(id), url, transport, events, directory, serving, server }
    }

    pub(super) fn meet(&self, other: &Self) {
        self.transport.add_peer(other.id, std::slice::from_ref(&other.url));
    }

    /// Whether a peer has attached this stream here.
    pub(super) fn is_attached(&self, peer: MemberId, kind: StreamKind) -> bool {
        let directory = self.transport.inner.directory.load();
        directory.peer(peer).is_some_and(|peer| peer.slot(kind).is_attached())
    }

    pub(super) fn has_both_streams_of(&self, peer: MemberId) -> bool {
        self.is_attached(peer, StreamKind::Appends) && self.is_attached(peer, StreamKind::Messages)
    }

    /// The counters of the traffic with a peer.
    pub(super) fn counters(&self, peer: MemberId) -> Arc<PeerCounters> {
        self.transport.inner.shared.counters(peer)
    }

    pub(super) fn received(&self) -> usize {
        self.events.messages.lock().len()
    }

    pub(super) fn unreachable(&self) -> u64 {
        self.events.unreachable.load(Ordering::Relaxed)
    }

    /// Lists the files in the snapshot directory.
    pub(super) fn files(&self) -> Vec<String> {
        let items = RealDisk.list(self.directory.path()).unwrap();
        items.into_iter().map(|item| item.name).collect()
    }

    pub(super) async fn stop(self) {
        let stopped = tokio::time::timeout(TIMEOUT, self.transport.stop()).await;
        stopped.expect("the transport stops");
        self.serving.cancel();
        let served = tokio::time::timeout(TIMEOUT, self.server).await;
        served.expect("the listener stops").unwrap();
    }
}

/// Two members that have attached all their streams to each other.
pub(super) async fn pair() -> (Node, Node) {
    let (a, b) = (Node::start(0xa).await, Node::start(0xb).await);
    a.meet(&b);
    b.meet(&a);
    until("all streams are attached", || {
        a.has_both_streams_of(b.id) && b.has_both_streams_of(a.id)
    })
    .await;
    (a, b)
}

/// Waits, for a bounded time, until the condition holds.
pub(super) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !holds() {
        assert!(tokio::time::Instant::now() < deadline, "waited {TIMEOUT:?} until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A message of a kind between two members.
pub(super) fn message(kind: MessageType, from: MemberId, to: MemberId) -> raftpb::Message {
    raftpb::Message {
        r#type: i32::from(kind),
        from: from.get(),
        to: to.get(),
        term: 1,
        ..raftpb::Message::default()
    }
}

/// Builds an append of one entry after `index`, all in term 1.
pub(super) fn append(from: MemberId, to: MemberId, index: u64, payload: Bytes) -> raftpb::Message {
    let entry = raftpb::Entry { r#type: 0, term: 1, index: index + 1, data: Some(payload) };
    raftpb::Message {
        log_term: 1,
        index,
        entries: vec![entry],
        ..message(MessageType::MsgApp, from, to)
    }
}

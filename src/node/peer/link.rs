//! The transport's configuration, the state shared by all its tasks ([`Shared`]), and the state per
//! remote member ([`Link`]).

use std::{fmt, sync::Arc, time::Duration};

use base::{Clock, ClusterId, MemberId};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use http_body_util::Full;
use hyper_util::client::legacy::Client;
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Semaphore};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use wire::raftpb;

use crate::{
    body::SnapshotBody,
    budget::Budget,
    connect::Connector,
    events::PeerEvents,
    headers::{
        CLUSTER_ID, MIN_CLUSTER_VERSION, MIN_VERSION, PEER_URLS, SERVER_FROM, SERVER_VERSION,
    },
    listening::Listening,
    metrics::PeerCounters,
    snapshot_directory::SnapshotDirectory,
    status::PeerStatus,
    urls::{PeerUrl, UrlPicker},
};

/// Timeouts for peer connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// A connection is closed if nothing arrives for this long. Also limits the wait for a
    /// response.
    pub read: Duration,
    /// A connection is closed if a write makes no progress for this long.
    pub write: Duration,
}

impl Timeouts {
    /// etcd's defaults, which are also its minimums.
    pub const DEFAULT: Self = Self { read: Duration::from_secs(5), write: Duration::from_secs(5) };
}

/// The local member's identity and the transport's dependencies.
#[derive(Debug, Clone)]
pub struct TransportConfig {
    pub member: MemberId,
    pub cluster: ClusterId,
    /// The advertised peer URLs. A peer that does not know this member yet replies to these.
    pub urls: Vec<String>,
    /// The version reported to peers. A Go peer rejects streams if the minor version is too old.
    pub server_version: semver::Version,
    /// Opens connections. etcd's dial timeout is 1 s plus the election timeout.
    pub connector: Connector,
    pub timeouts: Timeouts,
    /// Where received snapshots are written.
    pub snapshots: SnapshotDirectory,
    pub clock: Arc<dyn Clock>,
}

/// The state shared by all tasks of a transport.
pub(crate) struct Shared {
    pub(crate) config: TransportConfig,
    pub(crate) events: Arc<dyn PeerEvents>,
    /// The headers of every request to a peer, except `X-Raft-To`.
    pub(crate) headers: HeaderMap,
    pub(crate) posts: Client<Connector, Full<Bytes>>,
    pub(crate) snapshots: Client<Connector, SnapshotBody>,
    pub(crate) runtime: Handle,
    pub(crate) tasks: TaskTracker,
    pub(crate) cancel: CancellationToken,
    /// Limits the memory of incoming POST requests.
    pub(crate) posted: Budget,
    /// Limits concurrent incoming snapshots.
    pub(crate) receiving: Semaphore,
    /// Limits concurrent downloads of `/members/snapshot`.
    pub(crate) giving: Arc<Semaphore>,
    counters: Mutex<Vec<(MemberId, Arc<PeerCounters>)>>,
}

/// Maximum number of IDs with their own counters. Further senders share those of ID 0.
const COUNTED_MEMBERS_MAX: usize = 256;
/// Maximum concurrent incoming snapshots. Each takes disk space.
const SNAPSHOTS_RECEIVED_MAX: usize = 2;
/// Maximum concurrent snapshot downloads. Each holds a view of the store.
const SNAPSHOTS_GIVEN_MAX: usize = 2;

impl Shared {
    pub(crate) fn new(config: TransportConfig, events: Arc<dyn PeerEvents>) -> Self {
        let headers = request_headers(&config);
        let posts = super::fetch::http_client(config.connector.clone());
        let snapshots = super::fetch::http_client(config.connector.clone());
        Self {
            config,
            events,
            headers,
            posts,
            snapshots,
            runtime: Handle::current(),
            tasks: TaskTracker::new(),
            cancel: CancellationToken::new(),
            posted: Budget::new(),
            receiving: Semaphore::new(SNAPSHOTS_RECEIVED_MAX),
            giving: Arc::new(Semaphore::new(SNAPSHOTS_GIVEN_MAX)),
            counters: Mutex::new(Vec::new()),
        }
    }

    /// Returns a member's counters, creating them on first use.
    pub(crate) fn counters(&self, id: MemberId) -> Arc<PeerCounters> {
        let mut all = self.counters.lock();
        if let Some((_, counters)) = all.iter().find(|(member, _)| *member == id) {
            return counters.clone();
        }
        if all.len() >= COUNTED_MEMBERS_MAX && id != MemberId::default() {
            drop(all);
            return self.counters(MemberId::default());
        }
        let counters = Arc::new(PeerCounters::default());
        all.push((id, counters.clone()));
        counters
    }

    pub(crate) fn all_counters(&self) -> Vec<(MemberId, Arc<PeerCounters>)> {
        self.counters.lock().clone()
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("config", &self.config).finish_non_exhaustive()
    }
}

fn request_headers(config: &TransportConfig) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let mut put = |name, text: String| {
        // IDs, versions and parsed URLs are ASCII. An invalid value is omitted.
        if let Ok(value) = HeaderValue::from_str(&text) {
            headers.insert(name, value);
        }
    };
    put(SERVER_FROM, config.member.to_string());
    put(SERVER_VERSION, config.server_version.to_string());
    put(MIN_VERSION, MIN_CLUSTER_VERSION.to_string());
    put(CLUSTER_ID, config.cluster.to_string());
    put(PEER_URLS, config.urls.join(","));
    headers
}

/// The state shared by the tasks of one remote member.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) id: MemberId,
    pub(crate) urls: UrlPicker,
    pub(crate) status: PeerStatus,
    pub(crate) listening: Listening,
    /// The server version that the member reported when a stream was last opened.
    pub(crate) version: Mutex<Option<semver::Version>>,
    pub(crate) counters: Arc<PeerCounters>,
    /// Cancels this member's tasks. A child of the transport's token.
    pub(crate) cancel: CancellationToken,
}

impl Link {
    pub(crate) fn new(shared: &Shared, id: MemberId, urls: Vec<PeerUrl>) -> Self {
        let counters = shared.counters(id);
        Self {
            id,
            urls: UrlPicker::new(urls),
            status: PeerStatus::new(id, shared.config.clock.clone(), counters.clone()),
            listening: Listening::default(),
            version: Mutex::default(),
            counters,
            cancel: shared.cancel.child_token(),
        }
    }

    /// Records a message that was dropped because a queue was full, and reports the loss to raft.
    pub(crate) fn dropped(&self, shared: &Shared, message: &raftpb::Message) {
        self.counters.sent_failures.add(1);
        tracing::debug!(peer = %self.id, kind = message.r#type, "queue to the peer is full: message dropped");
        shared.events.report_unreachable(self.id);
    }
}

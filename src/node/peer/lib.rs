//! etcd's peer protocol: raft messages to and from the other members over HTTP/1.1.
//!
//! ```text
//!            raft thread                             PeerEvents (the server)
//!                | send                                   ^ step
//!   append -> slot msgapp  ---+                           |
//!   others -> slot message ---+-> bodies of the    reader tasks: the bodies of the
//!   no stream -> pipeline      |   streams that     streams that we dialled at peers
//!   snapshot -> own task       v   peers dialled          |
//!                        hyper connections          raw sockets
//! ```
//!
//! Each member dials both streams of every other member and only reads from them. It writes into the responses of the
//! streams that the others dialled.
//!
//! [`Transport`] sends messages through bounded queues and never blocks. For each peer it runs two reader tasks, a pipeline
//! and a prober, and it reaches the server only through [`PeerEvents`]. [`serve()`] accepts connections on a peer
//! listener. [`fetch::Fetcher`] makes single requests to other members, such as for their member list or version.

mod body;
mod budget;
mod chunked;
mod codec;
mod connect;
mod dial;
mod direct;
mod directory;
pub mod events;
pub mod fetch;
mod give_snapshot;
mod headers;
mod link;
mod listening;
pub mod metrics;
mod outgoing;
mod pipeline;
mod probe;
mod reader;
mod receive_snapshot;
mod refusal;
mod rfc3339;
mod router;
mod send_snapshot;
mod serve;
mod snapshot_directory;
mod status;
pub mod urls;

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use base::MemberId;
use parking_lot::Mutex;
use prost::Message;
use wire::raftpb;

pub use self::{
    connect::Connector,
    events::{Encoding, OutgoingSnapshot, PeerEvents, SnapshotError},
    link::{Timeouts, TransportConfig},
    metrics::PeerCounters,
    serve::{Terms, serve, with_short_bodies},
    snapshot_directory::SnapshotDirectory,
};
use self::{
    directory::{Directory, Peer, Remote},
    link::Shared,
    urls::{PeerUrl, PeerUrlError},
};

/// Maximum number of remotes: senders that get replies although they are not in the local
/// membership.
const REMOTES_MAX: usize = 64;
/// The sender writes a batch of up to this size itself. A larger one is encoded and encrypted on the
/// runtime, while raft writes its log.
const DIRECT_BYTES_MAX: usize = 32 * 1024;
/// How long [`Transport::stop`] waits for tasks to finish.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// This member's end of the peer protocol. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Transport {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    /// Read without a lock on every send.
    directory: ArcSwap<Directory>,
    /// Held while the directory is changed.
    changes: Mutex<()>,
}

impl Transport {
    /// Creates a transport without peers. Must be called inside the tokio runtime on which its
    /// tasks will run.
    ///
    /// # Errors
    /// If one of this member's own URLs is not `http://host:port` or `https://host:port`.
    pub fn new(config: TransportConfig, events: Arc<dyn PeerEvents>) -> Result<Self, PeerUrlError> {
        for url in &config.urls {
            PeerUrl::parse(url)?;
        }
        let shared = Arc::new(Shared::new(config, events));
        let directory = ArcSwap::default();
        Ok(Self { inner: Arc::new(Inner { shared, directory, changes: Mutex::new(()) }) })
    }

    /// Returns the routes under `/raft` and `/members/snapshot`, for the peer listeners.
    pub fn router(&self) -> axum::Router {
        router::router(self.inner.clone())
    }

    /// Sends each message to its receiver without blocking. If a queue is full, the message is
    /// dropped and the peer is reported unreachable. Snapshots are first built by
    /// [`PeerEvents::snapshot_for`].
    pub fn send(&self, messages: Vec<raftpb::Message>) {
        if messages.iter().map(Message::encoded_len).sum::<usize>() <= DIRECT_BYTES_MAX {
            direct::write_through(|| self.enqueue(messages));
        } else {
            self.enqueue(messages);
        }
    }

    fn enqueue(&self, messages: Vec<raftpb::Message>) {
        let directory = self.inner.directory.load();
        for message in messages {
            let to = MemberId::new(message.to);
            if let Some(peer) = directory.peer(to) {
                peer.send(&self.inner.shared, message);
            } else if let Some(remote) = directory.remote(to) {
                remote.send(&self.inner.shared, message);
            } else if message.to != 0 {
                tracing::debug!(%to, kind = message.r#type, "dropped a message to an unknown member");
            }
        }
    }

    /// Starts the tasks for a member, unless it is already a peer.
    pub fn add_peer(&self, id: MemberId, urls: &[String]) {
        self.inner.add_peer(id, urls);
    }

    /// Adds a member that is not in the local membership yet. It is reached only by POST requests.
    pub fn add_remote(&self, id: MemberId, urls: &[String]) {
        self.inner.add_remote(id, urls);
    }

    /// Replaces a peer's URLs.
    pub fn update_peer(&self, id: MemberId, urls: &[String]) {
        if let Some(peer) = self.inner.directory.load().peer(id) {
            peer.link.urls.update(usable_urls(id, urls));
        }
    }

    /// Closes the connections to a member and stops its tasks.
    pub fn remove_peer(&self, id: MemberId) {
        self.inner.change(|directory| directory.remove(id));
    }

    /// Removes all peers and remotes, before those of a new membership are added.
    pub fn remove_all_peers(&self) {
        self.inner.change(|directory| {
            directory.close();
            *directory = Directory::default();
        });
    }

    /// Returns when a peer became active, or `None` if it is inactive or unknown.
    #[must_use]
    pub fn active_since(&self, id: MemberId) -> Option<Instant> {
        self.inner.directory.load().peer(id)?.link.status.active_since()
    }

    /// Returns how long a peer has been active, or `None` if it is inactive or unknown.
    #[must_use]
    pub fn active_for(&self, id: MemberId) -> Option<Duration> {
        self.inner.directory.load().peer(id)?.link.status.active_for()
    }

    /// Returns the server version that a peer last reported, or `None` before the first connection.
    #[must_use]
    pub fn version_of(&self, id: MemberId) -> Option<semver::Version> {
        self.inner.directory.load().peer(id)?.link.version.lock().clone()
    }

    /// Returns the counters of every member seen so far. Senders without an ID are counted under 0.
    #[must_use]
    pub fn counters(&self) -> Vec<(MemberId, Arc<PeerCounters>)> {
        self.inner.shared.all_counters()
    }

    /// Stops all streams and tasks. The transport cannot be used afterwards.
    pub async fn stop(&self) {
        self.inner.shared.cancel.cancel();
        self.remove_all_peers();
        let tasks = &self.inner.shared.tasks;
        tasks.close();
        if tokio::time::timeout(STOP_TIMEOUT, tasks.wait()).await.is_err() {
            tracing::warn!(left = tasks.len(), "timed out waiting for the peer transport to stop");
        }
    }
}

impl Inner {
    fn add_peer(&self, id: MemberId, urls: &[String]) {
        self.change(|directory| {
            if directory.peer(id).is_some() || self.shared.cancel.is_cancelled() {
                return;
            }
            directory.remove(id);
            directory.peers.push(Arc::new(Peer::start(&self.shared, id, usable_urls(id, urls))));
            tracing::info!(peer = %id, ?urls, "added a peer");
        });
    }

    fn add_remote(&self, id: MemberId, urls: &[String]) {
        self.change(|directory| {
            let stopped = self.shared.cancel.is_cancelled();
            if directory.knows(id) || id == self.shared.config.member || stopped {
                return;
            }
            if directory.remotes.len() >= REMOTES_MAX {
                tracing::warn!(remote = %id, "too many unknown senders; not replying to this one");
                return;
            }
            let urls = usable_urls(id, urls);
            if urls.is_empty() {
                return;
            }
            directory.remotes.push(Arc::new(Remote::start(&self.shared, id, urls)));
            tracing::info!(remote = %id, "added a remote that is not in the local membership yet");
        });
    }

    fn change(&self, edit: impl FnOnce(&mut Directory)) {
        let _held = self.changes.lock();
        let mut directory = Directory::clone(&self.directory.load());
        edit(&mut directory);
        self.directory.store(Arc::new(directory));
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner")
            .field("shared", &self.shared)
            .field("directory", &self.directory.load())
            .finish_non_exhaustive()
    }
}

/// Parses a peer's URLs, and logs and skips the invalid ones.
fn usable_urls(id: MemberId, urls: &[String]) -> Vec<PeerUrl> {
    let parse = |url: &String| match PeerUrl::parse(url) {
        Ok(url) => Some(url),
        Err(error) => {
            tracing::error!(peer = %id, %error, "ignoring an invalid peer URL");
            None
        }
    };
    urls.iter().filter_map(parse).collect()
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;

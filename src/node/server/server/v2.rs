//! The server's part of API v2: proposing writes, and expiring keys as the leader.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base::{Clock, versions::NodeVersion};
use prost::Message;
use state::{ApiError, Response, V2Error, V2Event, V2Store};
use wire::v2pb;

use super::{Server, appends::Appends, propose::mismatch};

/// How often the leader checks for expired keys, as in etcd.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// The state behind API v2.
#[derive(Debug)]
pub(crate) struct V2 {
    pub(crate) store: Arc<V2Store>,
    /// Set only with `--enable-v2`.
    pub(crate) appends: Option<Arc<Appends>>,
    /// When this process started, in nanoseconds since 1970.
    pub(crate) started: i64,
}

impl V2 {
    pub(super) fn new(
        store: &Arc<V2Store>,
        appends: Option<Arc<Appends>>,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let (started, clock) = (nanos(clock.wall()), Arc::clone(clock));
        store.set_clock(move || nanos(clock.wall()));
        Self { store: Arc::clone(store), appends, started }
    }
}

impl Server {
    pub(crate) fn v2(&self) -> &V2 {
        &self.v2
    }

    /// Whether the keys, statistics and machines of API v2 are served.
    pub(crate) fn serves_v2(&self) -> bool {
        self.settings.enable_v2 && self.version() == NodeVersion::V3_5
    }

    /// The wall clock, in nanoseconds since 1970.
    pub(crate) fn wall_nanos(&self) -> i64 {
        nanos(self.clock.wall())
    }

    /// How long this member has known the current leader.
    pub(crate) fn leader_uptime(&self) -> Option<Duration> {
        self.leader_elected.lock().map(|at| self.now().saturating_duration_since(at))
    }

    /// Proposes a client's write, and waits until this member has applied it.
    ///
    /// # Errors
    /// The store's error, or an internal error with the text of [`Server::propose`]'s.
    pub(crate) async fn write_v2(&self, request: v2pb::Request) -> Result<V2Event, V2Error> {
        let request = v2pb::Request { id: self.ids.next(), ..request };
        let response = if request.encoded_len() > self.settings.max_request_bytes {
            Err(ApiError::RequestTooLarge)
        } else {
            self.propose_unlimited(request.id, request.encode_to_vec().into()).await
        };
        let error = match response {
            Ok(Response::V2(Ok(Some(event)))) => return Ok(*event),
            Ok(Response::V2(Err(error))) => return Err(error),
            Ok(_) => mismatch(),
            Err(error) => error,
        };
        Err(V2Error::internal(error.to_string()))
    }
}

/// Proposes a SYNC entry whenever this member leads and a key's TTL has passed. This does not depend
/// on `--enable-v2`, because other members may serve the keys. etcd 3.6 cannot apply the entry.
pub(super) async fn expire_keys(server: Arc<Server>) {
    if server.settings.enable_v2 && !server.serves_v2() {
        let version = server.version();
        tracing::warn!("--enable-v2 has no effect: this member follows etcd {version}");
    }
    loop {
        tokio::select! {
            () = tokio::time::sleep(EXPIRY_INTERVAL) => {}
            _ = server.stopping() => return,
        }
        let time = server.wall_nanos();
        if !server.is_leader()
            || server.version() > NodeVersion::V3_5
            || server.v2.store.next_expiry().is_none_or(|at| at > time)
        {
            continue;
        }
        let (id, method) = (server.ids.next(), "SYNC".to_owned());
        let request = v2pb::Request { id, method, time, ..Default::default() };
        match server.propose_unlimited(id, request.encode_to_vec().into()).await {
            Ok(_) | Err(ApiError::Stopped) => {}
            Err(error) => tracing::warn!(%error, "failed to expire API v2 keys; retrying"),
        }
    }
}

fn nanos(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

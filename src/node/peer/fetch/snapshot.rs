//! Downloads another member's state and stores it like a snapshot from the leader.

use std::{io, time::Duration};

use axum::body::Body;
use base::{ClusterId, Index, MemberId};
use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt, Full, Limited};
use wire::raftpb;

use super::{ERROR_TEXT_BYTES_MAX, FetchError, Fetcher, unexpected};
use crate::{
    SnapshotDirectory,
    budget::Budget,
    headers::{CLUSTER_ID, MIN_CLUSTER_VERSION, MIN_VERSION, SERVER_FROM, SERVER_VERSION},
    receive_snapshot::read_message,
    urls::PeerUrl,
};

/// Maximum time between two chunks.
const STALL_LIMIT: Duration = Duration::from_secs(30);

/// The member that requests a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Requester {
    pub member: MemberId,
    pub cluster: ClusterId,
    /// The etcd version that it reports.
    pub server_version: &'static str,
    /// Its log starts after this entry, so an older snapshot is useless to it.
    pub log_start: Index,
    /// Time limit for the response to start. The other member first measures its whole store.
    pub begin_timeout: Duration,
}

impl Fetcher {
    /// `GET /members/snapshot`: downloads the member's applied state. On success the bbolt file is
    /// durable in `directory`, named like a leader's snapshot.
    ///
    /// # Errors
    /// See [`FetchError`]. A member without this endpoint returns 404.
    pub async fn snapshot(
        &self,
        url: &str,
        requester: Requester,
        directory: &SnapshotDirectory,
    ) -> Result<raftpb::Snapshot, FetchError> {
        let url = PeerUrl::parse(url).map_err(FetchError::Url)?.join("/members/snapshot");
        let started =
            tokio::time::timeout(requester.begin_timeout, self.begin_snapshot(&url, requester));
        let (bytes, mut body) = started.await.map_err(|_elapsed| FetchError::Timeout {
            url: url.clone(),
            limit: requester.begin_timeout,
        })??;
        let failed = |reason: String| FetchError::Snapshot { url: url.clone(), reason };
        check_space(directory, bytes).map_err(|error| failed(error.to_string()))?;
        let budget = Budget::new();
        let mut start = budget.buffer();
        let message = read_message(&mut body, &mut start, STALL_LIMIT).await;
        let snapshot = message.map_err(|reason| unexpected(&url, &reason))?.snapshot;
        let index = snapshot.metadata.index;
        if index == 0 || Index::new(index) < requester.log_start {
            let reason = format!(
                "the snapshot is at index {index}, but at least {} is needed",
                requester.log_start
            );
            return Err(unexpected(&url, &reason));
        }
        directory
            .save(index, start.bytes.split().freeze(), body, STALL_LIMIT, None)
            .await
            .map_err(failed)?;
        Ok(snapshot)
    }

    async fn begin_snapshot(
        &self,
        url: &str,
        requester: Requester,
    ) -> Result<(u64, Body), FetchError> {
        let request = Request::builder()
            .uri(url)
            .header(SERVER_FROM, requester.member.to_string())
            .header(SERVER_VERSION, requester.server_version)
            .header(MIN_VERSION, MIN_CLUSTER_VERSION.to_string())
            .header(CLUSTER_ID, requester.cluster.to_string())
            .body(Full::new(Bytes::new()))
            .map_err(|error| unexpected(url, &format!("cannot build the request: {error}")))?;
        let broken = |source| FetchError::Connect { url: url.to_owned(), source };
        let response =
            self.client.request(request).await.map_err(|error| broken(Box::new(error)))?;
        let (parts, body) = response.into_parts();
        if !parts.status.is_success() {
            let text = Limited::new(body, ERROR_TEXT_BYTES_MAX).collect().await.map_err(broken)?;
            let text = String::from_utf8_lossy(&text.to_bytes()).trim_end().to_owned();
            return Err(FetchError::Status { url: url.to_owned(), status: parts.status, text });
        }
        let length = parts.headers.get(header::CONTENT_LENGTH);
        let bytes = length.and_then(|length| length.to_str().ok()?.parse().ok());
        let bytes = bytes.ok_or_else(|| unexpected(url, "no Content-Length header"))?;
        Ok((bytes, Body::new(body)))
    }
}

/// Checks that there is disk space for both the file and the store built from it.
fn check_space(directory: &SnapshotDirectory, bytes: u64) -> io::Result<()> {
    let free = directory.disk.free_bytes(&directory.path)?;
    let needed = bytes.saturating_mul(2);
    if free >= needed {
        return Ok(());
    }
    let text = format!(
        "no space left on device: {needed} bytes are needed in {}, but only {free} are free",
        directory.path.display()
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

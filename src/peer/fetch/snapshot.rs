//! Asks a member for its state, and keeps the file that comes as if a leader had sent it.

use std::{io, time::Duration};

use axum::body::Body;
use base::{ClusterId, Index, MemberId};
use bytes::{Bytes, BytesMut};
use http::{Request, header};
use http_body_util::{BodyExt, Full, Limited};
use wire::raftpb;

use super::{ERROR_TEXT_BYTES_MAX, FetchError, Fetcher, misunderstood};
use crate::{
    SnapshotFolder,
    headers::{CLUSTER_ID, MIN_CLUSTER_VERSION, MIN_VERSION, SERVER_FROM, SERVER_VERSION},
    receive_snapshot::read_message,
    urls::PeerUrl,
};

/// How long nothing may come.
const STALL_LIMIT: Duration = Duration::from_secs(30);

/// Who asks for a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Requester {
    /// The member.
    pub member: MemberId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The etcd version that it reports.
    pub server_version: &'static str,
    /// Its log begins after this entry: an earlier state is of no use to it.
    pub log_start: Index,
    /// How long the other may take to begin: it measures its whole store first.
    pub begin_timeout: Duration,
}

impl Fetcher {
    /// `GET /members/snapshot`: the member's applied state. Its bbolt file is then in `folder`, durable, under the name
    /// that a leader's has.
    ///
    /// # Errors
    /// See [`FetchError`]; a member that has no such path answers 404.
    pub async fn snapshot(
        &self,
        url: &str,
        requester: Requester,
        folder: &SnapshotFolder,
    ) -> Result<raftpb::Snapshot, FetchError> {
        let url = PeerUrl::parse(url).map_err(FetchError::Url)?.join("/members/snapshot");
        let begun =
            tokio::time::timeout(requester.begin_timeout, self.begin_snapshot(&url, requester));
        let (bytes, mut body) = begun.await.map_err(|_elapsed| FetchError::Timeout {
            url: url.clone(),
            limit: requester.begin_timeout,
        })??;
        let failed = |reason: String| FetchError::Snapshot { url: url.clone(), reason };
        has_room(folder, bytes).map_err(|error| failed(error.to_string()))?;
        let mut start = BytesMut::new();
        let message = read_message(&mut body, &mut start, STALL_LIMIT).await;
        let snapshot = message.map_err(|reason| misunderstood(&url, &reason))?.snapshot;
        let index = snapshot.metadata.index;
        if index == 0 || Index::new(index) < requester.log_start {
            let reason =
                format!("it has applied entry {index}, and {} is needed", requester.log_start);
            return Err(misunderstood(&url, &reason));
        }
        folder.save(index, start.freeze(), body, STALL_LIMIT).await.map_err(failed)?;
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
            .map_err(|error| misunderstood(url, &format!("no request to it: {error}")))?;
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
        let bytes = bytes.ok_or_else(|| misunderstood(url, "it does not say how much comes"))?;
        Ok((bytes, Body::new(body)))
    }
}

/// The file has to fit, and the store that is made of it.
fn has_room(folder: &SnapshotFolder, bytes: u64) -> io::Result<()> {
    let free = folder.disk.free_bytes(&folder.path)?;
    let needed = bytes.saturating_mul(2);
    if free >= needed {
        return Ok(());
    }
    let text = format!(
        "no space left on device: it takes {needed} bytes in {}, and {free} are free",
        folder.path.display()
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

//! `GET /v2/keys/KEY?wait=true`: sends the headers at once, and then each event as a line of the
//! body.

use std::{convert::Infallible, sync::Arc};

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use port::admission::{Account, Charge};
use state::{V2Error, V2Event, V2Watch, V2WatchOptions};
use tokio::sync::mpsc;
use wire::v2pb;

use super::{admit, event_line, index_headers};
use crate::server::Server;

/// The events that may wait for a slow client before its stream ends. The whole history fits.
const QUEUE_MAX: usize = 2000;

struct Wait {
    server: Arc<Server>,
    events: mpsc::Receiver<(Arc<V2Event>, Charge)>,
    _watch: V2Watch,
    _path: Charge,
}

/// Starts a wait. Its path and its unsent events are charged to `account`.
pub(super) fn start(
    server: Arc<Server>,
    request: &v2pb::Request,
    account: Option<Account>,
) -> Result<Response, V2Error> {
    let charge = move |bytes| account.as_ref().map_or_default(|it| it.charge(bytes));
    let path = charge(2 * request.path.len());
    let (queue, events) = mpsc::channel(QUEUE_MAX);
    let sink = move |event: &Arc<V2Event>| {
        queue.try_send((Arc::clone(event), charge(bytes(event)))).is_ok()
    };
    let v2pb::Request { recursive, stream, since, .. } = *request;
    let options = V2WatchOptions { recursive, stream, since };
    let watch = server.v2().store.watch(&request.path, options, Box::new(sink))?;
    let headers = index_headers(&server, watch.start_index);
    let wait = Wait { server, events, _watch: watch, _path: path };
    Ok((headers, Body::from_stream(futures::stream::unfold(wait, Wait::next))).into_response())
}

/// The memory that an event holds. This runs on the apply thread once per watcher, so it must not
/// scan the values.
fn bytes(event: &V2Event) -> usize {
    let nodes = event.prev_node.iter().chain([&event.node]);
    let texts = nodes.map(|node| node.key.len() + node.value.as_ref().map_or(0, String::len));
    size_of::<V2Event>() + texts.sum::<usize>()
}

impl Wait {
    /// Ends when the store drops the watcher, the member stops, or authentication has been enabled.
    async fn next(mut self) -> Option<(Result<String, Infallible>, Self)> {
        let (event, _charge) = tokio::select! {
            queued = self.events.recv() => queued?,
            () = self.server.streams_end() => return None,
        };
        admit(&self.server).ok()?;
        Some((Ok(event_line(Arc::unwrap_or_clone(event))), self))
    }
}

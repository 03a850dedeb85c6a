//! Reads the previous values of a large revision once its response is due. Like a large range, this
//! runs on a blocking thread and waits for memory. Streams that send the same events share them.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use base::limits::GRPC_SEND_BYTES_MAX;
use port::admission::{Delivery, Reservation};
use prost::Message;
use state::{ApiError, KeepRecord, Kv, RecordSize};
use tonic::Status;
use wire::mvccpb::Event;

use crate::{
    api::grpc::status::refuse,
    server::Server,
    watch::{
        content::{self, Completed, Content},
        previous,
    },
};

/// One stream's use of completed events.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) content: Arc<Content>,
    pub(super) completed: Arc<Completed>,
    pub(super) delivery: Option<Delivery>,
}

/// Completes `content`. It must run as a task, so that a client that stops reading blocks no other.
pub(super) async fn complete(
    server: Arc<Server>,
    content: Arc<Content>,
    memory: Reservation,
) -> Result<Held, Status> {
    let own = memory.for_events();
    // The gateway's copies need a reservation of their own, and no call may wait for one while it
    // holds another.
    let completed = match content.deferred.as_ref().filter(|_| !memory.is_json()) {
        None => load(&server, &content, memory).await?,
        Some(shared) => {
            let mut shared = shared.lock().await;
            let completed = match shared.upgrade() {
                Some(completed) => completed,
                None => load(&server, &content, memory).await?,
            };
            *shared = Arc::downgrade(&completed);
            completed
        }
    };
    let delivery = own.delivery(completed.encoded.len());
    Ok(Held { content, completed, delivery })
}

async fn load(
    server: &Server,
    content: &Content,
    mut memory: Reservation,
) -> Result<Arc<Completed>, Status> {
    let (events, bytes_max) =
        (content.encoded.clone(), memory.bytes_max().min(GRPC_SEND_BYTES_MAX));
    let read = move |kv: &Kv, canceled: &AtomicBool, keep: &mut KeepRecord<'_>| {
        with_previous(kv, &events, bytes_max, canceled, keep)
    };
    let encoded = server.evaluate_large(&mut memory, Arc::new(read)).await;
    let encoded = encoded.map_err(|error| match error {
        ApiError::RequestTooLarge => Status::resource_exhausted(format!(
            "etcdserver: the previous values of revision {} exceed the limit of {bytes_max} bytes; \
             watch without prev_kv, or from the next revision",
            content.last_revision
        )),
        error => refuse(&error),
    })?;
    if !memory.is_json() {
        memory.shrink(encoded.len());
    }
    Ok(Completed::new(encoded.into(), memory))
}

fn with_previous(
    kv: &Kv,
    events: &[u8],
    bytes_max: usize,
    canceled: &AtomicBool,
    keep: &mut KeepRecord<'_>,
) -> Result<Box<[u8]>, ApiError> {
    let (mut encoded, mut total) = (Vec::new(), 0);
    for (_, event) in content::split(events) {
        if canceled.load(Ordering::Relaxed) {
            return Err(ApiError::RequestCanceled);
        }
        let mut event = Event::decode(event).map_err(|error| ApiError::Other(error.to_string()))?;
        event.prev_kv = previous(kv, &event);
        let bytes = content::encoded_len(&event);
        total += bytes;
        if total > bytes_max {
            return Err(ApiError::RequestTooLarge);
        }
        if keep(RecordSize { read: bytes, kept: bytes }) {
            content::encode(&event, &mut encoded);
        }
    }
    Ok(encoded.into())
}

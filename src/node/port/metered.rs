//! The layer between the HTTP server and the routes. Charges each call's request and unsent
//! response to the connection's [`Account`], and limits how long a gRPC request may take to arrive.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use axum::body::Body;
use bytes::{Buf, Bytes};
use futures::TryFutureExt;
use http::{Request, Response, Version};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::time::{Sleep, sleep};

use crate::{
    admission::{Account, CALL_BYTES, Charge, Delivery, Reason, SMALL_BYTES_MAX},
    compat::is_grpc,
    large::Large,
    messages::Messages,
    routes::{DirectServices, Routes},
    unread::Reader,
};

/// Time limit for receiving one streamed gRPC message, or the whole request of any other call.
pub(super) const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Methods on which the client may be idle between messages.
const CLIENT_STREAMS: [&str; 2] =
    ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"];
/// The maximum charge for a body that is not gRPC. The gateway keeps only one JSON value at a time.
const PLAIN_BODY_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The gateway keeps no buffer between messages, and the encoders behind it keep at most this.
const GATEWAY_BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The HTTP server's memory overhead per response chunk.
const CHUNK_BYTES: usize = 256;

/// Passes a request to the routes. Handlers that hold more memory find the account in the request's
/// extensions.
pub(super) fn call<D: DirectServices>(
    routes: &Routes<D>,
    account: Account,
    reader: Reader,
    mut request: Request<Incoming>,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + use<D> {
    let call = Arc::new(Mutex::new(account.charge(CALL_BYTES)));
    request.extensions_mut().insert(account.clone());
    let messages = is_grpc(request.headers()).then(Messages::default);
    let buffer_max = if messages.is_some() { usize::MAX } else { GATEWAY_BUFFER_BYTES_MAX };
    let is_stream = CLIENT_STREAMS.contains(&request.uri().path());
    let is_http2 = request.version() == Version::HTTP_2;
    let request = request.map(|body| RequestBody {
        body,
        reader,
        messages,
        is_stream,
        is_http2,
        received: 0,
        call: Arc::clone(&call),
        deadline: None,
        account: account.clone(),
    });
    routes.call(request.map(Body::new)).map_ok(move |mut response| {
        let large = response.extensions_mut().remove::<Large>();
        let delivery = large.and_then(Large::deliver).map(Arc::new);
        let encoder = account.charge(0);
        response.map(|body| ResponseBody {
            body,
            largest: 0,
            buffer_max,
            encoder,
            delivery,
            account,
            _call: call,
        })
    })
}

#[derive(Debug)]
struct RequestBody {
    body: Incoming,
    reader: Reader,
    account: Account,
    /// `None` unless the request is gRPC.
    messages: Option<Messages>,
    is_stream: bool,
    is_http2: bool,
    /// Bytes received since the current message started.
    received: usize,
    /// Shared with the response: the decoded request outlives this body.
    call: Arc<Mutex<Charge>>,
    /// Starts at the first wait for the rest of an incomplete request or message.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl RequestBody {
    fn count(&mut self, chunk: &[u8]) {
        self.reader.has_read(chunk.len());
        self.received += chunk.len();
        let mut call = self.call.lock();
        let Some(messages) = &mut self.messages else {
            return call.set(CALL_BYTES + self.received.min(PLAIN_BODY_BYTES_MAX));
        };
        // The decoder's buffer stays as large as its largest message.
        let largest = call.bytes().max(CALL_BYTES + self.received);
        call.set(largest);
        let (started, _) = messages.take(chunk);
        if started > 0 || messages.is_between() {
            self.received = chunk.len();
            self.deadline.take_if(|_| self.is_stream);
        }
    }

    fn is_incomplete(&self) -> bool {
        self.messages.as_ref().is_some_and(|messages| !self.is_stream || !messages.is_between())
    }
}

impl Drop for RequestBody {
    /// Drains the frames that arrived but were not read, so that they are no longer charged.
    fn drop(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        while self.is_http2
            && !self.body.is_end_stream()
            && let Poll::Ready(Some(Ok(frame))) = Pin::new(&mut self.body).poll_frame(&mut context)
        {
            self.reader.has_read(frame.data_ref().map_or(0, Bytes::len));
        }
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.body).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => this.count(frame.data_ref().map_or(&[], |it| it)),
            Poll::Pending if this.is_incomplete() => {
                let deadline =
                    this.deadline.get_or_insert_with(|| Box::pin(sleep(MESSAGE_TIMEOUT)));
                ready!(deadline.as_mut().poll(context));
                this.account.close(Reason::SlowRequest);
            }
            Poll::Ready(_) | Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response body. The call counts as active until this is dropped.
#[derive(Debug)]
pub(super) struct ResponseBody {
    body: Body,
    account: Account,
    /// Size of the largest chunk so far.
    largest: usize,
    /// A stream's encoder keeps a buffer of that size while it waits for more.
    encoder: Charge,
    buffer_max: usize,
    /// Shared with the chunks, which outlive this body.
    delivery: Option<Arc<Delivery>>,
    _call: Arc<Mutex<Charge>>,
}

impl http_body::Body for ResponseBody {
    type Data = Unsent;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Unsent>, axum::Error>>> {
        let this = self.get_mut();
        let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
            this.encoder.set(this.largest.min(this.buffer_max));
            return Poll::Pending;
        };
        let unsent = |bytes: Bytes| {
            this.largest = this.largest.max(bytes.len());
            let _charge = this.account.charge(bytes.len() + CHUNK_BYTES);
            let is_large = this.delivery.is_some() || bytes.len() > SMALL_BYTES_MAX;
            let progress = is_large.then(|| this.account.clone());
            Unsent { bytes, _charge, _delivery: this.delivery.clone(), progress }
        };
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(unsent))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response chunk. It is charged until the HTTP server has written and dropped it.
#[derive(Debug)]
pub(super) struct Unsent {
    bytes: Bytes,
    _charge: Charge,
    _delivery: Option<Arc<Delivery>>,
    /// Set for a part of a large response.
    progress: Option<Account>,
}

impl Buf for Unsent {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        if let Some(account) = &self.progress {
            account.count_delivered(count);
        }
    }
}

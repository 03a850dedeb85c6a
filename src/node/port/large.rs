//! Encodes large responses on blocking threads, so that they do not delay other calls on the same
//! connection or worker.

use std::{
    pin::pin,
    sync::{Arc, LazyLock},
    time::Duration,
};

use axum::{body::Body, response::Response};
use http_body_util::BodyExt;
use prost::Message;
use tokio::{runtime::Handle, task::spawn_blocking, time::timeout};
use tonic::Status;

use crate::admission::{Account, Charge, Delivery, Reservation, SMALL_BYTES_MAX, Turns};

/// Limits how many large responses are encoded at once.
static ENCODERS: LazyLock<Arc<Turns>> = LazyLock::new(|| Turns::new(2));

/// The extension that marks a large response, and carries its reservation to the connection.
#[derive(Debug, Clone)]
pub(crate) struct Large {
    /// The size of the encoded response.
    pub(crate) bytes: usize,
    /// Never shared, but an extension must implement `Clone`.
    reservation: Arc<Reservation>,
}

impl Large {
    pub(crate) fn deliver(self) -> Option<Delivery> {
        Arc::into_inner(self.reservation)?.deliver(self.bytes)
    }
}

/// Wraps a unary response, and marks it if it is large.
pub fn answer<T: Message>(message: T) -> tonic::Response<T> {
    answer_reserved(message, Reservation::default())
}

/// Like [`answer`]. A large response keeps `reservation` until it is sent.
pub fn answer_reserved<T: Message>(message: T, reservation: Reservation) -> tonic::Response<T> {
    let bytes = message.encoded_len();
    let mut answer = tonic::Response::new(message);
    if bytes > SMALL_BYTES_MAX || reservation.is_large() {
        answer.extensions_mut().insert(Large { bytes, reservation: Arc::new(reservation) });
    }
    answer
}

/// Encodes the body of a marked response on a blocking thread, charging `account` meanwhile.
/// Returns any other response unchanged.
pub async fn encode_if_marked(response: Response, account: Option<Account>) -> Response {
    let Some(&Large { bytes, .. }) = response.extensions().get() else { return response };
    let encode = move || {
        let (head, body) = response.into_parts();
        // tonic encodes a message when its body is polled.
        let encoded = Handle::current().block_on(body.collect());
        let encoded = encoded.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::from_parts(head, Body::new(encoded)))
    };
    Box::pin(off_worker(account, bytes, encode)).await.unwrap_or_else(Status::into_http)
}

/// Runs `encode` on a blocking thread in the client's turn, charging `bytes` meanwhile. `encode`
/// must own any reservation, because it continues if the client disconnects.
pub(crate) async fn off_worker<T: Send + 'static>(
    account: Option<Account>,
    bytes: usize,
    encode: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let mut charge = Charge::new(account.as_ref());
    charge.set(bytes);
    let origin = account.as_ref().and_then(Account::origin);
    let turn = ENCODERS.take(origin, 1).await;
    let encoding = spawn_blocking(move || {
        let _guard = turn;
        encode()
    });
    encoding.await.map_err(|error| Status::internal(error.to_string()))?
}

/// Counts the member's own `work` on a response of `bytes` as progress of its delivery, so that the
/// client does not lose its connection for reading slowly.
pub(crate) async fn without_stalling<T>(
    account: Option<Account>,
    bytes: usize,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    loop {
        let waited = timeout(Duration::from_secs(1), &mut work).await;
        if let Some(account) = &account {
            account.count_delivered(bytes);
        }
        if let Ok(result) = waited {
            return result;
        }
    }
}

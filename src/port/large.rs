//! Encodes large responses on blocking threads, so that they do not delay other calls on the same
//! connection or worker.

use axum::{body::Body, response::Response};
use http_body_util::BodyExt;
use prost::Message;
use tokio::{runtime::Handle, sync::Semaphore, task::spawn_blocking};
use tonic::Status;

use crate::admission::{Account, Charge};

/// The largest response that is encoded inline, which takes about a millisecond.
const INLINE_BYTES_MAX: usize = 1024 * 1024;
/// Limits how many large responses are encoded at once, because each is in memory twice meanwhile.
static TURNS: Semaphore = Semaphore::const_new(2);

/// The extension that marks a large response.
#[derive(Debug, Clone, Copy)]
struct Large {
    bytes: usize,
}

/// Wraps a unary response, and marks it if it is large.
pub fn answer<T: Message>(message: T) -> tonic::Response<T> {
    let bytes = message.encoded_len();
    let mut answer = tonic::Response::new(message);
    if bytes > INLINE_BYTES_MAX {
        answer.extensions_mut().insert(Large { bytes });
    }
    answer
}

/// Encodes the body of a marked response on a blocking thread, charging `account` meanwhile.
/// Returns any other response unchanged.
pub async fn encode_if_marked(response: Response, account: Option<Account>) -> Response {
    let Some(&Large { bytes }) = response.extensions().get() else { return response };
    let mut charge = Charge::new(account.as_ref());
    charge.set(bytes);
    Box::pin(encode(response)).await
}

/// tonic encodes a message when its body is polled.
async fn encode(response: Response) -> Response {
    let (head, body) = response.into_parts();
    let (turn, runtime) = (TURNS.acquire().await, Handle::current());
    let encoding = spawn_blocking(move || {
        let _guard = turn;
        runtime.block_on(body.collect())
    });
    match encoding.await {
        Ok(Ok(encoded)) => Response::from_parts(head, Body::new(encoded)),
        Ok(Err(error)) => Status::internal(error.to_string()).into_http(),
        Err(error) => Status::internal(error.to_string()).into_http(),
    }
}

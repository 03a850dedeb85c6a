//! Orders the responses of a keepalive stream. Each is sent once it and all earlier ones are ready.
//! A client counts the TTL from the response, so a response that had to wait reports the time that
//! is left.

use std::{
    collections::VecDeque,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use port::admission::Charge;
use tokio::time::Instant;
use tonic::Status;
use wire::etcdserverpb::{LeaseKeepAliveResponse, ResponseHeader};

use crate::server::Renewed;

/// Batches in flight per stream. Further requests wait in the flow-control window.
const BATCHES_MAX: usize = 16;
/// A wait up to this long counts as part of the way to the client. TTLs are whole seconds, so any
/// wait would otherwise cost one.
const WAIT_IGNORED: Duration = Duration::from_millis(100);

pub(super) type Answer = Result<LeaseKeepAliveResponse, Status>;
/// Renews leases, and records each result as it arrives.
pub(super) type Attempt = BoxFuture<'static, Result<(), Status>>;

/// Permitted renewals, and the error that ends the stream after them.
pub(super) struct Batch {
    /// The renewals that have no response yet.
    pub(super) ids: VecDeque<i64>,
    pub(super) header: ResponseHeader,
    pub(super) end: Option<Status>,
    pub(super) _charge: Charge,
}

struct InFlight {
    batch: Batch,
    renewed: Arc<Renewed>,
    attempt: Option<Attempt>,
}

struct Responses<F> {
    requests: stream::Fuse<BoxStream<'static, Batch>>,
    in_flight: VecDeque<InFlight>,
    renew: F,
}

/// Renews the batches concurrently. The caller must end the stream at the first error.
pub(super) fn in_order(
    requests: BoxStream<'static, Batch>,
    renew: impl Fn(Vec<i64>, Arc<Renewed>) -> Attempt,
) -> impl Stream<Item = Answer> {
    let mut responses = Responses { requests: requests.fuse(), in_flight: VecDeque::new(), renew };
    stream::poll_fn(move |context| responses.poll_next(context))
}

impl<F: Fn(Vec<i64>, Arc<Renewed>) -> Attempt> Responses<F> {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Answer>> {
        let now = Instant::now();
        loop {
            if let Some(answer) = self.take_ready(now) {
                return Poll::Ready(Some(answer));
            }
            while self.in_flight.len() < BATCHES_MAX
                && let Poll::Ready(Some(batch)) = self.requests.poll_next_unpin(context)
            {
                self.in_flight.push_back(self.start(batch));
            }
            self.in_flight.iter_mut().for_each(|batch| batch.poll(context));
            match self.in_flight.front() {
                None if self.requests.is_done() => return Poll::Ready(None),
                Some(first) if first.is_ready() => {}
                _ => return Poll::Pending,
            }
        }
    }

    fn start(&self, batch: Batch) -> InFlight {
        let (ids, renewed) = (Vec::from_iter(batch.ids.iter().copied()), Arc::default());
        let attempt = (!ids.is_empty()).then(|| (self.renew)(ids, Arc::clone(&renewed)));
        InFlight { batch, renewed, attempt }
    }

    fn take_ready(&mut self, now: Instant) -> Option<Answer> {
        loop {
            let first = self.in_flight.front_mut().filter(|first| first.is_ready())?;
            let Some((id, ttl, renewed_at)) = first.next_result() else {
                match self.in_flight.pop_front()?.batch.end {
                    Some(status) => return Some(Err(status)),
                    None => continue,
                }
            };
            if let Some(ttl) = ttl_left(ttl, now.saturating_duration_since(renewed_at)) {
                first.batch.ids.pop_front();
                let header = Some(first.batch.header);
                return Some(Ok(LeaseKeepAliveResponse { header, id, ttl }));
            }
            // Only the leader knows whether the lease still exists.
            let batch = self.in_flight.pop_front()?.batch;
            self.in_flight.push_front(self.start(batch));
        }
    }
}

impl InFlight {
    fn poll(&mut self, context: &mut Context<'_>) {
        let Some(attempt) = &mut self.attempt else { return };
        let Poll::Ready(outcome) = attempt.poll_unpin(context) else { return };
        self.attempt = None;
        if let Err(status) = outcome {
            let answered = self.batch.ids.iter().take_while(|id| self.renewed.get(**id).is_some());
            self.batch.ids.truncate(answered.count());
            self.batch.end = Some(status);
        }
    }

    /// Whether the next response is known, or none is left.
    fn is_ready(&self) -> bool {
        self.batch.ids.is_empty() || self.next_result().is_some()
    }

    fn next_result(&self) -> Option<(i64, i64, Instant)> {
        let id = *self.batch.ids.front()?;
        self.renewed.get(id).map(|(ttl, renewed_at)| (id, ttl, renewed_at))
    }
}

/// The TTL to report after a wait. `None` if the renewal has less than a second left, because 0
/// would mean that the lease does not exist.
fn ttl_left(ttl: i64, waited: Duration) -> Option<i64> {
    if ttl <= 0 {
        return Some(ttl);
    }
    let seconds = waited.saturating_sub(WAIT_IGNORED).as_millis().div_ceil(1000);
    Some(ttl - i64::try_from(seconds).ok()?).filter(|left| *left > 0)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Takes 2.5 s to report that it does not exist.
    const EXPIRED: i64 = 0;
    /// Fails after a second.
    const FAILING: i64 = -1;

    /// Returns the time in milliseconds and the TTL of each response. Any other lease is renewed in
    /// 10 ms, and its ID is its TTL.
    async fn responses(batches: &[&[i64]]) -> Vec<(u128, Option<i64>)> {
        let batch = |ids: &&[i64]| Batch {
            ids: ids.iter().copied().collect(),
            header: ResponseHeader::default(),
            end: None,
            _charge: Charge::default(),
        };
        let renew = |ids: Vec<i64>, renewed: Arc<Renewed>| {
            let attempt = async move {
                sleep(Duration::from_millis(10)).await;
                renewed.record(ids.iter().filter(|id| **id > 0).map(|id| (*id, *id)));
                if ids.contains(&FAILING) {
                    sleep(Duration::from_secs(1)).await;
                    return Err(Status::unavailable("no leader"));
                }
                if ids.contains(&EXPIRED) {
                    sleep(Duration::from_millis(2500)).await;
                    renewed.record([(EXPIRED, 0)]);
                }
                Ok(())
            };
            attempt.boxed()
        };
        let (batches, started) = (Vec::from_iter(batches.iter().map(batch)), Instant::now());
        let timed = |answer: Answer| (started.elapsed().as_millis(), answer.ok().map(|it| it.ttl));
        in_order(stream::iter(batches).boxed(), renew).map(timed).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_waits_only_for_earlier_ones_and_reports_the_time_that_is_left() {
        let expected = [(10, Some(5)), (2510, Some(0)), (2510, Some(2)), (2510, Some(57))];
        assert_eq!(responses(&[&[5, EXPIRED, 5], &[60]]).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_that_runs_out_while_it_waits_is_repeated() {
        let expected = [(2510, Some(0)), (2520, Some(3)), (2520, Some(60))];
        assert_eq!(responses(&[&[EXPIRED], &[3, 60]]).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_takes_the_place_of_the_first_missing_response() {
        assert_eq!(responses(&[&[5, FAILING, 6]]).await, [(10, Some(5)), (1010, None)]);
    }
}

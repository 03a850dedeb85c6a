//! Reserves memory for a large response and its copies, from before it is built until it is sent.
//!
//! A response's size is known only once its records are read, so a reservation grows with them. If
//! it cannot, the read only measures the rest, frees everything, waits and starts again. No read
//! waits for memory while it holds some, so reads cannot deadlock.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use http::Extensions;
use tokio_util::task::AbortOnDropHandle;

use super::{
    Account, Reason, address,
    turns::{Origin, Turn, Turns},
};

const MIB: usize = 1024 * 1024;
/// A response of up to this size needs no reservation. Encoding it takes about a millisecond.
pub(crate) const SMALL_BYTES_MAX: usize = MIB;
/// The approximate encoded size of a record without its key and value.
const FRAMING_BYTES: usize = 32;
/// Reservations of this total are a burst even on a large machine.
const BURST_BYTES: usize = 64 * MIB;
/// How often the progress of a response is checked.
const DELIVERY_INTERVAL: Duration = Duration::from_secs(5);
/// While other reads wait, a response must progress fast enough to finish in this many intervals.
const DELIVERY_INTERVALS_MAX: usize = 24;

/// The request extension that marks a call of the JSON gateway.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AsJson;

#[derive(Debug, Default, Clone, Copy)]
enum Kind {
    #[default]
    Records,
    Json,
    /// These are encoded as they are read.
    Events,
}

impl Kind {
    fn turns(self, account: &Account) -> &Arc<Turns> {
        match self {
            Self::Records | Self::Json => &account.0.pool.responses,
            Self::Events => &account.0.pool.events,
        }
    }
}

/// The memory for one response. Without an account, nothing is reserved or refused.
#[derive(Debug, Default)]
pub struct Reservation {
    account: Option<Account>,
    kind: Kind,
    /// The encoded size of the records counted so far.
    bytes: usize,
    records: usize,
    is_short: bool,
    turn: Option<Turn>,
}

/// Closes a connection that keeps reserved memory from others by not reading its response.
#[derive(Debug)]
pub struct Delivery {
    account: Account,
    /// `None` if the caller holds the memory.
    _turn: Option<Turn>,
    _watchdog: AbortOnDropHandle<()>,
}

impl Account {
    /// The address under which this connection takes turns.
    pub fn origin(&self) -> Origin {
        address(self.0.from)
    }

    pub(crate) fn count_delivered(&self, bytes: usize) {
        self.0.delivered.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Whether the large responses of all clients hold a substantial amount of memory.
    pub fn is_pool_in_burst(&self) -> bool {
        let responses = &self.0.pool.responses;
        responses.used() >= BURST_BYTES.min(responses.capacity() / 8)
    }
}

impl Reservation {
    /// Creates an empty reservation from a request's extensions.
    pub fn new(extensions: &Extensions) -> Self {
        let kind = extensions.get::<AsJson>().map_or(Kind::Records, |_| Kind::Json);
        Self { account: extensions.get().cloned(), kind, ..Self::default() }
    }

    /// Creates an empty reservation for a watch response of the same call.
    #[must_use]
    pub fn for_events(&self) -> Self {
        let kind = if self.is_json() { Kind::Json } else { Kind::Events };
        Self { account: self.account.clone(), kind, ..Self::default() }
    }

    /// Starts to check the progress of a response of `bytes`, whose memory the caller holds.
    pub fn delivery(&self, bytes: usize) -> Option<Delivery> {
        let account = self.account.clone()?;
        let watchdog = tokio::spawn(close_if_stalled(account.clone(), self.kind, bytes));
        Some(Delivery { account, _turn: None, _watchdog: AbortOnDropHandle::new(watchdog) })
    }

    /// Whether the gateway converts the response, which needs memory of its own.
    pub const fn is_json(&self) -> bool {
        matches!(self.kind, Kind::Json)
    }

    /// The largest encoded response that the memory for all clients can hold.
    pub fn bytes_max(&self) -> usize {
        let all = self.account.as_ref().map_or(usize::MAX, |it| it.0.pool.bytes_max);
        if self.is_json() { all / 3 } else { all / 8 * 7 }
    }

    /// Frees all but the `bytes` of the encoded response.
    pub fn shrink(&mut self, bytes: usize) {
        if let Some(turn) = &mut self.turn {
            turn.shrink(bytes);
        }
    }

    pub const fn account(&self) -> Option<&Account> {
        self.account.as_ref()
    }

    /// Whether the records counted so far need reserved memory.
    pub const fn is_large(&self) -> bool {
        self.bytes > SMALL_BYTES_MAX
    }

    /// Whether a record was refused, which makes the response incomplete.
    pub const fn is_short(&self) -> bool {
        self.is_short
    }

    /// Counts a record whose key and value have `bytes`. Returns whether it may be kept.
    #[inline]
    pub fn add(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes + FRAMING_BYTES);
        self.records += 1;
        self.is_short = self.is_short || (self.is_large() && !self.try_cover());
        !self.is_short
    }

    /// Forgets the counted records and frees their memory.
    pub fn clear(&mut self) {
        (self.bytes, self.records, self.is_short, self.turn) = (0, 0, false, None);
    }

    /// Waits for the memory that the counted records need, and restarts the count. An extra eighth
    /// allows for writes in the meantime, and bounds the attempts to read a growing range.
    pub async fn wait(&mut self) {
        let cost = self.cost();
        self.clear();
        if let Some(account) = &self.account {
            let turns = self.kind.turns(account);
            let amount = amount(turns, cost.saturating_add(cost / 8));
            self.turn = Some(turns.take(account.origin(), amount).await);
        }
    }

    /// Frees all but the `bytes` of the encoded response, and starts to check its progress.
    pub(crate) fn deliver(mut self, bytes: usize) -> Option<Delivery> {
        let mut turn = self.turn.take()?;
        turn.shrink(bytes);
        Some(Delivery { _turn: Some(turn), ..self.delivery(bytes)? })
    }

    /// Estimates the peak memory: the records and their encoding, and for the gateway also a
    /// decoded message and its JSON text.
    fn cost(&self) -> usize {
        let (copies, record_bytes) = match self.kind {
            Kind::Records => (2, 192),
            Kind::Json => (4, 1024),
            Kind::Events => (1, 0),
        };
        self.bytes.saturating_mul(copies).saturating_add(self.records.saturating_mul(record_bytes))
    }

    fn try_cover(&mut self) -> bool {
        let Some(account) = &self.account else { return true };
        let turns = self.kind.turns(account);
        let amount = amount(turns, self.cost());
        let empty = || turns.empty(account.origin());
        self.turn.get_or_insert_with(empty).try_grow(amount)
    }
}

/// The amount to reserve for `cost`. Whole MiB keep most records away from the lock. The upper
/// bound admits a response of any size, but never two such, and leaves memory for moderate ones.
fn amount(turns: &Turns, cost: usize) -> usize {
    cost.div_ceil(MIB).saturating_mul(MIB).min(turns.capacity() / 4 * 3)
}

impl Delivery {
    /// Records that `bytes` were written to the connection.
    pub fn advance(&self, bytes: usize) {
        self.account.count_delivered(bytes);
    }
}

/// Progress counts per connection, because its responses share its bandwidth.
async fn close_if_stalled(account: Account, kind: Kind, bytes: usize) {
    let delivered = || account.0.delivered.load(Ordering::Relaxed);
    let expected = MIB.max(bytes / DELIVERY_INTERVALS_MAX);
    loop {
        let before = delivered();
        tokio::time::sleep(DELIVERY_INTERVAL).await;
        if delivered().wrapping_sub(before) < expected && kind.turns(&account).is_contended() {
            return account.close(Reason::SlowResponse);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::sleep;

    use super::*;
    use crate::admission::{Limits, Pool, Ticket};

    fn ticket() -> Ticket {
        Pool::new(Limits { connections: 1, bytes: 64 * MIB }).try_admit(None).unwrap()
    }

    fn counted(ticket: &Ticket, bytes: usize) -> Reservation {
        let mut reservation =
            Reservation { account: Some(ticket.account().clone()), ..Reservation::default() };
        reservation.add(bytes);
        reservation
    }

    #[test]
    fn oversized_responses_run_one_at_a_time_and_small_ones_never_wait() {
        let ticket = ticket();
        let (first, mut second) = (counted(&ticket, 60 * MIB), counted(&ticket, 60 * MIB));
        assert!(!first.is_short() && second.is_short());
        assert!(!counted(&ticket, 2 * MIB).is_short());
        let mut waiting = second.wait().boxed();
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(!counted(&ticket, MIB / 2).is_short());
        assert!(first.for_events().add(15 * MIB), "a watcher does not wait for ranges");
        drop(first);
        assert!(waiting.now_or_never().is_some());
        assert!(second.add(61 * MIB));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_closed_only_if_it_stalls_while_a_read_waits() {
        let ticket = ticket();
        let is_closed = || ticket.account().0.closed.is_cancelled();
        let delivery = counted(&ticket, 20 * MIB).deliver(20 * MIB).unwrap();
        sleep(DELIVERY_INTERVAL * 7 / 2).await;
        let mut other = counted(&ticket, 20 * MIB);
        let mut waiting = other.wait().boxed();
        assert!(waiting.as_mut().now_or_never().is_none());
        for (bytes, closes) in [(MIB, false), (MIB, false), (100, true)] {
            delivery.advance(bytes);
            sleep(DELIVERY_INTERVAL).await;
            assert_eq!(is_closed(), closes);
        }
        drop(delivery);
        assert!(waiting.now_or_never().is_some());
    }
}

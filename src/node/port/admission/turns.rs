//! A semaphore whose waiters take turns by client address, so that one client's backlog does not
//! delay another client's request.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A client's address. `None` stands for Unix sockets and the member's own work.
pub type Origin = Option<IpAddr>;

/// Shares a capacity, such as threads or bytes. The address that holds the least is next, and among
/// equals the one that has waited longest. If its oldest request does not fit, those that fit
/// overtake it. They do not change the order of the addresses, and once only they stand in its way,
/// further ones must leave space for it. It therefore cannot starve.
#[derive(Debug)]
pub struct Turns {
    capacity: usize,
    state: Mutex<State>,
}

/// A part of the capacity. Dropping it returns that part.
#[derive(Debug)]
pub struct Turn {
    turns: Arc<Turns>,
    origin: Origin,
    number: u64,
    amount: usize,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    /// A logical clock, which also numbers the turns.
    clock: u64,
    /// Only addresses that hold or await a turn.
    clients: HashMap<Origin, Client>,
    /// The amounts of the turns that overtook, by number. They are not part of [`Client::held`].
    overtakers: HashMap<u64, usize>,
}

#[derive(Debug, Default)]
struct Client {
    held: usize,
    /// When the address arrived, or last returned capacity.
    since: u64,
    /// The requested amounts, by turn number.
    waiting: BTreeMap<u64, (usize, oneshot::Sender<()>)>,
}

impl Turns {
    pub fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, state: Mutex::default() })
    }

    /// Waits for `amount`, or for the whole capacity if that is less. The caller must not hold
    /// another turn of this semaphore meanwhile. Cancel safe.
    pub async fn take(self: &Arc<Self>, origin: Origin, amount: usize) -> Turn {
        let (grant, granted) = oneshot::channel();
        let mut turn = self.empty(origin);
        turn.amount = amount.min(self.capacity);
        {
            let mut state = self.state.lock();
            state.client(origin).waiting.insert(turn.number, (turn.amount, grant));
            state.grant(self.capacity);
        }
        granted.await.expect("only a grant or the turn's own drop removes a request");
        turn
    }

    /// The number of requests of `origin` that are waiting.
    pub fn waiting(&self, origin: Origin) -> usize {
        self.state.lock().clients.get(&origin).map_or(0, |client| client.waiting.len())
    }

    /// Returns a turn that holds nothing yet.
    pub(super) fn empty(self: &Arc<Self>, origin: Origin) -> Turn {
        Turn { turns: Arc::clone(self), origin, number: self.state.lock().tick(), amount: 0 }
    }

    pub(super) const fn capacity(&self) -> usize {
        self.capacity
    }

    pub(super) fn used(&self) -> usize {
        self.state.lock().used
    }

    pub(super) fn is_contended(&self) -> bool {
        self.state.lock().next_client().is_some()
    }
}

impl Turn {
    /// Holds at least `amount`, unless that would mean waiting or overtaking a waiter.
    pub(super) fn try_grow(&mut self, amount: usize) -> bool {
        if amount <= self.amount {
            return true;
        }
        let (mut state, more) = (self.turns.state.lock(), amount - self.amount);
        if more > self.turns.capacity - state.used || state.next_client().is_some() {
            return false;
        }
        state.used += more;
        match state.overtakers.get_mut(&self.number) {
            Some(held) => *held += more,
            None => state.client(self.origin).held += more,
        }
        self.amount = amount;
        true
    }

    /// Returns everything above `amount`, or withdraws a request that is still waiting.
    pub(super) fn shrink(&mut self, amount: usize) {
        let mut state = self.turns.state.lock();
        let now = state.tick();
        let has_overtaken = state.overtakers.remove(&self.number).is_some();
        let client = state.client(self.origin);
        if client.waiting.remove(&self.number).is_some() {
            self.amount = 0;
        }
        let returned = self.amount.saturating_sub(amount);
        if returned > 0 && !has_overtaken {
            client.held -= returned;
            client.since = now;
        }
        if client.held == 0 && client.waiting.is_empty() {
            state.clients.remove(&self.origin);
        }
        self.amount -= returned;
        state.used -= returned;
        if has_overtaken && self.amount > 0 {
            state.overtakers.insert(self.number, self.amount);
        }
        state.grant(self.turns.capacity);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

impl State {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn client(&mut self, origin: Origin) -> &mut Client {
        let since = self.clock;
        self.clients.entry(origin).or_insert_with(|| Client { since, ..Client::default() })
    }

    fn next_client(&mut self) -> Option<&mut Client> {
        let waiting = self.clients.values_mut().filter(|client| !client.waiting.is_empty());
        waiting.min_by_key(|client| (client.held, client.since))
    }

    fn grant(&mut self, capacity: usize) {
        loop {
            let free = capacity - self.used;
            let Some(client) = self.next_client() else { return };
            let Some(first) = client.waiting.first_entry() else { return };
            let needed = first.get().0;
            if needed > free {
                return self.overtake(needed, capacity);
            }
            let (amount, grant) = first.remove();
            client.held += amount;
            self.used += amount;
            // A waiter that was just cancelled returns the amount when its turn is dropped.
            grant.send(()).unwrap_or_default();
        }
    }

    /// Grants what fits, oldest first, while the next request waits for `needed`.
    fn overtake(&mut self, needed: usize, capacity: usize) {
        let overtaken: usize = self.overtakers.values().sum();
        let mut free = capacity - self.used;
        if needed <= free + overtaken {
            free = free.min((capacity - needed).saturating_sub(overtaken));
        }
        while free > 0 {
            let fitting = self.clients.iter().filter_map(|(origin, client)| {
                let (number, _) = client.waiting.iter().find(|(_, request)| request.0 <= free)?;
                Some((*number, *origin))
            });
            let Some((number, origin)) = fitting.min() else { return };
            let Some((amount, grant)) = self.client(origin).waiting.remove(&number) else { return };
            self.overtakers.insert(number, amount);
            self.used += amount;
            free -= amount;
            grant.send(()).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future::BoxFuture};

    use super::*;

    fn take(turns: &Arc<Turns>, host: u8, amount: usize) -> BoxFuture<'_, Turn> {
        turns.take(Some(IpAddr::from([127, 0, 0, host])), amount).boxed()
    }

    fn queued(turns: &Arc<Turns>, host: u8, amount: usize) -> BoxFuture<'_, Turn> {
        let mut waiting = take(turns, host, amount);
        assert!(waiting.as_mut().now_or_never().is_none());
        waiting
    }

    #[test]
    fn addresses_alternate_whatever_their_backlog() {
        let turns = Turns::new(1);
        let running = take(&turns, 1, 1).now_or_never().unwrap();
        let [a1, a2, b1, b2] = [1, 1, 2, 2].map(|host| queued(&turns, host, 1));
        drop(running);
        for next in [b1, a1, b2, a2] {
            assert!(next.now_or_never().is_some());
        }
    }

    #[test]
    fn requests_that_fit_overtake_a_large_one_without_starving_it() {
        for host in [1, 2, 3] {
            let turns = Turns::new(12);
            let running = take(&turns, 1, 4).now_or_never().unwrap();
            let mut large = queued(&turns, 2, 9);
            let overtaker = take(&turns, host, 5).now_or_never().unwrap();
            assert!(take(&turns, host, 3).now_or_never().is_some());
            drop(running);
            assert!(large.as_mut().now_or_never().is_none());
            let (_later, small) = (queued(&turns, host, 5), queued(&turns, host, 3));
            drop(overtaker);
            let granted = (large.now_or_never(), small.now_or_never());
            assert!(matches!(granted, (Some(_), Some(_))), "host {host}");
        }
    }

    #[test]
    fn cancelled_requests_leave_nothing_behind() {
        let turns = Turns::new(2);
        let running = take(&turns, 1, 1).now_or_never().unwrap();
        let blocking = queued(&turns, 2, 2);
        let overtaker = take(&turns, 3, 1).now_or_never().unwrap();
        let granted = queued(&turns, 3, 1);
        drop((overtaker, blocking));
        assert_eq!(turns.used(), 2);
        drop((granted, running));
        assert_eq!(turns.used(), 0);
        assert!(turns.state.lock().clients.is_empty());
        assert!(turns.state.lock().overtakers.is_empty());
    }
}

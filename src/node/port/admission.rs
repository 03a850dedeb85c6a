//! Shares the member's file descriptors and memory among connections. When either runs out, the
//! client that uses the most loses a connection. See
//! docs/internals/decisions/0030-who-holds-most-gives-way.md.
//!
//! A listener asks the [`Pool`] for a [`Ticket`] for each new connection. The ticket has an
//! [`Account`], to which every call, unsent response and watcher adds a [`Charge`].

pub mod census;
mod machine;
mod reservation;
#[cfg(test)]
mod tests;
mod turns;

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tls::Refusals;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

pub use self::machine::{
    LEASE_REQUESTS_MIN, METRICS, PEERS, Shares, TooFewDescriptors, shares_of_machine,
};

pub(crate) use self::reservation::{AsJson, SMALL_BYTES_MAX};
pub use self::{
    reservation::{Delivery, Reservation},
    turns::{Origin, Turn, Turns},
};

/// Approximate memory of an active call, excluding its messages: futures, headers and buffers.
pub const CALL_BYTES: usize = 16 * 1024;
/// How long a new connection waits for an evicted connection's descriptor before another one is
/// evicted.
const CLOSE_WAIT: Duration = Duration::from_millis(100);

/// Limits on all connections of a pool together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub connections: usize,
    /// The sum of all charges.
    pub bytes: usize,
}

/// Connections that share limits.
#[derive(Debug)]
pub struct Pool {
    bytes_max: usize,
    /// The sum of the charges of all open accounts.
    bytes: AtomicUsize,
    /// The memory that large responses may reserve: half of the limit.
    responses: Arc<Turns>,
    /// A further three eighths for watch responses, which must not wait for slow exports.
    events: Arc<Turns>,
    descriptors: Arc<Semaphore>,
    census: census::Table,
    /// The number of connections admitted so far. Serves as connection ID and as a logical clock
    /// for `last_used`.
    admitted: AtomicU64,
    /// Open accounts by client address (`None` for a Unix socket) and connection ID.
    open: Mutex<HashMap<Option<IpAddr>, HashMap<u64, Account>>>,
    refusals: Refusals,
}

/// A connection's slot in a pool. Dropping it frees the slot.
#[derive(Debug)]
pub struct Ticket {
    account: Account,
    _descriptor: OwnedSemaphorePermit,
}

/// Tracks the memory held for one connection. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Account(Arc<Connection>);

/// Memory that is charged to an account until this is dropped. The default has no account.
#[derive(Debug, Default)]
pub struct Charge {
    account: Option<Account>,
    bytes: usize,
}

/// Why the member closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    #[error(
        "too many connections, and this address has the most; raise the open file limit to allow more"
    )]
    Connections,
    #[error(
        "too much memory is held for clients, and this one uses the most; raise EM_CLIENT_MEMORY_MIB to allow more"
    )]
    Memory,
    #[error("the client did not finish a request in time")]
    SlowRequest,
    #[error("the client read a large response too slowly while other calls waited for its memory")]
    SlowResponse,
}

#[derive(Debug)]
struct Connection {
    pool: Arc<Pool>,
    /// The bytes of reserved responses that were sent. Wraps around.
    delivered: AtomicUsize,
    number: u64,
    from: Option<SocketAddr>,
    users: Mutex<census::Users>,
    usage: Mutex<Usage>,
    closed: CancellationToken,
}

#[derive(Debug, Clone, Copy)]
struct Usage {
    /// Zero exactly while no call is active and no response is queued.
    bytes: usize,
    /// How many connections the pool had admitted when `bytes` last changed.
    last_used: u64,
    /// A closed connection stops counting at once, although its calls take a moment to finish.
    is_closed: bool,
}

impl Pool {
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            bytes_max: limits.bytes,
            bytes: AtomicUsize::new(0),
            responses: Turns::new(limits.bytes / 2),
            events: Turns::new(limits.bytes / 8 * 3),
            descriptors: Arc::new(Semaphore::new(limits.connections)),
            census: census::Table::default(),
            admitted: AtomicU64::new(0),
            open: Mutex::default(),
            refusals: Refusals::default(),
        })
    }

    /// Admits a connection if a slot is free.
    pub fn try_admit(self: &Arc<Self>, from: Option<SocketAddr>) -> Option<Ticket> {
        let descriptor = Arc::clone(&self.descriptors).try_acquire_owned().ok()?;
        Some(self.enter(from, descriptor))
    }

    /// Admits a connection, evicting one of the address with the most connections if the pool is
    /// full. Returns `None` if all of those are busy and the new connection's address would have as
    /// many.
    pub async fn admit(self: &Arc<Self>, from: Option<SocketAddr>) -> Option<Ticket> {
        loop {
            if let Some(ticket) = self.try_admit(from) {
                return Some(ticket);
            }
            let Some(victim) = self.victim_for(address(from)) else {
                self.log(from, Reason::Connections);
                return None;
            };
            victim.close(Reason::Connections);
            let freed = Arc::clone(&self.descriptors).acquire_owned();
            if let Ok(Ok(descriptor)) = tokio::time::timeout(CLOSE_WAIT, freed).await {
                return Some(self.enter(from, descriptor));
            }
        }
    }

    fn enter(self: &Arc<Self>, from: Option<SocketAddr>, held: OwnedSemaphorePermit) -> Ticket {
        let number = self.admitted.fetch_add(1, Ordering::Relaxed);
        let account = Account(Arc::new(Connection {
            pool: Arc::clone(self),
            delivered: AtomicUsize::new(0),
            number,
            from,
            users: Mutex::default(),
            usage: Mutex::new(Usage { bytes: 0, last_used: number, is_closed: false }),
            closed: CancellationToken::new(),
        }));
        self.open.lock().entry(address(from)).or_default().insert(number, account.clone());
        Ticket { account, _descriptor: held }
    }

    /// Chooses a connection to evict from the addresses with the most connections: the one idle the
    /// longest, or else the newest, provided that its address has more connections than `newcomer`
    /// would.
    fn victim_for(&self, newcomer: Option<IpAddr>) -> Option<Account> {
        let open = self.open.lock();
        let count = |address: &Option<IpAddr>| {
            open.get(address).map_or(0, HashMap::len) + usize::from(*address == newcomer)
        };
        let most = open.keys().map(count).max()?;
        let largest = open.iter().filter(|(address, _)| count(address) == most);
        let candidates = largest.flat_map(|(_, all)| all.values());
        let usages = candidates.clone().map(|account| (account.usage(), account));
        let idle = usages.filter(|(usage, _)| usage.bytes == 0);
        if let Some((_, account)) = idle.min_by_key(|(usage, _)| usage.last_used) {
            return Some(account.clone());
        }
        candidates
            .max_by_key(|account| account.0.number)
            .filter(|_| most > count(&newcomer))
            .cloned()
    }

    /// While memory is over the limit, closes the largest connection of the address that holds the
    /// most.
    fn shed(&self) {
        while self.bytes.load(Ordering::Relaxed) > self.bytes_max {
            let held = |account: &&Account| account.usage().bytes;
            let open = self.open.lock();
            let sum =
                |all: &&HashMap<u64, Account>| all.values().map(|it| held(&it)).sum::<usize>();
            let most = open.values().max_by_key(sum).and_then(|all| all.values().max_by_key(held));
            // Another thread may have freed memory meanwhile.
            let is_over = self.bytes.load(Ordering::Relaxed) > self.bytes_max;
            let Some(victim) = most.filter(|_| is_over).cloned() else { return };
            let was_open = victim.stop_counting();
            drop(open);
            if was_open {
                self.log(victim.0.from, Reason::Memory);
            }
            victim.leave();
        }
    }

    fn log(&self, from: Option<SocketAddr>, reason: Reason) {
        match from {
            Some(from) => self.refusals.log(from, &reason),
            None => self.refusals.log("unix socket", &reason),
        }
    }
}

/// Returns the canonical IP address, so that an IPv4 client is the same on `[::]` and on `0.0.0.0`.
fn address(from: Option<SocketAddr>) -> Option<IpAddr> {
    from.map(|from| from.ip().to_canonical())
}

impl Ticket {
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Runs `serve` until it finishes or the connection is closed, then frees the slot.
    pub async fn hold(self, serve: impl Future<Output = ()>) {
        self.account.0.closed.run_until_cancelled(serve).await;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.account.stop_counting();
        self.account.leave();
    }
}

impl Account {
    /// Charges `bytes` to this account. This may evict this connection or another one.
    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge::new(Some(self));
        charge.set(bytes);
        charge
    }

    /// Closes the connection and logs the reason.
    pub fn close(&self, reason: Reason) {
        if self.stop_counting() {
            self.0.pool.log(self.0.from, reason);
        }
        self.leave();
    }

    fn usage(&self) -> Usage {
        *self.0.usage.lock()
    }

    /// Removes the account's bytes from the pool's total. Returns false if it was already closed.
    fn stop_counting(&self) -> bool {
        let mut usage = self.0.usage.lock();
        self.0.pool.bytes.fetch_sub(std::mem::take(&mut usage.bytes), Ordering::Relaxed);
        !std::mem::replace(&mut usage.is_closed, true)
    }

    fn leave(&self) {
        self.0.closed.cancel();
        let (mut open, address) = (self.0.pool.open.lock(), address(self.0.from));
        let Some(all) = open.get_mut(&address) else { return };
        all.remove(&self.0.number);
        if all.is_empty() {
            open.remove(&address);
        }
    }

    /// Records that one charge changed from `before` to `now` bytes.
    fn change(&self, before: usize, now: usize) {
        let pool = &self.0.pool;
        let mut usage = self.0.usage.lock();
        if usage.is_closed {
            return;
        }
        usage.bytes = usage.bytes - before + now;
        usage.last_used = pool.admitted.load(Ordering::Relaxed);
        if now < before {
            pool.bytes.fetch_sub(before - now, Ordering::Relaxed);
            return;
        }
        let total = pool.bytes.fetch_add(now - before, Ordering::Relaxed) + (now - before);
        drop(usage);
        if total > pool.bytes_max {
            pool.shed();
        }
    }
}

impl Charge {
    /// Creates a charge of zero bytes.
    pub fn new(account: Option<&Account>) -> Self {
        Self { account: account.cloned(), bytes: 0 }
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size of the charge. Growth may evict a connection.
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if let Some(account) = self.account.as_ref().filter(|_| before != bytes) {
            account.change(before, bytes);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

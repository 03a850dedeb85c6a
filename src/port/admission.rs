//! Shares the member's file descriptors and memory among connections, so that a client which takes too much of either is the
//! one that loses a connection. docs/decisions/0030-who-holds-most-gives-way.md
//!
//! ```text
//!  listener ── admit ──> Pool ──> Ticket ──> Account <── Charge of each call, unsent answer and watcher
//!                          └── close, when it is full ──┘
//! ```

mod machine;
#[cfg(test)]
mod tests;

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
    LEASE_QUESTIONS_MIN, METRICS, PEERS, Shares, TooFewDescriptors, shares_of_machine,
};

/// About what a call under way takes besides its messages: its futures, headers and buffers.
pub const CALL_BYTES: usize = 16 * 1024;
/// How long a new connection waits for the descriptor of one that was closed for it, before another is closed.
const CLOSE_WAIT: Duration = Duration::from_millis(100);

/// What the connections of a pool may take together.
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
    /// The sum over the accounts that are not closed.
    bytes: AtomicUsize,
    descriptors: Arc<Semaphore>,
    /// Connections admitted so far: it numbers them, and orders them by their last use.
    admitted: AtomicU64,
    /// The accounts that are not closed, by their client's address (none for a Unix socket) and their number.
    open: Mutex<HashMap<Option<IpAddr>, HashMap<u64, Account>>>,
    refusals: Refusals,
}

/// A connection's place in a pool; it is free again when this is dropped.
#[derive(Debug)]
pub struct Ticket {
    account: Account,
    _descriptor: OwnedSemaphorePermit,
}

/// What is held in memory for one connection. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Account(Arc<Connection>);

/// Memory that counts for an account until this is dropped. The default counts for nobody.
#[derive(Debug, Default)]
pub struct Charge {
    account: Option<Account>,
    bytes: usize,
}

/// Why the member closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    #[error(
        "too many connections, and this address has most of them; raise the limit of open files if they are needed"
    )]
    Connections,
    #[error(
        "too much memory is held for clients, and most of it for this one; raise EM_CLIENT_MEMORY_MIB if it is needed"
    )]
    Memory,
    #[error("the client did not finish a request in time")]
    SlowRequest,
}

#[derive(Debug)]
struct Connection {
    pool: Arc<Pool>,
    number: u64,
    from: Option<SocketAddr>,
    usage: Mutex<Usage>,
    closed: CancellationToken,
}

#[derive(Debug, Clone, Copy)]
struct Usage {
    /// Zero exactly while no call is under way and no answer waits.
    bytes: usize,
    /// How many connections the pool had admitted when `bytes` last changed.
    last_used: u64,
    /// A closed connection counts no longer, though its calls take a moment to end.
    is_closed: bool,
}

impl Pool {
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            bytes_max: limits.bytes,
            bytes: AtomicUsize::new(0),
            descriptors: Arc::new(Semaphore::new(limits.connections)),
            admitted: AtomicU64::new(0),
            open: Mutex::default(),
            refusals: Refusals::default(),
        })
    }

    /// A place for a new connection, if one is free.
    pub fn try_admit(self: &Arc<Self>, from: Option<SocketAddr>) -> Option<Ticket> {
        let descriptor = Arc::clone(&self.descriptors).try_acquire_owned().ok()?;
        Some(self.enter(from, descriptor))
    }

    /// A place for a new connection. In a full pool the address with most connections gives one up; none if all of
    /// them are in use, and the new one's address would have as many.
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
            number,
            from,
            usage: Mutex::new(Usage { bytes: 0, last_used: number, is_closed: false }),
            closed: CancellationToken::new(),
        }));
        self.open.lock().entry(address(from)).or_default().insert(number, account.clone());
        Ticket { account, _descriptor: held }
    }

    /// The connection to close for a new one, among those of the addresses that have most: the one idle for longest; else
    /// the newest, if its address has more than the newcomer's would.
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

    /// While too much is held, closes the connection that holds most of the address that holds most.
    fn shed(&self) {
        while self.bytes.load(Ordering::Relaxed) > self.bytes_max {
            let held = |account: &&Account| account.usage().bytes;
            let open = self.open.lock();
            let sum =
                |all: &&HashMap<u64, Account>| all.values().map(|it| held(&it)).sum::<usize>();
            let most = open.values().max_by_key(sum).and_then(|all| all.values().max_by_key(held));
            // Another thread may have made room meanwhile.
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

/// IPv4 clients of a listener on `[::]` are those of one on `0.0.0.0`.
fn address(from: Option<SocketAddr>) -> Option<IpAddr> {
    from.map(|from| from.ip().to_canonical())
}

impl Ticket {
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Serves the connection until that ends or the connection is to be closed; then the place is free.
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
    /// Counts so many bytes. That may close this connection, or another.
    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge::new(Some(self));
        charge.set(bytes);
        charge
    }

    /// Has the connection closed, and logs why.
    pub fn close(&self, reason: Reason) {
        if self.stop_counting() {
            self.0.pool.log(self.0.from, reason);
        }
        self.leave();
    }

    fn usage(&self) -> Usage {
        *self.0.usage.lock()
    }

    /// Whether it counted until now.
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

    /// One of its charges has another size.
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
    /// Of no bytes yet.
    pub fn new(account: Option<&Account>) -> Self {
        Self { account: account.cloned(), bytes: 0 }
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts so many bytes from now on.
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

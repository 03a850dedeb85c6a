//! Counts the traffic of each client, which is a user at an address.
//!
//! The pool has a bounded table of counters. Each connection caches those of its users, so a
//! [`Call`] locks the table only when a user is new to its connection. Locks are taken in this order:
//! call, connection, table, counters.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use serde::Serialize;

use super::{Account, Charge, Pool, address};

/// Further clients share one row.
const CLIENTS_MAX: usize = 4096;
/// Only a proxy has several users on a connection.
const CACHED_MAX: usize = 16;
const USER_BYTES_MAX: usize = 128;
/// A disconnected client is forgotten after this many periods without traffic.
const IDLE_PERIODS_MAX: u32 = 60;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Traffic {
    /// Request messages, including those on streams.
    pub requests: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub leases_granted: u64,
}

/// One client. Agents of other builds read these fields.
#[derive(Debug, Default, Serialize)]
pub struct Row {
    user: String,
    /// An IP address, `unix`, or `others` for all clients that did not fit.
    address: String,
    manager: bool,
    connections: usize,
    watches: usize,
    total: Traffic,
    /// In the current period and the one before.
    recent: Traffic,
}

/// Counts the traffic of one call. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Call(Arc<Mutex<CallState>>);

#[derive(Debug)]
struct CallState {
    account: Account,
    is_manager: bool,
    client: Option<Arc<Client>>,
    total: Traffic,
}

/// The counters of a pool. `None` stands for all clients that did not fit.
#[derive(Debug, Default)]
pub(super) struct Table(Mutex<HashMap<Option<Key>, Arc<Mutex<Counters>>>>);

/// The users of one connection.
#[derive(Debug, Default)]
pub(super) struct Users {
    /// The common name of its certificate.
    certified: Arc<str>,
    cached: Vec<Arc<Client>>,
    /// The connection and its watches are listed under this client.
    latest: Option<Arc<Client>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    user: Vec<u8>,
    address: Option<IpAddr>,
    is_manager: bool,
}

#[derive(Debug)]
struct Client {
    key: Key,
    counters: Arc<Mutex<Counters>>,
}

#[derive(Debug, Default)]
struct Counters {
    total: Traffic,
    current: Traffic,
    previous: Traffic,
    idle_periods: u32,
}

impl Traffic {
    fn include(&mut self, more: Self) {
        self.requests += more.requests;
        self.received_bytes += more.received_bytes;
        self.sent_bytes += more.sent_bytes;
        self.leases_granted += more.leases_granted;
    }
}

impl Call {
    pub fn new(account: Account, is_manager: bool) -> Self {
        let state = CallState { account, is_manager, client: None, total: Traffic::default() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Names the user. Otherwise the call counts under the name in the connection's certificate.
    pub fn identify(&self, user: &[u8]) {
        let (mut call, user) = (self.0.lock(), shortened(user));
        if call.client.as_ref().is_none_or(|client| client.key.user != user) {
            call.assign(Some(user));
        }
    }

    pub fn count(&self, traffic: Traffic) {
        let mut call = self.0.lock();
        call.total.include(traffic);
        if let Some(client) = &call.client {
            client.count(traffic);
        } else if call.total.requests > 1 || call.total.sent_bytes > 0 {
            // A handler identifies its caller after the first request, and before it responds.
            call.assign(None);
        }
    }

    /// Returns the user, which may be empty, the address and the traffic so far.
    pub fn describe(&self) -> (String, Option<SocketAddr>, Traffic) {
        let mut call = self.0.lock();
        call.settle();
        let user = call.client.as_ref().map(|it| String::from_utf8_lossy(&it.key.user));
        (user.unwrap_or_default().into_owned(), call.account.0.from, call.total)
    }
}

impl CallState {
    fn settle(&mut self) {
        if self.client.is_none() {
            self.assign(None);
        }
    }

    fn assign(&mut self, user: Option<&[u8]>) {
        let client = self.account.census_client(user, self.is_manager);
        if self.client.is_none() {
            client.count(self.total);
        }
        self.client = Some(client);
    }
}

impl Drop for CallState {
    fn drop(&mut self) {
        self.settle();
    }
}

impl Client {
    fn count(&self, traffic: Traffic) {
        let mut counters = self.counters.lock();
        counters.total.include(traffic);
        counters.current.include(traffic);
    }
}

impl Charge {
    pub fn payer(&self) -> Option<Account> {
        self.account.clone()
    }
}

impl Account {
    pub(crate) fn certify(&self, name: &Arc<str>) {
        self.0.users.lock().certified = Arc::clone(name);
    }

    fn census_client(&self, user: Option<&[u8]>, is_manager: bool) -> Arc<Client> {
        let mut users = self.0.users.lock();
        let Users { certified, cached, latest } = &mut *users;
        let certified = shortened(certified.as_bytes());
        let name = user.unwrap_or(certified);
        let known = cached.iter().find(|it| it.key.user == name && it.key.is_manager == is_manager);
        let known = known.cloned();
        let client = known.unwrap_or_else(|| {
            let key = Key { user: name.to_vec(), address: address(self.0.from), is_manager };
            let counters = Arc::clone(slot(&mut self.0.pool.census.0.lock(), key.clone()));
            let client = Arc::new(Client { key, counters });
            cached.truncate(CACHED_MAX - 1);
            cached.insert(0, Arc::clone(&client));
            client
        });
        if user.is_some() || latest.is_none() {
            *latest = Some(Arc::clone(&client));
        }
        client
    }

    fn census_key(&self) -> Key {
        let users = self.0.users.lock();
        if let Some(client) = &users.latest {
            return client.key.clone();
        }
        let user = shortened(users.certified.as_bytes()).to_vec();
        Key { user, address: address(self.0.from), is_manager: false }
    }
}

impl Pool {
    /// Starts a new period of recent traffic, and forgets clients that have left.
    pub fn start_period(&self) {
        let mut table = self.census.0.lock();
        let idle_max = if table.len() > CLIENTS_MAX / 2 { 1 } else { IDLE_PERIODS_MAX };
        table.retain(|_, shared| {
            let is_connected = Arc::strong_count(shared) > 1;
            let mut counters = shared.lock();
            counters.previous = std::mem::take(&mut counters.current);
            let is_idle = !is_connected && counters.previous == Traffic::default();
            counters.idle_periods = if is_idle { counters.idle_periods + 1 } else { 0 };
            counters.idle_periods < idle_max
        });
    }

    /// Lists the clients, in no order. `watches` has the number of watchers of each watch stream.
    pub fn list_clients(&self, watches: &[(Account, usize)]) -> Vec<Row> {
        let mut rows: HashMap<Option<Key>, Row> = HashMap::new();
        let table = self.census.0.lock().clone();
        for (key, counters) in table {
            let counters = counters.lock();
            let mut recent = counters.previous;
            recent.include(counters.current);
            rows.insert(key, Row { total: counters.total, recent, ..Row::default() });
        }
        let open: Vec<Account> =
            self.open.lock().values().flat_map(HashMap::values).cloned().collect();
        for account in open {
            slot(&mut rows, account.census_key()).connections += 1;
        }
        for (account, count) in watches {
            slot(&mut rows, account.census_key()).watches += count;
        }
        let named = |(key, row): (Option<Key>, Row)| match key {
            Some(key) => Row {
                user: String::from_utf8_lossy(&key.user).into_owned(),
                address: key.address.map_or_else(|| "unix".to_owned(), |it| it.to_string()),
                manager: key.is_manager,
                ..row
            },
            None => Row { address: "others".to_owned(), ..row },
        };
        rows.into_iter().map(named).collect()
    }
}

/// The client's own entry, or the shared one if the table is full.
fn slot<T: Default>(table: &mut HashMap<Option<Key>, T>, key: Key) -> &mut T {
    let key = Some(key);
    let fits = table.len() < CLIENTS_MAX || table.contains_key(&key);
    table.entry(key.filter(|_| fits)).or_default()
}

fn shortened(user: &[u8]) -> &[u8] {
    &user[..user.len().min(USER_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{Limits, Ticket};

    const REQUEST: Traffic =
        Traffic { requests: 1, received_bytes: 10, sent_bytes: 0, leases_granted: 0 };

    fn connected() -> (Arc<Pool>, Ticket) {
        let pool = Pool::new(Limits { connections: 4, bytes: 1 << 20 });
        let ticket = pool.try_admit(Some("127.0.0.2:9".parse().unwrap())).unwrap();
        (pool, ticket)
    }

    fn request(ticket: &Ticket) -> Call {
        let call = Call::new(ticket.account().clone(), false);
        call.count(REQUEST);
        call
    }

    #[test]
    fn overlapping_calls_on_one_connection_count_for_their_own_users() {
        let (pool, ticket) = connected();
        ticket.account().certify(&Arc::from("proxy"));
        let (ann, bob) = (request(&ticket), request(&ticket));
        ann.identify(b"ann");
        bob.identify(b"bob");
        ann.count(Traffic { sent_bytes: 500, ..Traffic::default() });
        drop(request(&ticket));
        let rows = pool.list_clients(&[(ticket.account().clone(), 3)]);
        let mut found: Vec<_> = rows
            .iter()
            .map(|it| {
                (&*it.user, it.total.requests, it.total.sent_bytes, it.connections, it.watches)
            })
            .collect();
        found.sort_unstable();
        assert_eq!(found, [("ann", 1, 500, 0, 0), ("bob", 1, 0, 1, 3), ("proxy", 1, 0, 0, 0)]);
        assert_eq!(ann.describe().0, "ann");
    }

    #[test]
    fn a_client_stays_listed_for_a_while_after_it_has_left() {
        let (pool, ticket) = connected();
        drop(request(&ticket));
        drop(ticket);
        for recent in [REQUEST, REQUEST, Traffic::default()] {
            let row = pool.list_clients(&[]).remove(0);
            assert_eq!((row.connections, row.total, row.recent), (0, REQUEST, recent));
            pool.start_period();
        }
        (0..IDLE_PERIODS_MAX).for_each(|_| pool.start_period());
        assert!(pool.list_clients(&[]).is_empty());
    }

    #[test]
    fn the_table_is_bounded_and_loses_no_request() {
        let (pool, ticket) = connected();
        for number in 0..CLIENTS_MAX + 100 {
            request(&ticket).identify(format!("{number:x<200}").as_bytes());
        }
        let rows = pool.list_clients(&[]);
        assert_eq!(rows.len(), CLIENTS_MAX + 1);
        assert!(rows.iter().all(|row| row.user.len() <= USER_BYTES_MAX));
        assert_eq!(rows.iter().find(|row| row.address == "others").unwrap().total.requests, 100);
        assert_eq!(ticket.account().0.users.lock().cached.len(), CACHED_MAX);
    }
}

//! Name lookups that tolerate a slow name server. A lookup continues when its caller times out, and
//! the process remembers the result. While the next lookup of that name is slow, callers use it.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    thread,
    time::Duration,
};

use dns_lookup::{AddrInfoHints, LookupError, LookupErrorKind, SockType};
use parking_lot::Mutex;
use tokio::{net::TcpStream, sync::watch, task::JoinSet, time::timeout};

/// How long a caller that has an earlier result waits for the current one.
const TIMEOUT: Duration = Duration::from_millis(100);
/// The head start of each address of a host over the next (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(250);
const REMEMBERED_MAX: usize = 1024;

static FORWARD: Cache<String, Vec<IpAddr>> = Cache::new(|name| {
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    let found = dns_lookup::getaddrinfo(Some(name), None, Some(hints))?;
    Ok(found.flatten().map(|it| it.sockaddr.ip()).collect())
});
static REVERSE: Cache<IpAddr, String> = Cache::new(dns_lookup::lookup_addr);

/// Resolves `HOST:PORT`. Call this first to keep a slow lookup out of a connection's timeout.
///
/// # Errors
/// The address is malformed, or the name cannot be resolved.
pub async fn resolve(authority: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = authority.parse() {
        return Ok(vec![address]);
    }
    let parts =
        authority.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "invalid socket address");
    let (host, port) = parts.ok_or_else(invalid)?;
    Ok(addresses_of(host).await?.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
}

/// Opens a TCP connection to `HOST:PORT`, without Nagle's algorithm.
///
/// # Errors
/// As [`resolve`], or the error of the last address.
pub async fn connect(authority: &str) -> io::Result<TcpStream> {
    connect_to_any(resolve(authority).await?).await
}

/// Like [`connect`], with a time limit that starts after the lookup.
///
/// # Errors
/// As [`connect`], or `TimedOut`.
pub async fn connect_within(authority: &str, limit: Duration) -> io::Result<TcpStream> {
    let attempt = timeout(limit, connect_to_any(resolve(authority).await?)).await;
    attempt.map_err(|_elapsed| {
        io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {limit:?}"))
    })?
}

async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let (mut addresses, mut attempts) = (addresses.into_iter(), JoinSet::new());
    let mut failure = io::ErrorKind::AddrNotAvailable.into();
    loop {
        attempts.extend(addresses.next().map(TcpStream::connect));
        let Ok(finished) = timeout(HEAD_START, attempts.join_next()).await else { continue };
        match finished.ok_or(failure)?? {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
            Err(error) => failure = error,
        }
    }
}

pub(crate) async fn addresses_of(name: &str) -> io::Result<Vec<IpAddr>> {
    FORWARD.get(name.to_owned()).await
}

pub(crate) async fn name_of(address: IpAddr) -> io::Result<String> {
    REVERSE.get(address).await
}

/// The last result for each key, with at most one lookup in progress.
struct Cache<K, V> {
    look_up: fn(&K) -> Result<V, LookupError>,
    entries: Mutex<BTreeMap<K, watch::Sender<Entry<V>>>>,
}

struct Entry<V> {
    last: Result<V, Arc<io::Error>>,
    is_pending: bool,
}

impl<K: Ord + Clone + Send + 'static, V: Clone + Send + Sync + 'static> Cache<K, V> {
    const fn new(look_up: fn(&K) -> Result<V, LookupError>) -> Self {
        Self { look_up, entries: Mutex::new(BTreeMap::new()) }
    }

    async fn get(&self, key: K) -> io::Result<V> {
        let mut entry = self.refresh(key)?;
        let limit = if entry.borrow().last.is_ok() { TIMEOUT } else { Duration::MAX };
        drop(timeout(limit, entry.wait_for(|it| !it.is_pending)).await);
        entry.borrow().last.clone().map_err(|error| io::Error::new(error.kind(), error))
    }

    /// Starts a lookup unless one is in progress. It has its own thread, which does not delay the
    /// shutdown of a runtime.
    fn refresh(&self, key: K) -> io::Result<watch::Receiver<Entry<V>>> {
        let mut entries = self.entries.lock();
        if entries.len() >= REMEMBERED_MAX {
            entries.clear();
        }
        let entry = entries.entry(key.clone()).or_insert_with(|| {
            let last = Err(Arc::new(io::ErrorKind::NotFound.into()));
            watch::Sender::new(Entry { last, is_pending: false })
        });
        if entry.send_if_modified(|it| !std::mem::replace(&mut it.is_pending, true)) {
            let (look_up, target) = (self.look_up, entry.clone());
            let spawned = thread::Builder::new().name("lookup".to_owned()).spawn(move || {
                let result = look_up(&key);
                target.send_modify(|it| it.finish(result));
            });
            spawned.inspect_err(|_| entry.send_modify(|it| it.is_pending = false))?;
        }
        Ok(entry.subscribe())
    }
}

impl<V> Entry<V> {
    /// Keeps the last result if no name server has answered.
    fn finish(&mut self, result: Result<V, LookupError>) {
        let is_unanswered =
            result.as_ref().is_err_and(|it| matches!(it.kind(), LookupErrorKind::Again));
        if !is_unanswered || self.last.is_err() {
            self.last = result.map_err(|error| Arc::new(error.into()));
        }
        self.is_pending = false;
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Condvar;
    use tokio::net::TcpListener;

    use super::*;

    /// The name server's next response. A lookup blocks until there is one.
    static RESPONSE: Mutex<Option<Result<u8, LookupError>>> = Mutex::new(None);
    static RESPONDED: Condvar = Condvar::new();
    const EAI_NONAME: i32 = -2;
    const EAI_AGAIN: i32 = -3;

    async fn respond(cache: &Cache<(), u8>, response: Result<u8, i32>) {
        let mut entry = cache.entries.lock()[&()].subscribe();
        *RESPONSE.lock() = Some(response.map_err(LookupError::new));
        RESPONDED.notify_one();
        entry.wait_for(|it| !it.is_pending).await.unwrap();
    }

    #[tokio::test]
    async fn a_slow_lookup_outlives_its_caller_and_serves_the_next() {
        let cache = Cache::new(|()| {
            let mut response = RESPONSE.lock();
            RESPONDED.wait_while(&mut response, |it| it.is_none());
            response.take().unwrap()
        });
        timeout(TIMEOUT * 2, cache.get(())).await.unwrap_err();
        for (response, expected) in [(Ok(1), 1), (Ok(2), 2), (Err(EAI_AGAIN), 2)] {
            respond(&cache, response).await;
            assert_eq!(cache.get(()).await.unwrap(), expected);
        }
        respond(&cache, Err(EAI_NONAME)).await;
        timeout(TIMEOUT * 2, cache.get(())).await.unwrap_err();
    }

    #[tokio::test]
    async fn each_address_is_tried() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();
        let closed = SocketAddr::from(([127, 0, 0, 2], open.port()));
        assert_eq!(connect_to_any(vec![closed, open]).await.unwrap().peer_addr().unwrap(), open);
        let error = connect_to_any(vec![closed]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}

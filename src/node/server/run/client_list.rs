//! Sends the list of clients to the agent of this host, as one JSON document per connection.
//!
//! The client port cannot protect the list while authentication is off, and is slow when the list is
//! needed most. An abstract Unix socket leaves no file behind. It has no permissions either, so the
//! caller's user is checked.

use std::{io, sync::Arc, time::Duration};

use port::admission::{Pool, census::Row};
use serde::Serialize;
use tokio::{
    io::AsyncWriteExt,
    net::{UnixListener, UnixStream},
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::server::Server;

/// Rates cover between one and two periods.
const PERIOD: Duration = Duration::from_secs(10);
const SEND_MAX: Duration = Duration::from_secs(3);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Serialize)]
struct Document {
    /// The time that the recent traffic covers.
    recent_ms: u64,
    clients: Vec<Row>,
}

pub(super) async fn serve(server: Arc<Server>, pool: Arc<Pool>) {
    let listener = match UnixListener::bind(format!("\0etcd-node/{}/clients", std::process::id())) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::info!(%error, "cannot open the socket for `etcd-manager clients`");
            return;
        }
    };
    let (mut previous, mut current) = (Instant::now(), Instant::now());
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = sleep_until(current + PERIOD) => {
                pool.start_period();
                (previous, current) = (current, Instant::now());
                continue;
            }
        };
        match accepted {
            Ok((stream, _)) if stream.peer_cred().is_ok_and(|it| may_read(it.uid())) => {
                let sent = send(stream, Arc::clone(&server), Arc::clone(&pool), previous);
                // The agent reports a failure.
                drop(sent.await);
            }
            Ok(_) => {}
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// These users can read the data directory anyway.
fn may_read(uid: u32) -> bool {
    uid == 0 || uid == nix::unistd::geteuid().as_raw()
}

async fn send(
    mut stream: UnixStream,
    server: Arc<Server>,
    pool: Arc<Pool>,
    since: Instant,
) -> io::Result<()> {
    let encoding = tokio::task::spawn_blocking(move || {
        let clients = pool.list_clients(&server.watches().by_account());
        serde_json::to_vec(&Document { recent_ms: base::millis(since.elapsed()), clients })
    });
    let json = encoding.await??;
    timeout(SEND_MAX, stream.write_all(&json)).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_and_the_nodes_user_may_read_the_list() {
        let own = nix::unistd::geteuid().as_raw();
        assert_eq!([0, own, own + 1].map(may_read), [true, true, false]);
    }
}

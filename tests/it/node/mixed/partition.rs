//! Partitions a cluster on loopback. Each member's advertised peer port is a proxy, which closes the
//! connections to and from the isolated member. The proxies can also delay all traffic.

use std::{io, time::Duration};

use anyhow::Result;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep_until},
};

use crate::harness::{cluster::Node, ports::Port};

/// The proxies of one cluster. Dropping this stops them.
#[derive(Debug, Default)]
pub(super) struct Proxies {
    /// The peer URL of the isolated member.
    isolated: watch::Sender<Option<String>>,
    round_trip: Duration,
    listeners: JoinSet<()>,
    /// Each advertised peer URL, and the port behind it.
    routes: Vec<(String, Port)>,
}

impl Proxies {
    pub(super) fn with_round_trip(round_trip: Duration) -> Self {
        Self { round_trip, ..Self::default() }
    }

    /// Moves a node's peer listener behind a proxy. Call this before its first start.
    pub(super) async fn insert(&mut self, node: &mut Node) -> Result<()> {
        let (url, port) = (node.peer_url(), Port::take()?);
        node.set_flag("--listen-peer-urls", &port.url());
        self.listen(url.clone(), port.number()).await?;
        self.routes.push((url, port));
        Ok(())
    }

    /// Closes all connections of all proxies, and refuses new ones until [`Proxies::resume`].
    pub(super) async fn stop(&mut self) {
        self.listeners.shutdown().await;
    }

    pub(super) async fn resume(&mut self) -> Result<()> {
        for (url, port) in std::mem::take(&mut self.routes) {
            self.listen(url.clone(), port.number()).await?;
            self.routes.push((url, port));
        }
        Ok(())
    }

    async fn listen(&mut self, url: String, target: u16) -> Result<()> {
        let listener = TcpListener::bind(url.trim_start_matches("http://")).await?;
        let (isolated, delay) = (self.isolated.subscribe(), self.round_trip / 2);
        self.listeners.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((caller, _)) = listener.accept().await {
                connections.spawn(forward(caller, target, url.clone(), isolated.clone(), delay));
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(())
    }

    /// Blocks raft traffic to and from a node. Clients still reach it.
    pub(super) fn isolate(&self, node: &Node) {
        self.isolated.send_replace(Some(node.peer_url()));
    }

    pub(super) fn heal(&self) {
        self.isolated.send_replace(None);
    }
}

/// Forwards a connection until it ends, or until one of its members is isolated.
async fn forward(
    mut caller: TcpStream,
    target: u16,
    url: String,
    mut isolated: watch::Receiver<Option<String>>,
    delay: Duration,
) -> io::Result<()> {
    let mut callee = TcpStream::connect(("127.0.0.1", target)).await?;
    caller.set_nodelay(true)?;
    callee.set_nodelay(true)?;
    let (mut requests, to_caller) = caller.split();
    let (responses, to_callee) = callee.split();
    let (mut permitted, outgoing) = tokio::io::duplex(1 << 16);
    let send = async {
        let (mut ends, mut buffer) = (vec![url], vec![0; 1 << 16]);
        loop {
            let count = tokio::select! {
                count = requests.read(&mut buffer) => count?,
                _ = isolated.wait_for(|it| it.as_ref().is_some_and(|it| ends.contains(it))) => 0,
            };
            // A probe may precede the first raft request on a connection.
            if ends.len() == 1 {
                ends.extend(sender(&buffer[..count]));
            }
            let is_cut = isolated.borrow().as_ref().is_some_and(|it| ends.contains(it));
            if count == 0 || is_cut {
                return io::Result::Ok(());
            }
            permitted.write_all(&buffer[..count]).await?;
        }
    };
    tokio::select! {
        sent = send => sent,
        sent = copy_later(outgoing, to_callee, delay) => sent,
        received = copy_later(responses, to_caller, delay) => received,
    }
}

/// Copies each chunk after `delay`, without holding up those behind it.
async fn copy_later(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    delay: Duration,
) -> io::Result<()> {
    if delay.is_zero() {
        return tokio::io::copy(&mut from, &mut to).await.map(drop);
    }
    let (sender, mut chunks) = mpsc::channel(1024);
    let read = async move {
        let mut buffer = vec![0; 1 << 16];
        while let count @ 1.. = from.read(&mut buffer).await? {
            drop(sender.send((Instant::now() + delay, buffer[..count].to_vec())).await);
        }
        Ok(())
    };
    let write = async {
        while let Some((due, chunk)) = chunks.recv().await {
            sleep_until(due).await;
            to.write_all(&chunk).await?;
        }
        Ok(())
    };
    tokio::try_join!(read, write).map(drop)
}

/// The peer URL that a raft request names as its origin.
fn sender(request: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(request).to_lowercase();
    text.lines().find_map(|line| line.strip_prefix("x-peerurls: ")).map(str::to_owned)
}

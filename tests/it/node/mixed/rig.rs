//! A mixed cluster under traffic, and the checks that it must pass: a linearizable history, the
//! guarantees of watches and leases, the same state on every member, and no panic.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{auth, churn::Churn, partition::Proxies, state};
use crate::harness::{
    cluster::{Cluster, Node, READY},
    history::{Clients, Leases, Watches},
    http, note,
    oracle::Kind,
    safety::broken,
    wait,
};

/// The number of entries that a leader keeps for slow followers. etcd-node keeps up to twice as many.
const KEPT_ENTRIES: usize = 500;
const SNAPSHOT_COUNT: usize = 200;
/// After this many writes, a leader has normally discarded the entries from before them.
pub(super) const LOG_LENGTH_MAX: usize = 2 * KEPT_ENTRIES + SNAPSHOT_COUNT;
/// Marks of the log lines that every slow or refused request produces.
const NOISE: [&str; 6] =
    ["request stats", "took too long", "traceutil", "failed to apply", "read index", "mvcc/"];

/// An implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Ours,
    Stock,
}

impl Side {
    pub(super) fn of(node: &Node) -> Self {
        if node.kind == Kind::Ours { Self::Ours } else { Self::Stock }
    }

    pub(super) fn other(self) -> Self {
        if self == Self::Ours { Self::Stock } else { Self::Ours }
    }
}

/// The minor version of a stock kind, such as `3.7`.
pub(super) fn minor(stock: Kind) -> &'static str {
    let number = stock.version().expect("a kind of stock etcd").number();
    number.rsplit_once('.').expect("a version has three parts").0
}

/// Makes a node run `side` at the version of `stock` from its next start.
pub(super) fn install(node: &mut Node, side: Side, stock: Kind) {
    node.kind = if side == Side::Ours { Kind::Ours } else { stock };
    if side == Side::Ours {
        node.set_flag("--etcd-version", minor(stock));
    }
    let names = ["--experimental-snapshot-catchup-entries", "--snapshot-catchup-entries"];
    for name in names {
        node.drop_flag(name);
    }
    node.set_flag(names[usize::from(stock != Kind::Real35)], &KEPT_ENTRIES.to_string());
}

/// Waits until a node reports the cluster version of `stock`, and has stored it.
pub(super) fn await_version(node: &Node, stock: Kind) -> Result<()> {
    let expected = format!("{}.0", minor(stock));
    wait::until_blocking(READY, &format!("{} is at {expected}", node.name), || {
        let versions: Value =
            serde_json::from_str(&http::request("GET", &node.url(), "/version")?.body)?;
        let is_stored = versions.get("storage").is_none_or(|storage| *storage == expected);
        ensure!(versions["etcdcluster"] == expected && is_stored, "{versions}");
        anyhow::Ok(())
    })
}

/// The cluster and its clients. The clients use only the initial members.
#[derive(Debug)]
pub(super) struct Rig {
    pub(super) cluster: Cluster,
    pub(super) proxies: Proxies,
    clients: Clients,
    churn: Churn,
    pub(super) watches: Watches,
    /// Checked only without stock members, which can end a renewed lease.
    pub(super) leases: Leases,
    began_without_stock: bool,
}

impl Rig {
    /// Forms a cluster at the version of `stock`, and starts the traffic.
    pub(super) async fn start(stock: Kind, sides: [Side; 3], seed: u64) -> Result<Self> {
        Self::start_apart(stock, sides, seed, Duration::ZERO).await
    }

    /// The same, with a round trip between any two members.
    pub(super) async fn start_apart(
        stock: Kind,
        sides: [Side; 3],
        seed: u64,
        round_trip: Duration,
    ) -> Result<Self> {
        let snapshots = format!("--snapshot-count={SNAPSHOT_COUNT}");
        let mut cluster = Cluster::prepare(&[stock; 3], &[&snapshots, "--bcrypt-cost=4"])?;
        let mut proxies = Proxies::with_round_trip(round_trip);
        for (node, side) in cluster.nodes.iter_mut().zip(sides) {
            install(node, side, stock);
            proxies.insert(node).await?;
            node.start()?;
        }
        cluster.ready().await?;
        for node in &cluster.nodes {
            await_version(node, stock)?;
        }
        auth::create_users(&cluster.nodes[0])?;
        let urls: Vec<String> = cluster.nodes.iter().map(Node::url).collect();
        let churn = Churn::start(&urls, seed)?;
        let (watches, leases) = (Watches::start(&urls, seed)?, Leases::start(&urls)?);
        Ok(Self {
            cluster,
            proxies,
            clients: Clients::start(urls),
            churn,
            watches,
            leases,
            began_without_stock: !sides.contains(&Side::Stock),
        })
    }

    /// Waits until the clients have written `count` more times.
    pub(super) fn await_writes(&self, count: usize) -> Result<()> {
        self.clients.await_writes(count, READY)
    }

    /// Transfers the leadership to a member.
    pub(super) async fn lead(&self, at: usize) -> Result<()> {
        wait::until(READY, "the member is the leader", || self.cluster.lead(at)).await
    }

    /// Checks that all running members serve, and hold the same state.
    pub(super) async fn agree(&self) -> Result<()> {
        self.cluster.ready().await?;
        self.await_writes(20)?;
        let _paused = (self.churn.pause().await, self.leases.pause().await);
        state::agree(&self.cluster).await
    }

    /// Checks the members' logs and the clients' history. A panic is reported before `outcome`,
    /// because it is the likely cause of a failure.
    pub(super) async fn finish(self, outcome: Result<()>) -> Result<()> {
        let mut tails = Vec::new();
        for node in &self.cluster.nodes {
            let log = fs::read_to_string(node.root().join(format!("{}.log", node.name)));
            let log = log.unwrap_or_default();
            let signs = ["panic: ", "panicked at", r#""level":"panic""#, "fatal error: "];
            if let Some(line) = log.lines().find(|line| signs.iter().any(|it| line.contains(it))) {
                return Err(broken(&format!("{} ({:?}) panicked: {line}", node.name, node.kind)));
            }
            let is_noise = |line: &str| NOISE.iter().any(|mark| line.contains(mark));
            let lines: Vec<&str> = log.lines().filter(|line| !is_noise(line)).collect();
            let tail = lines[lines.len().saturating_sub(40)..].join("\n");
            tails.push(format!("--- {} ({:?}):\n{tail}", node.name, node.kind));
        }
        outcome.inspect_err(|_| note(&tails.join("\n")))?;
        self.watches.end().await?.map_err(|violation| broken(&violation))?;
        if self.cluster.nodes.iter().all(|node| node.kind == Kind::Ours) && self.began_without_stock
        {
            self.leases.end()?.map_err(|violation| broken(&violation))?;
        }
        let counts = self.churn.counts().await?;
        let history = self.clients.end()?.check(&[])?;
        note(&format!("{history:?}, {counts:?}"));
        Ok(())
    }
}

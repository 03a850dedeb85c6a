//! A mixed cluster under traffic, and the checks that it must pass: a linearizable history, the same
//! state on every member, and no panic.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use wire::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest,
    AuthUserListRequest, LeaseLeasesRequest,
};

use super::{auth, churn::Churn, partition::Proxies};
use crate::harness::{
    cluster::{Cluster, Node, READY},
    history::Clients,
    http, note,
    oracle::Kind,
    promise::{broken, ensure_kept},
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
}

impl Rig {
    /// Forms a cluster at the version of `stock`, and starts the traffic.
    pub(super) async fn start(stock: Kind, sides: [Side; 3], seed: u64) -> Result<Self> {
        let snapshots = format!("--snapshot-count={SNAPSHOT_COUNT}");
        let mut cluster = Cluster::prepare(&[stock; 3], &[&snapshots, "--bcrypt-cost=4"])?;
        let mut proxies = Proxies::default();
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
        Ok(Self { cluster, proxies, clients: Clients::start(urls), churn })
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
        let _paused = self.churn.pause().await;
        let running: Vec<&Node> =
            self.cluster.nodes.iter().filter(|node| node.process.is_some()).collect();
        // A lease may expire, or a call that timed out may be applied, between two readings.
        let states = wait::until(READY, "the members agree", async || {
            let header = running[0].api()?.get("health").await?.header;
            let revision = header.context("no header")?.revision;
            let mut states = Vec::new();
            for node in &running {
                states.push(State::read(node, revision).await.context(node.name.clone())?);
            }
            ensure!(states.iter().all(|it| it.1 == states[0].1), "{states:#?}");
            anyhow::Ok(states)
        });
        let hashes: Vec<u32> = states.await?.iter().map(|(hash, _)| *hash).collect();
        ensure_kept!(hashes.iter().all(|hash| *hash == hashes[0]), "HashKV differs: {hashes:?}");
        Ok(())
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
        let counts = self.churn.counts().await?;
        let history = self.clients.end()?.check(&[])?;
        note(&format!("{history:?}, {counts:?}"));
        Ok(())
    }
}

/// A member's replicated state, apart from its keys.
#[derive(Debug, PartialEq, Eq)]
struct State {
    compacted: i64,
    leases: Vec<i64>,
    auth_revision: u64,
    /// Users with their roles, roles with their permissions, and members.
    rows: Vec<String>,
}

impl State {
    /// Returns the hash of the keys up to `revision`, and the rest of the state.
    async fn read(node: &Node, revision: i64) -> Result<(u32, Self)> {
        let mut api = node.api()?;
        let mut rows: Vec<String> =
            api.members().await?.iter().map(|member| format!("{member:?}")).collect();
        let (hash, compacted) = api.hash_kv(revision).await?;
        let leases = api.lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
        let mut leases: Vec<i64> = leases.iter().map(|lease| lease.id).collect();
        leases.sort_unstable();
        for name in api.auth.user_list(AuthUserListRequest {}).await?.into_inner().users {
            let user = api.auth.user_get(AuthUserGetRequest { name: name.clone() }).await?;
            rows.push(format!("{name}: {:?}", user.into_inner().roles));
        }
        let roles = api.auth.role_list(AuthRoleListRequest {}).await?.into_inner().roles;
        // From 3.6 on, the role `root` is reported with a permission that is not stored.
        for role in roles.into_iter().filter(|role| role != "root") {
            let found = api.auth.role_get(AuthRoleGetRequest { role: role.clone() }).await?;
            rows.push(format!("{role}: {:?}", found.into_inner().perm));
        }
        let auth = api.auth.auth_status(AuthStatusRequest {}).await?.into_inner();
        Ok((hash, Self { compacted, leases, auth_revision: auth.auth_revision, rows }))
    }
}

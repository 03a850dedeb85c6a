//! Sends generated requests for every RPC through each member. No member may exit, and all must
//! keep the same keys, leases, users and membership.

mod requests;

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use rand::seq::{IndexedRandom, SliceRandom};
use tokio::time::timeout;
use tonic::Request;
use wire::etcdserverpb::{
    AlarmRequest, AlarmType, AuthDisableRequest, AuthEnableRequest, AuthenticateRequest,
    MemberListRequest, RangeRequest, alarm_request::AlarmAction,
};

use self::requests::{Generator, Omitted, REQUEST_BYTES_MAX};
use super::{
    rig::{self, Side},
    state,
};
use crate::harness::{
    api::Api,
    cluster::{Cluster, READY},
    ctl,
    grow::MemberKind,
    note,
    oracle::{Kind, Version},
    ports::Port,
    soak, wait,
};

/// Methods that may wait indefinitely, and how long the client lets them.
const BLOCKING: [&str; 4] = ["Watch", "Lock", "Campaign", "Observe"];
const BLOCKED: Duration = Duration::from_millis(100);
const USERS: [&str; 7] = [
    "user add root:pw",
    "role add root",
    "user grant-role root root",
    "user add app:pw",
    "role add app",
    "role grant-permission app readwrite a c",
    "user grant-role app app",
];

/// The condition of the cluster while it gets requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Phase {
    alarm: AlarmType,
    has_auth: bool,
}

const PLAIN: Phase = Phase { alarm: AlarmType::None, has_auth: false };

struct Run {
    cluster: Cluster,
    stock: Kind,
    generator: Generator,
    /// A client of the first member, which runs etcd-node.
    admin: Api,
    /// The tokens of `root` and `app`, while authentication is enabled.
    tokens: Vec<String>,
    /// The number of successful calls of each method.
    successes: BTreeMap<String, usize>,
}

fn with_token<T>(message: T, token: Option<&String>) -> Result<Request<T>> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse()?);
    }
    Ok(request)
}

/// Every method, with the writes several times.
fn methods() -> Result<Vec<MethodDescriptor>> {
    let mut all = Vec::new();
    for service in DescriptorPool::decode(wire::API_DESCRIPTORS)?.services() {
        for method in service.methods() {
            let count = match method.name() {
                "Txn" => 30,
                "Put" => 8,
                "LeaseGrant" | "UserAdd" | "RoleAdd" | "UserGrantRole" | "RoleGrantPermission" => 3,
                _ => 1,
            };
            all.extend(vec![method; count]);
        }
    }
    Ok(all)
}

impl Run {
    /// Gets new tokens, if authentication is enabled.
    async fn log_in(&mut self) -> Result<()> {
        self.tokens.clear();
        for name in ["root", "app"] {
            let login = AuthenticateRequest { name: name.to_owned(), password: "pw".to_owned() };
            match self.admin.auth.authenticate(login).await {
                Err(status) if status.message().contains("not enabled") => {}
                response => self.tokens.push(response?.into_inner().token),
            }
        }
        Ok(())
    }

    /// Puts the cluster into `phase`, whatever requests have changed.
    async fn enter(&mut self, phase: Phase) -> Result<()> {
        self.log_in().await?;
        self.admin
            .auth
            .auth_disable(with_token(AuthDisableRequest {}, self.tokens.first())?)
            .await?;
        self.observe().await?;
        // etcd-node enables authentication only while every member answers.
        if phase.has_auth && self.generator.member != 0 {
            self.cluster.remove(0, self.generator.member).await?;
        }
        let Api { auth, maintenance, .. } = &mut self.admin;
        for raised in maintenance.alarm(AlarmRequest::default()).await?.into_inner().alarms {
            let action = AlarmAction::Deactivate.into();
            maintenance
                .alarm(AlarmRequest { action, member_id: raised.member_id, alarm: raised.alarm })
                .await?;
        }
        if phase.alarm != AlarmType::None {
            let action = AlarmAction::Activate.into();
            maintenance
                .alarm(AlarmRequest { action, member_id: 1, alarm: phase.alarm.into() })
                .await?;
        }
        if phase.has_auth {
            auth.auth_enable(AuthEnableRequest {}).await?;
        }
        self.log_in().await
    }

    /// Gives the generator the current revision, and the learner that requests have added.
    async fn observe(&mut self) -> Result<()> {
        let range = RangeRequest { key: "health".into(), ..Default::default() };
        let read = self.admin.kv.range(with_token(range, self.tokens.first())?).await?.into_inner();
        self.generator.revision = read.header.context("no header")?.revision;
        let listed =
            self.admin.cluster.member_list(MemberListRequest::default()).await?.into_inner();
        self.generator.member =
            listed.members.iter().find(|it| it.name.is_empty()).map_or(0, |it| it.id);
        Ok(())
    }

    fn omitted(&self, through: usize, phase: Phase) -> Vec<Omitted> {
        let has_stock = self.cluster.nodes.iter().any(|node| node.kind != Kind::Ours);
        let is_stock = self.cluster.nodes[through].kind != Kind::Ours;
        let rules = [
            (has_stock, Omitted::OverlappingDelete),
            (has_stock, Omitted::AlarmsOtherThan(i32::from(phase.alarm).max(1))),
            (has_stock && self.stock == Kind::Real35, Omitted::UnknownSortTarget),
            (is_stock && self.stock != Kind::Real37, Omitted::RangeInTxn),
            (is_stock, Omitted::UnknownAction),
            (is_stock, Omitted::InvalidPeerUrls),
            (is_stock, Omitted::OversizedName),
        ];
        rules.into_iter().filter_map(|(applies, what)| applies.then_some(what)).collect()
    }

    async fn send(&mut self, api: &mut Api, method: &MethodDescriptor, phase: Phase) -> Result<()> {
        let (name, body) = (method.name(), Bytes::from(self.generator.request(&method.input())));
        let callers = [
            self.tokens.first(),
            self.tokens.first(),
            self.tokens.last(),
            self.tokens.last(),
            None,
        ];
        let token = callers.choose(&mut self.generator.random).copied().flatten();
        let path = format!("/{}/{name}", method.parent_service().full_name());
        let limit = if BLOCKING.contains(&name) { BLOCKED } else { READY };
        let response =
            timeout(limit, api.call_encoded(&path, with_token(body.clone(), token)?)).await;
        *self.successes.entry(name.to_owned()).or_default() +=
            usize::from(matches!(response, Ok(Ok(_))));
        let observed = match name {
            "Alarm" | "AuthEnable" | "AuthDisable" => self.enter(phase).await,
            _ => self.observe().await,
        };
        let sent = format!("after {name} {:?}", body.slice(..body.len().min(300)));
        for node in &mut self.cluster.nodes {
            let process = node.process.as_mut().context("a process")?;
            ensure!(process.is_alive(), "{:?} exited {sent}: {}", node.kind, process.log_tail());
        }
        observed.context(sent)
    }

    async fn play(&mut self, phase: Phase) -> Result<()> {
        self.enter(phase).await?;
        let mut methods = methods()?;
        for through in 0..self.cluster.nodes.len() {
            note(&format!("{phase:?} through member {through}"));
            let mut api = self.cluster.nodes[through].api()?;
            self.generator.omitted = self.omitted(through, phase);
            methods.shuffle(&mut self.generator.random);
            for method in &methods {
                self.send(&mut api, method, phase).await?;
            }
        }
        self.enter(PLAIN).await?;
        // Members differ in the hash that they report for the compacted revision itself.
        self.admin.put("end of phase", "").await?;
        Ok(())
    }

    /// The learner starts from a snapshot or replays the whole log. It can be compared once it votes.
    async fn play_with_learner(&mut self) -> Result<()> {
        self.observe().await?;
        if self.generator.member != 0 {
            self.cluster.remove(0, self.generator.member).await?;
        }
        let learner = self.cluster.reserve(self.stock)?;
        rig::install(&mut self.cluster.nodes[learner], Side::Ours, self.stock);
        self.cluster.join(0, learner, MemberKind::Learner).await?;
        self.play(Phase { has_auth: true, ..PLAIN }).await?;
        self.cluster.promote(0, learner).await
    }
}

async fn run(stock: Kind, second: Side) -> Result<()> {
    let limit = format!("--max-request-bytes={REQUEST_BYTES_MAX}");
    let flags = [&limit, "--bcrypt-cost=4", "--strict-reconfig-check=false"];
    let mut cluster = Cluster::prepare(&[stock; 2], &flags)?;
    for (node, side) in cluster.nodes.iter_mut().zip([Side::Ours, second]) {
        rig::install(node, side, stock);
        node.start()?;
    }
    cluster.ready().await?;
    cluster.nodes.iter().try_for_each(|node| rig::await_version(node, stock))?;
    let (url, unused) = (cluster.nodes[0].url(), [Port::take()?, Port::take()?]);
    for command in USERS {
        ctl::ok(Version::V35, &url, &command.split(' ').collect::<Vec<_>>())?;
    }
    let (random, peer_urls) = (soak::random().1, unused.each_ref().map(Port::url));
    let generator = Generator { random, omitted: Vec::new(), peer_urls, member: 0, revision: 1 };
    let (admin, tokens, successes) = (Api::lazy(&url)?, Vec::new(), BTreeMap::new());
    let mut run = Run { cluster, stock, generator, admin, tokens, successes };
    for _ in 0..soak::rounds(1, 10) {
        for (leader, has_auth) in [(0, false), (1, true)] {
            wait::until(READY, "the member leads", || run.cluster.lead(leader)).await?;
            for alarm in [AlarmType::None, AlarmType::Nospace, AlarmType::Corrupt] {
                run.play(Phase { alarm, has_auth }).await?;
                state::agree(&run.cluster).await?;
            }
        }
    }
    run.play_with_learner().await?;
    run.cluster.nodes[0].kill();
    run.cluster.nodes[0].start()?;
    state::agree(&run.cluster).await?;
    note(&format!("{:?}", run.successes));
    let reached = run.successes.values().filter(|count| **count > 0).count();
    ensure!(reached * 3 > run.successes.len() * 2, "too few methods ever succeeded");
    Ok(())
}

#[tokio::test]
async fn etcd_node_alone_survives_every_request() -> Result<()> {
    Box::pin(run(Kind::Real35, Side::Ours)).await
}

#[tokio::test]
async fn soak_etcd_node_agrees_with_3_5() -> Result<()> {
    Box::pin(run(Kind::Real35, Side::Stock)).await
}

#[tokio::test]
async fn soak_etcd_node_agrees_with_3_6() -> Result<()> {
    Box::pin(run(Kind::Real36, Side::Stock)).await
}

#[tokio::test]
async fn etcd_node_agrees_with_3_7() -> Result<()> {
    Box::pin(run(Kind::Real37, Side::Stock)).await
}

//! The simulated operator, who edits the spec and sends requests to the leader agent.

use spec::LeaderPreference;
use tokio::{
    sync::oneshot,
    time::{Duration, Instant, timeout},
};
use tokio_stream::StreamExt as _;
use wire::agentpb::{
    ApplyRequest, DrainRequest, PauseRequest, RecoverRequest,
    progress::{Kind, Outcome},
};

use super::{
    node::READY_TIMEOUT,
    world::{REPAIRS_PER_DAY, SharedWorld, TICK, World},
};
use crate::{progress::Origin, requests::Call};

/// The `--timeout` of every request.
pub(super) const TIMEOUT_MS: u64 = 20_000;
pub(super) const GOOD_SETTING: u32 = 10_000;

pub(super) struct Operator {
    pub(super) world: SharedWorld,
    /// The `snapshot-count` in the operator's spec file.
    pub(super) setting: u32,
    /// The file lists this many nodes.
    pub(super) size: usize,
    pub(super) incarnations: Vec<u64>,
}

impl Operator {
    pub(super) fn new(world: SharedWorld) -> Self {
        let size = world.lock().nodes.len();
        Self { world, setting: GOOD_SETTING, size, incarnations: vec![1; size] }
    }

    pub(super) fn apply(&self) -> Call {
        let world = self.world.lock();
        let mode = if world.is_automatic { "auto" } else { "ask" };
        let mut text = format!(
            "cluster = {{ name = 'c', dir = '/simulated/data' }}\n\
             defaults.flags.snapshot-count = {}\n\
             supervise.ready-timeout = '{READY_TIMEOUT:?}'\n\
             update = {{ learner-steady = '200ms', learner-limit = '20s' }}\n\
             recovery = {{ mode = '{mode}', after = '3s', cool-down = '10s', per-day = {REPAIRS_PER_DAY} }}\n",
            self.setting
        );
        for (node, incarnation) in world.nodes.iter().zip(&self.incarnations).take(self.size) {
            text += &format!(
                "[[node]]\nname = '{}'\nhost = '{}'\nincarnation = {incarnation}\n",
                node.name, node.host
            );
            text += match node.preference {
                LeaderPreference::Prefer => "leader = 'prefer'\n",
                LeaderPreference::Any => "",
                LeaderPreference::Avoid => "leader = 'avoid'\n",
            };
        }
        Call::Apply(ApplyRequest {
            text,
            source: "/simulated/cluster.toml".to_owned(),
            timeout_ms: TIMEOUT_MS,
            timeout_per_step: true,
            ..Default::default()
        })
    }

    /// Restores a backup that is on the host of a recorded voter.
    pub(super) fn restore(&self) -> Call {
        let world = self.world.lock();
        let voters = crate::quorum_loss::voters(world.log.state());
        let node =
            world.nodes.iter().find(|it| voters.contains(&it.name)).unwrap_or(&world.nodes[0]);
        Call::Recover(RecoverRequest {
            restores: true,
            snapshot: "/simulated/backup.db".to_owned(),
            snapshot_host: node.host.clone(),
            ..recover_request()
        })
    }

    pub(super) fn send(&self, call: Call) -> oneshot::Receiver<Response> {
        send(&self.world, call)
    }

    /// Checks the condition after every commit and tick. Returns whether it held in time.
    pub(super) async fn wait_until(
        &self,
        limit: Duration,
        condition: impl Fn(&World) -> bool,
    ) -> bool {
        let (deadline, mut changed) =
            (Instant::now() + limit, self.world.lock().log.changed.subscribe());
        while !condition(&self.world.lock()) {
            if Instant::now() >= deadline {
                return false;
            }
            drop(timeout(TICK, changed.changed()).await);
        }
        true
    }
}

/// The last line of a request's progress.
#[derive(Default)]
pub(super) struct Response {
    pub(super) text: String,
    pub(super) succeeded: bool,
}

/// Sends a request. The receiver closes if there is no leader or it crashes.
pub(super) fn send(shared: &SharedWorld, call: Call) -> oneshot::Receiver<Response> {
    let (sender, receiver) = oneshot::channel();
    let mut world = shared.lock();
    world.note(format_args!("request {call:?}"));
    let Some(agent) = world.log.leader.and_then(|it| world.agents.get(&it)) else {
        return receiver;
    };
    let (router, shared) = (agent.router.clone(), shared.clone());
    world.spawner.spawn(&agent.crashed, async move {
        let (succeeded, text) =
            match Box::pin(router.to_leader(call, Origin::Agent, "operator")).await {
                Ok(lines) => {
                    let mut ends = lines.filter_map(Result::ok).filter(|it| it.kind() == Kind::End);
                    let last =
                        ends.next().await.map(|it| (it.outcome() == Outcome::Converged, it.text));
                    last.unwrap_or_else(|| (false, "the leader changed".to_owned()))
                }
                Err(status) => (false, status.message().to_owned()),
            };
        shared.lock().note(format_args!("response: {text}"));
        drop(sender.send(Response { text, succeeded }));
    });
    receiver
}

pub(super) fn drain_request(host: &str) -> DrainRequest {
    DrainRequest { host: host.to_owned(), timeout_ms: TIMEOUT_MS, ..Default::default() }
}

pub(super) fn undrain(host: &str) -> Call {
    Call::Drain(DrainRequest { undrain: true, ..drain_request(host) })
}

/// No simulated host is ever rolled back, so `--trust-records` is truthful.
pub(super) fn recover_request() -> RecoverRequest {
    RecoverRequest { timeout_ms: TIMEOUT_MS / 4, trust_records: true, ..Default::default() }
}

pub(super) fn pause_request() -> PauseRequest {
    PauseRequest { timeout_ms: TIMEOUT_MS, ..Default::default() }
}

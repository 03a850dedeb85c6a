//! The simulated operator, who edits the spec and sends requests to the leader agent.

use agent::assembly::{Call, voters};
use host::problem::AdvisedCommand;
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
    node::{BAD_SETTING, READY_TIMEOUT},
    world::{REPAIRS_PER_DAY, SharedWorld, TICK, World},
};

pub(super) const SPEC_FILE: &str = "/simulated/cluster.toml";
/// The `--timeout` of every request.
pub(super) const TIMEOUT_MS: u64 = 20_000;
pub(super) const GOOD_SETTING: u32 = 10_000;
/// Longer than any time limit of the agents that applies while all hosts are up.
pub(super) const OPERATION_MAX: Duration = Duration::from_secs(15 * 60);

/// Selects advice that the operator never sees, as if its rule were missing.
pub(super) type Withheld = fn(&AdvisedCommand) -> bool;

pub(super) struct Operator {
    pub(super) world: SharedWorld,
    /// The `snapshot-count` in the operator's spec file.
    pub(super) setting: u32,
    /// The file lists this many nodes.
    pub(super) size: usize,
    pub(super) incarnations: Vec<u64>,
    pub(super) withheld: Withheld,
}

impl Operator {
    pub(super) fn new(world: SharedWorld, withheld: Withheld) -> Self {
        let size = world.lock().nodes.len();
        Self { world, setting: GOOD_SETTING, size, incarnations: vec![1; size], withheld }
    }

    /// Discards the edits that the agents have not recorded, and so cannot advise on. Also corrects a
    /// bad setting.
    pub(super) fn reset_spec(&mut self) {
        let text = self.world.lock().log.state().spec.as_ref().unwrap().text.clone();
        let values = |key: &str| {
            Vec::from_iter(text.lines().filter_map(|it| it.strip_prefix(key)?.parse::<u64>().ok()))
        };
        let incarnations = values("incarnation = ");
        self.size = incarnations.len();
        self.incarnations[..self.size].copy_from_slice(&incarnations);
        let setting = u32::try_from(values("defaults.flags.snapshot-count = ")[0]).unwrap();
        self.setting = if setting == BAD_SETTING { GOOD_SETTING } else { setting };
    }

    pub(super) fn apply(&self) -> Call {
        Call::Apply(ApplyRequest {
            text: self.spec_text(),
            source: SPEC_FILE.to_owned(),
            timeout_ms: TIMEOUT_MS,
            timeout_per_step: true,
            ..Default::default()
        })
    }

    pub(super) fn spec_text(&self) -> String {
        let world = self.world.lock();
        let mode = if world.is_automatic { "auto" } else { "ask" };
        let mut text = format!(
            "cluster = {{ name = 'c', dir = '/simulated/data' }}\n\
             defaults.flags.snapshot-count = {}\n\
             supervise.ready-timeout = '{READY_TIMEOUT:?}'\n\
             update = {{ learner-steady = '200ms', learner-limit = '20s' }}\n\
             tls.mode = 'off'\n\
             recovery = {{ mode = '{mode}', max-loss = 10000, after = '3s', cool-down = '10s', per-day = {REPAIRS_PER_DAY} }}\n",
            self.setting
        );
        let backup = world.storage.as_ref().map(|it| it.settings.text());
        text += backup.as_deref().unwrap_or("backup.enabled = false\n");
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
        text
    }

    /// Restores a backup that is on the host of a recorded voter.
    pub(super) fn restore(&self) -> Call {
        let world = self.world.lock();
        let voters = voters(world.log.state());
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

    /// Sends a request, and waits until the agents have finished with it.
    pub(super) async fn command(&self, call: Call) -> Response {
        let response = timeout(OPERATION_MAX, self.send(call)).await.expect("R19: a request ends");
        self.await_idle().await;
        response.unwrap_or_default()
    }

    pub(super) async fn await_idle(&self) {
        if !self.wait_until(OPERATION_MAX, World::is_idle).await {
            let world = self.world.lock();
            let state = world.log.state();
            let phase = state.recovery.as_ref().map(|it| it.phase);
            panic!("R19: an operation never ends: recovery {phase:?}, goal {:?}", state.goal);
        }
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
    pub(super) was_refused: bool,
}

/// Sends a request. The receiver closes if there is no leader or it crashes.
pub(super) fn send(shared: &SharedWorld, call: Call) -> oneshot::Receiver<Response> {
    let (sender, receiver) = oneshot::channel();
    let mut world = shared.lock();
    world.note(format_args!("request {call:?}"));
    let Some(agent) = world.log.leader.and_then(|it| world.agents.get(&it)) else {
        return receiver;
    };
    let (handle, shared) = (agent.handle.clone(), shared.clone());
    world.spawner.spawn(&agent.crashed, async move {
        let (outcome, text) = match handle.submit(call, "operator").await {
            Ok(lines) => {
                let mut ends = lines.filter_map(Result::ok).filter(|it| it.kind() == Kind::End);
                let last = ends.next().await.map(|it| (it.outcome(), it.text));
                last.unwrap_or_else(|| (Outcome::Failed, "the leader changed".to_owned()))
            }
            Err(status) if status.code() == tonic::Code::Unavailable => {
                (Outcome::NoQuorum, status.message().to_owned())
            }
            Err(status) => (Outcome::Refused, status.message().to_owned()),
        };
        shared.lock().note(format_args!("response: {text}"));
        let succeeded = outcome == Outcome::Converged;
        let was_refused = matches!(outcome, Outcome::Refused | Outcome::BadSpec);
        drop(sender.send(Response { text, succeeded, was_refused }));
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

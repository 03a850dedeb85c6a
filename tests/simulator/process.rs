//! Assembles an agent from its real parts and starts its tasks. The counterpart of `run`.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use base::Clock;
use control::simulation::Replica;
use host::HostSettings;
use rand::RngExt as _;
use tokio::{
    runtime::Handle,
    sync::mpsc,
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

use super::{
    executor::Spawner,
    machine::FakeMachine,
    network::AgentNetwork,
    node::Link,
    world::{Agent, STATE_DIR, SharedWorld, delay},
};
use crate::{
    background, backups,
    cluster::AgentContext,
    group::{
        AgentGroup, joining::Joining, peers::Peers, superseded::Superseded,
        transport::RaftTransport,
    },
    maintenance::{comparison, slow_leader::SlowLeader},
    reconcile::{REQUESTS_MAX, Reconciler},
    recovery::salvage::FromBackups,
    requests::RequestRouter,
    runtime_thread::RuntimeThread,
};

#[derive(Debug)]
pub(super) struct SimulatedClock {
    pub(super) started: Instant,
    pub(super) ahead_s: Arc<AtomicI64>,
}

/// The time on a correct clock.
pub(super) fn wall_ms(since_start: Duration) -> u64 {
    1_800_000_000_000 + base::millis(since_start)
}

impl Clock for SimulatedClock {
    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }

    fn wall(&self) -> SystemTime {
        let ahead_ms = 1000 * self.ahead_s.load(Ordering::Relaxed);
        UNIX_EPOCH
            + Duration::from_millis(wall_ms(self.started.elapsed()).saturating_add_signed(ahead_ms))
    }

    fn sleep(&self, _duration: Duration) {
        panic!("a simulated task must not block");
    }
}

/// Powers a host on, reconnects it, and starts its agent if that is down.
pub(super) fn bring_up(shared: &SharedWorld, index: usize) {
    let mut world = shared.lock();
    world.nodes[index].link = Link::Connected;
    world.log.changed.send_replace(());
    world.step();
    if world.agents.contains_key(&index) {
        return;
    }
    world.nodes[index].agent_starts += 1;
    let (nonce, node) = (world.rng.random(), &world.nodes[index]);
    let settings = HostSettings {
        manager: "/simulated/bin/etcd-manager".into(),
        state_dir: STATE_DIR.into(),
        records: "/simulated/records".into(),
        disk: match &world.storage {
            Some(storage) => storage.disks[index].clone(),
            None => node.system_disk.clone(),
        },
        clock: Arc::new(SimulatedClock {
            started: world.started,
            ahead_s: node.clock_ahead_s.clone(),
        }),
    };
    let (proposer, mut proposals) = mpsc::channel(64);
    let state = world.log.state_at(node.applied).clone();
    let replica = Replica::new(index as u64 + 1, nonce, state, settings.clock.clone(), proposer);
    let cluster = assemble(
        &node.host,
        settings,
        &replica,
        AgentNetwork { world: shared.clone(), from: index },
    );
    let machine = FakeMachine {
        world: shared.clone(),
        index,
        boot_id: node.boot_id(),
        host: Arc::downgrade(&cluster.host),
        control: cluster.control.clone(),
    };
    host::simulation::attach(&cluster.host, Arc::new(machine));

    let (crashed, spawner) = (CancellationToken::new(), &world.spawner);
    let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
    let reconciler = Box::pin(Reconciler::new(cluster.clone(), inbox).run());
    spawner.spawn(&crashed, async { reconciler.await.expect("the reconciler does not fail") });
    let salvager = Arc::new(FromBackups(cluster.clone()));
    spawner.spawn(&crashed, host::run_preparations(cluster.host.clone(), salvager.clone()));
    spawner.spawn(&crashed, host::run_tasks(cluster.host.clone(), salvager));
    spawner.spawn(&crashed, follow_log(shared.clone(), index));
    if world.storage.is_some() {
        start_backup_tasks(spawner, &crashed, &cluster);
    }
    if world.has_preference() {
        spawner
            .spawn(&crashed, Box::pin(background::drive(SlowLeader::default(), cluster.clone())));
    }
    // A proposal can be committed after its proposer has crashed.
    let shared = shared.clone();
    spawner.spawn(&CancellationToken::new(), async move {
        while let Some(proposal) = proposals.recv().await {
            delay(&shared, 1..20).await;
            shared.lock().propose(index, proposal);
        }
    });
    world.agents.insert(
        index,
        Agent {
            router: RequestRouter { cluster, requests },
            replica,
            crashed,
            channels: [].into(),
        },
    );
}

/// Starts the backup tasks of an agent, as `run` does.
fn start_backup_tasks(spawner: &Spawner, agent: &CancellationToken, cluster: &Arc<AgentContext>) {
    macro_rules! periodic {
        ($($task:ty),*) => {
            $(spawner.spawn(agent, Box::pin(background::drive(<$task>::default(), cluster.clone())));)*
        };
    }
    periodic!(backups::Schedule, backups::Repair, backups::SpaceBudget, backups::Conflicts);
    periodic!(
        backups::RecorderCheck,
        backups::Uploads,
        backups::kit::Kits,
        comparison::ComparisonTask
    );
    spawner.spawn(agent, Box::pin(backups::record_deltas(cluster.clone())));
}

async fn follow_log(world: SharedWorld, index: usize) {
    let mut changed = world.lock().log.changed.subscribe();
    loop {
        let is_slow = world.lock().rng.random_ratio(1, 50);
        delay(&world, if is_slow { 100..1000 } else { 1..20 }).await;
        changed.borrow_and_update();
        world.lock().deliver(index);
        changed.changed().await.expect("the log outlives the agents");
    }
}

fn assemble(
    host: &str,
    settings: HostSettings,
    replica: &Replica,
    network: AgentNetwork,
) -> Arc<AgentContext> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("simulation/agent.toml");
    let (mut file, _warnings) = spec::agent_file::load(&path).unwrap();
    host.clone_into(&mut file.host);
    let (control, HostSettings { disk, state_dir, .. }) = (replica.control.clone(), &settings);
    let peers = Arc::new(Peers::simulated(Box::new(network)));
    let transport = Arc::new(RaftTransport::new(peers.clone(), Handle::current()));
    let superseded = Superseded::new(control.clone(), transport.clone(), disk.clone(), state_dir);
    superseded.has_asked.send_replace(true);
    let joining = Joining::read(disk.clone(), state_dir);
    let group = AgentGroup::new(
        file,
        replica.local_agent(),
        RuntimeThread::current(),
        peers,
        transport,
        superseded,
        joining,
    );
    let (events, _) = mpsc::channel(1);
    AgentContext::new(
        settings,
        control,
        Some(Arc::new(group)),
        events,
        bucket::Variables::default(),
        Handle::current(),
    )
}

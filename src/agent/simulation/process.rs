//! Assembles an agent from its real parts and starts its tasks. The counterpart of `run`.

use std::{
    path::Path,
    sync::Arc,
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
    machine::FakeMachine,
    network::AgentNetwork,
    node::Link,
    world::{Agent, STATE_DIR, SharedWorld, delay},
};
use crate::{
    background,
    cluster::AgentContext,
    group::{
        AgentGroup, joining::Joining, peers::Peers, superseded::Superseded,
        transport::RaftTransport,
    },
    maintenance::slow_leader::SlowLeader,
    reconcile::{REQUESTS_MAX, Reconciler},
    recovery::salvage::FromBackups,
    requests::RequestRouter,
    runtime_thread::RuntimeThread,
};

#[derive(Debug)]
struct SimulatedClock {
    started: Instant,
}

impl Clock for SimulatedClock {
    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }

    fn wall(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_800_000_000) + self.started.elapsed()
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
    let (nonce, node) = (world.rng.random(), &world.nodes[index]);
    let settings = HostSettings {
        manager: "/simulated/bin/etcd-manager".into(),
        state_dir: STATE_DIR.into(),
        records: "/simulated/records".into(),
        disk: node.system_disk.clone(),
        clock: Arc::new(SimulatedClock { started: world.started }),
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
    world
        .agents
        .insert(index, Agent { router: RequestRouter { cluster, requests }, replica, crashed });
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

//! Starts a real agent on a fake machine and network. The counterpart of `agent::run`.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use agent::assembly::{AgentHandle, Parts};
use base::Clock;
use host::HostSettings;
use rand::RngExt as _;
use tokio::{
    sync::mpsc,
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

use super::{
    machine::FakeMachine,
    network::AgentNetwork,
    node::Link,
    replica::Replica,
    world::{Agent, STATE_DIR, SharedWorld, delay},
};

#[derive(Debug)]
pub(super) struct SimulatedClock {
    pub(super) started: Instant,
    pub(super) ahead_s: Arc<AtomicI64>,
}

/// Midnight on Monday, 1 February 2027, when every period of the retention ends.
pub(super) const NEW_PERIODS_S: u64 = 1_801_440_000;

/// The time on a correct clock.
pub(super) fn wall_ms(since_start: Duration) -> u64 {
    (NEW_PERIODS_S - 90) * 1000 + base::millis(since_start)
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
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("agent.toml");
    let (mut file, _warnings) = spec::agent_file::load(&path).unwrap();
    file.host.clone_from(&node.host);
    let parts = Parts {
        file,
        settings,
        control: replica.control.clone(),
        local_agent: replica.local_agent(),
        network: Box::new(AgentNetwork { world: shared.clone(), from: index }),
    };
    let (handle, reconciler) = AgentHandle::new(parts, &|host| {
        let (world, control) = (shared.clone(), replica.control.clone());
        let (boot_id, host) = (node.boot_id(), Arc::downgrade(host));
        Arc::new(FakeMachine { world, index, boot_id, host, control })
    });

    let (crashed, spawner) = (CancellationToken::new(), &world.spawner);
    spawner.spawn(&crashed, async { reconciler.await.expect("the reconciler does not fail") });
    spawner.spawn(&crashed, host::run_preparations(handle.host().clone(), handle.salvager()));
    spawner.spawn(&crashed, host::run_tasks(handle.host().clone(), handle.salvager()));
    spawner.spawn(&crashed, follow_log(shared.clone(), index));
    if world.storage.is_some() {
        for task in handle.backup_tasks() {
            spawner.spawn(&crashed, task);
        }
    }
    if world.has_preference() {
        spawner.spawn(&crashed, handle.leadership_task());
    }
    // A proposal can be committed after its proposer has crashed.
    let shared = shared.clone();
    spawner.spawn(&CancellationToken::new(), async move {
        while let Some(proposal) = proposals.recv().await {
            delay(&shared, 1..20).await;
            shared.lock().propose(index, proposal);
        }
    });
    world.agents.insert(index, Agent { handle, replica, crashed, channels: [].into() });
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

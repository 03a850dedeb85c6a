//! Forms a cluster, and then subjects it to a random series of requests and faults.

use agent::assembly::Call;
use control::recovery::Phase;
use rand::{RngExt as _, seq::IndexedRandom as _};
use tokio::time::{Duration, Instant, sleep};
use tokio_util::sync::CancellationToken;
use wire::agentpb::{PauseRequest, RestartRequest, StartRequest, StopRequest};

use super::{
    heal,
    node::{BAD_SETTING, DataDisk, Link},
    operator::{
        GOOD_SETTING, Operator, TIMEOUT_MS, drain_request, pause_request, recover_request, undrain,
    },
    patching::{JOB_TIMEOUT, patch_all, start_drain, start_job},
    process::bring_up,
    world::{SharedWorld, TICK, World, delay},
};

/// The longest wait for a trigger.
const TRIGGER_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
enum Request {
    GoodSetting,
    BadSetting,
    Resize,
    Replace,
    Restart,
    Stop,
    Start,
    Pause,
    Resume,
    Recover,
    Restore,
    Drain,
    Undrain,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    Election,
    Interrupt,
    AgentCrash,
    NodeCrash,
    Partition,
    PowerCut,
    DiskLoss,
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Request(Request),
    /// A fault on one host.
    Fault(Fault),
    /// The same fault on a majority of the hosts.
    Disaster(Fault),
    /// Patch jobs on this many hosts.
    Patch(usize),
}

/// The events and their weights.
const EVENTS: [(Event, u32); 24] = [
    (Event::Request(Request::GoodSetting), 3),
    (Event::Request(Request::BadSetting), 5),
    (Event::Request(Request::Resize), 2),
    (Event::Request(Request::Replace), 2),
    (Event::Request(Request::Restart), 1),
    (Event::Request(Request::Stop), 1),
    (Event::Request(Request::Start), 1),
    (Event::Request(Request::Pause), 1),
    (Event::Request(Request::Resume), 1),
    (Event::Request(Request::Recover), 1),
    (Event::Request(Request::Restore), 4),
    (Event::Request(Request::Drain), 3),
    (Event::Request(Request::Undrain), 1),
    (Event::Patch(1), 2),
    (Event::Patch(3), 2),
    (Event::Fault(Fault::Election), 2),
    (Event::Fault(Fault::Interrupt), 1),
    (Event::Fault(Fault::AgentCrash), 3),
    (Event::Fault(Fault::NodeCrash), 1),
    (Event::Fault(Fault::Partition), 2),
    (Event::Fault(Fault::PowerCut), 2),
    (Event::Fault(Fault::DiskLoss), 5),
    (Event::Disaster(Fault::PowerCut), 1),
    (Event::Disaster(Fault::DiskLoss), 5),
];

/// Starts the agents and forms the cluster.
pub(super) async fn start(operator: &mut Operator) {
    let world = operator.world.clone();
    world.lock().spawner.spawn(&CancellationToken::new(), tick(world.clone()));
    start_agents(operator).await;
    heal::form(operator).await;
}

pub(super) async fn start_agents(operator: &Operator) {
    (0..operator.size).for_each(|index| bring_up(&operator.world, index));
    operator.world.lock().elect();
    operator.wait_until(TRIGGER_MAX, |world| world.log.state().group.leader.is_some()).await;
}

pub(super) async fn run(operator: &mut Operator) {
    start(operator).await;
    let world = operator.world.clone();
    // Repairs must work while a rolled-back setting is pending, which chance alone rarely arranges.
    if world.lock().rng.random_ratio(1, 4) {
        operator.setting = BAD_SETTING;
        drop(operator.send(operator.apply()).await);
    }
    let count = {
        let mut world = world.lock();
        world.log.churn_percent = *[0, 0, 3, 15].choose(&mut world.rng).unwrap();
        world.rng.random_range(1..=6)
    };
    let opening: usize = world.lock().rng.random_range(0..8);
    match opening {
        0 if operator.setting != BAD_SETTING => patch_all(operator).await,
        // A drain that starts among faults rarely gets the lock.
        1 | 2 => {
            let request = drain_request(&world.lock().nodes[opening].host);
            drop(operator.send(Call::Drain(request)).await);
        }
        _ => {}
    }
    for _ in 0..count {
        let (event, index) = choose_event(&mut world.lock());
        match event {
            Event::Request(request) => send(operator, request, index),
            Event::Fault(fault) => inject(&world, fault, index),
            Event::Patch(jobs) => {
                for host in index..index + jobs {
                    start_job(&world, host % operator.incarnations.len(), JOB_TIMEOUT);
                }
            }
            Event::Disaster(fault) => {
                let hosts = world.lock().nodes.len();
                // The survivors then lack the last writes.
                if world.lock().rng.random_ratio(1, 3) {
                    for offset in hosts / 2 + 1..hosts {
                        inject(&world, Fault::NodeCrash, (index + offset) % hosts);
                    }
                }
                (0..=hosts / 2).for_each(|offset| inject(&world, fault, (index + offset) % hosts));
            }
        }
        await_trigger(operator).await;
    }
    // A late loss tests automatic replacement in whatever state the events have left.
    if world.lock().rng.random_ratio(1, 3) {
        inject(&world, Fault::DiskLoss, 0);
    }
}

async fn tick(world: SharedWorld) {
    loop {
        sleep(TICK).await;
        world.lock().step();
    }
}

/// Chooses an event and its host, with a bias towards the leader agent's.
fn choose_event(world: &mut World) -> (Event, usize) {
    let (event, _) = EVENTS.choose_weighted(&mut world.rng, |(_, weight)| *weight).unwrap();
    let any = world.rng.random_range(0..world.nodes.len());
    (*event, world.log.leader.filter(|_| world.rng.random_ratio(1, 3)).unwrap_or(any))
}

/// Waits for a random moment. Most are defined by the agents' progress, so that events also hit brief phases.
async fn await_trigger(operator: &Operator) {
    let world = &operator.world;
    let kind = world.lock().rng.random_range(0..6);
    let commits = match kind {
        0 => return delay(world, 0..300).await,
        1 | 2 => 1..25,
        3 => {
            delay(world, 1000..6000).await;
            operator.wait_until(TRIGGER_MAX, World::is_idle).await;
            return;
        }
        _ => {
            let has_opened = |world: &World| {
                world.log.state().recovery.as_ref().is_some_and(|it| it.phase == Phase::Opened)
            };
            if !operator.wait_until(TRIGGER_MAX, has_opened).await {
                return;
            }
            0..16
        }
    };
    let commits: u64 = world.lock().rng.random_range(commits);
    let target = world.lock().log.state().applied + commits;
    operator.wait_until(TRIGGER_MAX, |world| world.log.state().applied >= target).await;
}

fn send(operator: &mut Operator, request: Request, index: usize) {
    let (node, timeout_ms) = (operator.world.lock().nodes[index].name.clone(), TIMEOUT_MS);
    let hosts = operator.incarnations.len();
    let host = operator.world.lock().nodes[index].host.clone();
    let holder = operator.world.lock().log.state().drain.as_ref().map(|it| it.host.clone());
    match request {
        Request::GoodSetting => {
            operator.setting = GOOD_SETTING + operator.world.lock().rng.random_range(0..3);
        }
        Request::BadSetting => operator.setting = BAD_SETTING,
        Request::Resize => operator.size = if operator.size == hosts { hosts - 1 } else { hosts },
        Request::Replace => operator.incarnations[index] += 1,
        _ => {}
    }
    drop(operator.send(match request {
        Request::GoodSetting | Request::BadSetting | Request::Resize | Request::Replace => {
            operator.apply()
        }
        Request::Restart => Call::Restart(RestartRequest { node, timeout_ms }),
        Request::Stop => Call::Stop(StopRequest { nodes: vec![node], timeout_ms }),
        Request::Start => Call::Start(StartRequest { nodes: Vec::new(), timeout_ms }),
        Request::Pause => Call::Pause(pause_request()),
        Request::Resume => Call::Pause(PauseRequest { resume: true, ..pause_request() }),
        Request::Recover => Call::Recover(recover_request()),
        Request::Restore => operator.restore(),
        Request::Drain => return start_drain(&operator.world, &host),
        Request::Undrain => undrain(&holder.unwrap_or(host)),
    }));
}

pub(super) fn inject(shared: &SharedWorld, fault: Fault, index: usize) {
    let world = &mut *shared.lock();
    world.note(format_args!("fault {fault:?} on host {}", index + 1));
    let node = &mut world.nodes[index];
    if !matches!(fault, Fault::Election | Fault::Interrupt | Fault::AgentCrash) {
        node.last_fault = Some(Instant::now());
    }
    match fault {
        Fault::Election => world.elect(),
        Fault::Interrupt => {
            if let Some(agent) = world.log.leader.and_then(|it| world.agents.get(&it)) {
                agent.handle.interrupt(world.log.state().goal_number);
            }
        }
        Fault::AgentCrash => world.crash_agent(index),
        Fault::NodeCrash => node.crash(),
        Fault::Partition => node.link = Link::Isolated,
        Fault::PowerCut => world.power_off(index),
        Fault::DiskLoss => {
            node.crash();
            node.disk = DataDisk::default();
        }
    }
    world.step();
    if matches!(fault, Fault::AgentCrash | Fault::Partition | Fault::PowerCut) {
        let (shared, outage) = (shared.clone(), world.duration(200..30_000));
        world.spawner.spawn(&CancellationToken::new(), async move {
            sleep(outage).await;
            shared.lock().note(format_args!("host {} is back", index + 1));
            bring_up(&shared, index);
        });
    }
}

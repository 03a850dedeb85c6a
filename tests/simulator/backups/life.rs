//! One life of a cluster with backups: a random series of commands and faults under a load of writes.

use rand::{RngExt as _, seq::IndexedRandom as _};
use tokio_util::sync::CancellationToken;

use super::{
    audit, calm,
    commands::{Command, start},
    disasters,
    faults::{self, Fault, Harm},
    restore, trials, workstation, writes,
};
use crate::{
    operator::Operator,
    schedule::{self, Fault as HostFault},
    storage::settings::Family,
    world::{SharedWorld, delay},
};

#[derive(Debug, Clone, Copy)]
enum Event {
    Command(Command),
    Restore,
    /// A restore during which a host loses power.
    InterruptedRestore,
    Host(HostFault),
    /// A power cut on all hosts.
    Blackout,
    /// One member becomes corrupt while another is cut off, so that no majority agrees.
    Dispute,
    /// `backup prune` on the workstation.
    Prune,
    LostMajority,
    Storage(Fault),
}

/// The events and their weights.
const EVENTS: [(Event, u32); 32] = [
    (Event::Command(Command::Create), 3),
    (Event::Command(Command::Verify), 2),
    (Event::Command(Command::Prune), 2),
    (Event::Prune, 2),
    (Event::Restore, 4),
    (Event::LostMajority, 3),
    (Event::InterruptedRestore, 6),
    (Event::Host(HostFault::Election), 2),
    (Event::Host(HostFault::AgentCrash), 3),
    (Event::Host(HostFault::NodeCrash), 2),
    (Event::Host(HostFault::Partition), 2),
    (Event::Host(HostFault::PowerCut), 1),
    (Event::Host(HostFault::DiskLoss), 1),
    (Event::Blackout, 1),
    (Event::Dispute, 2),
    (Event::Storage(Fault::PowerCutInWrite), 4),
    (Event::Storage(Fault::WriteError), 2),
    (Event::Storage(Fault::FullDisk), 2),
    (Event::Storage(Fault::Unmount), 3),
    (Event::Storage(Fault::SlowDisks), 2),
    (Event::Storage(Fault::BucketOutage), 2),
    (Event::Storage(Fault::BucketErrors), 2),
    (Event::Storage(Fault::StaleListing), 2),
    (Event::Storage(Fault::ClockJump), 2),
    (Event::Storage(Fault::JumpAndOutage), 2),
    (Event::Storage(Fault::BriefCorruption), 1),
    (Event::Storage(Fault::FailingTests), 2),
    (Event::Storage(Fault::CorruptMember), 1),
    (Event::Storage(Fault::Harm(Harm::Deletion)), 3),
    (Event::Storage(Fault::Harm(Harm::Truncation)), 1),
    (Event::Storage(Fault::Harm(Harm::Overwriting)), 2),
    (Event::Storage(Fault::Harm(Harm::Rot)), 1),
];

pub(crate) async fn run(operator: &mut Operator) {
    schedule::start(operator).await;
    let world = operator.world.clone();
    let count = {
        let mut world = world.lock();
        let settings = world.storage().settings;
        world.note(format_args!("{settings:?}"));
        world.rng.random_range(6..16)
    };
    let mut clients = start_clients(&world);
    if world.lock().storage().settings.has_small_disks {
        world.lock().spawner.spawn(&clients, faults::interrupt_deletions(world.clone()));
    }
    Box::pin(open(operator)).await;
    for _ in 0..count {
        delay(&world, 0..30_000).await;
        let (event, index) = {
            let world = &mut *world.lock();
            let (event, _) = EVENTS.choose_weighted(&mut world.rng, |(_, weight)| *weight).unwrap();
            let any = world.rng.random_range(0..world.nodes.len());
            (*event, world.log.leader.filter(|_| world.rng.random()).unwrap_or(any))
        };
        match event {
            Event::Dispute | Event::Storage(Fault::CorruptMember | Fault::BriefCorruption)
                if trials::needs_true_data(&mut world.lock()) => {}
            Event::Command(command) => drop(start(&world, command, index)),
            Event::Restore => Box::pin(restore::run(operator, index)).await,
            Event::Prune => Box::pin(workstation::prune(operator, index)).await,
            Event::LostMajority => disasters::lose_majority(operator, index).await,
            Event::InterruptedRestore => Box::pin(restore::interrupt(operator, false)).await,
            Event::Host(fault) => schedule::inject(&world, fault, index),
            Event::Blackout => {
                (0..operator.size).for_each(|it| schedule::inject(&world, HostFault::PowerCut, it));
            }
            Event::Dispute => {
                faults::inject(&world, Fault::CorruptMember, index);
                schedule::inject(&world, HostFault::Partition, (index + 1) % operator.size);
            }
            Event::Storage(fault) => faults::inject(&world, fault, index),
        }
    }
    // Only encrypted backups have a rebuild kit.
    let has_kits = world.lock().storage().settings.encrypts;
    if world.lock().rng.random_ratio(if has_kits { 4 } else { 1 }, 4) {
        clients.cancel();
        Box::pin(disasters::rebuild(operator)).await;
        clients = start_clients(&world);
    }
    if Box::pin(calm::run(operator)).await {
        Box::pin(trials::run(operator)).await;
    }
    clients.cancel();
}

/// Some lives on three hosts begin with an event that needs a healthy cluster, which is rare later.
async fn open(operator: &Operator) {
    let settings = operator.world.lock().storage().settings;
    if settings.family != Family::Hosts {
        return;
    }
    delay(&operator.world, 30_000..60_000).await;
    if settings.turn.is_multiple_of(2) {
        let survivor = operator.world.lock().rng.random_range(0..operator.size);
        disasters::lose_majority(operator, survivor).await;
    } else {
        Box::pin(restore::interrupt(operator, true)).await;
    }
}

/// Starts the writes and the audits, which run until the result is cancelled.
fn start_clients(world: &SharedWorld) -> CancellationToken {
    let (spawner, clients) = (world.lock().spawner.clone(), CancellationToken::new());
    spawner.spawn(&clients, writes::run(world.clone()));
    spawner.spawn(&clients, audit::run(world.clone()));
    clients
}

//! The trials that need three hosts: backups without the leader agent or its disk, and a backup across
//! a restore.

use backup::Revisions;
use base::Epoch;
use ops::outcome::OK;
use tokio::time::{Duration, Instant, sleep};

use super::{
    audit::NOTICED,
    calm::verified,
    commands::{Command, start, stop_schedule},
    faults::{self, Fault},
    restore::{checked, choose},
    uploads,
    workstation::Options,
};
use crate::{
    heal,
    operator::Operator,
    ports::Port,
    process::bring_up,
    world::{SharedWorld, World},
};

/// The other hosts continue without the leader agent, which later gets its copy. Any agent then
/// takes and verifies a backup on request (invariant 8).
pub(super) async fn lose_leader_agent(operator: &Operator) {
    let world = &operator.world;
    let Some(leader) = world.lock().log.leader else { return };
    world.lock().note(format_args!("the agent on host {} stops", leader + 1));
    world.lock().crash_agent(leader);
    await_new_backup(world, Some(leader)).await;
    bring_up(world, leader);
    await_new_backup(world, None).await;
    for index in 0..operator.size {
        for command in [Command::Create, Command::Verify] {
            let has_succeeded = start(world, command, index).await.unwrap_or_default();
            // A host may keep a corrupt member's deltas, and then reports that they lead elsewhere.
            let may_fail = world.lock().has_wrong_writes();
            assert!(
                world.lock().holds("command", has_succeeded, may_fail),
                "invariant 8: {command:?} fails without a fault"
            );
        }
    }
    world.lock().coverage.insert("backups without the leader agent");
}

/// Backups and deltas reach the bucket while the leader agent's disk is full (invariant 11).
pub(super) async fn fill_leader_disk(operator: &Operator) {
    let world = &operator.world;
    let Some(leader) = world.lock().log.leader else { return };
    faults::fill_disk(&mut world.lock(), leader);
    // A backup that is under way may still come from the leader agent.
    for _ in 0..2 {
        await_new_backup(world, Some(leader)).await;
    }
    faults::end(world, Fault::FullDisk, leader);
    await_new_backup(world, None).await;

    stop_schedule(operator).await;
    sleep(Duration::from_secs(60)).await;
    faults::fill_disk(&mut world.lock(), leader);
    let deadline = Instant::now() + NOTICED;
    let (epoch, first) = {
        let world = &mut *world.lock();
        (world.etcd().epoch.get(), world.etcd().keys.revision + 1)
    };
    while !bucket_restores(&mut world.lock(), Revisions { epoch, first, last: first }) {
        assert!(Instant::now() < deadline, "invariant 11: the bucket lacks revision {first}");
        sleep(Duration::from_secs(3)).await;
    }
    world.lock().coverage.insert("uploads beside a full disk");
}

fn bucket_restores(world: &mut World, revisions: Revisions) -> bool {
    Revisions::without(&[revisions], &world.restorable_from_bucket()).is_empty()
}

/// The uploader's clock is ahead for a moment, and the bucket fails. The audits check the reported
/// time meanwhile (invariant 12).
pub(super) async fn jump_before_outage(operator: &Operator) {
    let Some(leader) = operator.world.lock().log.leader else { return };
    faults::inject(&operator.world, Fault::JumpAndOutage, leader);
    sleep(Duration::from_secs(70)).await;
}

/// The uploader's member is corrupt, and is replaced before a backup compares it with the others.
/// The bucket must lead to the true state again, although no backup is due (invariant 12).
pub(super) async fn replace_corrupt_member(operator: &mut Operator) {
    let world = operator.world.clone();
    stop_schedule(operator).await;
    sleep(Duration::from_secs(10)).await;
    let Some(leader) = world.lock().log.leader else { return };
    faults::inject(&world, Fault::BriefCorruption, leader);
    // The agents may remove the wrong write within seconds.
    let mut found = None;
    for _ in 0..30 {
        sleep(Duration::from_secs(1)).await;
        let survey = world.lock().survey();
        found = uploads::contradicted(&world.lock(), &survey);
        if found.is_some() {
            break;
        }
    }
    let Some((name, wrong)) = found else { return };
    Box::pin(heal::run(operator)).await;
    let deadline = Instant::now() + NOTICED;
    while world
        .lock()
        .restorable_from_bucket()
        .iter()
        .all(|it| (it.epoch, it.last) < (wrong.epoch, wrong.last))
    {
        assert!(
            Instant::now() < deadline,
            "invariant 12: the bucket's latest state still has the wrong write in {name}"
        );
        sleep(Duration::from_secs(5)).await;
    }
    world.lock().coverage.insert("corrupt member replaced");
}

/// Waits until all locations but one host's have the same new verified backup.
async fn await_new_backup(world: &SharedWorld, except: Option<usize>) {
    let (deadline, earlier) = (Instant::now() + NOTICED, verified(&world.lock()));
    loop {
        sleep(Duration::from_secs(3)).await;
        let mut latest = verified(&world.lock());
        except.map(|it| latest.remove(it));
        if !earlier.contains(&latest[0]) && latest.iter().all(|it| *it == latest[0]) {
            return;
        }
        assert!(Instant::now() < deadline, "invariant 8: the latest backups are {latest:?}");
    }
}

/// A backup starts before a restore, and reaches its member only afterwards. It must not pass for a
/// backup of the earlier generation (invariant 2).
pub(super) async fn back_up_across_restore(operator: &Operator) {
    let world = &operator.world;
    let Some(agent) = world.lock().log.leader else { return };
    let Some(state) = choose(operator, agent).await else { return };
    let host = (agent + 1) % operator.size;
    stall(&mut world.lock(), host);
    let backup = start(world, Command::Create, host);
    let printed = checked(operator, Some(state), Options { agent, ..Options::default() }).await;
    world.lock().storage().stalled = None;
    backup.await.expect("the backup ends");
    let world = &mut *world.lock();
    for id in world.true_catalog().routes().iter().map(|it| it.manifest.id) {
        let last = world.generations.get(&Epoch::new(id.epoch)).map(|it| it.keys.revision);
        assert!(last >= Some(id.revision), "invariant 2: backup {id} is of another generation");
    }
    world.coverage.extend((printed.status == OK).then_some("backup across a restore"));
}

fn stall(world: &mut World, host: usize) {
    world.note(format_args!("host {} cannot connect to the members", host + 1));
    world.storage().stalled = Some(host);
    world.nodes[host].last_fault = Some(Instant::now());
    let open = world.connections.iter().filter(|it| it.route.0 == host && it.route.2 == Port::Etcd);
    open.for_each(|it| it.broken.cancel());
}

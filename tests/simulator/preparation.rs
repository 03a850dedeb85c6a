//! Restores of a serving cluster, with one fault in each phase of their preparation (R23).

use control::recovery::Phase;
use lineage::REVISION_MARGIN;
use tokio::time::{Duration, sleep};

use super::{
    operator::{OPERATION_MAX, Operator},
    process::bring_up,
    schedule,
    world::World,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    Testing,
    Building,
    Prepared,
    Fencing,
    Switching,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    LeaderCrash,
    LostHost,
    /// Clients write this many revisions.
    Writes(i64),
}

impl Moment {
    fn has_come(self, world: &World) -> bool {
        let phase = world.log.state().recovery.as_ref().map(|it| it.phase);
        let prepared = world.nodes.iter().filter(|it| it.disk.prepared.is_some()).count();
        match self {
            Self::Testing => world.nodes.iter().any(|it| it.preparation_steps > 0),
            Self::Building => prepared > 0,
            Self::Prepared => prepared == world.nodes.len(),
            Self::Fencing => phase == Some(Phase::Gathering),
            Self::Switching => phase == Some(Phase::Chosen),
        }
    }
}

pub(super) async fn run(operator: &mut Operator, moment: Moment, fault: Fault) {
    schedule::start(operator).await;
    sleep(Duration::from_secs(5)).await;
    let world = operator.world.clone();
    // Far above the range of the next epoch, so that the bump depends on it.
    let high = 9000 * REVISION_MARGIN;
    world.lock().nodes.iter_mut().for_each(|it| (it.revision, it.preparation_steps) = (high, 0));
    let pids = || Vec::from_iter(world.lock().nodes.iter().map(|it| (it.pid, it.is_alive())));
    let before = pids();
    let _response = operator.send(operator.restore());
    assert!(operator.wait_until(OPERATION_MAX, |it| moment.has_come(it)).await, "{moment:?}");
    let leader = world.lock().log.leader.unwrap();
    // The first host has the snapshot.
    let victim = if fault == Fault::LeaderCrash { leader } else { 1 + usize::from(leader == 1) };
    match fault {
        Fault::LeaderCrash | Fault::LostHost => world.lock().crash_agent(victim),
        Fault::Writes(count) => world.lock().nodes.iter_mut().for_each(|it| it.revision += count),
    }
    world.lock().step();
    sleep(Duration::from_secs(if fault == Fault::LostHost { 40 } else { 1 })).await;
    bring_up(&world, victim);
    sleep(2 * host::PREPARATION_LEASE).await;
    operator.await_idle().await;
    if world.lock().log.state().recoveries.is_empty() {
        assert_eq!(pids(), before, "R23: a preparation has stopped a node");
    }
    let has_files = world.lock().nodes.iter().any(|it| it.disk.prepared.is_some());
    assert!(!has_files, "R23: prepared data is left behind");
}

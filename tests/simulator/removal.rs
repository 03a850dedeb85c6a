//! Loses the quorum after etcd has removed a stopped member, but before the agents have recorded that.

use agent::assembly::{self, Call};
use wire::agentpb::StopRequest;

use super::{
    operator::{OPERATION_MAX, Operator, TIMEOUT_MS},
    schedule::{self, Fault, inject},
};

/// Marks a run in which the agents still counted the removed member when the quorum was lost.
pub(super) const UNRECORDED: &str = "unrecorded removal";

pub(super) async fn run(operator: &mut Operator) {
    schedule::start(operator).await;
    let world = operator.world.clone();
    operator.size -= 1;
    let size = operator.size;
    let nodes = vec![world.lock().nodes[size].name.clone()];
    operator.command(Call::Stop(StopRequest { nodes, timeout_ms: TIMEOUT_MS })).await;
    drop(operator.send(operator.apply()));
    let is_removed = operator.wait_until(OPERATION_MAX, |it| it.etcd().members.len() == size).await;
    assert!(is_removed, "the member is never removed");
    let leader = world.lock().log.leader.unwrap();
    inject(&world, Fault::AgentCrash, leader);
    (0..size / 2).for_each(|index| inject(&world, Fault::DiskLoss, index));
    let world = &mut *world.lock();
    if assembly::voters(world.log.state()).len() > size {
        world.coverage.insert(UNRECORDED);
    }
}

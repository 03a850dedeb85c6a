//! Runs several real agents on simulated time, from a seed (docs/internals/testing.md).
//!
//! `schedule` injects requests and faults, and `heal` then requires convergence. `world` holds the
//! true state of the fake hosts, and checks the safety rules against it. A violation is a panic.
//! `backups` has a schedule of its own, for clusters with keys and backups.
#![cfg(test)]

mod advice;
mod backups;
mod connections;
mod etcd;
mod etcd_server;
mod executor;
mod heal;
mod machine;
mod network;
mod node;
mod operator;
mod other_files;
mod patching;
mod ports;
mod preparation;
mod process;
mod removal;
mod replica;
mod schedule;
mod storage;
mod tests;
mod world;

use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::runtime::Builder;

use self::{
    executor::Spawner,
    operator::{Operator, Withheld},
    world::World,
};

/// The result of one schedule.
struct Report {
    violation: Option<String>,
    /// Every request, fault and committed entry, with its time.
    trace: Vec<String>,
    /// The notable situations that occurred.
    coverage: BTreeSet<&'static str>,
    tally: storage::excuses::Tally,
}

fn run(seed: u64) -> Report {
    run_without(seed, |_| false)
}

fn run_without(seed: u64, withheld: Withheld) -> Report {
    run_script(seed, withheld, Script::Changes)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Script {
    /// Random requests and faults, without backups.
    Changes,
    /// A restore with one fault.
    Restore(preparation::Moment, preparation::Fault),
    /// A loss of the quorum during the removal of a member.
    Removal,
    Backups,
}

fn run_script(seed: u64, withheld: Withheld, script: Script) -> Report {
    // The runtime has no I/O driver, so any use of a real socket panics.
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let _context = runtime.enter();
    let spawner = Spawner::default();
    let world = Arc::new(Mutex::new(World::new(seed, spawner.clone(), script == Script::Backups)));
    let mut operator = Operator::new(world.clone(), withheld);
    let script = async move {
        match script {
            Script::Changes => schedule::run(&mut operator).await,
            Script::Restore(moment, fault) => preparation::run(&mut operator, moment, fault).await,
            Script::Removal => removal::run(&mut operator).await,
            Script::Backups => return Box::pin(backups::life::run(&mut operator)).await,
        }
        heal::run(&mut operator).await;
    };
    let result = catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(executor::run(seed, &spawner, Box::pin(script)));
    }));
    let violation = result.err().map(|panic| match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(other) => other.downcast_ref::<&str>().copied().unwrap_or("panic").to_owned(),
    });
    let mut world = world.lock();
    // The agents refer back to the world.
    let agents = std::mem::take(&mut world.agents);
    let report = Report {
        violation: violation.map(|text| format!("{text}\n{}", circumstances(&world))),
        trace: std::mem::take(&mut world.trace),
        coverage: std::mem::take(&mut world.coverage),
        tally: std::mem::take(&mut world.tally),
    };
    drop(world);
    drop((agents, spawner.take_all()));
    report
}

/// The true state, the history of the advice, and the last status that the operator has read.
fn circumstances(world: &World) -> String {
    let status = world.last_status.as_ref().map(|it| {
        let (host, problems, next) = (&it.agent.host, it.problems(), it.next_step());
        format!("status of {host}, after {:?}:\n{problems:#?}\n{next:?}", it.last)
    });
    format!("{world:?}\n{}\n{}", world.advice.join("\n"), status.unwrap_or_default())
}

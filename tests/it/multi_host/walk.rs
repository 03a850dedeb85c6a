//! R19 as a random walk on the production profile. Each step starts an operation, disturbs it with up
//! to two accidents, and then follows only the printed advice. During a partial failure, it also
//! checks the claims of `status` (R21).
//!
//! The seed decides the cluster and all steps, so `scripts/walk SEED` repeats a failed walk, apart from
//! the timing of the processes. See docs/internals/testing.md.

mod accidents;
mod checks;
mod claims;
mod links;
pub(super) mod operator;
mod steps;

use anyhow::{Context, Result};

use self::{
    accidents::Site,
    checks::Ledger,
    steps::{Accident, Fault, Mix, Operation, Ports, Step, Walk},
};
use crate::harness::{
    hosts::{Hosts, Profile},
    note,
    oracle::Kind,
    soak,
    switch::Link,
};

fn run(walk: &Walk) -> Result<()> {
    take_all(walk, form(walk, None)?)
}

fn form(walk: &Walk, disk_mb: Option<u64>) -> Result<Hosts> {
    note(&format!("{walk:?}"));
    let mode = if walk.is_automatic { "auto" } else { "ask" };
    let any_loss = if walk.server == Kind::Ours { "" } else { "max-loss = \"any\"" };
    let settings = format!("[recovery]\nmode = \"{mode}\"\n{any_loss}");
    let profile =
        Profile { hosts: walk.hosts, settings: &settings, disk_mb, ..Profile::of(walk.server) };
    Hosts::new(profile)
}

fn take_all(walk: &Walk, mut hosts: Hosts) -> Result<()> {
    take_steps(&mut hosts, &walk.steps).inspect_err(|_| show_state(&hosts))
}

fn take_steps(hosts: &mut Hosts, steps: &[Step]) -> Result<()> {
    let mut ledger = Ledger::default();
    ledger.check(hosts)?;
    for (step, number) in steps.iter().zip(1..) {
        note(&format!("step {number}: {step:?}"));
        take_step(hosts, &mut ledger, step).with_context(|| format!("step {number}: {step:?}"))?;
        note(&format!("step {number} passed"));
    }
    ledger.check_restore(hosts)
}

fn take_step(hosts: &mut Hosts, ledger: &mut Ledger, step: &Step) -> Result<()> {
    let writer = ledger.start_writer(hosts);
    Site::new(hosts, ledger.revision()).disturb(step)?;
    operator::follow_advice(hosts)?;
    ledger.add(writer)?;
    ledger.check(hosts)
}

fn show_state(hosts: &Hosts) {
    for number in &hosts.numbers {
        note(&format!("--- agent {number}\n{}", hosts.log_of(*number)));
        if let Ok(output) = hosts.run_at(*number, &["logs", &hosts.node(*number)]) {
            note(&format!("--- node {number}\n{}", output.out));
        }
    }
    for command in ["events", "status"] {
        if let Ok(output) = hosts.run(&[command]) {
            note(&format!("--- {command}\n{}{}", output.out, output.err));
        }
    }
}

#[test]
fn the_advice_leads_out_of_a_fixed_series_of_accidents_r19() -> Result<()> {
    let steps = vec![
        Step {
            operation: Operation::RestartAll,
            accidents: vec![(500, Accident::Interrupt), (0, Accident::LostDisks(vec![16, 17]))],
        },
        Step { operation: Operation::Restore, accidents: vec![(3000, Accident::Reinstall(15))] },
    ];
    run(&Walk { server: Kind::Ours, hosts: 3, is_automatic: false, steps })
}

#[test]
fn soak_the_advice_leads_out_of_disturbed_drains() -> Result<()> {
    let steps = [
        (Operation::Drain(15), Accident::Second(Operation::Prefer(15))),
        (Operation::Patch(16), Accident::PowerLoss),
        (Operation::Drain(17), Accident::LostDisks(vec![15])),
        (Operation::Drain(17), Accident::LostDisks(vec![15, 16])),
    ];
    let steps = steps.map(|(operation, it)| Step { operation, accidents: vec![(2000, it)] });
    run(&Walk { server: Kind::Ours, hosts: 3, is_automatic: false, steps: steps.into() })
}

fn run_each_partial_failure(server: Kind) -> Result<()> {
    let faults = [
        Fault::Isolated(15, Ports::All),
        Fault::Isolated(16, Ports::Peer),
        Fault::Apart(16, 17, Ports::Peer),
        Fault::OneWay(15, 16, Ports::All),
        Fault::HungNode(17),
        Fault::HungAgent(15),
        Fault::Loss(16, 20),
        Fault::Flapping(17),
    ];
    let step =
        |it| Step { operation: Operation::Wait, accidents: vec![(0, Accident::Partial(it))] };
    run(&Walk { server, hosts: 3, is_automatic: true, steps: faults.map(step).into() })
}

#[test]
fn soak_status_is_right_in_each_partial_failure_r21() -> Result<()> {
    run_each_partial_failure(Kind::Ours)
}

#[test]
fn soak_status_is_right_in_each_partial_failure_of_stock_etcd() -> Result<()> {
    run_each_partial_failure(Kind::Real37)
}

fn run_random(mix: Mix) -> Result<()> {
    let (seed, mut random) = soak::random();
    run(&Walk::generate(seed, &mut random, mix)).with_context(|| format!("seed {seed}"))
}

#[test]
fn soak_the_advice_leads_out_of_random_accidents() -> Result<()> {
    run_random(Mix::All)
}

#[test]
fn soak_the_advice_leads_out_of_random_troubles_at_a_real_size() -> Result<()> {
    let (seed, mut random) = soak::random();
    let walk = Walk::generate(seed, &mut random, Mix::All);
    let mut hosts = form(&walk, Some(2000))?;
    hosts.fill("/fill/", 50)?;
    hosts.network.switch()?.mesh(&hosts.numbers, Link::new(10, 0));
    take_all(&walk, hosts).with_context(|| format!("seed {seed}"))
}

#[test]
fn soak_the_advice_leads_out_of_random_partial_failures() -> Result<()> {
    run_random(Mix::Partial)
}

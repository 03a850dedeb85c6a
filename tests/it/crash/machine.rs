//! Simulates power loss of a managed machine at any step of an `apply`. The agent, shim and node
//! die together and lose their unsynced writes. Everything acknowledged must survive, and the
//! cluster must never bootstrap again (R2, R13).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use lossy::Loss;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rand::RngExt;
use serde_json::Value;

use crate::harness::{
    ctl, lossy::LossyDisk, manager::Managed, note, oracle::Version, safety::ensure_safety, soak,
    wait,
};

const ROUNDS: usize = 8;
/// The latest disk operation at which a process of the manager is killed.
const STEPS: u64 = 70;

/// One machine with one node.
struct Machine {
    managed: Managed,
    disk: LossyDisk,
}

/// The last acknowledged state.
#[derive(Debug, Default)]
struct Acknowledged {
    spec_revision: u64,
    uuid: Value,
    /// Number of keys written.
    keys: usize,
}

impl Machine {
    fn new() -> Result<Self> {
        let mut managed = Managed::new(1, "")?;
        let disk = LossyDisk::new(&managed.root().join("data"))?;
        managed.environment = disk.environment()?;
        Ok(Self { managed, disk })
    }

    /// Changes the spec in a way that requires a restart.
    fn edit(&self, number: usize) -> Result<()> {
        let mut spec =
            "[supervise]\nbackoff-min = \"100ms\"\n\n[defaults.environment]\n".to_owned();
        for (name, value) in &self.managed.environment {
            spec += &format!("{name} = \"{value}\"\n");
        }
        spec += &format!("\n[defaults.flags]\nsnapshot-count = {}\n", 1000 + number);
        self.managed.write_spec(&spec)
    }

    fn cut_power(&self, seed: u64) -> Result<Loss> {
        wait::until_blocking(Duration::from_secs(20), "all processes have exited", || {
            let left = self.managed.processes()?;
            for (pid, _) in &left {
                // The process may have exited already.
                kill(Pid::from_raw(*pid), Signal::SIGKILL).ok();
            }
            ensure!(left.is_empty(), "{left:?}");
            Ok(())
        })?;
        self.disk.cut(seed)
    }

    fn succeeds(&self, arguments: &[&str]) -> Result<()> {
        let output = self.managed.run(arguments)?;
        ensure!(output.code == 0, "{arguments:?}: {output:?}");
        Ok(())
    }

    /// Checks that everything acknowledged still exists.
    fn check(&self, known: &Acknowledged) -> Result<()> {
        let status = self.managed.status()?;
        let revision = status["spec_revision"].as_u64().context("spec_revision")?;
        ensure_safety!(revision >= known.spec_revision, "{known:?} was acknowledged: {status}");
        ensure_safety!(status["uuid"] == known.uuid, "another cluster, {known:?}: {status}");
        let listed = ctl::ok(
            Version::V35,
            &self.managed.endpoints(),
            &["get", "--prefix", "k", "--keys-only"],
        )?;
        let keys = listed.lines().filter(|line| !line.is_empty()).count();
        ensure_safety!(keys == known.keys, "{} keys were acknowledged: {listed}", known.keys);
        Ok(())
    }

    /// Applies the spec and writes a key, and records both as acknowledged.
    fn acknowledge(&self, known: &mut Acknowledged) -> Result<()> {
        self.succeeds(&["apply", "cluster.toml"])?;
        let status = self.managed.status()?;
        let revision = status["spec_revision"].as_u64().context("spec_revision")?;
        ensure_safety!(revision >= known.spec_revision, "{known:?} was acknowledged: {status}");
        known.spec_revision = revision;
        known.uuid = status["uuid"].clone();
        let key = format!("k{}", known.keys);
        ctl::ok(Version::V35, &self.managed.endpoints(), &["put", &key, "v"])?;
        known.keys += 1;
        Ok(())
    }
}

#[test]
fn a_machine_that_lost_power_at_any_step_has_all_that_was_acknowledged() -> Result<()> {
    let (seed, mut random) = soak::random();
    let machine = Machine::new()?;
    let mut known = Acknowledged::default();
    let mut lost = Loss::default();
    for round in 0..ROUNDS {
        let step = random.random_range(1..=STEPS);
        let context = || format!("seed {seed}, round {round}, step {step}");
        machine.edit(round)?;
        let nth = (lossy::KILL_AT.to_owned(), step.to_string());
        // This succeeds only if no process reaches that step.
        machine.managed.run_in(&["apply", "cluster.toml", "--timeout", "20s"], &[nth])?;
        lost += machine.cut_power(random.random()).with_context(context)?;
        if known.spec_revision > 0 {
            machine.succeeds(&["start"]).with_context(context)?;
            machine.check(&known).with_context(context)?;
        }
        machine.acknowledge(&mut known).with_context(context)?;
        lost += machine.cut_power(random.random()).with_context(context)?;
    }
    note(&format!("{lost:?}"));
    ensure!(lost.sectors > 0, "no power cut discarded any data: {lost:?}");
    machine.succeeds(&["start"])?;
    machine.check(&known)
}

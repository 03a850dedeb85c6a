//! A machine that is a copy of a member, including its agent's state.
//!
//! Not the production profile: without TLS, nothing but its state identifies the clone.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, flags, pids};
use crate::harness::{
    hosts::{Hosts, copy_dir},
    phrases, wait,
};

fn await_status(hosts: &Hosts, number: u8, text: &str) -> Result<Value> {
    wait::until_blocking(SOON, text, || {
        let status = hosts.status_of(number)?;
        ensure!(status.to_string().contains(text), "{status:#}");
        Ok::<_, anyhow::Error>(status)
    })
}

#[test]
fn a_clone_is_refused_until_it_is_reset() -> Result<()> {
    let mut hosts = Hosts::without_agents(3, 1)?;
    hosts.write_spec(&flags(5000))?;
    for number in [15, 16, 17] {
        hosts.start_agent(number)?;
    }
    hosts.apply()?;
    let before = hosts.await_converged(17)?;
    let original = &before["hosts"][2];
    let is_undisturbed = |status: &Value| {
        let host = &status["hosts"][2];
        ensure!(
            host["agent"] == original["agent"] && host["address"] == original["address"],
            "{status:#}"
        );
        Ok(())
    };

    // The clone starts while the original's agent is down, so it cannot detect that it is a clone.
    hosts.kill_agent(17);
    copy_dir(&hosts.state_dir(17).join("control"), &hosts.state_dir(18).join("control"))?;
    hosts.start_agent(18)?;
    hosts.numbers.push(18);
    hosts.write_spec(&flags(5000))?;
    let apply = hosts.run(&["apply", "--timeout", "5s"])?;
    ensure!(apply.code != 0, "{apply:?}");
    is_undisturbed(&await_status(&hosts, 15, phrases::agent::MAY_BE_CLONE)?)?;

    hosts.start_agent(17)?;
    let status = await_status(&hosts, 18, &phrases::agent::clone_of("10.0.34.17"))?;
    let advice = status["advice"]["text"].as_str().context("advice")?;
    for dir in [hosts.state_dir(18), hosts.data_dir(17)] {
        ensure!(advice.contains(&dir.display().to_string()), "{advice}");
    }
    let refused = hosts.run(&["restart", "n17", "--agent", &super::agent(18)])?;
    ensure!(refused.code == 5 && refused.err.contains(phrases::agent::IS_CLONE), "{refused:?}");
    is_undisturbed(&await_status(&hosts, 15, &phrases::agent::clone_of("10.0.34.17"))?)?;

    hosts.kill_agent(18);
    hosts.lose_state(18)?;
    hosts.start_agent(18)?;
    hosts.apply()?;
    let after = hosts.await_converged(15)?;
    is_undisturbed(&after)?;
    assert_eq!(after["quorum"]["healthy"], 4);
    assert_eq!(pids(&after)[..3], pids(&before)[..]);
    Ok(())
}

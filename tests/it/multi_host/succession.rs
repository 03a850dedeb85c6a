//! Most agents are lost permanently, and a surviving agent re-forms the control group.

mod lost;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{SOON, agent, flags, pids};
use crate::harness::{
    ctl::Said,
    hosts::{Hosts, Profile},
    note, phrases, wait,
};

/// Waits until the given agent reports that there is no majority.
pub(super) fn undecided(hosts: &Hosts, number: u8) -> Result<()> {
    let dry = ["control", "recover", "--dry-run", "--output", "json", "--agent", &agent(number)];
    wait::until_blocking(SOON, "the agents have no majority", || {
        let output = hosts.run(&dry)?;
        let json: Value = serde_json::from_str(&output.out)?;
        ensure!(json["verdict"] != "majority", "{output:?}");
        Ok::<_, anyhow::Error>(())
    })
}

/// Waits until none of these agents is the leader. A leader would append an `apply` to its log, and
/// the new group would inherit it.
fn await_no_leader(hosts: &Hosts, numbers: &[u8]) -> Result<()> {
    for number in numbers {
        wait::until_blocking(SOON, "no agent is the leader", || {
            let status = hosts.status_of(*number)?;
            ensure!(status["control_quorum_lost"] == true, "{status:#}");
            Ok::<_, anyhow::Error>(())
        })?;
    }
    Ok(())
}

/// Runs `control recover --yes`, and adds the agents' logs to a failure. The command's default
/// timeout is as long as the test's, which would leave no diagnostics.
fn recover_group(hosts: &Hosts, options: &[&str]) -> Result<Said> {
    let output =
        hosts.run(&[&["control", "recover", "--yes", "--timeout", "90s"], options].concat())?;
    note(&format!("{}{}", output.out, output.err));
    let logs = || {
        let logs = hosts.numbers.iter().map(|it| format!("--- {it}\n{}", hosts.log_of(*it)));
        logs.collect::<Vec<_>>().join("\n")
    };
    ensure!(output.code == 0, "{output:?}\n{}", logs());
    Ok(output)
}

/// The hosts' system disks were replaced, but their data disks were kept.
#[test]
fn soak_agents_that_lost_most_state_dirs_decide_again_and_touch_no_node() -> Result<()> {
    let mut hosts = Hosts::new(Profile { hosts: 5, ..Profile::with(&flags(5000)) })?;
    let before = pids(&hosts.await_converged(15)?);
    let load = hosts.load();
    for number in [16, 17, 18] {
        hosts.kill_agent(number);
        hosts.lose_state(number)?;
    }
    for number in [16, 17, 18] {
        hosts.start_agent(number)?;
    }
    undecided(&hosts, 19)?;
    await_no_leader(&hosts, &[15, 19])?;
    hosts.write_spec(&flags(6000))?;
    let output =
        hosts.run(&["apply", "cluster.toml", "--timeout", "60s", "--agent", &agent(15)])?;
    ensure!(output.code == 9, "{output:?}");
    let output = hosts.run(&["control", "recover", "--agent", &agent(19)])?;
    ensure!(output.code == 5 && output.err.contains(phrases::change::NO_TERMINAL), "{output:?}");
    let output = recover_group(&hosts, &["--agent", &agent(19)])?;
    ensure!(output.err.contains(phrases::agent::GROUP_RECOVERED), "{output:?}");
    let again = hosts.run(&["control", "recover", "--agent", &agent(17)])?;
    ensure!(again.code == 0 && again.out.contains(phrases::agent::NOTHING_TO_RECOVER), "{again:?}");
    // An agent gets its vote independently of taking its node over, and reports no pid until then.
    wait::until_blocking(SOON, "the same processes are supervised again", || {
        let status = hosts.status_of(17)?;
        ensure!(pids(&status) == before, "{before:?}: {status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    load.check()?;
    hosts.apply()?;
    let after = pids(&hosts.await_converged(16)?);
    ensure!(after.iter().zip(&before).all(|(after, before)| after != before), "{after:?}");
    Ok(())
}

/// Two of three machines are lost permanently. The third has the control state and all the data.
#[test]
fn soak_last_host_of_three_continues_after_confirmation() -> Result<()> {
    let mut hosts = Hosts::new(Profile {
        spare: 1,
        ..Profile::with("[supervise]\nbackoff-min = \"100ms\"\n")
    })?;
    hosts.await_converged(15)?;
    hosts.power_off(16)?;
    hosts.power_off(17)?;
    undecided(&hosts, 15)?;
    let own = agent(15);
    let output = hosts.run(&["recover", "--yes", "--agent", &own])?;
    ensure!(output.code == 9 && output.err.contains("etcd-manager control recover"), "{output:?}");
    let one = ["control", "recover", "--yes", "--agent", &own, "--lost", "10.0.34.16"];
    let both = [&one[..], &["--lost", "10.0.34.17"]].concat();
    let output = hosts.run(&both)?;
    ensure!(
        output.code == 5 && output.err.contains(phrases::recovery::NOT_LOST),
        "machines run: {output:?}"
    );
    hosts.network.cut(16)?;
    hosts.network.cut(17)?;
    let output = hosts.run(&one)?;
    ensure!(output.code == 5 && output.out.contains("--lost 10.0.34.17"), "{output:?}");
    let output = hosts.run(&[&one[..], &["--lost", "10.0.34.99"]].concat())?;
    ensure!(output.code == 2, "{output:?}");
    let output = hosts.run(&both)?;
    note(&format!("{}{}", output.out, output.err));
    ensure!(output.code == 0, "{output:?}");
    let again = hosts.run(&both)?;
    ensure!(again.code == 0 && again.out.contains(phrases::agent::NOTHING_TO_RECOVER), "{again:?}");
    let lost = ["--lost", "10.0.34.16", "--lost", "10.0.34.17"];
    let recover = ["recover", "--yes", "--accept-loss", "any", "--agent", &own];
    let output = hosts.run(&[&recover[..], &lost].concat())?;
    note(&format!("{}{}", output.out, output.err));
    ensure!(output.code == 0 && output.out.contains("etcd-manager status"), "{output:?}");
    spare_host_replaces_a_lost_one(&hosts)?;
    an_old_machine_comes_back(&mut hosts)
}

/// The move does not wait for the other lost host.
fn spare_host_replaces_a_lost_one(hosts: &Hosts) -> Result<()> {
    let own = agent(15);
    let moved = ["member", "move", "n2", "--host", "10.0.34.18", "--agent", &own];
    let output = hosts.run(&[&moved[..], &["--timeout", "60s"]].concat())?;
    note(&format!("{}{}", output.out, output.err));
    ensure!(output.code == 0, "{output:?}");
    let status = hosts.status_of(18)?;
    ensure!(status["quorum"]["voters"] == 2 && status["quorum"]["healthy"] == 2, "{status:#}");
    ensure!(status["converged"] == false, "n3 is still missing: {status:#}");
    Ok(())
}

/// Both lost machines boot with their old state. The one in the spec rejoins, and the other
/// keeps its node stopped.
fn an_old_machine_comes_back(hosts: &mut Hosts) -> Result<()> {
    for number in [17, 16] {
        hosts.network.heal(number)?;
        hosts.start_agent(number)?;
        if number == 17 {
            wait::until_blocking(SOON, "the agent is a member again", || {
                let status = hosts.status_of(15)?;
                ensure!(status["quorum"]["healthy"] == 3, "{status:#}");
                Ok::<_, anyhow::Error>(())
            })?;
        }
    }
    wait::until_blocking(SOON, "the replaced host does not serve", || {
        let log = hosts.log_of(16);
        ensure!(log.contains(phrases::agent::RECOVERED_WITHOUT_HOST), "{log}");
        let (status, old) = (hosts.status_of(15)?, hosts.etcdctl_as("app", &[16], &["get", "k"])?);
        ensure!(status["quorum"]["healthy"] == 3 && old.code != 0, "{old:?}: {status:#}");
        Ok::<_, anyhow::Error>(())
    })
}

/// The command goes to an agent that lost its state, and reaches the surviving one.
#[test]
fn a_group_is_recovered_through_an_agent_that_lost_its_state() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(""))?;
    let before = pids(&hosts.await_converged(15)?);
    // Both are stopped first. Otherwise the remaining majority may readmit the first one.
    for number in [15, 16] {
        hosts.kill_agent(number);
        hosts.lose_state(number)?;
    }
    for number in [15, 16] {
        hosts.start_agent(number)?;
    }
    undecided(&hosts, 17)?;
    let output = recover_group(&hosts, &[])?;
    ensure!(output.err.contains(phrases::agent::GROUP_RECOVERED), "{output:?}");
    assert_eq!(pids(&hosts.await_converged(16)?), before, "no node was touched");
    Ok(())
}

/// The other agents receive the log in several messages. The first one ends before the survivor's admission, and no other agent can
/// vouch for the survivor.
#[test]
fn soak_a_survivor_that_joined_late_readmits_the_others() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(""))?;
    for letter in 'a'..='l' {
        let output = hosts.run(&["pause", "--reason", &letter.to_string().repeat(100_000)])?;
        ensure!(output.code == 0, "{}", output.err);
    }
    ensure!(hosts.run(&["resume"])?.code == 0);
    for lost in [&[17][..], &[15, 16]] {
        await_all_voting(&hosts)?;
        for number in lost {
            hosts.kill_agent(*number);
            hosts.lose_state(*number)?;
        }
        lost.iter().try_for_each(|number| hosts.start_agent(*number))?;
    }
    undecided(&hosts, 17)?;
    recover_group(&hosts, &["--agent", &agent(17)])?;
    await_all_voting(&hosts)
}

/// Waits until every agent counts three reachable voters. One agent is not enough: without a log, it takes all members for voters.
fn await_all_voting(hosts: &Hosts) -> Result<()> {
    wait::until_blocking(SOON * 2, "all agents vote", || {
        for number in &hosts.numbers {
            let output =
                hosts.run(&["control", "recover", "--dry-run", "--agent", &agent(*number)])?;
            ensure!(output.out.matches(phrases::agent::ANSWERS).count() == 3, "{output:?}");
        }
        Ok(())
    })
}

/// The second agent loses its state at each step of the readmission of the first.
#[test]
#[expect(clippy::disallowed_methods, reason = "the delay is the test's input")]
fn soak_a_group_is_recovered_at_any_step_of_a_readmission() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(""))?;
    for round in 0..12 {
        hosts.await_converged(17)?;
        await_all_voting(&hosts)?;
        for (number, delay_ms) in [(15, round * 450), (16, 0)] {
            hosts.kill_agent(number);
            hosts.lose_state(number)?;
            std::fs::remove_dir_all(hosts.state_dir(number).with_extension("lost"))?;
            hosts.start_agent(number)?;
            std::thread::sleep(std::time::Duration::from_millis(delay_ms));
        }
        note(&format!("round {round}"));
        recover_group(&hosts, &["--agent", &agent(17)])?;
    }
    hosts.await_converged(17).map(drop)
}

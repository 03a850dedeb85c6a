//! Compares what `status` claims during a partial failure with what clients can do (R21).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::steps::Fault;
use crate::{
    harness::{
        hosts::{Hosts, joined},
        note, wait,
    },
    multi_host::disaster::ask_alongside,
};

/// The step's operation may keep the cluster changing for some of this time.
const LIMIT: Duration = Duration::from_secs(120);
/// This many samples in a row must agree.
const SAMPLES: u32 = 2;

/// Wrong advice fails at once. The other claims must become right while the faults last.
pub(super) fn check(hosts: &Hosts, faults: &[Fault]) -> Result<()> {
    // Under these faults, a member may fail a probe between two successful writes.
    let is_erratic = faults.iter().any(|it| matches!(it, Fault::Loss(..) | Fault::Flapping(_)));
    let mut agreeing = 0;
    wait::until_blocking(
        LIMIT,
        "the claims match the clients' results",
        || -> Result<Result<()>> {
            let earlier = std::mem::take(&mut agreeing);
            let before = serving(hosts);
            let output = hosts.run(&["status", "--output", "json"])?;
            let status: Value = serde_json::from_str(&output.out).context(output.err)?;
            let after = serving(hosts);
            note(&format!("serving: {before:?}, then {after:?}; claimed: {}", status["quorum"]));
            let details = || format!("{faults:?}; serving: {before:?}, then {after:?}\n{status:#}");
            let throughout = Vec::from_iter(before.iter().copied().filter(|it| after.contains(it)));
            if let Err(error) = check_advice(hosts, &status, &throughout, faults) {
                return Ok(Err(error.context(details())));
            }
            if !is_erratic {
                ensure!(before == after, "unsteady: {}", details());
                check_health(hosts, &status, &after, faults).with_context(details)?;
            }
            agreeing = earlier + 1;
            ensure!(agreeing >= SAMPLES, "too few samples");
            Ok(Ok(()))
        },
    )?
}

/// The hosts whose members accept a write.
fn serving(hosts: &Hosts) -> Vec<u8> {
    let mut writes = Vec::new();
    for number in hosts.numbers.iter().copied() {
        let write =
            ask_alongside(hosts, number, async |client| Ok(client.put("probe", "v").await?));
        writes.push((number, write));
    }
    writes.into_iter().filter_map(|(number, it)| joined(it).is_ok().then_some(number)).collect()
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or_default(Vec::as_slice)
}

fn check_advice(hosts: &Hosts, status: &Value, serving: &[u8], faults: &[Fault]) -> Result<()> {
    let next = &status["next"];
    let words = Vec::from_iter(items(&next["command"]).iter().filter_map(Value::as_str));
    for number in serving {
        let name = hosts.node(*number);
        let is_target = match words[..] {
            ["recover" | "restore", ..] => true,
            ["restart", node] | ["member", _, node, ..] => node == name,
            _ => false,
        };
        // Only its own agent knows that a member serves.
        let is_unknown =
            faults.contains(&Fault::HungAgent(*number)) && next["only_if"] == "host-is-lost";
        ensure!(!is_target || is_unknown, "{words:?} targets {name}, which serves");
    }
    Ok(())
}

fn check_health(hosts: &Hosts, status: &Value, serving: &[u8], faults: &[Fault]) -> Result<()> {
    // A learner accepts no writes.
    for member in items(&status["members"]).iter().filter(|it| it["non_voting"] != true) {
        let serves = serving.iter().any(|it| member["name"] == hosts.node(*it));
        let wrong = if serves { "unhealthy" } else { "healthy" };
        ensure!(member["health"] != wrong, "{} is called {wrong}", member["name"]);
    }
    let denies_quorum = items(&status["problems"]).iter().any(|it| it["code"] == "no-quorum");
    ensure!(!denies_quorum || serving.is_empty(), "a working quorum is denied");
    let voters = usize::try_from(status["quorum"]["voters"].as_u64().context("voters")?)?;
    // A negative tolerance promises nothing.
    if let Some(failures) = status["quorum"]["tolerance"].as_u64() {
        let is_true = if failures == 0 {
            !serving.is_empty()
        } else {
            survives(serving, voters, failures, faults)
        };
        ensure!(is_true, "tolerance {failures} is overstated");
    }
    Ok(())
}

/// Whether some member still reaches a majority after any `failures` of them.
fn survives(members: &[u8], voters: usize, failures: u64, faults: &[Fault]) -> bool {
    let is_linked = |one, other| !faults.iter().any(|it| it.separates(one, other));
    let reach = |one: u8| members.iter().filter(|other| is_linked(one, **other)).count();
    let survives_loss_of = |failed: &u8| {
        let rest = Vec::from_iter(members.iter().copied().filter(|it| it != failed));
        survives(&rest, voters, failures - 1, faults)
    };
    members.iter().any(|it| reach(*it) > voters / 2)
        && (failures == 0 || members.iter().all(survives_loss_of))
}

#[test]
fn a_broken_link_costs_three_members_their_tolerance() {
    let (three, apart) = ([15, 16, 17], [Fault::Apart(16, 17, super::steps::Ports::Peer)]);
    assert!(survives(&three, 3, 1, &[]) && !survives(&three, 3, 2, &[]));
    assert!(survives(&three, 3, 0, &apart) && !survives(&three, 3, 1, &apart));
    assert!(survives(&[15, 16, 17, 18, 19], 5, 2, &apart));
}

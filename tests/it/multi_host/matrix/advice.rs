//! No dead ends: in `ask` mode, following `status` after any faults leads back to health, or `status` states that the data is gone.

use anyhow::{Context, Result, ensure};

use super::{
    Case, can_come_back, declared, draw,
    faults::{Fault, Injected},
};
use crate::{
    harness::{
        hosts::{Hosts, Profile},
        note, phrases, soak, wait,
    },
    multi_host::SOON,
};

/// Logs are cut early, so that a lost key space cannot be rebuilt from them alone.
const SPEC: &str = "[supervise]\nbackoff-min = \"100ms\"\n[recovery]\nmode = \"ask\"\n\
    [defaults.flags]\nsnapshot-count = 100\nsnapshot-catchup-entries = 10\n";
/// The states of a host once its transient faults are over.
const LASTING: [Option<Fault>; 4] =
    [None, Some(Fault::Wiped), Some(Fault::LogDamaged), Some(Fault::StoreDamaged)];

/// Runs one case on a cluster of its own, and returns the commands that were needed.
fn walk(case: &Case, has_backup: bool) -> Result<Vec<String>> {
    let mut hosts =
        Hosts::before_apply(Profile { hosts: u8::try_from(case.len())?, ..Profile::with(SPEC) })?;
    let mut faults = Injected::prepare(&mut hosts, case)?;
    if !has_backup {
        hosts.disable_backups()?;
    }
    hosts.form()?;
    let clients = hosts.clients();
    clients.await_writes(150, SOON)?;
    wait::until_blocking(SOON, "a backup is verified, if one is wanted", || {
        let backup = &hosts.status_of(15)?["backup"];
        ensure!(backup["verified"].is_string() == has_backup, "{backup}");
        Ok::<_, anyhow::Error>(())
    })?;
    let before = hosts.await_converged(15)?;
    faults.inject(&mut hosts)?;
    faults.lift(&mut hosts)?;
    wait::until_blocking(SOON, "the agents have seen the faults", || {
        let status = hosts.status_of(15)?;
        for (at, fault) in case.iter().enumerate() {
            let member = &status["members"][at];
            let has_exited = member["pid"] != before["members"][at]["pid"];
            ensure!(has_exited || !LASTING[1..].contains(fault), "{status:#}");
            // Until the node has read its store, no dry run can know of the damage.
            let is_known = member["role"].is_string()
                || member["reason"].to_string().contains(phrases::health::KEY_SPACE)
                || member["last_exit"]["cause"] == "key-space-lost";
            ensure!(is_known || *fault != Some(Fault::StoreDamaged), "{status:#}");
        }
        Ok::<_, anyhow::Error>(())
    })?;
    let followed = hosts.follow_advice(15)?;
    note(&format!("{case:?}: {:?}, healthy: {}", followed.commands, followed.healthy.is_some()));
    ensure!(followed.healthy.is_some() == (has_backup || can_come_back(case)), "{followed:?}");
    if followed.healthy.is_some() {
        clients.await_writes(20, SOON)?;
        clients.end()?.check(&declared(&hosts)?)?;
    } else {
        clients.give_up()?.check(&[])?;
    }
    Ok(followed.commands)
}

/// Every combination of lasting states on three hosts, in any one order.
fn combinations() -> impl Iterator<Item = Case> {
    let all = 0..LASTING.len();
    let pairs = all.flat_map(|a| (a..LASTING.len()).map(move |b| (a, b)));
    pairs.flat_map(|(a, b)| {
        (b..LASTING.len()).map(move |c| vec![LASTING[a], LASTING[b], LASTING[c]])
    })
}

/// Runs all cases, so that one run finds every dead end.
fn walk_all(cases: impl Iterator<Item = Case>, has_backup: bool) -> Result<()> {
    let failures =
        cases.filter_map(|case| Some(format!("{case:?}: {:?}", walk(&case, has_backup).err()?)));
    let failures: Vec<String> = failures.collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

#[test]
fn soak_status_leads_back_from_a_lost_quorum() -> Result<()> {
    let commands = walk(&vec![None, Some(Fault::Wiped), Some(Fault::LogDamaged)], false)?;
    ensure!(commands == ["recover"], "{commands:?}");
    Ok(())
}

#[test]
fn status_states_that_the_data_is_gone() -> Result<()> {
    walk(&LASTING[1..].to_vec(), false).map(drop)
}

#[test]
fn soak_every_state_with_a_survivor() -> Result<()> {
    walk_all(combinations().filter(can_come_back), false)
}

#[test]
fn soak_every_state_without_a_survivor() -> Result<()> {
    walk_all(combinations().filter(|case| !can_come_back(case)), false)
}

#[test]
fn soak_every_state_with_only_a_backup() -> Result<()> {
    walk_all(combinations().filter(|case| !can_come_back(case)), true)
}

/// Adds the transient faults, and clusters of five.
#[test]
fn soak_any_faults_on_any_hosts() -> Result<()> {
    soak::walk((1, 12), |random| {
        let case = draw(random);
        walk(&case, false).with_context(|| format!("{case:?}")).map(drop)
    })
}

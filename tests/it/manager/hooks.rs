//! Hooks run before and after each step. Tests their environment, and that a `before` hook can veto
//! the step.

use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};

use crate::harness::{
    ctl,
    manager::{Managed, pids},
    oracle::Version,
    phrases,
    ports::Port,
};

#[expect(clippy::disallowed_methods, reason = "simulates an operator writing a hook")]
fn write_hook(managed: &Managed, name: &str, script: &str) -> Result<()> {
    let path = managed.root().join(name);
    let root = managed.root().display();
    std::fs::write(&path, format!("#!/bin/sh\nroot={root}\n{script}\n"))?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
    Ok(())
}

fn spec(count: u32, timeout: &str) -> String {
    format!(
        "[hooks]\nbefore = \"before\"\nbefore-timeout = \"{timeout}\"\nafter = \"after\"\n\
         [defaults.flags]\nsnapshot-count = {count}\n"
    )
}

const RECORD_CALL: &str = "echo \"$ETCD_MANAGER_PHASE $ETCD_MANAGER_STEP $ETCD_MANAGER_NODE \
    $ETCD_MANAGER_CLUSTER $ETCD_MANAGER_OUTCOME\" >> $root/told";

#[test]
fn hooks_surround_each_step_and_a_before_hook_can_veto_it() -> Result<()> {
    let managed = Managed::new(3, &spec(5000, "20s"))?;
    write_hook(&managed, "before", RECORD_CALL)?;
    write_hook(&managed, "after", RECORD_CALL)?;
    managed.ended(&["apply"], 0)?;
    let reported = std::fs::read_to_string(managed.root().join("told"))?;
    let lines: Vec<&str> = reported.lines().map(str::trim).collect();
    assert_eq!(lines, ["before bootstrap  it", "after bootstrap  it done"]);
    // A failing `before` hook prevents the restart, and its last lines are reported.
    let before = pids(&managed.status()?)?;
    write_hook(&managed, "before", "echo 'the balancer still sends traffic' >&2; exit 7")?;
    managed.write_spec(&spec(6000, "20s"))?;
    let output = managed.ended(&["apply"], 1)?;
    ensure!(
        output.contains(&phrases::change::hook_exited(7))
            && output.matches("still sends traffic").count() == 1,
        "{output}"
    );
    assert_eq!(pids(&managed.status()?)?, before);
    // A hook that hangs is killed, which also vetoes the step.
    write_hook(&managed, "before", "exec sleep 1000")?;
    managed.write_spec(&spec(6000, "300ms"))?;
    let output = managed.ended(&["apply"], 1)?;
    ensure!(output.contains(&phrases::change::hook_timed_out("300ms")), "{output}");
    assert_eq!(pids(&managed.status()?)?, before);
    // A failing `after` hook is reported, but does not stop the change.
    write_hook(&managed, "before", RECORD_CALL)?;
    write_hook(&managed, "after", "echo 'no mail'; exit 1")?;
    managed.write_spec(&spec(6000, "20s"))?;
    let output = managed.ended(&["apply"], 0)?;
    ensure!(
        output.contains(&phrases::change::hook_failed("after")) && output.contains("no mail"),
        "{output}"
    );
    ensure!(pids(&managed.status()?)?.iter().all(|pid| !before.contains(pid)));
    let reported = std::fs::read_to_string(managed.root().join("told"))?;
    for name in ["n1", "n2", "n3"] {
        ensure!(reported.contains(&format!("before restart-node {name} it")), "{reported}");
    }
    ensure!(reported.contains("before move-leader"), "{reported}");
    let events = managed.ended(&["events"], 0)?;
    ensure!(events.contains("no mail"), "{events}");
    Ok(())
}

fn listed(managed: &Managed) -> Result<String> {
    ctl::ok(Version::V35, &managed.ports[0].0.url(), &["member", "list"])
}

/// A hook script that vetoes one kind of step.
fn forbids(step: &str) -> String {
    format!("[ $ETCD_MANAGER_STEP = {step} ] && echo 'not this week' >&2 && exit 3\n{RECORD_CALL}")
}

#[test]
fn hooks_surround_changes_of_membership_and_can_forbid_each() -> Result<()> {
    let mut managed = Managed::new(1, &spec(5000, "20s"))?;
    write_hook(&managed, "before", RECORD_CALL)?;
    write_hook(&managed, "after", RECORD_CALL)?;
    managed.ended(&["apply"], 0)?;
    managed.ports.push((Port::take()?, Port::take()?));
    managed.write_spec(&spec(5000, "20s"))?;
    // No member is added until the hook allows it.
    write_hook(&managed, "before", &forbids("add-learner"))?;
    let output = managed.ended(&["apply"], 1)?;
    ensure!(
        output.contains(&phrases::change::hook_failed("before"))
            && output.contains("not this week"),
        "{output}"
    );
    ensure!(listed(&managed)?.lines().count() == 1, "the member was added despite the hook");
    // The same applies to promotion.
    write_hook(&managed, "before", &forbids("promote"))?;
    let output = managed.ended(&["apply"], 1)?;
    ensure!(output.contains("not this week"), "{output}");
    let list = listed(&managed)?;
    ensure!(list.lines().count() == 2 && list.contains("true"), "a learner: {list}");
    write_hook(&managed, "before", RECORD_CALL)?;
    managed.ended(&["apply"], 0)?;
    ensure!(!listed(&managed)?.contains("true"));
    // The member is left untouched until the hook allows its removal.
    managed.write_spec_of(&[0], &spec(5000, "20s"))?;
    write_hook(&managed, "before", &forbids("remove-member"))?;
    managed.ended(&["apply"], 1)?;
    ensure!(listed(&managed)?.lines().count() == 2);
    write_hook(&managed, "before", RECORD_CALL)?;
    managed.ended(&["apply"], 0)?;
    ensure!(listed(&managed)?.lines().count() == 1);
    let reported = std::fs::read_to_string(managed.root().join("told"))?;
    let lines: Vec<&str> =
        reported.lines().map(str::trim).filter(|line| line.contains(" n2 ")).collect();
    let both = |step: &str| [format!("before {step} n2 it"), format!("after {step} n2 it done")];
    let steps = ["add-learner", "start-node", "promote", "remove-member", "archive"];
    assert_eq!(lines, steps.map(both).concat(), "{reported}");
    Ok(())
}

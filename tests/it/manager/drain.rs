//! `drain` on a single machine, together with pauses, pending changes and hooks.

use anyhow::{Result, ensure};

use crate::harness::manager::{Managed, pids};

#[test]
fn soak_a_drain_respects_pauses_stops_and_pending_changes() -> Result<()> {
    let managed = Managed::new(3, "")?;
    managed.ended(&["apply"], 0)?;
    managed.ended(&["drain", "elsewhere"], 2)?;
    ensure!(managed.ended(&["drain"], 5)?.contains("--yes"));
    managed.ended(&["pause"], 0)?;
    ensure!(managed.ended(&["drain", "--yes"], 5)?.contains("resume"));
    managed.ended(&["resume"], 0)?;
    managed.ended(&["drain", "--yes"], 0)?;
    managed.ended(&["drain", "--until-reboot"], 0)?;
    let status = managed.status()?;
    assert_eq!(status["drain"]["until_reboot"], true);
    assert_eq!(status["advice"]["command"], "etcd-manager undrain", "{status:#}");
    ensure!(managed.ended(&["start"], 5)?.contains("undrain"));
    managed.ended(&["stop", "n3"], 0)?;
    ensure!(managed.ended(&["undrain"], 0)?.contains("start n3"));
    ensure!(managed.ended(&["stop", "n2"], 0)?.contains("etcd-manager drain"));
    managed.ended(&["start"], 0)?;

    managed.ended(&["drain", "--yes"], 0)?;
    managed.write_spec("[defaults.flags]\nsnapshot-count = 5000\n")?;
    managed.ended(&["apply", "--timeout", "1s"], 6)?;
    managed.ended(&["pause"], 0)?;
    managed.ended(&["undrain"], 0)?;
    let plan = managed.ended(&["plan"], 0)?;
    ensure!(plan.matches("5000").count() >= 3, "the nodes must keep their settings: {plan}");
    Ok(())
}

#[test]
fn soak_a_hook_can_veto_a_drain() -> Result<()> {
    let managed = Managed::new(1, "")?;
    managed.ended(&["apply"], 0)?;
    managed.write_spec("[hooks]\nbefore = \"/bin/false\"\n")?;
    managed.ended(&["apply"], 0)?;
    let before = pids(&managed.status()?)?;
    let output = managed.ended(&["drain", "--yes"], 1)?;
    ensure!(output.contains("cancelled") && output.contains("/bin/false"), "{output}");
    assert_eq!(pids(&managed.status()?)?, before);
    Ok(())
}

//! A build before the previous release is refused while it runs, and its data opens after a full stop.

use anyhow::{Result, ensure};

use crate::harness::{
    ctl, manager::Managed, oracle::Version, release::Release, safety::ensure_safety_eq,
};

#[test]
fn an_agent_before_the_previous_release_is_refused_and_its_data_opens_after_a_stop() -> Result<()> {
    let old = Release::Sixth.program("etcd-manager")?;
    let managed = Managed::new(1, "")?;
    let run_old = |arguments: &[&str]| {
        let output = managed.run_program(&old, arguments, &[])?;
        ensure!(output.code == 0, "{arguments:?}: {output:?}");
        Ok(())
    };
    let etcdctl = |arguments: &[&str]| ctl::ok(Version::V35, &managed.endpoints(), arguments);
    run_old(&["apply"])?;
    etcdctl(&["put", "key", "kept"])?;
    let refused = managed.run(&["apply"]);
    run_old(&["stop", "--with-agent"])?;
    let refused = refused?;
    ensure!(refused.code == 5 && refused.err.contains("1.2.0"), "{refused:?}");

    managed.ended(&["apply"], 0)?;
    ensure_safety_eq!(etcdctl(&["get", "key"])?, "key\nkept\n");
    Ok(())
}

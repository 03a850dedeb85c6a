//! Clusters whose members run different versions, as they do during an upgrade.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};

use crate::harness::{
    ctl, documents,
    manager::{self, Managed},
    oracle::{self, Kind, Version},
    wait,
};

/// etcd 3.4 panics on the log entry that 3.5 writes for an `AuthStatus` call.
#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator editing the spec")]
fn polling_access_control_does_not_crash_a_3_4_member_next_to_3_5() -> Result<()> {
    let binary = |kind| anyhow::Ok(format!("binary = \"{}\"\n", oracle::server(kind)?.display()));
    let backup = "[backup]\nto = \"backups\"\nevery = \"9h\"\ndelta-every = \"1s\"\n";
    let managed = Managed::new(3, &format!("[defaults]\n{}{backup}", binary(Kind::Real35)?))?;
    // The file ends with the table of n3.
    fs::write(managed.spec(), fs::read_to_string(managed.spec())? + &binary(Kind::Real34)?)?;
    managed.ended(&["apply"], 0)?;
    let pids = manager::pids(&managed.status()?)?;

    managed.ended(&["backup", "create"], 0)?;
    let backups = || documents::rows(&managed.run(&["backup", "list", "--output", "json"])?, 0);
    let before = backups()?;
    ctl::ok(Version::V34, &managed.endpoints(), &["role", "add", "reader"])?;
    wait::until_blocking(Duration::from_secs(60), "a backup of the new role", || {
        let newest = backups()?;
        ensure!(newest[0]["id"] != before[0]["id"], "{newest:?}");
        Ok(())
    })?;
    // A dry run compares access control with the running cluster's.
    ctl::ok(Version::V34, &managed.endpoints(), &["put", "key", "first"])?;
    managed.ended(&["restore", "--revision", "1", "--dry-run"], 0)?;

    ctl::ok(Version::V34, &managed.urls()[2], &["put", "key", "value"])?;
    assert_eq!(manager::pids(&managed.status()?)?, pids);
    Ok(())
}

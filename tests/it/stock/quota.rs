//! A full quota on etcd 3.3, whose status has no alarms.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::{
    hosts::{Hosts, Profile},
    oracle::Kind,
    wait,
};

#[test]
fn soak_a_full_quota_on_3_3_is_reported_and_cleared() -> Result<()> {
    let settings = "[space]\nauto = false\n[defaults.flags]\nquota-backend-bytes = 2000000";
    let hosts = Hosts::new(Profile { hosts: 1, settings, ..Profile::of(Kind::Real33) })?;
    let value = "x".repeat(100_000);
    ensure!((0..100).any(|_| hosts.etcdctl(&["put", "key", &value]).is_err()));
    let await_health = |health: &str| {
        wait::until_blocking(Duration::from_secs(60), health, || {
            let status = hosts.status_of(15)?;
            ensure!(status["members"][0]["health"] == health, "{status:#}");
            Ok(())
        })
    };
    await_health("unhealthy")?;
    hosts.set("[space]\nauto = true")?;
    hosts.apply()?;
    await_health("healthy")?;
    hosts.etcdctl(&["put", "key", &value]).map(drop)
}

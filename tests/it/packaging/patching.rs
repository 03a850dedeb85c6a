//! The guide on patching hosts, with systemd and real reboots. The scenario is in
//! tests/system/patching.sh.

use anyhow::Result;

use super::ssh::run_in_containers;

#[test]
fn soak_daily_upgrades_reboot_one_host_at_a_time() -> Result<()> {
    run_in_containers("patching.sh", "unattended", "")
}

//! Disasters, up to the loss of every machine. The scenarios are in tests/system/disasters.sh and
//! tests/system/adopted.sh.

use anyhow::Result;

use super::ssh::run_in_containers;

const SCRIPT: &str = "disasters.sh";

fn with_s3_server(scenario: &str) -> Result<()> {
    let mark = "object-stores/seaweedfs/complete";
    let installed = ::oracle::cached(mark, "seaweedfs", "scripts/fetch/object-stores")?;
    run_in_containers(SCRIPT, scenario, &installed.with_file_name("bin/weed").to_string_lossy())
}

#[test]
fn a_colleague_replaces_every_secret_and_rebuilds_one_host_from_her_clone() -> Result<()> {
    run_in_containers(SCRIPT, "smoke", "")
}

#[test]
fn soak_the_disaster_guide_works_as_written() -> Result<()> {
    with_s3_server("guide")
}

#[test]
fn soak_stock_etcd_opts_in_and_is_rebuilt_at_new_addresses() -> Result<()> {
    run_in_containers(SCRIPT, "stock", "")
}

#[test]
fn soak_a_rebuild_works_with_a_copied_ca_and_without_ssh() -> Result<()> {
    run_in_containers(SCRIPT, "variations", "")
}

#[test]
fn soak_an_offboarding_replaces_the_jwt_key() -> Result<()> {
    run_in_containers(SCRIPT, "token_key", "")
}

#[test]
fn soak_refused_rebuilds_change_no_host() -> Result<()> {
    run_in_containers(SCRIPT, "refusals", "")
}

#[test]
fn soak_joined_hosts_are_rebuilt_twice_after_a_ca_rotation() -> Result<()> {
    with_s3_server("joined")
}

#[test]
fn soak_production_is_copied_to_staging_and_refreshed() -> Result<()> {
    with_s3_server("staging")
}

#[test]
fn soak_a_second_operator_does_every_task_on_stock_etcd_from_a_clone() -> Result<()> {
    with_s3_server("second_operator")
}

#[test]
fn soak_a_second_operator_does_every_task_on_an_adopted_cluster() -> Result<()> {
    with_s3_server("second_operator_adopted")
}

#[test]
fn soak_an_adopted_cluster_without_tls_is_rebuilt() -> Result<()> {
    run_in_containers("adopted.sh", "plain", "")
}

#[test]
fn soak_an_adopted_cluster_is_rebuilt_with_its_own_certificates_and_password() -> Result<()> {
    run_in_containers("adopted.sh", "secured", "")
}

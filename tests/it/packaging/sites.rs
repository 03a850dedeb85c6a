//! Clusters from `init` on three distant sites. The scenario is in tests/system/sites.sh.

use anyhow::Result;

use super::ssh::run_in_containers;

#[test]
fn soak_etcd_node_runs_on_distant_sites() -> Result<()> {
    run_in_containers("sites.sh", "etcd-node", "")
}

#[test]
fn soak_stock_etcd_runs_on_distant_sites() -> Result<()> {
    run_in_containers("sites.sh", "stock", "")
}
